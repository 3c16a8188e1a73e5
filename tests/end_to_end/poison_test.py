# SPDX-License-Identifier: Apache-2.0
"""After an invocation crashes the program twice, the node halts before it, serves queries and rejects requests.
`lockstep skip` makes the node and every replay skip that invocation and no other."""

import re
from signal import SIGABRT, SIGFPE, SIGKILL, SIGSEGV

import pytest

from cluster import write_config
from node import Node, Redis, run
from programs import lockstep, poison
from support import fails, node_settings, poison_probe, poison_total, run_json, with_resp

fixed = {"POISON_FIXED": "1"}


def serve(data, executors=2, timeout_ms=100_000, **options):
    config = write_config(data + ".toml", node_settings, {
        "threads.handler_timeout_ms": timeout_ms, "threads.executors": executors,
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
    invocation = crash_twice(data, "beat", "null", SIGSEGV, "timer poison.Beat")
    # This replay starts at the beginning of the journal, not at the snapshot.
    fails(-SIGSEGV, [f"invocation {invocation} "], poison, "replay", "verify", "--data", data)
    skip = [lockstep, "skip", "--data", data]
    for _ in range(2):
        with serve(data) as node:
            assert node.status()["halted"]["invocation"] == invocation, node.status()
            assert f"lockstep skip {invocation} --data {data}" in node.log_text(), node.log_text()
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
    run(lockstep, "skip", crash_twice(data, "beat", "null", SIGSEGV), "--data", data)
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
        assert "halted" not in node.status() and "not counted as a crash" in node.log_text(), node.log_text()


def test_acknowledged_invocation_cannot_be_skipped(data):
    with serve(data, 1, env=fixed) as node:
        assert send_fault(node, "request", "null").read() == 0
    for _ in range(2):
        with serve(data, wait=False) as node:
            invocation = blamed(node, SIGSEGV)
    fails(2, ["was executed"], lockstep, "skip", invocation, "--data", data)
