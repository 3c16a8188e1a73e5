# SPDX-License-Identifier: Apache-2.0
"""Checks what the durability modes `write` and `none` survive, as the table in docs/guides/operations.md states it."""

from signal import SIGSEGV

from acknowledged import check, start_writers
from node import Redis, run
from programs import kv, lockstep, poison
from support import change_hard_state, run_json, serve, with_resp

with_write = {"node.durability": "write"}


def kill_all_under_load(cluster, name):
    """Returns the number of acknowledged writes of each writer."""
    writers = start_writers(cluster.nodes[cluster.leader()], name, 2000)
    for i in range(3):
        cluster.kill(i)
    for writer in writers:
        writer.join()
    return {writer.name: writer.acknowledged for writer in writers}


def reboot(cluster, i):
    """Gives a stopped member the boot ID of another boot."""
    change_hard_state(cluster.data(i), 2344, b"previous")


def check_leader(cluster, acknowledged):
    check(cluster.nodes[cluster.leader()].port("resp"), acknowledged)


def test_write_survives_crashes_of_all_and_reboots(new_cluster):
    cluster = new_cluster(kv, with_write, resp=True)
    acknowledged = kill_all_under_load(cluster, "crash")
    cluster.start(0, 1)
    check_leader(cluster, acknowledged)
    cluster.start(2)
    assert cluster.wait_healthy()["durability"] == "write"

    acknowledged |= kill_all_under_load(cluster, "minority")
    reboot(cluster, 0)
    cluster.start(0, 1, 2)
    check_leader(cluster, acknowledged)
    cluster.wait_healthy()
    assert "unsynced writes" not in cluster.logs()

    acknowledged |= kill_all_under_load(cluster, "majority")
    for i in range(3):
        reboot(cluster, i)
    cluster.start(0, 1)
    cluster.wait("the member waits for all", lambda: "all members" in cluster.nodes[0].status()["not_ready"])
    cluster.start(2)
    check_leader(cluster, acknowledged)
    cluster.wait_healthy()
    status = run(lockstep, "cluster", "status", "--admin", *cluster.admins())
    assert "durability write" in status and "a possible loss of acknowledged writes" in status, status
    cluster.stop_and_verify()


def test_an_operator_resumes_without_all_members(new_cluster):
    cluster = new_cluster(kv, with_write, resp=True)
    leader = cluster.leader()
    writers = start_writers(cluster.nodes[leader], "before", 100)
    acknowledged = {writer.name: writer.acknowledged for writer in writers}
    target = cluster.status(leader)["committed_batch"]
    cluster.wait("the leader has stored the writes", lambda: cluster.status(leader)["durable_batch"] >= target)
    for i in range(3):
        cluster.kill(i)
    reboot(cluster, leader)
    run(lockstep, "recover", "force-reconfigure", "--data", cluster.data(leader))
    cluster.start(leader)
    check_leader(cluster, acknowledged)


def test_members_must_have_the_same_mode(new_cluster):
    cluster = new_cluster(kv, resp=True)
    cluster.wait_healthy()
    cluster.restart(0, with_write)
    cluster.wait_log("has another [node] durability", 0, 1, 2)
    for i in (1, 2):
        cluster.restart(i, with_write)
    assert cluster.wait_healthy()["durability"] == "write"


def test_none_keeps_acknowledged_writes_when_a_handler_crashes(work):
    data = work + "/data"
    with serve(poison, data, *with_resp, "--durability", "none") as node:
        redis = Redis(node.port("resp"))
        assert [redis.ask("ADD", 1) for _ in range(200)][-1] == 200
        redis.send(Redis.encode("FAULT", "request", "wild"))
        node.finish(status=-SIGSEGV)
    with serve(poison, data, *with_resp, "--durability", "none", env={"POISON_FIXED": "1"}) as node:
        assert Redis(node.port("resp")).ask("ADD", 0) == 200
        node.stop()
    run_json(lockstep, "verify", "--files", data)
