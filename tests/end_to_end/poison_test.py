# SPDX-License-Identifier: Apache-2.0
"""After a message crashes the program twice, the node halts before it, serves queries and rejects requests. `lockstep skip`
makes the node and every replay skip the message. A handler that never returns is treated the same way.
usage: poison_test.py POISON LOCKSTEP"""

import json
import signal
import sys
import tempfile

from cluster import write_config
from node import Node, Redis, run
from support import any_ports, node_settings, poison_total, run_json, with_resp

poison, lockstep = sys.argv[1:]


def serve(data):
    return Node(poison, data, *with_resp, "--config", config)


def crash_node(data, value, crash_signal):
    """Sends valid values and then the poison value. Returns the sequence number of the poison message."""
    with serve(data) as node:
        redis = Redis(node.port("resp"))
        assert [redis.ask("ADD", i) for i in (1, 2, 3)] == [1, 3, 6]
        redis.send(Redis.encode("ADD", value) + Redis.encode("ADD", 10))
        node.finish(status=-crash_signal)
    dump = run(lockstep, "journal", "dump", data, "--json")
    return next(json.loads(line)["seq"] for line in dump.splitlines()
                if json.loads(line).get("body", {}).get("value") == value)


def check(work, value, crash_signal):
    data = f"{work}/{value}"
    seq = crash_node(data, value, crash_signal)
    run(poison, "serve", "--data", data, "--config", config, *any_ports, status=-crash_signal)  # Recovery crashes too.

    with serve(data) as node:  # The third start halts.
        assert node.status()["halted"] == {"before_seq": seq, "crashes": 2}, node.status()
        assert f"lockstep skip {seq} --data {data}" in node.log_text(), node.log_text()
        assert poison_total(node) == 6
        reply = Redis(node.port("resp")).ask("ADD", 1)
        assert isinstance(reply, RuntimeError) and "halted" in str(reply), reply
        node.stop()
    with serve(data) as node:  # Later starts halt too.
        assert node.status()["halted"]["before_seq"] == seq
        assert poison_total(node) == 6
        run(lockstep, "skip", str(seq), "--data", data, status=7)  # The node holds the directory lock.
        node.stop()

    run(lockstep, "skip", str(seq + 100), "--data", data, status=2)
    run(lockstep, "skip", str(seq - 1), "--data", data, status=2)  # Already executed.
    report = run_json(lockstep, "skip", str(seq), "--data", data)
    assert report["schema"] == "lockstep.skip/1" and report["skipped_seq"] == seq < report["skip_record_seq"], report
    run(lockstep, "skip", str(seq), "--data", data, status=2)  # Already skipped.

    with serve(data) as node:
        assert "halted" not in node.status()
        redis = Redis(node.port("resp"))
        assert redis.ask("ADD", 4) in (10, 20)  # The ADD 10 may or may not have been journaled before the crash.
        total = poison_total(node)
        node.stop()
    for executors in ("1", "3"):
        verdict = run_json(poison, "replay", "verify", "--data", data, "--executors", executors)
        assert verdict["verdict"] == "equal" and verdict["traps"] == 1, verdict
    with serve(data) as node:
        assert poison_total(node) == total
        run(lockstep, "skip", "2", "--data", data, status=7)
        node.stop()
    run(lockstep, "skip", "2", "--data", data, status=2)  # Already executed.


with tempfile.TemporaryDirectory() as work:
    config = write_config(work + "/node.toml", node_settings,
                          {"threads.handler_timeout_ms": 1000, "threads.layout": "dedicated", "threads.executors": 2})
    check(work, 666, signal.SIGSEGV)
    check(work, 667, signal.SIGABRT)
