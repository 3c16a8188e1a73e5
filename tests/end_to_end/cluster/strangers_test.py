# SPDX-License-Identifier: Apache-2.0
"""A stranger takes nothing from a service or a probe, on any port of a leader or of a forwarding follower."""

import contextlib
import socket
from pathlib import Path

import pytest

from node import run, timeout_s, wait_until
from programs import bank
from strangers import GuardedCluster, Strangers, ports
from support import serve

max_connections = 64


@pytest.fixture(scope="module")
def cluster(module_work):
    settings = {"limits.max_connections": max_connections, "cluster.election_ms": 3000, "threads.spin_us": 0}
    with GuardedCluster(bank, module_work, settings) as cluster:
        yield cluster


@pytest.mark.parametrize("kind", Strangers.kinds)
@pytest.mark.parametrize("port", ports)
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_strangers_take_nothing_on_any_port(cluster, role, port, kind):
    i = cluster.host_of(role)
    with contextlib.ExitStack() as stack:
        established = [stack.enter_context(cluster.connect(i)) for _ in range(20)]
        assert all(each.deposit() for each in established)

        strangers = stack.enter_context(cluster.strangers(i, port, kind, count=5 * max_connections))
        while strangers.opened < 5 * max_connections:
            strangers.step()

        assert cluster.failed_probes(i) == []
        assert stack.enter_context(cluster.connect(i)).deposit()
        assert all(each.deposit() for each in established)


def test_strangers_leave_no_local_ports_of_a_follower_in_use(cluster):
    follower, leader_port = cluster.host_of("follower"), cluster.port(cluster.leader())

    def links_to_leader():
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
        return {row[1] for row in rows if row[2].endswith(f":{leader_port:04X}")}

    earlier = links_to_leader()
    for _ in range(20):
        with socket.create_connection(("127.0.0.1", cluster.port(follower)), timeout_s) as stranger:
            stranger.send(b"\x16")
            wait_until(
                "the leader serves it", lambda: cluster.nodes[cluster.leader()].metrics()["lockstep_connections"]
            )
        wait_until("its link is gone", lambda: links_to_leader() <= earlier, seconds=30)  # TIME-WAIT lasts 60 s.


@pytest.mark.parametrize("hosts", [1, 3, 200])
def test_other_hosts_do_not_keep_a_probe_out(private_network, hosts):
    if not private_network:
        pytest.skip("cannot create a network namespace")
    run("ip", "address", "add", "192.0.2.1/24", "dev", "lo")  # The loopback device then has the whole network.
    node = serve(bank, "data", settings={"node.monitoring": "192.0.2.1:0"})
    address = "192.0.2.1", node.port("monitoring")

    with contextlib.ExitStack() as stack:
        for number in range(200):
            source = f"192.0.2.{2 + number % hosts}", 0
            stack.enter_context(socket.create_connection(address, timeout_s, source))

        for prober in "192.0.2.2", "192.0.2.254":
            probe = stack.enter_context(socket.create_connection(address, timeout_s, (prober, 0)))
            probe.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
            assert probe.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 200"
