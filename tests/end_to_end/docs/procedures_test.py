# SPDX-License-Identifier: Apache-2.0
"""Follows three procedures from docs/guides/operations.md: growing a standalone node and shrinking it again, upgrading to
a program that behaves differently, and restoring a lost cluster from the backup of one member."""

import json
import os
import shutil
import sys

import pytest

from cluster import write_config
from node import Process, capture, run
from poison_node import poison_add, poison_total
from programs import lockstep, poison
from support import Redis, fails, patched_build, run_json, serve, serve_fails, with_resp

host_value = 664  # The upgraded program adds one extra for this value.


def stop_at_snapshot(cluster):
    """Stops the members at the same snapshot, with no request after it in any journal."""
    for _ in range(2):
        for request in [Process(lockstep, "cluster", "snapshot", admin) for admin in cluster.admins()]:
            request.process.wait()  # The snapshots are checked below.
    cluster.wait_converged()
    cluster.wait_healthy()
    cluster.stop()
    newest = [run_json(lockstep, "info", "--quick", cluster.data(i))["snapshots"][0] for i in range(3)]
    assert len({snapshot["root"] for snapshot in newest}) == 1, newest
    for i in range(3):
        tail = run(lockstep, "journal", "dump", cluster.data(i), f"{newest[i]['seq']}..end", "--json")
        assert {json.loads(line)["type"] for line in tail.splitlines()} <= {"checkpoint", "barrier"}, tail


def upgrade(cluster):
    assert poison_add(cluster, host_value, 40) == 40 * host_value
    build = cluster.status(0)["build"]
    stop_at_snapshot(cluster)
    # Patch the executable to read PATH, which is always set, instead of this variable. That changes its results.
    variable = b"POISON_HOST_DIFFERS"
    cluster.program = patched_build(
        poison, build, cluster.work + "/new", (variable, b"PATH".ljust(len(variable), b"\0"))
    )
    cluster.start(0, 1, 2)
    assert poison_add(cluster, host_value) == 41 * host_value + 1


def back_up(cluster, i, backup):
    with Process(
        sys.executable,
        "-c",
        "import socket, sys\nnode = socket.create_connection(('127.0.0.1', sys.argv[1]))\n"
        "while node.send(b'ADD 0\\r\\n') and node.recv(64): pass",
        str(cluster.nodes[cluster.leader()].port("resp")),
    ):
        before = cluster.status(i)["last_batch"]
        cluster.wait("the journal grows", lambda: cluster.status(i)["last_batch"] > before + 10)
        run(lockstep, "journal", "cut", cluster.data(i), "-1..end", "-o", backup + "-busy")
    cluster.wait_converged()
    cluster.stop(i)
    run("cp", "-a", cluster.data(i), backup)
    cluster.start(i)
    # The new program reproduces the recorded hashes only from the snapshot onwards.
    run(cluster.program, "verify", "--replay", "--data", backup, status=1)
    run(lockstep, "journal", "cut", backup, "-1..end", "-o", backup + "-cut")
    run(cluster.program, "verify", "--replay", "--data", backup + "-cut")


def restore(cluster, backup, node_id, i):
    """Restores the backup of `node_id` on another host i. New members reuse the other two peer addresses."""
    cluster.write_key("key", "the key of the restored cluster")
    run("cp", "-aT", backup, cluster.data(i))
    cluster.ids[i] = node_id
    cluster.initial_members = {node_id: cluster.peers[i]}
    cluster.overrides[i] = {"cluster.bootstrap": False}
    run(lockstep, "recover", "force-reconfigure", "--data", cluster.data(i), "--address", cluster.peers[i])
    cluster.start(i)
    assert cluster.leader() == i
    for new_id, host in zip((4, 5), {0, 1, 2} - {i}):
        cluster.add_voter(host, new_id, cluster.peers[host])


def check_and_stop(cluster, total):
    cluster.wait_converged()
    cluster.wait("all sums are equal", lambda: all(poison_total(node) == total for node in cluster.nodes))
    cluster.wait_healthy()
    cluster.stop_and_verify(replay=False)


def add_standalone(data, value, durability="fsync"):
    """Returns the sum and the cluster ID."""
    with serve(poison, data, *with_resp, "--durability", durability) as node:
        fails(5, ["no peer port"], lockstep, "cluster", "add", "2", "127.0.0.1:1", "--admin", node.addresses["admin"])
        total, cluster_id = Redis(node.port("resp")).ask("ADD", value), node.status()["cluster"]["name"]
        node.stop()
    return total, cluster_id


