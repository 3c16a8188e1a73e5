# SPDX-License-Identifier: Apache-2.0
"""Runs a cluster whose members have different numbers of client I/O threads."""

import select
import socket
from pathlib import Path

from node import ExactlyOnceClient, run
from programs import bank, bank_client
from support import fails, load

max_connections = 32
settings = {"limits.max_connections": max_connections, "limits.frame_timeout_ms": 600_000}


def sessions_survive_leader_changes(cluster):
    with ExactlyOnceClient(bank_client, cluster.ports, 6000) as client:
        for step in range(1, 5):
            client.wait_sent(step * 1000)
            cluster.change("transfer", (cluster.leader() + 1) % 3 + 1)
        killed = cluster.leader()
        cluster.kill(killed)
        cluster.start(killed)
        client.finish()


def all_threads_serve_requests_and_queries(cluster):
    """Uses many connections to reach all I/O threads, because the kernel assigns each connection to a random thread."""
    query = [bank, "query", "bank.Branch/0", "bank.GetTotal", "--connect", cluster.address(cluster.leader())]
    before = run(*query)
    load(cluster.nodes[cluster.leader()], 2000, "--connections", "16")
    totals = {run(*query) for _ in range(12)}
    assert len(totals) == 1 and before not in totals, (before, totals)


def the_raft_thread_has_no_clients(cluster):
    """Each thread with clients has a listening socket of its own. Member `i` has `i + 2` threads."""
    sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    listening = [int(each[1].split(":")[1], 16) for each in sockets if each[3] == "0A"]
    assert [listening.count(cluster.port(i)) for i in range(3)] == [1, 2, 3]


def connection_limit_covers_the_node(cluster):
    sockets = [socket.create_connection(("127.0.0.1", cluster.port(2))) for _ in range(2 * max_connections)]
    cluster.wait("the node closes the excess", lambda: len(select.select(sockets, [], [], 0)[0]) >= max_connections - 3)
    for each in sockets:
        each.close()


def another_node_cannot_share_the_port(cluster):
    fails(
        7,
        ["in use"],
        bank,
        "serve",
        "--data",
        cluster.work + "/other",
        "--perimeters",
        "2",
        "--listen",
        cluster.address(0),
    )


def test_members_with_different_thread_counts(new_cluster):
    cluster = new_cluster(bank, settings, start=False)
    cluster.overrides.update({i: {"threads.perimeters": i + 2} for i in range(3)})
    cluster.start(0, 1, 2)
    sessions_survive_leader_changes(cluster)
    all_threads_serve_requests_and_queries(cluster)
    the_raft_thread_has_no_clients(cluster)
    connection_limit_covers_the_node(cluster)
    another_node_cannot_share_the_port(cluster)
    cluster.wait_converged()
    cluster.stop_and_verify(replay=False)
