# SPDX-License-Identifier: Apache-2.0
"""Uses the web console in Chromium, on a cluster, on a standalone node and offline."""

import contextlib
import glob
import http.client
import itertools
import json
import os
import re
import shutil
import signal
from datetime import datetime, timezone
from pathlib import Path
from urllib.parse import quote

import pytest
from selenium.webdriver.common.keys import Keys

from browser import Browser
from cards_cluster import send_event, start, wait_bundle
from chronicle import Chronicle
from cluster import Cluster
from node import Process, Redis, capture, run, wait_until
from programs import bank, build, cards, kv, lockstep, market, matching_engine, regions
from region_client import region_of
from support import Dev, cluster_settings, fails, flip_bit, load, run_json, send_request, serve, with_resp

attack = "<script>window.attacked=1</script><img src=x onerror=window.attacked=1>"


class ConsoleCluster(Cluster):
    """Gives the members fixed admin ports, and lists those in [admin] members."""

    def admin_to_bind(self, i):
        return self.network.address(i, 9001)

    def launch(self, i):
        self.overrides[i]["admin.members"] = " ".join(map(self.admin_to_bind, range(3)))
        super().launch(i)


def open_console(browser, node):
    browser.open(run(lockstep, "ui", "--admin", node.addresses["admin"]).strip())
    browser.see(".top", "read-only")
    assert "token" not in browser.driver.current_url


def check_page(browser):
    assert browser.driver.execute_script(
        "return [window.attacked, document.querySelectorAll('main script, main img').length]"
    ) == [None, 0]
    origin = browser.driver.execute_script("return location.origin + '/'")
    loaded = browser.driver.execute_script("return performance.getEntriesByType('resource').map(each => each.name)")
    assert loaded and all(url.startswith(origin) for url in loaded), loaded
    assert not (errors := browser.script_errors()), errors


def see_outcomes(browser, *outcomes):
    """Waits until the requests in the journal view have these outcomes. The rows no longer move after that."""
    browser.wait(f"the outcomes are {outcomes}", lambda: browser.texts(".records .outcome > .badge") == list(outcomes))


def date_of(time_ns):
    return f"{datetime.fromtimestamp(time_ns // 10**9, timezone.utc):%Y-%m-%dT%H:%M:%S}.{time_ns % 10**9:09}Z"


def see_divergence(browser):
    browser.see(".first-message", "card: 59383")
    browser.see(".sides .marked th", "cards.Issuer/7.cards[59383].last_used")
    assert browser.texts(".sides .marked tr:first-child td") == ["20260107", "20260108"]
    assert browser.texts(".sides tbody:last-child mark") == ["98800", "99400"]
    browser.see("p", "Actors that differ: cards.Issuer/7")
    browser.see(".sides .marked .source", "issuer.hpp:39")
    browser.see(".records .marked", "card: 59383")


@pytest.fixture(scope="module", autouse=True)
def require_console(module_work):
    if "has no web console" in capture(bank, "ui", module_work).stderr:
        pytest.skip("this build has no web console")


def see_only_row(browser, table, text):
    def matches():
        rows = browser.texts(f"{table} tbody tr")
        return len(rows) == 1 and text in rows[0]

    browser.wait(f"the only row of {table} contains '{text}'", matches)


@pytest.fixture(scope="module")
def browser(module_work):
    with Browser(module_work) as opened:
        yield opened


