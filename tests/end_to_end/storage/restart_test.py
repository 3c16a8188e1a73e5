# SPDX-License-Identifier: Apache-2.0
"""A restart reads its snapshot and the later journal once, and the retained journal can be replayed."""

import os
import re
import shutil
from pathlib import Path
from signal import SIGSEGV

import pytest

import poison_node
from node import Redis, capture, run, wait_until
from programs import kv, lockstep
from support import flip_bit, journal_records, patched_build, run_json, serve, with_resp

value = "x" * 250_000


def write(node, megabytes, keys=1000):
    redis = Redis(node.port("resp"))
    for i in range(4 * megabytes):
        assert redis.ask("SET", f"key:{i % keys}", value) == "OK"


def take_snapshot(node):
    return run_json(lockstep, "cluster", "snapshot", node.addresses["admin"])


def written_bytes(path):
    """Returns the size of a file without its unwritten end."""
    with open(path, "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return os.lseek(file.fileno(), 0, os.SEEK_HOLE)


def needed_bytes(data, snapshot=None):
    """Returns the size of a snapshot (the newest), and of the written segments from the one that holds its batch."""
    snapshot = snapshot or max(Path(data).glob("snap-*.snp"))
    segments = run_json(lockstep, "info", data)["segments"]
    later = [
        each["file"] for each in segments if each["batches"] and each["last_batch"] >= int(snapshot.stem[5:], 16) - 1
    ]
    # The node may have filled its next segment with zeros.
    spare = sum(written_bytes(path) for path in Path(data).glob("seg-*.jnl") if path.name > max(later))
    return snapshot.stat().st_size + spare + sum(Path(data, name).stat().st_size for name in later)


def read_bytes(node):
    node.wait_log("the start has read")
    return int(re.findall(r"the start has read (\d+) KiB", node.log_text())[-1]) << 10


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
        assert node.metrics()["lockstep_journal_corrupt"] == 1 and node.status()["journal_corrupt"]
        status = run(lockstep, "cluster", "status", "--strict", "--admin", node.addresses["admin"], status=5)
        assert "CORRUPT" in status and "verify --files" in status


def test_a_running_node_replaces_the_corrupt_snapshots_that_its_pruned_journal_needs():
    with serve(kv, "data", *with_resp, settings={"snapshots.journal_bytes": 0}) as node:
        for _ in range(3):
            write(node, 20, keys=2)
            take_snapshot(node)
        assert not Path("data/seg-0000000000000001.jnl").exists()
        saved = node.metrics()["lockstep_snapshots_total"]
        for snapshot in Path("data").glob("snap-*.snp"):
            flip_bit(snapshot, snapshot.stat().st_size // 2)

        node.wait_log("cannot verify the newest snapshot")
        wait_until("a new snapshot is stored", lambda: node.metrics()["lockstep_snapshots_total"] > saved)
        run(lockstep, "cluster", "status", "--strict", "--admin", node.addresses["admin"])
        node.kill()

    with serve(kv, "data", *with_resp) as node:
        assert Redis(node.port("resp")).ask("GET", "key:1") == value.encode()


def test_the_guides_remedy_removes_a_corrupt_old_segment():
    with serve(kv, "data", *with_resp) as node:
        write(node, 20, keys=2)
        node.stop()
    flip_bit("data/seg-0000000000000001.jnl", 200_000)
    with serve(kv, "data", *with_resp, settings={"snapshots.journal_bytes": 0}) as node:
        take_snapshot(node)
        take_snapshot(node)
    run(lockstep, "verify", "--files", "data")


def test_a_journal_of_a_sixth_of_the_memory_is_read_once():
    launcher = "prlimit", f"--data={720 << 20}"
    if capture(*launcher, kv, "--version").returncode != 0:
        pytest.skip("sanitizers need more address space")
    with serve(kv, "data", *with_resp, launcher=launcher) as node:
        take_snapshot(node)
        write(node, 120, keys=2)
        node.kill()
    needed = needed_bytes("data")
    with serve(kv, "data", *with_resp, launcher=launcher) as node:
        assert read_bytes(node) <= 1.1 * needed


def test_another_build_reads_the_listed_snapshot_and_the_later_journal_once(work):
    with serve(kv, "data", *with_resp) as node:
        write(node, 40)
        take_snapshot(node)
        listed = max(Path("data").glob("snap-*.snp"))
        write(node, 10)
        node.stop()
    needed = needed_bytes("data", listed)
    rebuilt = patched_build(kv, re.search(r"Build ID: (\w+)", run("readelf", "-n", kv))[1], work + "/rebuilt")
    with serve(rebuilt, "data", *with_resp) as node:
        assert read_bytes(node) <= 1.1 * needed
        node.wait_log("checking that this build")


def test_a_start_skips_the_segments_of_a_skip_and_an_unban_and_packs_them_later():
    invocation = poison_node.crash_twice("data", "calling_beat", "wild", SIGSEGV)
    with poison_node.serve("data", on_crash="skip") as node:
        node.stop()
    options = {"on_crash": "skip", "env": {"POISON_FIXED": "1"}}
    with poison_node.serve("data", **options) as node:
        segments = run_json(lockstep, "info", "data")["segments"]
        padded = Path("data", [each["file"] for each in segments if each["batches"]][-1])
        obstacle = Path(f"{padded}.tmp/obstacle")
        obstacle.mkdir(parents=True)  # Keeps this process from packing the segment.
        capture(lockstep, "recover", "unban", invocation, "--admin", node.addresses["admin"])
        node.wait("the ban ends", lambda: len(node.status()["alerts"]) == 1)
        redis = Redis(node.port("resp"))
        for _ in range(4200):
            redis.ask("ADD", 1)
        take_snapshot(node)
        node.kill()
    shutil.rmtree(obstacle.parent)
    needed = needed_bytes("data")
    padded_bytes = padded.stat().st_size
    with poison_node.serve("data", **options) as node:
        assert read_bytes(node) <= needed + padded_bytes / 4
        assert len(node.status()["alerts"]) == 1
        node.wait("the old segment is packed", lambda: padded.stat().st_size < padded_bytes / 2)
    assert len(journal_records(lockstep, "data", "--type", "skip")) == 1
    run(lockstep, "verify", "--files", "data")


@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_a_member_reads_only_what_it_needs(new_cluster, ending):
    with new_cluster(kv, resp=True) as cluster:
        follower = (cluster.leader() + 1) % 3
        write(cluster.nodes[cluster.leader()], 40)
        cluster.wait_converged()
        take_snapshot(cluster.nodes[follower])
        write(cluster.nodes[cluster.leader()], 20)
        cluster.wait_converged()
        getattr(cluster, ending)(follower)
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
    segments = [each for each in run_json(lockstep, "info", "data")["segments"] if each["batches"]]
    assert len(segments) >= 3 and journal_records(lockstep, "data", "--limit", "1")[0]["batch"] > 1
    verified = run_json(kv, "verify", "--replay", "--data", "data")
    assert verified["verdict"] == "equal" and verified["from_batch"] <= segments[0]["last_batch"], verified
    first = journal_records(lockstep, "data", "--limit", "1")[0]["seq"]
    assert first == run_json(lockstep, "info", "data")["first_seq"]
    assert first > journal_records(lockstep, "data", "1..end", "--limit", "1")[0]["seq"]
    run(kv, "state", "show", "--limit", "1", "--at", str(first), "--data", "data")


def test_padding_causes_no_snapshot():
    with serve(kv, "data", *with_resp, settings={"snapshots.every_bytes": 200_000}) as node:
        redis = Redis(node.port("resp"))
        for i in range(500):
            assert redis.ask("SET", "key", i) == "OK"
        run(lockstep, "cluster", "snapshot", node.addresses["admin"])
        assert node.metrics()["lockstep_snapshots_total"] == 1
        redis.ask("SET", "key", value)
        node.wait("the records cause a snapshot", lambda: node.metrics()["lockstep_snapshots_total"] == 2)
