# SPDX-License-Identifier: Apache-2.0
"""Deleted data gives its memory back, on every member and in every replay."""

import os

from node import Redis, run
from programs import kv, lockstep
from support import fails, journal_records, run_json, serve, with_resp

USED = 'lockstep_arena_used_bytes{type="kv.Database"}'
COMPACTIONS = 'lockstep_arena_compactions_total{type="kv.Database"}'


def fill(redis, keys):
    assert redis.ask("MSET", *(word for key in keys for word in (key, "x" * 200))) == "OK"


def test_deleted_keys_leave_the_snapshot_and_the_history_still_replays():
    groups = [range(first, first + 500) for first in range(0, 10_000, 500)]
    with serve(kv, "data", *with_resp) as node:
        redis = Redis(node.port("resp"))
        for keys in groups:
            fill(redis, keys)
        assert node.metrics()[USED] > 2_000_000
        for keys in groups:
            redis.ask("INCR", "counter")
            assert redis.ask("DEL", *keys) == len(keys)
        assert os.path.getsize(run(lockstep, "snapshot", "take", node.addresses["admin"]).strip()) < 200_000
        assert 2 <= node.metrics()[COMPACTIONS] <= 5
        node.stop()
    run(kv, "replay", "verify", "--checked", "--data", "data")
    blamed = run_json(kv, "replay", "blame", "kv.Database/0.entries[counter].value", "--data", "data")["invocations"]
    assert [len(each["changes"]) for each in blamed] == [1] * len(groups)
    counts = journal_records(kv, "data", "--type", "IncrBy")
    trace = run(kv, "replay", "trace", f"{counts[0]['seq']}..{counts[-1]['seq'] + 1}", "--data", "data")
    assert all(f'"{count}" -> "{count + 1}"' in trace for count in range(1, len(groups)))


def test_an_operator_compacts_an_actor_on_all_members(new_cluster):
    with new_cluster(kv, resp=True) as cluster:
        cluster.wait_healthy()
        leader, admins = cluster.leader(), ("--admin", *cluster.admins())
        redis = Redis(cluster.nodes[leader].port("resp"))
        fill(redis, range(1000))
        assert redis.ask("DEL", *range(500)) == 500
        cluster.kill((leader + 1) % 3)
        result = run_json(lockstep, "compact", "kv.Database/0", *admins)
        assert result["bytes_after"] < 0.6 * result["bytes_before"]
        fails(2, ["cannot compact kv.Database/1", "does not exist"], lockstep, "compact", "kv.Database/1", *admins)
        fails(2, ["name only its actor"], lockstep, "compact", "kv.Database/0.entries", *admins)
        cluster.start((leader + 1) % 3)
        cluster.wait_healthy()
        cluster.wait_converged()
        assert [node.metrics()[USED] for node in cluster.nodes] == [result["bytes_after"]] * 3
        cluster.stop_and_verify()
