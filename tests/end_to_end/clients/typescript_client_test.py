# SPDX-License-Identifier: Apache-2.0
"""Runs the TypeScript client against real nodes, in Node.js and in Chromium. clients/typescript/test/cases.ts has the
client's side of each case."""

import json
from pathlib import Path

import pytest

from browser import Browser
from client_packages import PageServer, TypeScriptPackage
from node import run, timeout_s
from programs import bank, matching_engine
from scripted_member import Member, error, hang, item, ok
from support import run_json, serve
from tokens import Issuer, require_signed_tokens

# Sessions do not expire during a test, so only a goodbye can end one.
long_sessions = {"genesis.session_expiry_ms": 600_000}


@pytest.fixture(scope="module")
def package(module_work):
    package = TypeScriptPackage(module_work)
    package.compile("cases")
    return package


@pytest.fixture(scope="module")
def page(package):
    with PageServer(package) as server:
        yield server


@pytest.fixture(scope="module")
def browser(module_work):
    with Browser(module_work) as browser:
        browser.driver.set_script_timeout(timeout_s)
        yield browser


@pytest.fixture
def in_chromium(browser, page):
    """A function that runs a case in a new page, and returns its result."""
    script = "const [name, ...rest] = arguments; return import('/test/cases.js').then((all) => all[name](...rest))"
    browser.open(page.url)
    yield lambda *arguments: browser.driver.execute_script(script, *arguments)
    browser.open("about:blank")


def node_script(package, script):
    """Runs a module that has imported the cases, and returns the JSON that it prints."""
    path = Path(package.path, "test/main.js")
    path.write_text('import * as cases from "./cases.js";\n' + script)
    return json.loads(run("node", str(path)))


@pytest.fixture
def in_node(package):
    return lambda name, *arguments: node_script(
        package, f"console.log(JSON.stringify(await cases.{name}(...{json.dumps(arguments)}) ?? null));"
    )


@pytest.fixture(params=["node", "chromium"])
def case(request):
    return request.getfixturevalue(f"in_{request.param}")


@pytest.fixture
def start(work, page):
    """A function that starts a node which the page may call. The node's `url` is that of its HTTP port."""

    def start_node(program, *arguments, **options):
        flags = "--http", "127.0.0.1:0", "--http-origins", page.url
        node = serve(program, f"{work}/data", *flags, *arguments, **options)
        node.url = "http://" + node.addresses["http"]
        return node

    return start_node


def open_orders(node):
    query = "query", "matching.OrderBook/ACME", "matching.GetDepth", "{}", "--connect", node.addresses["listen"]
    return run_json(matching_engine, *query)["body"].get("orders", 0)


def test_many_subscriptions_and_watches_leave_room_for_requests(start, case):
    assert case("manyFeeds", start(bank).url) == [[str(index % 16), "2"] for index in range(100)]


def test_requests_and_events_exceed_their_windows(start, case):
    count = 3000  # The JSON of these events has more than 256 KiB.
    result = case("pipeline", start(bank, settings={"genesis.reply_window": 64}).url, count)
    assert result["replies"] == result["balances"] == list(range(1, count + 1))
    assert result["tooLarge"] == "413 too_large, executed no"


def test_a_slow_watcher_skips_to_the_latest_result(start, case):
    result = case("slowWatcher", start(matching_engine).url, 100)  # Ten results have more than 16 KiB.
    assert result["seen"] == sorted(set(result["seen"])) and result["seen"][0] > 90
    assert result["failures"] == ["400 invalid_field, executed no", "404 no_actor, executed no"]


def test_a_rate_limit_rejects_first_attempts_and_delays_the_rest(start, case):
    result = case("rateLimit", start(bank, "--rate-limit", "20").url, 500)
    assert set(result["errors"]) == {"429 rate_limited, executed no"} and min(result["waits"]) > 0
    assert result["balance"] == 500 - len(result["errors"]) + 1


def test_limited_frames_take_turns(in_node):
    limits = [error("rate_limited", retry_after_ms=wait) for wait in (300, 50)]
    member = Member(*limits, item("heartbeat", 0))
    in_node("twoSubscriptions", member.url)
    assert [frame.number for frame in member.calls()] == [1, 2, 1, 2]


def test_a_session_and_its_subscriptions_outlive_their_tokens(work, start, page, case):
    require_signed_tokens(bank)
    issuer = Issuer(work)
    node = start(bank, *issuer.flags)
    page.token = lambda: issuer.token("ann", expires_in=1)
    result = case("tokenRenewal", node.url, f"{page.url}/token")
    assert result["replies"] == list(range(1, result["events"] + 1)) and result["sessions"] == 1
    expired = issuer.token("ann", expires_in=-3600)
    assert case("eachCall", node.url, {"token": expired}) == ["401 token_expired, executed no"]


