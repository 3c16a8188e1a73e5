# SPDX-License-Identifier: Apache-2.0
"""The actor log contains each line once, even across restarts. A replay writes the same lines with any number of executors."""

import os

from node import Redis, run
from programs import poison
from support import journal_records, serve, with_resp

trap = "adder/1 trap exception in poison.Add: uncaught exception: trap value"


def lines(data, path):
    """Returns the lines without their sequence numbers, which it compares with the journal's."""
    with open(path) as file:
        logged = [line.split(" ", 1) for line in file.read().splitlines()]
    journaled = [record["seq"] for record in journal_records(poison, data, "--type", "Add")]
    numbers = sorted({int(seq) for seq, _ in logged})
    assert numbers == journaled[: len(numbers)], (numbers, journaled)
    return [text for _, text in logged]


def start(data, actor_file):
    return serve(poison, data, *with_resp, settings={"log.actor_file": actor_file, "threads.executors": 2})


def add(node, values):
    redis = Redis(node.port("resp"))
    return [redis.ask("ADD", value) for value in values]


def test_each_line_is_logged_once(work):
    live, replayed, replayed_parallel = (f"{work}/{name}.log" for name in ("live", "replayed", "replayed_parallel"))
    data = work + "/data"

    with start(data, live) as node:
        assert add(node, (1, 2, 3))[-1] == 6
        assert "trap" in str(add(node, (665,))[0])
        assert add(node, (4,)) == [10]
        assert node.metrics()['lockstep_traps_total{kind="exception"}'] == 1
        node.stop()
        assert node.log_text().count(trap) == 1, node.log_text()
    expected = [
        "adder/1 adds 1 to 0",
        "adder/1 adds 2 to 1",
        "adder/1 adds 3 to 3",
        "adder/1 adds 665 to 6",
        trap,
        "adder/1 adds 4 to 6",
    ]
    assert lines(data, live) == expected, lines(data, live)

    with start(data, live) as node:  # Recovery re-executes the journal without logging.
        assert add(node, (5,)) == [15]
        node.wait("one line is counted", lambda: node.metrics()["lockstep_actor_log_lines_total"] == 1)
        metrics = node.metrics()
        assert metrics["lockstep_actor_log_dropped_total"] == metrics["lockstep_actor_log_failed"] == 0, metrics
        node.stop()
    expected.append("adder/1 adds 5 to 10")
    assert lines(data, live) == expected, lines(data, live)

    with start(data, "") as node:
        assert add(node, (6,)) == [21]
        assert "lockstep_actor_log_lines_total" not in node.metrics()
        node.stop()
    assert lines(data, live) == expected, lines(data, live)
    expected.append("adder/1 adds 6 to 15")

    run(poison, "verify", "--replay", "--data", data, "--log", replayed)
    assert lines(data, replayed) == expected, lines(data, replayed)
    run(poison, "verify", "--replay", "--data", data, "--executors", "3", "--log", replayed_parallel)
    assert lines(data, replayed_parallel) == expected, lines(data, replayed_parallel)
    run(poison, "verify", "--replay", "--data", data, "--log", work + "/none/file", status=7)

    # A write error stops the actor log, but the node keeps running.
    with start(data, "/dev/full") as node:
        assert add(node, (7,)) == [28]
        node.stop()
        assert node.log_text().count("write /dev/full: ENOSPC") == 1, node.log_text()
    assert not os.path.exists(work + "/none")