def test_cluster_shows_a_failover_and_a_divergence(work, browser):
    os.mkdir(directory := f"{work}/cluster")
    with ConsoleCluster(cards, directory, cluster_settings, tool=lockstep, start=False) as cluster:
        start(cluster, [{}, {}, {"UTC_OFFSET": "9"}])
        cluster.change("transfer", 2)
        open_console(browser, cluster.nodes[0])
        browser.see(".members tr:nth-child(2) .leader")
        load(cluster.nodes[cluster.leader()], 20_000)
        browser.see(".hashes tr:nth-child(3) .equal")
        browser.see(".notice.good", "Healthy")

        cluster.kill(1)
        browser.see(".events", f"Leadership moved from node 2 to node {cluster.leader() + 1}")
        browser.see(".members tr:nth-child(2) .unreachable")
        browser.see(".notice.warning", "Degraded")
        browser.shot("failover")
        cluster.start(1)
        browser.see(".events", "Node 2 is reachable again")
        cluster.change("transfer", 2)

        send_request(cluster.nodes[1], "cards.Faults/1", "cards.Fault", {"name": attack}, status=None)
        browser.click(".top a", "Journal")
        browser.submit("type", "Fault")
        browser.wait("the filter leaves one message", lambda: len(browser.texts(".records tbody tr")) == 1)
        browser.see(".records", attack)
        browser.see(".records .outcome .badge")
        browser.click(".records .type")
        browser.see(".card header", attack)
        browser.click(".top a", "Divergence")
        browser.see(".empty", "recorded no divergence")
        fails(5, ["no divergence bundle"], cards, "replay", "bisect", cluster.data(0), cluster.admin(2))

        cluster.wait_converged()
        send_event(cluster.nodes[cluster.leader()], "afternoon")
        bundles = [wait_bundle(cluster, i) for i in range(3)]
        browser.click(".top a", "Cluster")
        browser.see(".members tr:nth-child(3) .fenced")
        browser.see(".hashes tr:nth-child(3) .parted .differs")
        assert not browser.texts(".hashes tr:nth-child(-n+2) .differs")
        browser.shot("parted")
        browser.click(".notice a", "Find the cause")
        see_divergence(browser)
        browser.shot("divergence")
        browser.click(".sides .marked th a")
        browser.see(".history tbody tr:first-child .after", "20260107")
        check_page(browser)
        fails(5, ["no checkpoint differs"], cards, "replay", "bisect", bundles[0], cluster.admin(1))
        fails(1, ["DIFFERS"], lockstep, "cluster", "compare", "--last=20", *cluster.admins())

    files = sorted(Path(directory).rglob("*"))
    with Process(cards, "ui", bundles[0], bundles[2]) as ui:
        ui.wait("ui prints its address", lambda: ui.output().endswith("\n"))
        assert request(ui.output().split("/")[2], "/ui/api/info").status == 401
        browser.open(ui.output().strip())
        browser.see(".hashes .parted .differs")
        browser.shot("offline")
        browser.click(".top a", "Divergence")
        see_divergence(browser)
        check_page(browser)
        ui.stop()
    with Process(cards, "ui", bundles[2]) as ui:  # This process lacks the environment of node 3.
        ui.wait("ui prints its address", lambda: ui.output().endswith("\n"))
        browser.open(ui.output().strip())
        browser.go("/journal?type=Purchase")
        browser.see(".notice.bad", "DIVERGED")
        see_outcomes(browser, *["unknown"] * 50)
        ui.stop()
    assert sorted(Path(directory).rglob("*")) == files, "the offline console must not write to the directories"


def test_a_message_leads_to_its_tree_state_and_history(work, browser):
    with serve(bank, f"{work}/bank") as node:

        def send(actor, message, **fields):
            send_request(node, actor, message, fields)

        open_console(browser, node)
        browser.see(".empty", "No checkpoint hashes")
        account = 2**53 + 3  # A double cannot represent this number.
        send("bank.Branch/3", "bank.Deposit", account=account, amount=50000)
        send("bank.Branch/3", "bank.Transfer", **{"from": account, "to": 20, "amount": 2500})
        browser.see(".notice.good", "Ready")
        browser.see(".handlers", "bank.Transfer\t1\t0\t0")
        browser.click(".top a", "Journal")
        browser.see(".records", f"account: {account}")
        see_outcomes(browser, "success", "success")
        assert len(browser.texts(".records tbody tr")) == 2
        browser.click(".switch")
        browser.see(".records .control", "session_open")
        see_outcomes(browser, "success", "success")
        browser.see(".records .outcome", "bank.Transferred")
        browser.shot("journal")
        browser.click(".records .type", "bank.Transfer")
        browser.see(".tree .branch .branch .reply", "bank.Transferred")
        browser.see(".change", f"accounts[{account}]: 50000 → 47500")
        browser.shot("trace")
        browser.click(".card header a", "bank.Branch/3")
        browser.see(".entries", "awaiting its outcome")
        browser.see(".pager .bytes", "Memory: ")
        browser.see(".entries .bytes", "B")
        browser.shot("actor")
        browser.click(".entries a", "accounts")
        browser.see(".entries .value", "47500")
        browser.click(".stepper a", "Back")
        browser.see(".entries .changed .value", "50000")
        browser.click(".stepper a", "Forward")
        browser.see(".entries .changed", "47500 was 50000")
        browser.shot("state")
        browser.click(".entries .value")
        browser.see(".history tbody tr:nth-child(1)", "bank.Transfer")
        browser.see(".history tbody tr:nth-child(2)", "bank.Deposit")
        browser.shot("history")

        url = browser.driver.current_url
        browser.driver.switch_to.new_window("tab")
        browser.open(url)
        browser.click(".open-link")
        browser.see(".history tbody tr:nth-child(2)", "bank.Deposit")
        browser.driver.close()
        browser.driver.switch_to.window(browser.driver.window_handles[0])
        browser.go("/state?path=bank.Branch/4.balances")
        browser.see(".notice.bad", "no field is named 'balances'")
        browser.go("/journal?type=Withdraw")
        browser.see(".empty", "No messages")
        check_page(browser)


