# SPDX-License-Identifier: Apache-2.0
"""Checks the latency histograms, the metrics of each actor type and the warning before an arena fills."""

from node import Redis
from programs import poison
from support import poison_total, serve, with_resp

trap_value, growth_value = 665, -662


def of_adder(node, *names):
    metrics = node.metrics()
    return [metrics[f'lockstep_{name}{{type="adder"}}'] for name in names]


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
        assert of_adder(node, "arena_fullest_ratio") == [0] and metrics['lockstep_actors{type="faulty"}'] == 0
        redis.ask("ADD", growth_value)
        node.wait_log("adder/1 has used 50% of its arena")
        sizes = of_adder(node, "arena_fullest_ratio", "arena_used_bytes", "arena_live_bytes")
        assert sizes[0] == 1 and sizes[1] > sizes[2] > 8 << 20, sizes
        node.stop()

    with serve(poison, data) as node:
        assert of_adder(node, "arena_fullest_ratio", "arena_used_bytes", "arena_live_bytes") == sizes
        assert of_adder(node, "actors", "actor_messages_total", "actor_traps_total") == [1, 0, 0]
