# SPDX-License-Identifier: Apache-2.0
"""Runs one list of scenarios with every client library and with the commands, against scripted members.

A *driver* makes one call, and returns an Outcome. Its `method` is request, query, stale, subscribe or watch."""

import concurrent.futures
import functools
import json
import ssl
import time
import typing
from ctypes import c_uint64

import pytest

from c_binding import C, CClient
from client_calls import defaults, python_driver, typescript_driver  # pytest finds the fixture here.
from node import Process, free_ports, run, timeout_s, wait_until
from programs import bank, build, call_client
from scripted_member import (
    Member,
    change,
    disconnect,
    error,
    event,
    fatal,
    goodbye,
    hang,
    item,
    ok,
    refuse_connections,
    reset,
    stay_silent,
    welcome,
)
from support import for_loopback, write_certificate

names = {"request": "bank.Deposit", "subscribe": "postings"}
silence_s = 0.3
# A client that waited for this deadline would fail the test.
no_deadline_s = 600
reason = "the reason that the node gave"


class Outcome(typing.NamedTuple):
    """`executed` is "done" after a success. Otherwise it is "no" or "unknown", or None if the driver does not say."""

    executed: str | None
    text: str = ""

    def matches(self, method, executed, text):
        # Only a request can take effect.
        return text in self.text and (method != "request" or self.executed in (executed, None))


def name_of(method):
    return names.get(method, "bank.GetTotal")


def addresses_of(ports):
    return ",".join(f"127.0.0.1:{port}" for port in ports)


def call_over_http(driver, ports, method, deadline_s, tls):
    urls = [f"{'https' if tls else 'http'}://127.0.0.1:{port}" for port in ports]
    options = {"timeout": deadline_s, "silence_timeout": silence_s, "stale": method == "stale"}
    arguments = defaults | options | {"count": 1, "with_text": True}
    return Outcome(*driver(urls=urls, method=method.replace("stale", "query"), name=name_of(method), **arguments)[:2])


def call_with_cpp(client, ports, method, deadline_s, tls):
    timeouts = (str(round(seconds * 1000)) for seconds in (deadline_s, silence_s))
    output = run(call_client, client, method, *timeouts, "tls" if tls else "plain", *map(str, ports))
    return Outcome(*output.split(maxsplit=1))


def call_with_c(ports, method, deadline_s, tls):
    client = CClient(
        f"{build}/clients/liblockstep_client.so",
        nodes=addresses_of(ports),
        tls=json.dumps(tls),
        request_timeout_ms=round(deadline_s * 1000),
        connect_timeout_ms=round(silence_s * 1000),
        silence_timeout_ms=round(silence_s * 1000),
    )
    client.call("start")

    target = "bank.Branch", c_uint64(15), None, name_of(method)
    if method == "subscribe":
        client.call("subscribe", *target, "end")
    elif method == "watch":
        client.call("watch", *target, None, 0)
    else:
        how = {"request": C.REQUEST, "query": C.QUERY, "stale": C.STALE_QUERY}[method]
        client.send("bank.Branch", 15, name_of(method), how=how)

    result = client.next()
    client.destroy()
    if result.kind in (C.REPLY, C.STARTED):
        return Outcome("done")
    return Outcome("no" if result.executed == C.EXECUTED_NO else "unknown", result.error.decode())


def start_command(words, ports, deadline_s, tls=False):
    flags = "--connect", addresses_of(ports), *["--tls"] * tls
    return Process(bank, *words, *flags, env={"LOCKSTEP_TIMEOUT_MS": str(round(deadline_s * 1000))})


def call_with_command(ports, method, deadline_s, tls):
    words = {
        "request": ["send"],
        "query": ["query"],
        "stale": ["query", "--stale"],
        "subscribe": ["subscribe"],
        "watch": ["query", "--watch"],
    }[method]
    with start_command([*words, "bank.Branch/15", name_of(method)], ports, deadline_s, tls) as command:
        wait_until("the command ends or prints", lambda: not command.running() or command.output(), command.log_text)
        if command.output():
            return Outcome("done")
        text = command.log_text().splitlines()[-1]
        return Outcome("unknown" if "may or may not" in text else "no", text)


bench = "bench", "--count", "1", "--connections", "1", "--json"


def call_with_bench(ports, method, deadline_s, tls):
    """The report of `bench` counts an unanswered request as lost, and does not say whether it has executed."""
    with start_command(bench, ports, deadline_s, tls) as command:
        wait_until("the command ends", lambda: not command.running(), command.log_text)
        if command.process.returncode == 0:
            return Outcome("done")
        return Outcome(None, command.output() or command.log_text().splitlines()[-1])


class Client:
    """Checks the outcomes of one driver. `methods` are those that the driver has."""

    def __init__(self, driver, methods=("request", "query", "stale", "subscribe", "watch")):
        self.driver, self.methods = driver, methods

    def call(self, members, method, deadline_s, tls=False):
        ports = [each if isinstance(each, int) else each.server_address[1] for each in members]
        return self.driver(ports, method, deadline_s, tls)

    def succeeds(self, *members, method="request"):
        if method in self.methods:
            outcome = self.call(members, method, timeout_s - 10)
            assert outcome.executed == "done", outcome

    def fails_at_once(self, *members, text, method="request", tls=False):
        if method in self.methods:
            outcome = self.call(members, method, no_deadline_s, tls)
            assert outcome.matches(method, "no", text), outcome

    def fails_at_deadline(self, create_members, executed, text, method="request"):
        """A stall of the machine can outlast a short deadline, so the scenario is repeated with longer ones."""
        for deadline_s in (0.2, 2, 20) if method in self.methods else ():
            outcome = self.call(create_members(), method, deadline_s)
            if outcome.matches(method, executed, text):
                return
            assert deadline_s != 20, outcome