def test_operators_find_failures_events_and_backups(work, browser):
    with serve(bank, f"{work}/bank", "--http", "127.0.0.1:0") as node:
        run(
            "curl",
            "-f",
            node.addresses["http"] + "/v1/Branch/3/Deposit",
            "-H",
            "Idempotency-Key: order-17",
            "-d",
            '{"account": 1000003, "amount": 777777}',
        )
        load(node, 60_000)
        wait_until(
            "the node has sampled its traffic",
            lambda: any(each["rate"] for each in json.loads(node.get("/traffic"))["seconds"]),
        )
        with Process(bank, "backup", f"{work}/backup", "--admin", node.addresses["admin"]):
            open_console(browser, node)
            browser.see(".backups .badge", "s behind")
            browser.shot("cluster")

        for search in "field=amount%3D777777", "idempotency-key=order-17":
            browser.go("/journal?" + search)
            see_only_row(browser, ".records", "1000003")
        browser.shot("search")
        run("curl", node.addresses["http"] + "/v1/Branch/3/Deposit", "-d", '{"account": 1000003, "amount": 0}')
        browser.go("/journal?field=account%3D1000003")
        see_outcomes(browser, "unknown", "refused")  # The older request is too far away for the same replay.
        browser.click(".notice button", "Find all outcomes")
        see_outcomes(browser, "success", "refused")
        assert ["BadAmount" in each for each in browser.texts(".records .outcome")] == [False, True]
        browser.go("/journal?principal=9")
        browser.see(".empty", "No record from seq 1 to")
        browser.go("/journal?type=bank.Credit")
        browser.see(".notice.bad", "is sent only by actors")

        browser.click(".top a", "Streams")
        browser.wait("a page of events appears", lambda: len(browser.texts(".stream tbody tr")) == 50)
        browser.shot("streams")
        newest = browser.texts(".stream tbody tr")
        browser.click(".pager a", "Older")
        browser.wait(
            "older events appear", lambda: (rows := browser.texts(".stream tbody tr")) and not set(rows) & set(newest)
        )
        browser.submit("text", "777777")  # The event is older than the first range that is searched.
        browser.see(".stream", "account: 1000003")

        browser.click(".top a", "SQL")
        browser.click(".rows a", "Branch_accounts")
        browser.see(".result .note", "100 rows")
        browser.go(
            "/sql?query="
            + quote("select actor, value, 9007199254740993 as exact from Branch_accounts where key = 1000003")
        )
        browser.wait("the row appears", lambda: browser.texts(".rows td") == ["3", "777777", "9007199254740993"])
        browser.shot("sql")
        browser.go("/sql?query=" + quote("attach 'written' as other"))
        browser.see(".notice.bad", "only reads")
        browser.click(".toolbar a", "Requests")
        browser.see(".rows", "outcome")

        browser.go("/state?path=bank.Branch")
        browser.click(".entries .fold")
        browser.see(".entries td:first-child a", "accounts")
        browser.shot("tree")
        check_page(browser)

    os.environ["BUG"] = "stuck"
    with serve(f"{build}/tests/explore/faulty", f"{work}/faulty") as node:
        send_request(node, "Faulty/8", "faulty.Poke", {"value": 2}, status=None)
        open_console(browser, node)
        browser.click(".traps a", "1 stuck handler")
        browser.see(".stuck", "Faulty/8#")
        browser.see(".failures", "value: 2")
        browser.see(".result", "no skipped handler call")
        browser.shot("stuck")

    with serve(f"{build}/tests/explore/tickets", f"{work}/tickets") as node:
        for message, fields in ("Pay", {"hold": 1, "contact": {"name": attack}}), ("Hold", {"seat": 999}):
            send_request(node, "tickets.Show/1", f"tickets.{message}", fields, status=None)
        open_console(browser, node)
        browser.click(".top a", "Failures")
        browser.wait("both refusals appear", lambda: len(browser.texts(".failures tbody tr")) == 2)
        browser.click(".failures summary")
        browser.see(".failures .nested li", attack)
        browser.shot("failures")
        browser.submit("text", "INVALID request")
        see_only_row(browser, ".failures", "999")
        browser.submit("text", "it's absent")
        browser.see(".empty", "No failed requests")
        browser.click(".top a", "Journal")
        see_outcomes(browser, "refused", "refused")
        check_page(browser)