def test_close_ends_the_session(start, case):
    node = start(matching_engine, settings=long_sessions)
    assert case("close", node.url) == [True, "OutcomeUnknown, executed unknown", "Unavailable, executed no"]
    node.wait("the order is cancelled", lambda: open_orders(node) == 0)


def test_leaving_the_page_ends_the_session(start, browser, in_chromium):
    node = start(matching_engine, settings=long_sessions)
    in_chromium("openOrder", node.url, 600_000)
    assert open_orders(node) == 1
    browser.open("about:blank")
    node.wait("the order is cancelled", lambda: open_orders(node) == 0)


def test_heartbeats_keep_an_idle_session_open(start, case):
    url = start(matching_engine).url
    # A stall of the machine can end a short session. Without heartbeats, every session ends.
    results = (case("heartbeats", url, timeout_ms) for timeout_ms in (2000, 10_000, 40_000))
    assert {"ended": [], "orders": "1"} in results


def test_the_application_learns_that_its_session_has_ended(start, case):
    result = case("missedHeartbeats", start(bank).url)
    assert result["first"] == result["ended"] and result["between"] is None
    assert int(result["second"]) > int(result["first"])


def test_a_server_without_websocket_is_reported(page, case):
    assert case("eachCall", page.url, {}) == ["404 unsupported, executed no"]


def test_a_rejected_origin_is_reported(work, in_chromium):
    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        assert in_chromium("eachCall", "http://" + node.addresses["http"], {}) == ["403 forbidden, executed no"]


@pytest.mark.parametrize("platform, suffix", [("node", "cjs"), ("node", "mjs"), ("browser", "mjs")])
def test_a_bundle_needs_no_other_file(work, package, platform, suffix):
    source, bundle = Path(package.path, "test/bundled.js"), f"{work}/bundle.{suffix}"
    source.write_text("""import { Client } from "lockstep-client";
        new Client(process.argv[2]).request("A", 1, "M", {}).then((reply) => console.log(reply.body));""")
    flags = f"--platform={platform}", "--format=" + ("cjs" if suffix == "cjs" else "esm"), f"--outfile={bundle}"
    package.tool("esbuild", str(source), "--bundle", "--minify", *flags)
    assert run("node", bundle, Member(ok).url).strip() == "done"


def test_pauses_are_short_during_a_failover_and_then_take_seconds(package):
    script = """import { Outage } from "../dist/time.js";
        let now = 0;
        performance.now = () => now;
        const [outage, pauses] = [new Outage(), []];
        for (; now < 90_000; now += pauses.at(-1)[1]) pauses.push([now, outage.nextPauseMs(3, 5000)]);
        console.log(JSON.stringify(pauses));"""
    pauses = node_script(package, script)
    assert max(pause for at, pause in pauses if at < 10_000) <= 250
    late = sorted(set([pause for at, pause in pauses if at > 20_000][:30]))
    assert len(late) == 30 and late[19] <= 250 and 2500 <= late[20] and late[29] <= 5000


def test_a_redirect_clears_only_the_keys_that_the_member_has_not_read(in_node):
    follower = Member(hang, error("not_leader", leader=Member(ok, key_window_ms=0).url), hang)
    assert in_node("keyedTogether", follower.url) == ["OutcomeUnknown, executed unknown", "done", "done"]


def test_tls_options_require_https(package):
    script = """import { Client } from "lockstep-client";
        try { new Client("http://127.0.0.1:1", { tls: {} }); } catch (error) { console.log(`"${error}"`); }"""
    assert node_script(package, script) == "TypeError: the option tls requires URLs that start with https://"


def test_one_option_sets_up_tls(work, start, in_node):
    request = "openssl req -x509 -newkey ed25519 -nodes -addext subjectAltName=IP:127.0.0.1".split()
    for name in "node", "client":
        run(*request, "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem")
    run(bank, "credentials", "add", "credentials", "--principal", "8", "--certificate", "client.pem")
    node = start(bank, "--credentials", "credentials", "--tls-cert", "node.pem", "--tls-key", "node.key")
    url = node.url.replace("http", "https")
    files = {"ca": "node.pem", "cert": "client.pem", "key": "client.key"}
    tls = {option: Path(name).read_text() for option, name in files.items()}
    assert in_node("withAndWithoutKey", url, {"tls": tls}) == "8"
    assert in_node("eachCall", url, {"timeoutMs": 200}) == ["Unavailable, executed no"]
