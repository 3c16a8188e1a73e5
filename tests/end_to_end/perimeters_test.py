# SPDX-License-Identifier: Apache-2.0
"""Runs a cluster whose members have different numbers of client I/O threads.
usage: perimeters_test.py BANK LOCKSTEP EXACTLY_ONCE_CLIENT"""

import select
import socket
import sys
import tempfile

from cluster import Cluster
from node import ExactlyOnceClient, run
from support import cluster_settings, fails, load, run_cases

bank, lockstep, client_program = sys.argv[1:]
max_connections = 32


def sessions_survive_leader_changes():
    with ExactlyOnceClient(client_program, cluster.ports, 6000) as client:
        for step in range(1, 5):
            client.wait_sent(step * 1000)
            cluster.change("transfer", (cluster.leader() + 1) % 3 + 1)
        killed = cluster.leader()
        cluster.kill(killed)
        cluster.start(killed)
        client.finish()


def all_threads_serve_requests_and_queries():
    """Uses many connections to reach all I/O threads, because the kernel assigns each connection to a random thread."""
    query = [bank, "query", "bank.Branch/0", "bank.GetTotal", "--connect", cluster.address(cluster.leader())]
    before = run(*query)
    load(cluster.nodes[cluster.leader()], 2000, "--connections", "16")
    totals = {run(*query) for _ in range(12)}
    assert len(totals) == 1 and before not in totals, (before, totals)


def connection_limit_covers_the_node():
    sockets = [socket.create_connection(("127.0.0.1", cluster.port(2))) for _ in range(2 * max_connections)]
    cluster.wait("the node closes the excess", lambda: len(select.select(sockets, [], [], 0)[0]) >= max_connections - 3)
    for each in sockets:
        each.close()


def another_node_cannot_share_the_port():
    fails(7, ["in use"], bank, "serve", "--data", work + "/other", "--perimeters", "2", "--listen", cluster.address(0))


settings = cluster_settings | {"limits.max_connections": max_connections, "limits.frame_timeout_ms": 600_000}
with tempfile.TemporaryDirectory() as work, Cluster(bank, work, settings, tool=lockstep, start=False) as cluster:
    cluster.overrides.update({i: {"threads.perimeters": i + 2} for i in range(3)})
    cluster.start(0, 1, 2)
    run_cases(sessions_survive_leader_changes, all_threads_serve_requests_and_queries, connection_limit_covers_the_node,
              another_node_cannot_share_the_port)
    cluster.wait_converged()
    cluster.stop_and_verify(replay=False)