@pytest.fixture(params=["python", "typescript", "cpp_blocking", "cpp_async", "c", "commands", "bench"])
def client(request):
    match request.param:
        case "python":
            return Client(functools.partial(call_over_http, python_driver))
        case "typescript":
            return Client(functools.partial(call_over_http, request.getfixturevalue("typescript_driver")))
        case "cpp_blocking" | "cpp_async":
            return Client(functools.partial(call_with_cpp, request.param.removeprefix("cpp_")))
        case "c":
            return Client(call_with_c)
        case "commands":
            return Client(call_with_command)
    return Client(call_with_bench, methods=["request"])


@pytest.fixture
def closed_port():
    """A port that refuses connections, and that no other process takes. A Member can listen on it."""
    return free_ports(1)[0]


def success_of(method):
    return [item("heartbeat", 0), event(1, "done")] if method in ("subscribe", "watch") else ok


def halted_member(*script):
    return Member(*script or [error("halted", message=reason)], is_halted=True)


def attempts(*members):
    return [(frame.session, frame.number) for member in members for frame in member.received("request")]


def test_the_first_connection_is_retried_until_the_port_opens(client, closed_port):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        call = pool.submit(client.succeeds, closed_port)
        time.sleep(0.3)  # On a busy machine, the client may start later. The case then passes without a refusal.
        Member(ok, port=closed_port)
        call.result()


def test_one_address_is_retried_after_a_reset(client):
    for method in "request", "query", "subscribe":
        client.succeeds(Member(success_of(method), first_connections=[reset] * 3), method=method)


def test_one_address_is_retried_after_silence(client):
    # The commands wait for a silent member in proportion to their deadline.
    for deadline_s in 10, timeout_s - 10:
        member = Member(hang, ok, first_connections=[stay_silent])
        if client.call([member], "request", deadline_s).executed == "done":
            break
    assert len(attempts(member)) >= 2 and len(set(attempts(member))) == 1


def test_a_member_that_drops_each_call_is_left(client):
    for ending in disconnect, goodbye:
        dropping, healthy = Member(ending), Member(ok)
        client.succeeds(dropping, healthy)
        assert len(set(attempts(dropping, healthy))) == 1


def test_the_state_of_a_node_is_retried_at_one_address(client):
    states = "not_leader", "halted", "behind", "overload", "stopping"
    client.succeeds(Member(ok, hellos=[*map(error, states), welcome]))
    for method in "request", "query", "subscribe", "watch":
        member = Member(*map(error, states), *map(fatal, states), success_of(method))
        client.succeeds(member, method=method)
        assert len(set(attempts(member))) <= 1


def test_a_halted_member_is_left(client, closed_port):
    for method in "request", "query", "subscribe":
        client.succeeds(halted_member(), closed_port, Member(success_of(method)), method=method)


def test_a_halt_that_ends_is_outlasted(client):
    halted = error("halted")
    member = halted_member(halted, halted, [change(is_halted=False), halted], ok)
    client.succeeds(member)
    assert attempts(member)[-1][0] != 0, "the request needs a session"


def test_a_halted_member_serves_stale_queries(client):
    client.succeeds(halted_member(ok), method="stale")


def test_the_deadline_reports_a_halt(client, closed_port):
    for method in "request", "query", "subscribe":
        client.fails_at_deadline(lambda: [halted_member(), closed_port], "no", reason, method)


def test_the_error_of_a_node_outlasts_a_refused_connection(client):
    last_words = [refuse_connections, error("not_leader", message=reason)]
    client.fails_at_deadline(lambda: [Member(hellos=[last_words])], "no", reason)


def test_the_deadline_says_whether_a_request_may_have_executed(client, closed_port):
    overload = error("overload", message=reason)
    client.fails_at_deadline(lambda: [closed_port], "no", str(closed_port))
    client.fails_at_deadline(lambda: [Member(overload)], "no", reason)
    client.fails_at_deadline(lambda: [Member(disconnect, overload)], "unknown", reason)
    client.fails_at_deadline(lambda: [Member(disconnect, error("halted", message=reason))], "unknown", reason)


def test_an_error_that_no_retry_cures_fails_at_once(client):
    for name in "unauthenticated", "version", "wrong_cluster":
        client.fails_at_once(*(Member(hellos=[error(name, message=reason)]) for _ in range(2)), text=reason)


def test_an_untrusted_certificate_fails_at_once(client, work):
    write_certificate(f"{work}/node", "node", *for_loopback)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{work}/node.pem", f"{work}/node.key")
    for method in "request", "subscribe":
        client.fails_at_once(Member(tls=tls), Member(tls=tls), text="certificate", method=method, tls=True)


@pytest.mark.parametrize(
    "words", [("send", "bank.Branch/15", "bank.Deposit"), ("subscribe", "bank.Branch/15", "postings"), bench]
)
def test_a_command_says_what_it_waits_for(words):
    with start_command(words, [halted_member().server_address[1]], timeout_s) as command:
        assert command.wait_log(reason).startswith("waiting for ")
