# SPDX-License-Identifier: Apache-2.0
"""A changed program either serves the values that the old program acknowledged, or fails to start."""

import glob
import os
import re
import signal
import struct
import shutil
import tempfile
import time

import pytest

from node import Redis, run
from poison_node import poison_add, poison_probe, poison_total
from programs import poison
from support import (
    any_ports,
    contents,
    fails,
    flip_bit,
    patched_build,
    run_json,
    serve,
    serve_fails,
    with_resp,
    without_executables,
)

host_value, crash_value = 664, 666
total = 3 * host_value


def always_set(variable):
    """Returns a byte replacement that makes the executable read PATH, which is always set, instead of `variable`."""
    return variable, b"PATH".ljust(len(variable), b"\0")


def drop_hashes(data):
    """Leaves only the header of the hash log, as if the node had been killed before its first checkpoint."""
    os.truncate(data + "/hashlog", 128)


def last_hashed_batch(data):
    with open(data + "/hashlog", "rb") as file:
        entries = file.read()[128:]
    return struct.unpack_from("<Q", entries, len(entries) // 128 * 128 - 128 + 24)[0] if len(entries) >= 128 else 0


def written(work, ending):
    """Returns a new data directory in which the old program has acknowledged additions that sum to `total`. `ending`
    selects how that run ends."""
    data = tempfile.mkdtemp(dir=work)
    with serve(poison, data, *with_resp, "--executors", "3") as node:
        redis = Redis(node.port("resp"))
        assert [redis.ask("ADD", host_value) for _ in range(3)][-1] == total
        if ending == "snapshot":
            run(poison, "cluster", "snapshot", node.addresses["admin"])
        if ending == "crashed":
            redis.send(Redis.encode("ADD", crash_value))
            node.finish(status=-signal.SIGSEGV)
        elif ending == "killed":
            node.wait("the idle node has a hash", lambda: last_hashed_batch(data) == node.status()["batch_sealed"])
        else:
            node.stop()
    return data


def served_total(program, data, *arguments):
    with serve(program, data, *arguments) as node:
        result = poison_total(node)
        node.stop()
    return result


def fails_to_start(program, data, status, phrase, *arguments):
    for _ in range(2):  # A failed start must not make the next one succeed.
        serve_fails(status, [phrase], program, data, *arguments)


@pytest.fixture(scope="module")
def old_build():
    return re.search(r"Build ID: (\w{12})", run("readelf", "-n", poison))[1]


@pytest.fixture
def new_build(old_build):
    return bytes(byte ^ 0xFF for byte in bytes.fromhex(old_build)).hex()


@pytest.fixture
def rebuilt(work, old_build):
    return patched_build(poison, old_build, work + "/rebuilt")


@pytest.fixture
def changed(work, old_build):
    return patched_build(poison, old_build, work + "/changed", always_set(b"POISON_HOST_DIFFERS"))


@pytest.fixture
def fixed(work, old_build):
    return patched_build(poison, old_build, work + "/fixed", always_set(b"POISON_FIXED"))


@pytest.fixture
def renamed(work, old_build):
    return patched_build(poison, old_build, work + "/renamed", (b"\5\0\0\0value\0", b"\5\0\0\0worth\0"))


def test_after_a_clean_shutdown(work, new_build, rebuilt, changed):
    data = written(work, "stopped")
    fails_to_start(changed, data, 1, "computes different results", "--trust-build", new_build)
    assert served_total(rebuilt, data) == total
    assert served_total(changed, written(work, "snapshot")) == total


@pytest.mark.usefixtures("idle_checkpoints")
def test_after_a_kill_while_idle(work, rebuilt, changed):
    data = written(work, "killed")
    fails_to_start(changed, data, 1, "computes different results")
    assert served_total(rebuilt, data) == total


@pytest.mark.usefixtures("idle_checkpoints")
def test_after_a_kill_without_hashes(work, old_build, new_build, rebuilt, changed):
    data = written(work, "killed")
    drop_hashes(data)
    fails_to_start(changed, data, 4, f"--trust-build {new_build}")
    fails_to_start(changed, data, 4, "cannot verify this build", "--trust-build", old_build)
    run(poison, "journal", "cut", data, "1..end", "-o", data + "-backup")
    fails_to_start(changed, data + "-backup", 4, "cannot verify this build")
    assert served_total(rebuilt, data + "-backup", "--trust-build", new_build) == total
    assert served_total(poison, data) == total
    assert served_total(rebuilt, data) == total


def test_hot_fix_after_a_halt(work, changed, fixed):
    data = written(work, "crashed")
    run(poison, "serve", "--data", data, *any_ports, status=-signal.SIGSEGV)
    with serve(poison, data, settings={"node.on_crash": "halt"}) as node:
        assert "halted" in node.status()
    fails_to_start(changed, data, 1, "computes different results")
    with serve(fixed, data) as node:
        assert poison_total(node) == total + crash_value


def test_backup_and_verify_after_a_change(work, old_build, changed):
    data = written(work, "snapshot")
    run(poison, "journal", "cut", data, "-1..end", "-o", data + "-backup")
    run(changed, "verify", "--replay", "--data", data + "-backup")
    assert served_total(changed, data + "-backup") == total

    verify = (changed, "verify", "--replay", "--data", data)
    fails(1, [f"another build ({old_build}) last ran this journal"], *verify)
    with serve(changed, data, *with_resp) as node:
        assert Redis(node.port("resp")).ask("ADD", host_value) == total + host_value + 1
        node.stop()
    error = run_json(*verify, status=1)["error"]
    assert "another build wrote the batches up to" in error and "--checked" not in error, error
    for jobs in ("1", "2"):
        assert run_json(*verify, "--from", re.search(r"--from (\d+)", error)[1], "--jobs", jobs)["handlers"] == 1


def test_backup_with_a_periodic_timer(work, rebuilt):
    data = tempfile.mkdtemp(dir=work)
    with serve(poison, data, *with_resp, settings={"snapshots.on_shutdown": False}) as node:
        Redis(node.port("resp")).ask("FAULT", "beat", "none")
        run(poison, "cluster", "snapshot", node.addresses["admin"])
        beats = poison_probe(node)["beats"]
        node.wait("the timer fires after the snapshot", lambda: poison_probe(node)["beats"] > beats)
        node.stop()
    batches = run_json(poison, "verify", "--replay", "--data", data)["batches"]
    backup = run_json(poison, "journal", "cut", data, "-1..end", "-o", data + "-backup")
    assert backup["snapshot"] < backup["last_batch"] == batches
    time.sleep(0.02)  # Wait one period of the timer, so that it is overdue at startup.
    with serve(rebuilt, data + "-backup") as node:
        assert node.status()["batch_executed"] > batches
        assert poison_probe(node)["beats"] > beats + 1


def test_changed_message(work, changed, renamed):
    data = written(work, "snapshot")
    before = contents(data)
    difference = "type poison.Add: field value was removed"
    fails_to_start(renamed, data, 4, difference)
    assert f"== release 1 ({os.path.realpath(poison)})" in run(renamed, "verify", "--replay", "--data", data)
    assert contents(data) == before
    fails(4, [difference], renamed, "verify", "--replay", "--data", without_executables(data))

    (snapshot,) = glob.glob(data + "/*.snp")
    for path in (data, snapshot):
        assert run_json(renamed, "manifest", path) == run_json(poison, "manifest")
        assert difference in run_json(renamed, "manifest", "--diff", path, status=4)["changes"]
        run(changed, "manifest", "--diff", path)
    run(poison, "restore", snapshot, "--data", data + "-restored")
    fails_to_start(renamed, data + "-restored", 4, difference)
    flip_bit(snapshot, os.path.getsize(snapshot) - 2 * 4096)
    fails(3, ["the manifest is corrupt"], poison, "manifest", snapshot)


def test_cluster_member(new_cluster, rebuilt, changed):
    with new_cluster(poison, {"cluster.upgrade": True}, tool=poison, resp=True) as cluster:
        poison_add(cluster, host_value, 2)
        # A journal records the commit index with its next batch, and only committed batches need hashes.
        cluster.wait_converged()
        assert poison_add(cluster, host_value) == total
        cluster.wait_converged()
        member = (cluster.leader() + 1) % 3
        cluster.kill(member)
        drop_hashes(cluster.data(member))
        fails_to_start(changed, cluster.data(member), 4, "cannot verify this build", "--config", cluster.config(member))
        cluster.start(member)
        cluster.wait_converged()
        cluster.stop(member)
        fails_to_start(
            changed, cluster.data(member), 1, "computes different results", "--config", cluster.config(member)
        )
        cluster.program = rebuilt
        cluster.start(member)
        cluster.wait_converged()
        assert poison_total(cluster.nodes[member]) == total


def test_peer_with_a_changed_message(new_cluster, renamed):
    with new_cluster(poison) as cluster:
        cluster.leader()
        cluster.wait_converged()
        cluster.stop(1)
        shutil.rmtree(cluster.data(1))
        cluster.program = renamed
        cluster.start(1)
        cluster.wait_log("runs another program, in which type poison.Add: field worth was removed", 1)
        assert cluster.leader() != 1