def test_records_appear_as_grids_and_times_as_dates(browser):
    with serve(matching_engine, "exchange") as node:
        run(matching_engine, "generate", "--lines", "3000", "--out", "flow.csv")
        run(matching_engine, "import", "flow.csv", "--symbol", "AAPL", "--connect", node.addresses["listen"])
        open_console(browser, node)
        browser.go("/state?path=matching.OrderBook")
        browser.click(".grid td a", "elements")
        browser.wait(
            "the table appears", lambda: browser.texts(".grid th")[:4] == ["Row", "key.account", "key.order", "side"]
        )
        browser.click(".pager a", "Next")
        browser.see(".grid td:first-child", "51")
        assert len(browser.texts(".grid tbody tr")) <= 50 and set(browser.texts(".grid td:nth-child(4)")) == {"Buy"}
        browser.shot("grid")
        browser.click(".grid td:nth-child(4) a")
        browser.see(".history", "side: none → Buy")

    with serve(f"{build}/tests/explore/shop", "shop") as node:
        customer = 2**64 - 1
        for message, fields in ("Restock", {"units": 1, "price": 5}), ("Place", {"customer": customer, "units": 1}):
            send_request(node, "shop.Shop/1", f"shop.{message}", fields)
        placed_ns = run_json(lockstep, "journal", "dump", "shop", "--type", "Place")["time_ns"]
        deadline = date_of(placed_ns + 15 * 60 * 10**9)
        open_console(browser, node)
        browser.go("/journal?type=Place")
        see_outcomes(browser, "success")
        assert browser.driver.execute_script("return document.querySelector('.records time').title") == date_of(
            placed_ns
        )
        browser.click(".records .type")
        browser.see(".change", f"deadline: {deadline}")
        browser.click(".card header a")
        browser.click(".entries [aria-label='Parts of orders']")
        browser.see(".grid")
        row = dict(zip(browser.texts(".grid th"), browser.texts(".grid td")))
        assert row | {"Key": "1", "customer": str(customer), "deadline": deadline, "stage": "placed"} == row, row
        browser.shot("dates")
        check_page(browser)


def children(node):
    found = []
    for path in glob.glob("/proc/[0-9]*/status"):
        with contextlib.suppress(OSError):  # The process has ended.
            if f"\nPPid:\t{node.process.pid}\n".encode() in Path(path).read_bytes():
                found.append(int(path.split("/")[2]))
    return found