def found_beside_a_running_cluster(cluster):
    """Makes the mistake of founding a cluster with the backup, the address and the key of a member."""
    data, members = cluster.data(0), cluster.initial_members
    assert members.keys() == {1}
    cluster.stop(0)
    shutil.move(data, data + "-kept")
    run(lockstep, "journal", "cut", data + "-kept", "1..end", "-o", data)
    cluster.start(0)
    for _ in range(2):  # Each election is a time without a leader.
        cluster.restart(leader := cluster.leader(among=(1, 2)), cluster.overrides[leader])
    cluster.leader(among=(1, 2))
    cluster.kill(0)
    assert not any(os.path.exists(cluster.data(i) + "/member") for i in (1, 2))
    shutil.rmtree(data)
    shutil.move(data + "-kept", data)
    cluster.start(0)


@pytest.mark.parametrize("has_snapshot", [False, True], ids=["journal", "snapshot"])
def test_grow_and_shrink(new_cluster, has_snapshot):
    cluster = new_cluster(poison, resp=True, start=False)
    data = cluster.data(0)
    if has_snapshot:
        with serve(poison, data) as node:
            run(lockstep, "cluster", "snapshot", node.addresses["admin"])
            node.stop()
    total, cluster_id = add_standalone(data, 5, "none")
    assert total == 5
    if has_snapshot:  # Grow a restored backup, with more batches after its snapshot than the node has buffers.
        with serve(poison, data, *with_resp) as node:
            redis = Redis(node.port("resp"))
            assert [redis.ask("ADD", 0) for _ in range(50)] == [5] * 50
            node.stop()
        run(lockstep, "journal", "cut", data, "1..end", "-o", data + "-cut")
        shutil.rmtree(data)
        shutil.move(data + "-cut", data)
    cluster.initial_members = {1: cluster.peers[0]}
    founder = {
        "cluster.node": 1,
        "cluster.name": cluster_id,
        "cluster.key_file": cluster.work + "/key",
        "cluster.members": f"1={cluster.peers[0]}",
    }
    for mistake in ({"cluster.name": "other"}, {"cluster.members": f"1={cluster.peers[0]} 2={cluster.peers[1]}"}):
        serve_fails(
            4,
            ["belongs to a standalone node", cluster_id],
            poison,
            data,
            "--config",
            write_config(cluster.config(0), founder, mistake),
        )
    serve_fails(
        2, ["node is not"], poison, data, "--config", write_config(cluster.config(0), founder, {"cluster.node": 0})
    )
    for i in range(3):
        cluster.overrides[i] = {"cluster.name": cluster_id, "cluster.bootstrap": False}
    cluster.start(0)
    assert poison_add(cluster, 1) == 6
    cluster.add_voter(1, 2)
    cluster.stop(1)  # One of two voters is no majority.
    take = (lockstep, "cluster", "snapshot", cluster.admin(0), "--timeout-ms", "100")  # Also limits each HTTP request.
    cluster.wait("the snapshot times out", lambda: "a leader and a majority" in capture(*take, status=5).stderr)
    cluster.start(1)
    cluster.add_voter(2, 3)
    cluster.kill(0)
    assert poison_add(cluster, 1) == 7
    serve_fails(4, ["first remove all other members"], poison, data)
    cluster.start(0)
    cluster.wait_healthy()
    found_beside_a_running_cluster(cluster)

    cluster.change("transfer", 3)
    for i in 0, 1:
        cluster.change("remove", i + 1, "--force-below-three")
        cluster.kill(i)
    assert poison_add(cluster, 1) == 8
    cluster.stop()
    assert add_standalone(cluster.data(2), 1) == (9, cluster_id)
    run(poison, "verify", "--replay", "--data", cluster.data(2))


def test_upgrade_back_up_and_restore(work, new_cluster):
    cluster = new_cluster(poison, resp=True)
    upgrade(cluster)
    leader = cluster.leader()
    follower = (leader + 1) % 3
    back_up(cluster, follower, work + "/backup")
    check_and_stop(cluster, poison_add(cluster, 1, 10))  # The backup lacks these writes.
    for i in range(3):
        shutil.rmtree(cluster.data(i))
    restore(cluster, work + "/backup", cluster.ids[follower], leader)
    total = poison_add(cluster, host_value)
    assert total == 42 * host_value + 2, total
    check_and_stop(cluster, total)
