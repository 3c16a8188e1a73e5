# SPDX-License-Identifier: Apache-2.0
"""Clients reach a cluster only through a load balancer, which passes each connection to the next member."""

import contextlib
import ctypes
import itertools
import json
import select
import socket
import struct
import threading

import pytest

from node import ExactlyOnceClient, Redis, capture, run, wait_until
from programs import bank, bank_client, kv
from support import write_certificate

http_port, resp_port = 8080, 6379
so_attach_filter = 26


class LoadBalancer(contextlib.AbstractContextManager):
    """Skips the members that refuse a connection. Set `backends` to their HOST:PORT addresses."""

    def __init__(self):
        self.backends = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self._turns = itertools.count()
        threading.Thread(target=self._accept, daemon=True).start()

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while client := self._listener.accept()[0]:
                threading.Thread(target=self._copy, args=(client, self._connect()), daemon=True).start()

    def _connect(self):
        for _ in self.backends:
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection(self.backends[next(self._turns) % len(self.backends)].split(":"))
        raise ConnectionRefusedError

    @staticmethod
    def _copy(client, member):
        with contextlib.suppress(OSError), client, member:
            while data := (source := select.select([client, member], [], [])[0][0]).recv(65536):
                (member if source is client else client).sendall(data)


def curl(url, *options):
    """Returns the status and the body. Follows no redirect."""
    body, _, status = capture("curl", "-s", "--noproxy", "*", "-w", "%{http_code}", url, *options).stdout.rpartition(
        "\n"
    )
    return int(status), body


def deposit(origin, *options):
    return curl(f"{origin}/v1/Branch/3/Deposit", "-d", '{"account": 3, "amount": 1}', *options)


def balance_after(origin, key, *options):
    """Repeats a deposit until it succeeds, as a client does during an election."""

    def attempt():
        status, body = deposit(origin, "-H", f"Idempotency-Key: {key}", *options)
        assert status in (0, 200, 503, 504), body
        return status == 200 and int(json.loads(body)["body"]["amount"])

    return wait_until("the deposit succeeds", attempt)


def test_members_that_advertise_one_url_forward(new_cluster):
    with LoadBalancer() as front:
        origin = f"http://{front.address}"
        cluster = new_cluster(bank, {"http.advertise": origin}, start=False)
        front.backends = cluster.start_with_http(http_port)
        cluster.leader()
        assert [balance_after(origin, key) for key in range(6)] == [1, 2, 3, 4, 5, 6]

        cluster.kill(cluster.leader())
        assert [balance_after(origin, key) for key in range(3, 9)] == [4, 5, 6, 7, 8, 9]


def test_forwarded_request_keeps_tls_and_principal(new_cluster, work):
    write_certificate("tls", "localhost", "-addext", "subjectAltName=IP:127.0.0.1")
    token = run(bank, "credentials", "add", "credentials", "--principal", "7").strip()
    settings = {
        "clients.forward": True,
        "clients.credentials": f"{work}/credentials",
        "clients.certificate": f"{work}/tls.pem",
        "clients.certificate_key": f"{work}/tls.key",
    }
    cluster = new_cluster(bank, settings, start=False)
    addresses = cluster.start_with_http(http_port)
    signed_in = "--cacert", "tls.pem", "-H", f"Authorization: Bearer {token}"

    for address in addresses:
        # An idempotency key belongs to its principal, so all three requests have one result.
        assert balance_after(f"https://{address}", "once", *signed_in) == 1
        assert deposit(f"https://{address}", "--cacert", "tls.pem")[0] == 401

        # Clients must not learn of addresses that they cannot reach.
        assert not json.loads(curl(f"https://{address}/v1", *signed_in)[1])["members"]


@pytest.mark.parametrize("members_use_tls", [False, True])
def test_members_with_tls_forward_no_plaintext(new_cluster, work, members_use_tls):
    try:
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800))
    except PermissionError:
        pytest.skip("reading packets needs CAP_NET_RAW")

    write_certificate("member", "member", "-days", "365")
    tls = {
        "cluster.certificate": f"{work}/member.pem",
        "cluster.certificate_key": f"{work}/member.key",
        "cluster.authority": f"{work}/member.pem",
    }
    cluster = new_cluster(bank, {"clients.forward": True} | (tls if members_use_tls else {}), start=False)
    addresses = cluster.start_with_http(http_port)
    leader = cluster.leader()

    # The filter keeps the packets from and to the leader's native port (SO_ATTACH_FILTER in socket(7)).
    port = cluster.port(leader)
    program = (
        (0x28, 0, 0, 20),
        (0x15, 2, 0, port),
        (0x28, 0, 0, 22),
        (0x15, 0, 1, port),
        (6, 0, 0, 1 << 16),
        (6, 0, 0, 0),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in program))
    with tap:
        tap.setsockopt(socket.SOL_SOCKET, so_attach_filter, struct.pack("HP", len(program), ctypes.addressof(code)))
        tap.bind(("lo", 0x0800))
        tap.setblocking(False)
        while select.select([tap], [], [], 0)[0]:
            tap.recv(1)

        assert balance_after(f"http://{addresses[(leader + 1) % 3]}", "secret-key") == 1
        packets = b""
        while select.select([tap], [], [], 0)[0]:
            packets += tap.recv(1 << 16)

    assert b"LOCKSTEP-FORWARD" in packets
    assert [text in packets for text in (b"secret-key", b"amount")] == [not members_use_tls] * 2


def test_sessions_survive_failovers(new_cluster):
    with LoadBalancer() as front:
        cluster = new_cluster(bank, {"clients.forward": True, "threads.perimeters": 3})
        front.backends = [cluster.address(i) for i in range(3)]
        with ExactlyOnceClient(bank_client, [front.port], 30_000) as client:
            client.wait_sent(3000)
            cluster.kill_and_restart_leader()
            client.wait_sent(15_000)
            cluster.restart(cluster.leader(), {})
            client.finish()


def test_connection_to_a_former_leader_closes(new_cluster):
    cluster = new_cluster(kv, {"clients.forward": True}, resp=True)
    ports = [int(cluster.network.address(i, resp_port).split(":")[1]) for i in range(3)]
    leader = cluster.leader()
    value = "a" * 60_000
    connections = [Redis(port) for port in ports]
    assert [each.ask("SET", "key", value) for each in connections] == ["OK"] * 3

    cluster.change("transfer", (leader + 1) % 3 + 1)
    for connection in connections:
        connection.file.read()  # Returns at the end of the connection.
    assert [Redis(port).ask("GET", "key") for port in ports] == [value.encode()] * 3