def test_lists_are_paged_and_a_replay_can_be_cancelled(work, browser):
    with serve(kv, f"{work}/kv", *with_resp) as node:
        redis = Redis(node.port("resp"))
        redis.ask("SET", attack, attack)
        for i in range(120):
            redis.ask("SET", f"key{i}", i)
            redis.ask("INCR", "counter")
        browser.open(f"http://{node.addresses['admin']}/")
        browser.submit("token", "wrong")
        browser.see(".alarm", "rejected the token")
        browser.shot("token")
        browser.submit("token", Path(f"{work}/kv/admin.token").read_text())
        browser.see(".members", "standalone")

        def pages(rows, button):
            seen = []
            while True:
                seen.append(
                    browser.wait("a new page appears", lambda: (now := browser.texts(rows)) not in seen and now)
                )
                if not any(button in text for text in browser.texts(".pager a")):
                    return seen
                browser.click(".pager a", button)

        browser.go("/journal?type=IncrBy")
        backwards = pages(".records tbody td:first-child", "Older")
        assert [len(page) for page in backwards] == [50, 50, 20] and len(set(sum(backwards, []))) == 120
        assert sum(pages(".records tbody td:first-child", "Newer"), []) == sum(reversed(backwards), [])
        browser.go("/history?path=" + quote('kv.Database/0.entries["counter"].value'))
        assert sum(pages(".history .after", "Older"), []) == [f'"{i}"' for i in range(120, 0, -1)]
        browser.go("/state?path=kv.Database/0.entries")
        entries = sum(pages(".entries tbody tr", "Next"), [])
        assert len(set(entries)) == 122 and sum(entry.count(attack) for entry in entries) == 2

        # Stop the replay process to simulate a long replay.
        (replay,) = wait_until("only the paused replay remains", lambda: len(now := children(node)) == 1 and now)
        os.kill(replay, signal.SIGSTOP)
        browser.click(".pager a", "First")
        browser.see(".loading progress")
        assert redis.ask("GET", "counter") == b"120"
        browser.click(".loading button", "Cancel")
        wait_until("the cancelled replay is killed", lambda: replay not in children(node))
        browser.click(".notice button", "Try again")
        browser.see(".pager", "1–50 of 122")

        (replay,) = wait_until("only the paused replay remains", lambda: len(now := children(node)) == 1 and now)
        os.kill(replay, signal.SIGSTOP)
        browser.click(".pager a", "Next")
        browser.see(".loading progress")
        check_page(browser)
        node.stop()
        assert not Path(f"/proc/{replay}").exists()
        browser.see(".notice.bad", "")


def answer_queries(browser, prefix, status, output, errors):
    """Makes the page receive this result of a command for the queries that start with `prefix`, until it is loaded again."""
    browser.driver.execute_script(
        "const [prefix, job] = arguments; window.realFetch ??= window.fetch;"
        "window.fetch = async (path, options) => path.startsWith(`api/${prefix}`)"
        " ? Response.json(job) : realFetch(path, options)",
        prefix,
        {"status": status, "output": output and json.dumps(output) + "\n", "errors": errors},
    )


def test_a_failed_command_is_never_shown_as_an_empty_result(browser):
    views = {
        "range": ["timeline", "journal", "failures", "state"],
        "messages": ["journal", "timeline"],
        "sql": ["timeline", "journal", "failures", "streams", "sql"],
        "timers": ["journal"],
        "trace": ["trace?at=3"],
        "blame": ["history?path=bank.Branch/3"],
        "state": ["state"],
        "manifest": ["streams", "links", "sql"],
    }
    with serve(bank, "data") as node:
        send_request(node, "bank.Branch/3", "bank.Deposit", {"account": 3, "amount": 5})
        open_console(browser, node)
        for name, pages in views.items():
            objects = [{"error": "a planted error"}, {"verdict": "failed", "error": "a planted error"}]
            if name in ("trace", "timers", "blame"):
                objects.append({"trees": [], "invocations": [], "verification": {"verdict": "failed"}, **objects[0]})
            results = [(each, "") for each in objects if name not in ("messages", "sql")] + [("", "planted")]
            for (output, errors), page in itertools.product(results, pages):
                browser.go("/divergence")
                browser.see(".empty", "Nothing to compare")
                answer_queries(browser, name + "?", 5, output, errors)
                browser.go("/" + page)
                browser.see(".notice", "planted")
                assert not browser.texts(".empty"), (name, page, output)
        check_page(browser)


