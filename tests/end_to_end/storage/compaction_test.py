# SPDX-License-Identifier: Apache-2.0
"""Deleted data gives its memory back, on every member and in every replay."""

import os
import resource
from pathlib import Path

from node import Process, Redis, run
from programs import cards, kv, lockstep
from support import fails, journal_records, run_json, send_request, serve, with_resp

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
        assert os.path.getsize(run(lockstep, "cluster", "snapshot", node.addresses["admin"]).strip()) < 200_000
        assert 2 <= node.metrics()[COMPACTIONS] <= 5
        node.stop()
    run(kv, "verify", "--replay", "--checked", "--data", "data")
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
        result = run_json(lockstep, "cluster", "compact", "kv.Database/0", *admins)
        assert result["bytes_after"] < 0.6 * result["bytes_before"]
        fails(
            2,
            ["cannot compact kv.Database/1", "does not exist"],
            lockstep,
            "cluster",
            "compact",
            "kv.Database/1",
            *admins,
        )
        fails(2, ["name only its actor"], lockstep, "cluster", "compact", "kv.Database/0.entries", *admins)
        cluster.start((leader + 1) % 3)
        cluster.wait_healthy()
        cluster.wait_converged()
        assert [node.metrics()[USED] for node in cluster.nodes] == [result["bytes_after"]] * 3
        cluster.stop_and_verify()


def test_postponed_compactions_finish_on_an_idle_node_and_replay():
    databases = range(6)
    with serve(kv, "data", *with_resp) as node:
        redis = Redis(node.port("resp"))
        for database in databases:
            redis.ask("SELECT", database)
            fill(redis, range(500))
            assert redis.ask("SET", "large", "x" * 500_000) == "OK"
        run(lockstep, "cluster", "snapshot", node.addresses["admin"])
        redis.send(
            b"".join(Redis.encode("SELECT", each) + Redis.encode("SET", "large", "y" * 20) for each in databases)
        )
        assert all(redis.read() == "OK" for _ in range(2 * len(databases)))
        node.post("/snapshot")
        node.wait("all databases are compacted", lambda: node.metrics()[COMPACTIONS] == len(databases))
        redis.ask("SELECT", 0)
        assert redis.ask("SET", "large", "z") == "OK"
        used = node.metrics()[USED]
        node.kill()
    with serve(kv, "data") as node:
        assert node.metrics()[USED] == used
        node.stop()
    run(kv, "verify", "--replay", "--checked", "--data", "data")
    blamed = run_json(kv, "replay", "blame", "kv.Database/0.entries[large].value", "--data", "data")["invocations"]
    assert [len(each["changes"]) for each in blamed] == [1] * 3


def test_a_standalone_node_rebuilds_corrupt_memory_instead_of_compacting_it():
    actor = "cards.Faults/1"
    with serve(cards, "data") as node:
        send_request(node, actor, "cards.Fault", {"name": "fill"})
        run(*node.client_command("query", actor, "cards.FlipBit", '{"index": 1001}'))
        with Process(lockstep, "cluster", "compact", actor, "--admin", node.addresses["admin"]):
            node.wait_log("rebuilt the corrupt state from the disk")
        node.wait("the node is ready", lambda: node.try_status().get("ready"))
        run(lockstep, "cluster", "compact", actor, "--admin", node.addresses["admin"])
        node.stop()
    run(cards, "verify", "--replay", "--data", "data")


def test_a_standalone_node_keeps_its_corrupt_state_until_it_can_save_it():
    actor = "cards.Faults/1"
    with serve(cards, "data") as node:
        send_request(node, actor, "cards.Fault", {"name": "fill"})
        blockers = [Path(f"data/snap-{batch:016x}.snp.bad") for batch in range(1, 100)]
        for blocker in blockers:
            blocker.mkdir()
        run(*node.client_command("query", actor, "cards.FlipBit", '{"index": 1001}'))
        with Process(lockstep, "cluster", "compact", actor, "--admin", node.addresses["admin"]):
            node.wait_log("cannot keep a copy of the corrupt state")
        assert node.status()["reason"] == "snapshot_failed"
        assert "rebuilt the corrupt state" not in node.log_text()

        for blocker in blockers:
            blocker.rmdir()
        node.wait_log("rebuilt the corrupt state from the disk")
        node.wait("the node is ready", lambda: node.try_status().get("ready"))
        node.stop()


def test_a_request_is_rejected_if_the_copy_does_not_fit_in_memory():
    with serve(kv, "data", *with_resp) as node:
        redis, pid = Redis(node.port("resp")), node.process.pid
        for key in range(64):
            assert redis.ask("SET", key, "x" * 500_000) == "OK"
        compact = lockstep, "cluster", "compact", "kv.Database/0", "--admin", node.addresses["admin"]
        run(*compact)
        mapped_bytes = int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * resource.getpagesize()
        limits = resource.prlimit(pid, resource.RLIMIT_AS)
        resource.prlimit(pid, resource.RLIMIT_AS, (mapped_bytes + (24 << 20), limits[1]))
        fails(2, ["cannot compact kv.Database/0", "the copy may need 32 MiB"], *compact)
        resource.prlimit(pid, resource.RLIMIT_AS, limits)
        assert node.metrics()[COMPACTIONS] == 1
