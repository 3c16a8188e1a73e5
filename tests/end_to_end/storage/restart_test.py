# SPDX-License-Identifier: Apache-2.0
"""A restart reads its snapshot and the later journal once, and the retained journal can be replayed."""

import re
from pathlib import Path

import pytest

from node import Redis, run
from programs import kv, lockstep
from support import flip_bit, journal_records, run_json, serve, with_resp

value = "x" * 250_000


def write(node, megabytes, keys=1000):
    redis = Redis(node.port("resp"))
    for i in range(4 * megabytes):
        assert redis.ask("SET", f"key:{i % keys}", value) == "OK"


def take_snapshot(node):
    return run_json(lockstep, "snapshot", "take", node.addresses["admin"])


def needed_bytes(data):
    """Returns the size of the newest snapshot, and of the used segments from the one that holds its batch."""
    snapshot = max(Path(data).glob("snap-*.snp"))
    segments = run_json(lockstep, "journal", "info", data)["segments"]
    later = [
        each["file"] for each in segments if each["batches"] and each["last_batch"] >= int(snapshot.stem[5:], 16) - 1
    ]
    return snapshot.stat().st_size + sum(Path(data, name).stat().st_size for name in later)


def read_bytes(node):
    return int(re.search(r"rchar: (\d+)", Path(f"/proc/{node.process.pid}/io").read_text())[1])


@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_a_standalone_node_reads_only_what_it_needs(ending):
    with serve(kv, "data", *with_resp) as node:
        write(node, 40)
        take_snapshot(node)
        write(node, 20)
        getattr(node, ending)()
    needed = needed_bytes("data")
    snapshot = max(Path("data").glob("snap-*.snp"))
    flip_bit("data/seg-0000000000000001.jnl", 200_000)
    with serve(kv, "data", *with_resp) as node:
        assert read_bytes(node) <= 1.1 * needed
        assert node.metrics()["lockstep_snapshot_batch"] == int(snapshot.stem[5:], 16)
        assert Redis(node.port("resp")).ask("GET", "key:159") == value.encode()
        node.wait_log("cannot verify an old segment")
        assert snapshot.exists()


def test_a_member_reads_only_what_it_needs(new_cluster):
    with new_cluster(kv, resp=True) as cluster:
        follower = (cluster.leader() + 1) % 3
        write(cluster.nodes[cluster.leader()], 40)
        cluster.wait_converged()
        take_snapshot(cluster.nodes[follower])
        write(cluster.nodes[cluster.leader()], 20)
        cluster.wait_converged()
        cluster.kill(follower)
        needed = needed_bytes(cluster.data(follower))
        cluster.start(follower)
        assert read_bytes(cluster.nodes[follower]) <= 1.1 * needed
        cluster.wait_log("verified the old segments", follower)
        cluster.wait_converged()


def test_the_oldest_segment_can_be_replayed_without_a_budget_for_snapshots():
    settings = {"snapshots.journal_bytes": 48 << 20, "snapshots.history_bytes": 0, "snapshots.every_bytes": "auto"}
    with serve(kv, "data", *with_resp, settings=settings) as node:
        for _ in range(15):
            write(node, 6, keys=2)
            take_snapshot(node)
    segments = [each for each in run_json(lockstep, "journal", "info", "data")["segments"] if each["batches"]]
    assert len(segments) >= 3 and journal_records(lockstep, "data", "--limit", "1")[0]["batch"] > 1
    verified = run_json(kv, "replay", "verify", "--data", "data")
    assert verified["verdict"] == "equal" and verified["from_batch"] <= segments[0]["last_batch"], verified


def test_padding_causes_no_snapshot():
    with serve(kv, "data", *with_resp, settings={"snapshots.every_bytes": 200_000}) as node:
        redis = Redis(node.port("resp"))
        for i in range(500):
            assert redis.ask("SET", "key", i) == "OK"
        run(lockstep, "snapshot", "take", node.addresses["admin"])
        assert node.metrics()["lockstep_snapshots_total"] == 1
        redis.ask("SET", "key", value)
        node.wait("the records cause a snapshot", lambda: node.metrics()["lockstep_snapshots_total"] == 2)