def test_the_journal_is_paged_without_its_internal_records(browser):
    with serve(market, "data") as node:
        for _ in range(60):  # Each request has a session, whose end fires a timer.
            send_request(node, "market.Player/ann", "market.Enter", {})
        open_console(browser, node)
        browser.click(".top a", "Journal")
        for requests in 50, 10:
            browser.wait(
                "each request is followed by its timer",
                lambda: (
                    [each == "timer" for each in browser.texts(".records td:first-child")] == [False, True] * requests
                ),
            )
            see_outcomes(browser, *["success"] * requests)
            if requests == 50:
                browser.click(".pager a", "Older")
        browser.shot("timers")
        browser.click(".firing a", "timer")
        browser.see(".card .badge", "timer")

        answer_queries(browser, "timers?range=start", 4, "", "the result is larger than 8 MiB")
        browser.go("/journal?from=start")
        browser.see(".notice", "too many timer firings")
        assert len(browser.texts(".firing")) < 50 and not browser.texts(".notice.bad")
        check_page(browser)


@pytest.fixture(scope="module")
def history(module_work):
    os.mkdir(work := f"{module_work}/history")
    return Chronicle(work)


@contextlib.contextmanager
def offline_console(browser, program, *arguments):
    with Process(program, "ui", *arguments) as ui:
        ui.wait("ui prints its address", lambda: ui.output().endswith("\n"))
        browser.open(ui.output().strip())
        browser.see(".top", "read-only")
        yield
        check_page(browser)
        ui.stop()


def marks(browser, selector):
    """Returns the description and the left edge of each matching mark of the timeline."""
    return browser.driver.execute_script(
        "return [...document.querySelectorAll(arguments[0])].map(e => [e.ariaLabel, e.offsetLeft])",
        f".timeline {selector}",
    )


def open_timeline(browser):
    browser.click(".top a", "Timeline")
    browser.see(".timeline .bar")


def test_the_timeline_shows_each_event_and_leads_to_it(browser, history):
    crashed, trapped = (each for each in history.requests if each.told is None)
    with offline_console(browser, history.programs[1], history.copies["cut"]):
        open_timeline(browser)
        browser.shot("timeline")
        assert browser.texts(".timeline .release") == ["1", "2", "3", "4"]
        releases, (skip,), (found_break,) = (marks(browser, kind) for kind in (".release", ".skip", ".break"))
        edges = [left for _, left in (releases[0], releases[1], found_break, releases[2], releases[3])]
        assert edges == sorted(set(edges)) and skip[1] < edges[1], (skip, edges)
        for selector, total in (".bar", len(history.requests)), (".trap", 2):
            counts = [int(re.search(r": (\d+) ", text)[1]) for text, _ in marks(browser, selector)]
            assert sum(counts) >= total, counts  # A client may have sent a request again.

        browser.driver.execute_script("document.querySelector('.timeline .release').focus()")
        browser.driver.switch_to.active_element.send_keys(Keys.ARROW_RIGHT)
        browser.see(".timeline .description", "Release 2 runs")
        browser.driver.switch_to.active_element.send_keys(Keys.ENTER)
        browser.see(".records tbody tr:first-child", "Release 2 replaces release 1")
        for selector, shown, text in (
            (".skip", ".records tbody tr", f"amount: {crashed.amount}"),
            (".break", ".records .told", "no record of what the client was told"),
            (".trap", ".card .trap", "skipped"),
            (".bar", ".records tbody tr:first-child", f"amount: {history.requests[0].amount}"),
        ):
            open_timeline(browser)
            browser.click(f".timeline {selector}")
            browser.see(shown, text)

        browser.go(f"/trace?at={trapped.seq}")
        browser.see(".card header", "chronicle.Counter/1")
        browser.go("/history?path=chronicle.Meter/1.total")
        totals = [str(each.total) for each in reversed(history.requests) if each.told is not None]
        browser.wait("the history spans all releases", lambda: browser.texts(".history .after") == totals)


