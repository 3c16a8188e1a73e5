# SPDX-License-Identifier: Apache-2.0
"""A null dereference or a failed assertion is a trap. After any other fault has crashed the program twice, the node skips
the invocation. With on_crash = "halt", it halts, serves queries and rejects requests.
`lockstep skip` then makes the node and every replay skip that invocation and no other."""

import json
import re
from signal import SIGABRT, SIGFPE, SIGKILL, SIGSEGV

import pytest

from cluster import write_config
from node import Node, Redis, capture, free_ports, run
from programs import lockstep, poison
from support import fails, node_settings, poison_probe, poison_total, run_json, with_resp

fixed = {"POISON_FIXED": "1"}


def serve(data, executors=2, timeout_ms=100_000, on_crash="halt", **options):
    config = write_config(data + ".toml", node_settings, {
        "node.on_crash": on_crash, "threads.handler_timeout_ms": timeout_ms, "threads.executors": executors,
        "threads.layout": "dedicated" if executors > 1 else "shared"})
    return Node(poison, data, *with_resp, "--config", config, **options)


def send_fault(node, where, how):
    redis = Redis(node.port("resp"))
    redis.send(Redis.encode("FAULT", where, how))
    return redis


def blamed(node, signal, *phrases):
    """Waits for the crash and returns the ID of the only invocation that the log blames."""
    node.finish(status=-signal)
    log = node.log_text()
    assert all(phrase in log for phrase in phrases) and re.search(r"#\d+ poison::(misbehave|recurse)", log), log
    invocation, = re.findall(r"invocation (\S+) .* crashed the program", log)
    return invocation


def crash_twice(data, where, how, signal, *phrases):
    timeout_ms = 500 if how == "loop" else 100_000
    with serve(data, 3, timeout_ms) as node:
        _connection = send_fault(node, where, how)
        invocation = blamed(node, signal, *phrases)
    with serve(data, 1, timeout_ms, wait=False) as node:
        assert blamed(node, signal, *phrases) == invocation
    return invocation


@pytest.fixture
def data(work):
    return work + "/data"


def test_null_and_assertion_are_traps(data):
    with serve(data, on_crash="skip") as node:
        for where in ("request", "message", "timer"):
            for how in ("null", "assert"):
                reply = send_fault(node, where, how).read()
                assert where != "request" or re.search("null_pointer" if how == "null" else "assertion", str(reply)), reply
        fails(5, ["null_pointer"], poison, "send", "faulty/1", "poison.Fault", "{}", "--connect", node.addresses["listen"])
        node.wait_log("the message has no where, how")
        node.wait("the timers have fired", lambda: node.metrics().get('lockstep_traps_total{kind="assertion"}') == 3)
        assert "null pointer" in poison_probe(node, "null")
        node.stop()
    assert run_json(poison, "replay", "verify", "--data", data, "--executors", "1")["traps"] == 7


def test_a_crash_is_skipped_and_its_repeats_are_rejected(data):
    invocation = crash_twice(data, "request", "wild", SIGSEGV)
    for _ in range(2):
        with serve(data, on_crash="skip") as node:
            node.wait("the node serves", lambda: node.try_status().get("ready"))
            assert "crashed the program" in str(send_fault(node, "request", "wild").read())
            assert send_fault(node, "request", "none").read() == 0
            assert node.metrics()["lockstep_skipped_crashes"] == 1
            alert, = node.status()["alerts"]
            assert invocation in alert and "faulty/1" not in alert
            assert "faulty/1" in run(lockstep, "cluster", "status", "--admin", node.addresses["admin"])
            node.stop()
    assert run_json(poison, "replay", "verify", "--data", data)["traps"] == 1
    run(lockstep, "cluster", "unfence", "--data", data)
    with serve(data, env=fixed) as node:
        assert send_fault(node, "request", "wild").read() == 0 and not node.status()["alerts"]


def test_stuck_calls_are_listed_and_resolved(data):
    with serve(data) as node:
        admin = ("--admin", node.addresses["admin"])
        for _ in range(2):
            assert send_fault(node, "answered", "assert").read() == 0
        node.wait("the calls are stuck", lambda: node.status().get("stuck_calls", {}).get("count") == 2)
        assert "faulty/1" not in node.get("/status")
        first, second = (call["id"] for call in json.loads(node.get("/status?details=yes"))["stuck_calls"]["first"])
        fails(5, [f"call {first} is stuck", "2 stuck calls"], lockstep, "cluster", "status", "--strict", *admin)
        retry = (lockstep, "resolve", first, "--retry", *admin)
        node.wait("the retry fails", lambda: re.search("is still stuck.*assertion", capture(*retry, status=5).stderr))
        fails(2, ["exactly one"], lockstep, "resolve", first, *admin)
        for call, how in (first, "--abandon"), (second, "--discard"):
            capture(lockstep, "resolve", call, how, *admin)  # On a loaded machine, the command may stop waiting.
        node.wait("no call is stuck", lambda: not node.status()["alerts"])
        fails(2, ["is not stuck"], lockstep, "resolve", first, "--discard", *admin)
        assert poison_probe(node)["skipped_calls"] == 1
        node.stop()
    assert run_json(poison, "replay", "verify", "--data", data, "--executors", "3")["verdict"] == "equal"


