# SPDX-License-Identifier: Apache-2.0
"""Member 3 is 80 ms from the others, behind a link of limited bandwidth. It must receive the log once, report when it
falls behind, and complete the quorum after the near follower is killed."""

import contextlib

from cluster import resp_port
from far_member import Relay
from node import Redis, capture
from programs import kv, lockstep

far, one_way_s, bytes_per_s = 2, 0.04, 2_000_000


def write(cluster, count, value):
    with contextlib.closing(Redis(int(cluster.network.address(cluster.leader(), resp_port).split(":")[1]))) as redis:
        for i in range(count):
            redis.ask("SET", f"key{i % 100}", value)


def strict_status(cluster):
    return capture(lockstep, "cluster", "status", "--strict", "--admin", *cluster.admins())


def test_far_follower(new_cluster):
    relay = Relay(far, bytes_per_s, one_way_s)
    cluster = new_cluster(kv, {"cluster.election_ms": 2000}, resp=True, start=False)
    for host in range(3):
        cluster.overrides[host] = relay.listen(host, cluster.peers[host])
    cluster.start(0, 1, 2)
    if cluster.leader() == far:
        cluster.change("transfer", 1)
        cluster.wait("a near member leads", lambda: cluster.leader() != far)
    leader = cluster.leader()
    cluster.wait_healthy()

    # One batch for each write, which is many batches for each round trip.
    before, writes, value = relay.bytes_to_far[leader], 2000, "v" * 4000
    write(cluster, writes, value)
    cluster.wait_converged()
    sent = relay.bytes_to_far[leader] - before
    assert writes * len(value) < sent < 1.3 * writes * len(value), sent

    relay.bytes_per_s = 100_000
    write(cluster, writes, value)
    cluster.wait("the status names the far member", lambda: "too far behind" in strict_status(cluster).stdout)
    assert strict_status(cluster).returncode == 5
    relay.bytes_per_s = bytes_per_s
    cluster.wait_healthy()

    cluster.kill(1 - leader)
    write(cluster, 10, value)
    cluster.wait_converged()
    cluster.stop_and_verify()