def test_a_break_shows_what_the_client_was_told(browser, history):
    (doubted,) = (each for each in history.requests if each.is_in_break)
    with offline_console(browser, history.programs[1], history.copies["pruned"]):
        open_timeline(browser)
        assert len(marks(browser, ".gap")) == 1
        for page, selector in (
            ("journal", ".records .told"),
            (f"trace?at={doubted.seq}", ".in-break"),
            (f"state?at={doubted.seq}", ".in-break"),
            ("history?path=chronicle.Meter/1.total", ".in-break"),
        ):
            browser.go("/" + page)
            browser.see(selector, f'was told chronicle.Total {{"total": {doubted.told}}}')


def test_views_name_the_part_that_cannot_be_replayed(browser, history):
    shutil.copytree(history.copies["cut"], "copy", ignore=shutil.ignore_patterns("executable-1", "history.json"))
    with offline_console(browser, shutil.copy(history.programs[1], os.getcwd()), "copy"):
        open_timeline(browser)
        assert marks(browser, "a.unknown") and not marks(browser, ".trap")
        browser.go("/history?path=chronicle.Meter/1.total")
        browser.see(".left-out", "executable is missing")
        browser.see(".history .after", str(history.requests[-1].total))
        browser.go("/journal")
        browser.see(".records .outcome", str(history.requests[-1].total))
        assert browser.texts(".records .outcome > .badge")[0] == "unknown"
        browser.see(".notice", "Some timer firings are unknown")
        for page in "failures", f"trace?at={history.requests[0].seq}":
            browser.go("/" + page)
            browser.see(".notice", "executable is missing")
            assert not browser.texts(".empty"), page


def request(address, path, method="GET", **headers):
    connection = http.client.HTTPConnection(address, timeout=120)
    connection.request(method, path, headers=headers)
    return connection.getresponse()


def query(node, text):
    """Polls a query, and returns the finished job."""
    return wait_until(
        "the job ends", lambda: not (job := json.loads(node.get(f"/ui/api/{text}&job=test")))["running"] and job
    )


def test_a_link_from_elsewhere_waits_for_a_click(work, browser):
    with serve(bank, f"{work}/linked") as node:
        load(node, 10)
        open_console(browser, node)
        browser.open("about:blank")
        browser.open(f"http://{node.addresses['admin']}/ui/#/sql?query={quote('select 40 + 2')}")
        browser.see("main", "Open this link?")
        assert not browser.driver.execute_script(
            "return performance.getEntriesByType('resource').filter(each => each.name.includes('/api/sql')).length"
        )
        browser.click(".open-link")
        browser.see(".result", "42")


def test_queries_need_the_token_and_only_read(work):
    with serve(bank, f"{work}/access") as node:
        admin, token = (
            node.addresses["admin"],
            {"Authorization": "Bearer " + Path(f"{work}/access/admin.token").read_text()},
        )
        assert "default-src 'self'" in request(admin, "/ui/").getheader("Content-Security-Policy")
        for path in (
            "/ui/api/info",
            "/ui/api/messages?job=1",
            "/ui/api%2Finfo",
            "/ui//api/info",
            "/bundle",
            "/bundle/evidence",
        ):
            assert request(admin, path).status == 401, path
        assert request(admin, "/ui/..").status == 404
        assert request(admin, "/ui/api/info", Origin="http://other.example", **token).status == 403
        assert request(admin, "/ui/api/info", Host="other.example", **token).status == 403
        assert request(admin, "/ui/api/info", "POST", **token).status == 404
        for text in (
            "serve?job=1",
            "trace?job=1&at=1&perfetto=x",
            "messages?job=1&data=/",
            "bisect?job=1&other=127.0.0.1:1",
        ):
            node.get(f"/ui/api/{text}", status=400)
        for path in "bank.Branch%00", "x" * 4097:
            assert "too long or contains a null byte" in node.get(f"/ui/api/state?job=1&path={path}", status=400)
        load(node, 10)
        job = query(node, f"trace?at=--perfetto={work}/written")
        assert "is not a position" in job["output"] + job["errors"] and not os.path.exists(f"{work}/written"), job
    fails(2, ["needs actor code"], lockstep, "ui", f"{work}/access")
    fails(2, ["without TLS"], bank, "ui", f"{work}/access", "--listen", "0.0.0.0:0")


