# SPDX-License-Identifier: Apache-2.0
"""Checks the latency histograms, the metrics of each actor type and handler, and the warnings about them."""

import os
import re
import shutil
from pathlib import Path

from node import Redis, run
from poison_node import poison_total
from programs import poison
from support import run_json, serve, with_resp

trap_value, growth_value = 665, -662


def of_adder(node, *names):
    metrics = node.metrics()
    return [metrics[f'lockstep_{name}{{type="adder"}}'] for name in names]


def of_handler(node, name, actor, message, kind="message"):
    return node.metrics()[f'lockstep_handler_{name}_total{{type="{actor}",message="poison.{message}",kind="{kind}"}}']


def test_metrics_and_arena_warning(work):
    data = work + "/data"
    with serve(poison, data, *with_resp, "--executors", "2") as node:
        redis = Redis(node.port("resp"))
        assert isinstance(redis.ask("ADD", trap_value), RuntimeError)  # The trap also undoes the actor's creation.
        assert of_adder(node, "actors", "arena_used_bytes", "arena_live_bytes") == [0, 0, 0]
        for _ in range(100):
            redis.send(Redis.encode("ADD", 1))
        assert [redis.read() for _ in range(100)][-1] == 100
        node.wait(
            "every batch is timed",
            lambda: (
                (now := node.metrics())["lockstep_batch_sealed"]
                == now["lockstep_commit_duration_seconds_count"]
                == now["lockstep_execution_duration_seconds_count"]
            ),
        )
        metrics = node.metrics()
        assert metrics["lockstep_request_duration_seconds_count"] == 101, metrics
        for stage in "request", "sync", "commit", "execution":
            name = f"lockstep_{stage}_duration_seconds"
            buckets = [count for key, count in metrics.items() if key.startswith(name + "_bucket")]
            assert buckets == sorted(buckets) and buckets[-1] == metrics[name + "_count"] > 0, (name, buckets)
            assert 1e-6 < metrics[name + "_sum"] / buckets[-1] < 120, metrics

        assert poison_total(node) == 100
        assert of_adder(node, "actors", "actor_messages_total", "actor_traps_total", "actor_queries_total") == [
            1,
            101,
            1,
            1,
        ]
        assert of_handler(node, "invocations", "adder", "Add") == 101
        assert of_handler(node, "invocations", "adder", "Total", "query") == 1
        assert of_adder(node, "arena_fullest_ratio") == [0] and metrics['lockstep_actors{type="faulty"}'] == 0
        redis.ask("ADD", growth_value)
        node.wait_log("adder/1 has used 50% of its arena")
        sizes = of_adder(node, "arena_fullest_ratio", "arena_used_bytes", "arena_live_bytes")
        assert sizes[0] == 1 and sizes[1] > sizes[2] > 8 << 20, sizes
        assert node.metrics()["lockstep_state_bytes"] >= sizes[1]
        node.stop()

    with serve(poison, data) as node:
        assert of_adder(node, "arena_fullest_ratio", "arena_used_bytes", "arena_live_bytes") == sizes
        assert of_adder(node, "actors", "actor_messages_total", "actor_traps_total") == [1, 0, 0]


def test_a_slow_handler_is_named_by_the_node_and_by_a_profile(work):
    data = work + "/data"
    with serve(poison, data, *with_resp, settings={"threads.handler_timeout_ms": 0}) as node:
        redis = Redis(node.port("resp"))
        for _ in range(20):
            redis.ask("ADD", 1)
        redis.ask("FAULT", "answered", "work")
        node.wait_log("(answer for call poison.Work to faulty/1) has used over 100 ms of CPU time")
        invocation = re.search(r"`replay trace ([\d.]+)`", node.log_text())[1]
        assert of_handler(node, "slow", "faulty", "Work", "outcome") == 1
        assert of_handler(node, "slow", "faulty", "Work") == 0
        node.stop()

    profile = run_json(poison, "replay", "profile", "--data", data)
    rows = [(row["message"], row["kind"], row["invocations"]) for row in profile["handlers"]]
    assert rows[0] == ("poison.Work", "outcome", 1) and ("poison.Add", "message", 20) in rows, profile
    assert profile["slowest"][0]["id"] == invocation, profile
    assert f"replay trace {invocation} --data" in run(poison, "replay", "profile", "--data", data)


def test_a_stall_names_the_running_handler(work):
    with serve(poison, work + "/data", *with_resp, settings={"threads.layout": "dedicated"}) as node:
        Redis(node.port("resp")).send(Redis.encode("FAULT", "request", "sleep"))
        node.wait_log("the executors have stalled in invocation")
        assert "(request poison.Fault to faulty, seq" in node.get("/readyz", 503)


def test_installed_release_is_pending():
    os.mkdir("releases")
    shutil.copy(poison, "releases/poison-1")
    with serve(poison, "data", "--releases", "releases") as node:
        assert node.metrics()["lockstep_release_pending"] == 0
        Path("releases/poison-2").touch()
        node.wait("release 2 is pending", lambda: node.metrics()["lockstep_release_pending"] == 2)


def test_label_values_are_identifiers():
    with serve(poison, "data") as node:
        values = re.findall(r'\w="([^"]*)"', node.get("/metrics"))
    assert "rate_limited" in values
    assert [value for value in values if not re.fullmatch(r"[\w.+-]{1,64}", value)] == []