def test_every_handler_can_be_skipped(data):
    with serve(data) as node:
        assert send_fault(node, "beat", "none").read() == 0
        node.stop()
    for case in (("request", "loop", SIGABRT, "(request poison.Fault to faulty/1, seq", "handler_timeout_ms"),
                 ("message", "recurse", SIGSEGV, "(actor message poison.Strike to faulty/2)", "stack overflow"),
                 ("timer", "divide", SIGFPE, "(timer poison.Strike to faulty/1)", "division by zero"),
                 ("start", "exit", SIGABRT, "start(), run before actor message poison.Strike to faulty/13", "exit()"),
                 ("call", "terminate", SIGABRT, "poison.Work to faulty/2", "std::terminate()"),
                 ("answered", "quick_exit", SIGABRT, "(answer for call poison.Work to faulty/1)", "exit()"),
                 ("failed", "jump", SIGSEGV, "(failure of call poison.Work to faulty/1)", "segmentation fault")):
        run(lockstep, "skip", crash_twice(data, *case), "--data", data)
    with serve(data) as node:
        counts = poison_probe(node)
        assert counts["skipped_calls"] == 1, counts
        node.wait("the timer fires again", lambda: poison_probe(node)["beats"] > counts["beats"])
        node.stop()
    verdict = run_json(poison, "replay", "verify", "--data", data, "--executors", "4")
    assert verdict["verdict"] == "equal" and verdict["traps"] == 8, verdict  # Seven skips and one exception.


def test_halted_node_resumes_its_periodic_timer(data):
    with serve(data) as node:
        assert Redis(node.port("resp")).ask("ADD", 6) == 6
        run(lockstep, "snapshot", "take", node.addresses["admin"])
        node.stop()
    invocation = crash_twice(data, "beat", "wild", SIGSEGV, "timer poison.Beat")
    # This replay starts at the beginning of the journal, not at the snapshot.
    fails(-SIGSEGV, [f"invocation {invocation} "], poison, "replay", "verify", "--data", data)
    skip = [lockstep, "skip", "--data", data]
    for _ in range(2):
        with serve(data) as node:
            assert node.status()["halted"]["invocation"] == invocation, node.status()
            node.wait_log(f"lockstep skip {invocation} --data {data}")
            assert poison_total(node) == 6 and poison_probe(node)["beats"] == 3
            assert "halted" in str(Redis(node.port("resp")).ask("ADD", 1))
            run(*skip, invocation, status=7)  # The node holds the directory lock.
            node.stop()
    fails(2, ["BATCH.SHARD.ORDINAL"], *skip, "5")
    fails(2, [f"crashed twice on {invocation}"], *skip, invocation + "0")
    assert run_json(*skip, invocation)["invocation"] == invocation
    fails(2, ["already skipped"], *skip, invocation)
    with serve(data, env=fixed) as node:  # Without the fix, the next firing would crash too.
        node.wait("the timer fires again", lambda: poison_probe(node)["beats"] > 4)


def test_second_skip_cancels_a_periodic_timer(data):
    run(lockstep, "skip", crash_twice(data, "beat", "wild", SIGSEGV), "--data", data)
    for _ in range(2):
        with serve(data, wait=False) as node:
            invocation = blamed(node, SIGSEGV, "timer poison.Beat")
    run(lockstep, "skip", invocation, "--data", data)
    with serve(data) as node:
        assert poison_probe(node)["beats"] == 3
        # Start a new timer. If the old timer had not been cancelled, it would crash the node before the new one fires.
        assert send_fault(node, "beat", "none").read() == 0
        node.wait("the new timer fires", lambda: poison_probe(node)["beats"] > 4)
        node.stop()
    assert run_json(poison, "replay", "verify", "--data", data)["traps"] == 2


def test_killed_invocation_is_not_blamed(data):
    for attempt, signal in enumerate((SIGKILL, SIGKILL, SIGABRT, SIGABRT)):
        with serve(data, 1, wait=attempt == 0) as node:
            _connection = attempt == 0 and send_fault(node, "request", "sleep")
            node.wait("the handler runs", lambda: "the handler sleeps" in node.log_text() or "halting" in node.log_text())
            node.process.send_signal(signal)
            node.finish(status=-signal)
    with serve(data, env=fixed) as node:
        assert "halted" not in node.status()
        node.wait_log("not counted as a crash")


def test_acknowledged_invocation_cannot_be_skipped(data):
    with serve(data, 1, env=fixed) as node:
        assert send_fault(node, "request", "wild").read() == 0
    for _ in range(2):
        with serve(data, wait=False) as node:
            invocation = blamed(node, SIGSEGV)
    fails(2, ["was executed"], lockstep, "skip", invocation, "--data", data)


def test_replay_reports_its_progress(data):
    with serve(data, env=fixed) as node:
        assert send_fault(node, "request", "sleep").read() == 0
    admin = f"127.0.0.1:{free_ports(1)[0]}"
    with serve(data, admin=admin, wait=False) as node:
        node.wait_log("the node is replaying its journal, at seq")
        node.addresses = {"admin": admin}
        node.wait("the status shows it", lambda: node.try_status().get("replaying", {}).get("last_seq"))
        assert "replaying" in node.get("/readyz", 503) and node.get("/livez") == "ok\n"
