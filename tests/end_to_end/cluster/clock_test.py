# SPDX-License-Identifier: Apache-2.0
"""Moves the wall clock of running nodes with libfaketime, and checks that a key with a 30-day lifetime survives."""

from node import Redis, capture, run
from programs import kv, lockstep
from support import fails, forget_boot, run_json, serve, set_clock, with_resp


def write_key(node):
    assert Redis(node.port("resp")).ask("SET", "key", "value", "EX", 30 * 86400) == "OK"


def key_survives(node):
    """Returns whether the 30-day key still exists. First waits for a short-lived key to expire, which shows that time
    advances."""
    redis = Redis(node.port("resp"))
    assert redis.ask("SET", "brief", "value", "PX", 50) == "OK"
    node.wait("a key expires", lambda: redis.ask("SET", "other", "value") and redis.ask("GET", "brief") is None)
    return redis.ask("GET", "key") == b"value"


def test_standalone_clock_jumps(work):
    with serve(kv, f"{work}/data", *with_resp, env=set_clock(work, "+0")) as node:
        accept = (lockstep, "recover", "clock", "--admin", node.addresses["admin"])
        write_key(node)
        set_clock(work, "-365d")
        fails(2, ["cannot move backward"], *accept)
        assert key_survives(node)
        set_clock(work, "+365d")
        node.wait("the jump is reported", lambda: node.metrics()["lockstep_clock_offset_seconds"] > 364 * 86400)
        assert node.metrics()["lockstep_clock_alarm"] == 1 and key_survives(node)
        assert "clock is ahead" in node.post("/upgrade?release=2")
        assert run_json(*accept)["outcome"] == "done"
        assert not node.status()["clock"]["alarm"] and not key_survives(node)


def test_standalone_starts_with_wrong_clock(work):
    def start(offset):
        return serve(kv, f"{work}/data", *with_resp, env=set_clock(work, offset))

    with start("+0") as node:
        write_key(node)
    for _ in range(2):
        with start("+365d") as node:
            node.wait_log("since the previous run")
            assert key_survives(node)
    forget_boot(f"{work}/data")  # After a reboot, the node cannot tell how long it was down.
    with start("+365d") as node:
        node.wait_log("days old")
        assert not key_survives(node)


def test_leader_clock_jumps(work, new_cluster):
    with new_cluster(kv, resp=True, start=False) as cluster:
        cluster.env[0] = set_clock(work, "+0")
        cluster.start(0, 1, 2)
        cluster.change("transfer", 1)
        write_key(cluster.nodes[cluster.leader()])
        set_clock(work, "+365d")
        cluster.wait_log("ahead of cluster time", 0)
        assert key_survives(cluster.nodes[cluster.leader(among=[1, 2])])
        assert "CLOCK" in capture(lockstep, "cluster", "status", "--admin", *cluster.admins()).stdout
        status = (lockstep, "cluster", "status", "--admin")
        cluster.wait(
            "the leader alone shows the alarm and a quorum",
            lambda: (
                (done := capture(*status, cluster.admin(cluster.leader()))).returncode == 0 and "CLOCK" in done.stdout
            ),
        )
        fails(5, [], *status, *cluster.admins(), "--strict")
        fails(5, ["the clock of node 1"], lockstep, "cluster", "transfer", "1", "--admin", *cluster.admins())
        assert "leader" in str(cluster.nodes[0].post("/clock/accept"))
        # The command finds the leader, and does not take the wrong clock of the member that it was given.
        assert "already agrees" in run(lockstep, "recover", "clock", "--admin", cluster.admin(0))
        set_clock(work, "+0")
        cluster.wait_log("agrees with cluster time again", 0)
        cluster.wait("all members are healthy", lambda: capture(*status, *cluster.admins(), "--strict").returncode == 0)
