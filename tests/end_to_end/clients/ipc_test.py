# SPDX-License-Identifier: Apache-2.0
"""Clients on the node's host use shared memory, and a dead or hostile one harms no other."""

import contextlib
import json
import mmap
import os
import random
import socket
import struct
from pathlib import Path

from hostile import hello
from node import ExactlyOnceClient, Process, timeout_s
from programs import bank, bank_client
from support import fails, run_json, serve, serve_fails, write_certificate

ipc = ("--ipc", "bank.sock")
connect = ("--connect", "ipc:bank.sock")
deposit = ("send", "bank.Branch/3", "bank.Deposit", '{"account": 3, "amount": 5}', *connect)
ring_bytes = 128 << 10
# The offsets of "Shared memory" in docs/reference/native-protocol.md.
node_written, node_wake_on, client_written, client_read, to_node = 64, 192, 256, 320, 4096


class RawClient(contextlib.ExitStack):
    def __init__(self, node):
        super().__init__()
        self.node = node
        self.socket = self.enter_context(socket.socket(socket.AF_UNIX))
        self.socket.settimeout(timeout_s)
        self.socket.connect("bank.sock")
        _, (self.file,), _, _ = socket.recv_fds(self.socket, 1, 1)
        self.callback(os.close, self.file)
        self.memory = self.enter_context(mmap.mmap(self.file, 0))

    def load(self, offset):
        return struct.unpack_from("<Q", self.memory, offset)[0]

    def send(self, data, written=None):
        """Writes the first bytes of the connection, once the node sleeps."""
        self.node.wait("the node asks for a wakeup", lambda: self.load(node_wake_on))
        self.memory[to_node : to_node + len(data)] = data
        struct.pack_into("<Q", self.memory, client_written, written or len(data))
        struct.pack_into("<I", self.memory, node_wake_on, 0)
        with contextlib.suppress(ConnectionError):
            self.socket.send(b"\0")

    def wait_closed(self):
        with contextlib.suppress(ConnectionError):
            while self.socket.recv(64):
                pass


def bench(requests, *arguments):
    report = run_json(bank, "bench", *connect, "--count", str(requests), *arguments)
    assert report["replied"] == requests, report


def test_requests_queries_and_streams():
    for io, spin_us in ("auto", "0"), ("epoll", "200"):
        with serve(bank, io, *ipc, "--io", io, "--spin-us", spin_us, "--perimeters", "2") as other:
            with Process(
                bank, "subscribe", "bank.Branch/3", "postings", *connect, "--from", "oldest", "--count", "2", "--json"
            ) as subscriber:
                assert [run_json(bank, *deposit)["body"]["amount"] for _ in range(2)] == [5, 10]
                assert [json.loads(line)["body"]["balance"] for line in subscriber.finish().splitlines()] == [5, 10]
            assert run_json(bank, "query", "bank.Branch/3", "bank.GetTotal", *connect)["body"]["amount"] == 10
            bench(500, "--connections", "1", "--depth", "1")
            bench(50_000, "--connections", "2", "--depth", "4096")  # This fills the rings.
            bench(5000, "--spin", "--workload", "deposits")
            fails(
                2,
                ["available workloads: balances, numbered, transactions, deposits"],
                bank,
                "bench",
                *connect,
                "--workload",
                "none",
            )
            serve_fails(7, ["bank.sock", "another path"], bank, "second", *ipc)
            other.stop()
        assert not os.path.exists("bank.sock")
    fails(7, ["cannot connect to ipc:bank.sock"], bank, *deposit, "--timeout-ms", "100")
    Path("plain").write_text("keep")
    serve_fails(2, ["not a socket"], bank, "second", "--ipc", "plain")
    assert Path("plain").read_text() == "keep"


def test_hostile_clients():
    rng = random.Random(1)
    with serve(bank, "hostile", *ipc) as node, ExactlyOnceClient(bank_client, ["ipc:bank.sock"], 100_000) as good:
        with RawClient(node) as client:
            for size in 0, 1 << 30:
                with contextlib.suppress(PermissionError):
                    os.ftruncate(client.file, size)
                    raise AssertionError("a client resized the shared memory")
            client.send(hello())
            node.wait("the handshake is answered", lambda: client.load(node_written))
            assert client.memory[to_node + ring_bytes + 4] == 2
        for data, written in (b"", ring_bytes + 1), (b"", 2**64 - 1), (rng.randbytes(ring_bytes), None):
            with RawClient(node) as client:
                client.send(data, written)
                client.wait_closed()
        with RawClient(node) as client:
            client.socket.send(hello())  # These are more wakeups than the node has asked for.
            client.wait_closed()
        for _ in range(50):
            with RawClient(node) as client:
                client.send(hello())
                for _ in range(200):
                    offset = rng.choice((client_written, client_read, node_written, node_wake_on, to_node))
                    struct.pack_into("<Q", client.memory, offset, rng.getrandbits(rng.choice((4, 17, 64))))
        with Process(bank, "subscribe", "bank.Branch/3", "postings", *connect, "--from", "oldest") as killed:
            killed.wait("the client that is to be killed receives events", killed.output)
        good.finish()
        node.wait("the node notices the dead clients", lambda: node.metrics()["lockstep_connections"] == 0)
        maps = Path(f"/proc/{node.process.pid}/maps")
        node.wait("the node unmaps their memory", lambda: "lockstep-ipc" not in maps.read_text())
        node.stop()


def test_sessions_survive_a_failover_and_restarts(work, new_cluster):
    with new_cluster(bank, start=False) as cluster:
        cluster.overrides.update({i: {"node.ipc": f"{work}/{i}.sock"} for i in range(3)})
        cluster.start(0, 1, 2)
        with ExactlyOnceClient(bank_client, [f"ipc:{work}/{i}.sock" for i in range(3)], 30_000) as client:
            for sent in 10_000, 20_000:
                client.wait_sent(sent)
                cluster.kill(leader := cluster.leader())
                cluster.start(leader)  # It replaces the socket that the killed process has left.
            client.finish()


def test_credentials_apply_without_tls():
    write_certificate("node", "node")
    Path("token").write_text(run_json(bank, "credentials", "add", "credentials", "--principal", "7")["token"])
    os.chmod("token", 0o600)
    with serve(
        bank, "secured", *ipc, "--credentials", "credentials", "--tls-cert", "node.pem", "--tls-key", "node.key"
    ):
        fails(2, ["credential"], bank, *deposit)
        assert run_json(bank, *deposit, "--token-file", "token")["body"]["amount"] == 5
