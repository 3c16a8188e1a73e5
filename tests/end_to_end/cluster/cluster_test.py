# SPDX-License-Identifier: Apache-2.0
"""Kills and restarts the leader repeatedly under load. Every request must execute exactly once, and all members must end
with the same journal and state."""

import os

from node import ExactlyOnceClient, capture, run
from programs import bank, bank_client, lockstep

kills = 3
requests = 20000


def shutdown_transfers_leadership(cluster):
    """Restarts each member twice with a 60 s election timeout. Once all members have that timeout, a new leader can
    appear within the 50 s wait only if the stopping leader transfers its leadership."""
    for i in (0, 1, 2, 0, 1, 2):
        cluster.restart(i, {"cluster.election_ms": 60000})
        term = cluster.status(cluster.leader(seconds=50))["term"]
        cluster.wait("the member rejoins", lambda: cluster.status(i)["term"] >= term and cluster.status(i)["leader"])
        # The next election may need this member's vote, so it must also be connected to the other follower.
        cluster.wait(
            "the member reaches both peers",
            lambda: sum(member.get("connected", False) for member in cluster.status(i)["members"]) == 2,
        )


def killed_leader_is_replaced_without_a_timeout(cluster):
    """Requires the 60 s election timeout on all members."""
    killed = cluster.leader()
    cluster.kill(killed)
    cluster.leader(seconds=50)
    cluster.start(killed)


def status_reports_quorum(cluster):
    admins = cluster.admins()
    compared = run(lockstep, "cluster", "compare", *[f"http://{admin}" for admin in admins])
    assert "\nequal up to batch " in compared, compared
    status = cluster.wait_healthy()
    assert [row["node"] for row in status["members"]] == [1, 2, 3], status
    assert status["leader"] == cluster.leader() + 1 and status["equal_up_to"] > 0, status
    leader = cluster.leader()
    text = run(lockstep, "cluster", "status", "--admin", admins[leader], admins[leader - 1], "127.0.0.1:1")
    assert "cannot connect" in text and "3 of 3 voters reachable" in text, text
    cluster.wait("all members are ready", lambda: all(node.status()["ready"] for node in cluster.nodes))
    for admin in admins:
        assert "3 of 3 voters reachable" in run(lockstep, "cluster", "status", "--strict", "--admin", admin)
    run(lockstep, "cluster", "status", "--strict", "--admin", *admins)
    run(lockstep, "cluster", "status", "--strict", "--admin", admins[leader], "127.0.0.1:1", status=5)


def followers_serve_only_stale_queries(cluster):
    leader = cluster.leader()
    followers = [cluster.address(i) for i in range(3) if i != leader]
    query = [bank, "query", "bank.Branch/0", "bank.GetTotal", "--connect"]
    total = run(*query, ",".join([*followers, cluster.address(leader)]))
    assert total.startswith('bank.Total {"accounts": '), total
    for follower in followers:
        assert run(*query, follower, "--stale") == total
    # Retry, because on a loaded machine the 300 ms timeout can expire before the follower replies.
    cluster.wait(
        "a follower names the leader",
        lambda: (
            f"not the leader; the leader is node {leader + 1}"
            in capture(*query, followers[0], "--no-discover", "--timeout-ms", "300", status=7).stderr
        ),
    )


def metrics_agree(cluster):
    leader = cluster.leader()
    for i, node in enumerate(cluster.nodes):
        for peer in range(3):
            labels = f'{{node="{peer + 1}"}}'
            cluster.wait(
                "the peers are connected",
                lambda: node.metrics().get("lockstep_cluster_peer_connected" + labels) == (None if peer == i else 1),
            )
            metrics = node.metrics()
            assert ("lockstep_cluster_peer_lag_batches" + labels in metrics) == (i == leader and peer != i), metrics
        assert metrics["lockstep_cluster_accepts_requests"] == (i == leader), metrics


def test_leader_kills_under_load(new_cluster):
    cluster = new_cluster(bank, {"cluster.election_ms": 500})
    cluster.leader()
    assert "an unauthenticated peer" not in cluster.logs(), cluster.logs()
    with ExactlyOnceClient(bank_client, cluster.ports, requests) as client:
        for kill in range(1, kills + 1):
            client.wait_sent(kill * requests // (kills + 1))
            killed = cluster.leader()
            cluster.kill(killed)
            cluster.leader()
            cluster.start(killed)
        shutdown_transfers_leadership(cluster)
        killed_leader_is_replaced_without_a_timeout(cluster)
        client.finish()
    cluster.wait_converged()
    status_reports_quorum(cluster)
    followers_serve_only_stale_queries(cluster)
    metrics_agree(cluster)
    cluster.stop_and_verify()


def test_a_follower_catches_up_after_frequent_snapshots(new_cluster):
    """Whether it gets the log depends on the execution time, so cluster_snapshots_test.cpp checks that."""
    del os.environ["LOCKSTEP_SNAPSHOTS_EVERY_REPLAY_MS"]
    with new_cluster(bank, {"snapshots.every_replay_ms": 1, "snapshots.every_bytes": 256 << 20}) as cluster:
        leader = cluster.nodes[cluster.leader()]
        cluster.stop(follower := (cluster.leader() + 1) % 3)
        addresses = ",".join(cluster.address(i) for i in range(3) if i != follower)

        def has_snapshots():
            run(bank, "bench", "--connect", addresses, "--count", "20000", "--workload", "deposits")
            return leader.log_text().count("saved snapshot") >= 4

        cluster.wait("the leader has taken several snapshots", has_snapshots)
        cluster.start(follower)
        cluster.wait_converged()
        cluster.stop_and_verify()
