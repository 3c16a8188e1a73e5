# SPDX-License-Identifier: Apache-2.0
"""Runs, crashes and queries the nodes of tests/programs/poison."""

import json
import re

from cluster import write_config
from node import Node, Redis, capture, run
from programs import lockstep, poison
from support import node_settings, with_resp


def serve(data, executors=2, timeout_ms=100_000, on_crash="halt", program=poison, **options):
    config = write_config(
        data + ".toml",
        node_settings,
        {
            "node.on_crash": on_crash,
            "threads.handler_timeout_ms": timeout_ms,
            "threads.executors": executors,
            "threads.layout": "dedicated" if executors > 1 else "shared",
        },
    )
    return Node(program, data, *with_resp, "--config", config, **options)


def send_fault(node, where, how):
    redis = Redis(node.port("resp"))
    redis.send(Redis.encode("FAULT", where, how))
    return redis


def blamed(node, signal, *phrases):
    """Waits for the crash and returns the ID of the only invocation that the log blames."""
    node.finish(status=-signal)
    log = node.log_text()
    assert all(phrase in log for phrase in phrases) and re.search(r"#\d+ poison::(misbehave|recurse)", log), log
    (invocation,) = re.findall(r"invocation (\S+) .* crashed the program", log)
    return invocation


def crash_twice(data, where, how, signal, *phrases):
    timeout_ms = 500 if how == "loop" else 100_000
    with serve(data, 3, timeout_ms) as node:
        _connection = send_fault(node, where, how)
        invocation = blamed(node, signal, *phrases)
    with serve(data, 1, timeout_ms, wait=False) as node:
        assert blamed(node, signal, *phrases) == invocation
    return invocation


def unban(node):
    """Ends the bans of a leader, if they have not run out."""
    for ban in node.status().get("bans", []):
        capture(lockstep, "recover", "unban", ban["invocation"], "--admin", node.addresses["admin"])
    node.wait("the bans end", lambda: not node.status().get("bans"))


def poison_total(node):
    """Returns the sum in this node's own state. The node must run poison/poison.cpp."""
    return int(run(node.process.args[0], "total", "127.0.0.1", str(node.port("listen"))))


def poison_add(cluster, value, times=1):
    """Adds `value` repeatedly through the leader and returns the sum."""
    redis = None
    while times > 0:
        redis = redis or Redis(cluster.nodes[cluster.leader()].port("resp"))
        total = redis.ask("ADD", value)
        if isinstance(total, int):
            times -= 1
        else:
            assert "not the leader" in str(total), total
            redis = None
    return total


def poison_probe(node, how="none"):
    """Queries the actor in poison/faulty.hpp on this node, even if it is not the leader. Returns the actor's counters,
    or the text of the error."""
    done = capture(
        *node.client_command("query", "faulty/1", "poison.Probe", json.dumps({"how": how}), "--stale", "--json")
    )
    assert "(trap " not in done.stderr or done.returncode == 5, done
    return {"beats": 0, "skipped_calls": 0} | json.loads(done.stdout)["body"] if done.returncode == 0 else done.stderr