def test_a_paused_replay_gives_the_results_of_the_command(work):
    data = f"{work}/paused"
    with serve(bank, data) as node:
        load(node, 60_000)
        run(lockstep, "cluster", "snapshot", node.addresses["admin"])
        load(node, 60_000)
        snapshot = run_json(lockstep, "info", "--quick", data)["snapshots"][0]["seq"]
        for seq in 1000, 55_000, 54_999, 2000, snapshot, snapshot + 55_000, snapshot + 54_000, snapshot - 1:
            shown = json.loads(query(node, f"state?path=bank.Branch/3&at={seq}")["output"])
            expected = run_json(bank, "state", "show", "bank.Branch/3", "--at", str(seq), "--data", data)
            assert shown["entries"] == expected["entries"] and shown["source"]["position"]["seq"] == seq, seq
            assert shown["source"]["verification"]["verdict"] == "equal"
            traced = json.loads(query(node, f"trace?at={seq}")["output"])
            assert traced["trees"] == run_json(bank, "replay", "trace", str(seq), "--data", data)["trees"], seq
        for arguments in ["--actor", "bank.Branch/3"], ["--type", "session_open"], ["start..70000"]:
            dump = [lockstep, "journal", "dump", data, *arguments]
            assert run(*dump, "--last", "3000").splitlines() == run(*dump).splitlines()[-3000:], arguments
        node.stop()
    fails(2, ["listed twice"], lockstep, "cluster", "compare", "--last=20", data, data + "/")
    segment = [each for each in run_json(lockstep, "info", data)["segments"] if each["batches"]][-1]
    file = Path(data, os.path.basename(segment["file"]))
    batch_magic = b"LKSTBLK1\x02\x00\x01"  # With the version and the type. A corrupt MARK block would lose no record.
    flip_bit(file, file.read_bytes().index(batch_magic, segment["used_bytes"] // 2) + 256)
    fails(3, ["cannot be read"], lockstep, "journal", "dump", data, "--last", "5")


def test_a_trace_shows_the_participants_of_a_transaction(browser):
    with serve(market, "data") as node:
        for message, fields in ("Pay", {"to": "bob", "cents": 7}), ("Enter", {}):
            send_request(node, "market.Player/ann", f"market.{message}", fields)
        send_request(node, "market.Player/ann", "market.Pay", {"to": "bob", "fault": "null"}, status=None)
        open_console(browser, node)
        browser.click(".top a", "Journal")
        see_outcomes(browser, "success", "success", "trap")
        browser.see(".records .outcome", "null")
        browser.click(".records .type", "Pay")
        browser.see(".tree .tree .badge", "invoked")
        browser.see(".tree .tree .change", "1007")
        browser.click(".top a", "Journal")
        see_outcomes(browser, "success", "success", "trap")
        browser.click(".records .type", "Enter")
        browser.see(".card .timer", "at the end of session")
        seq, source = re.search(r"seq (\d+) .*; at (\S+/market.cpp:\d+);", node.wait_log("to see it")).groups()
        browser.go(f"/trace?at={seq}")
        browser.see(".tree .trap", source)
        check_page(browser)


def test_links_show_their_open_calls(work):
    with Dev(regions, "--groups", "us,eu", "--free-ports", "--data", "dev") as dev, Browser(work) as browser:
        us = region_of(dev, "us")
        us.deposit(1, 100)
        us.transfer(1, "eu", 2, 30)
        wait_until("the transfer is settled", lambda: us.total("completed") == 1)
        os.kill(dev.ready["relay"]["pid"], signal.SIGSTOP)
        for cents in 5, 6:
            us.transfer(1, "eu", 3, cents)
        browser.open(dev.ready["groups"]["us"]["console"])
        browser.click(".top a", "Links")
        browser.see(".calls", "cents: 6")
        assert browser.texts(".links tbody tr:first-child td")[:3] == ["eu", "1", "2"]
        assert browser.texts(".calls tbody tr:first-child td")[2:4] == ["regions.Branch/1", "regions.Branch/3 in eu"]
        browser.shot("links")
        browser.click(".calls td.number a")
        browser.see("main", "regions.Transfer")
        check_page(browser)
