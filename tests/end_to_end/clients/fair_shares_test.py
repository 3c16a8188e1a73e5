# SPDX-License-Identifier: Apache-2.0
"""No principal can take a shared resource from the others, or exhaust a node's memory with it."""

import contextlib
import http.client
import itertools
import json
import re
import socket
import struct
import urllib.request
from pathlib import Path

import pytest

import raw_session as raw
from hostile import hello, name_id
from node import Redis, capture, run, timeout_s
from programs import bank, echo, lockstep
from support import run_json, serve, with_resp
from tokens import Issuer, require_signed_tokens

hello_ok, reply = 2, 5
small_store = {"genesis.reply_bytes": 1 << 20}
stored_bytes = 'lockstep_stored_reply_bytes{pool="small"}'


def fill_request(number, reply_bytes):
    """Returns a native request that acknowledges no earlier reply."""
    payload = struct.pack("<I3H2xiI", 12, 6, 8, 4, 8, reply_bytes)
    types = name_id("echo.Fill"), name_id("echo")
    return struct.pack("<IBxHQII8x", len(payload), raw.request, number - 1, number, *types) + payload


class Session:
    """A client of the program `echo` that never acknowledges a reply. `identity` is None if the hello fails."""

    def __init__(self, node, token="", identity=(0, 0)):
        self.socket = socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s)
        self.file, self.numbers = self.socket.makefile("rb"), itertools.count(1)
        self.socket.sendall(hello(*identity, token.encode()))
        kind, payload = self.read()
        self.identity = struct.unpack_from("<QQ", payload, 16) if kind == hello_ok else None

    def read(self):
        length, kind = struct.unpack_from("<IB", self.file.read(32))
        return kind, self.file.read(length)

    def send(self, count, reply_bytes=0):
        """Returns how many of `count` requests have run."""
        self.socket.sendall(b"".join(fill_request(next(self.numbers), reply_bytes) for _ in range(count)))
        return sum(self.read()[0] == reply for _ in range(count))


class Access:
    def __init__(self, work):
        require_signed_tokens(echo)
        self.issuer = Issuer("issuer")
        self.service = run(echo, "credentials", "add", f"{work}/credentials", "--principal", "1").strip()
        self.settings = self.issuer.settings | {
            "clients.credentials": f"{work}/credentials",
            "genesis.session_expiry_ms": 3_600_000,
        }


@pytest.fixture
def access(work):
    return Access(work)


def fill(node, token):
    """Stores replies in new sessions until the node rejects the first request of one."""
    count = 500
    while count:
        count = Session(node, token).send(count)


def test_one_user_cannot_fill_the_reply_store(access):
    mallory, alice = access.issuer.token("mallory"), access.issuer.token("alice")
    for _ in "new", "from the snapshot":
        with serve(echo, "data", *with_resp, settings=access.settings | small_store) as node:
            fill(node, mallory)
            assert Session(node, alice).send(8) == 8
            assert Session(node, access.service).send(8) == 8
            half = node.metrics()['lockstep_stored_reply_limit_bytes{pool="small"}'] / 2
            node.wait("the metric shows the replies", lambda half=half: node.metrics()[stored_bytes] > half)
            assert node.metrics()[stored_bytes] < 1.1 * half
            run(echo, "cluster", "snapshot", node.addresses["admin"])
    run(echo, "verify", "--replay", "--data", "data", "--executors", "3")


def test_many_greedy_users_leave_room_for_another(access):
    with serve(echo, "data", *with_resp, settings=access.settings | small_store | {"genesis.shards": 2}) as node:
        for user in range(30):
            fill(node, access.issuer.token(user))
        assert Session(node, access.issuer.token("alice")).send(1) == 1


def sign_in(node, token):
    client = raw.RawSession(socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s))
    assert client.sign_in(token, (0, 0)) is None
    return client


def test_visitors_of_a_full_node_do_not_evict_a_service(access):
    with serve(bank, "data", settings=access.settings | {"limits.max_connections": 8}) as node:
        services = [sign_in(node, access.service) for _ in range(3)]
        visitors = [sign_in(node, access.issuer.token(user)) for user in range(12)]
        assert node.metrics()["lockstep_connections_rejected_total"] == 7
        for client in *services, visitors[-1]:
            assert client.ask("/v1/Branch/0/Deposit", b'{"amount": 1}')  # An evicted client raises an error.


def test_cluster_status_names_the_largest_holders(access):
    with serve(bank, "data", settings=access.settings | {"clients.token_principal_claim": "sub"}) as node:
        clients = [sign_in(node, token) for token in [access.service] + [access.issuer.token(42)] * 3]
        for client in clients:
            client.ask("/v1/Branch/0/Deposit", b'{"amount": 1}')
            client.send(raw.watch_frame("/v1/Branch/0/GetTotal", 2))
        status = bank, "cluster", "status", "--admin", node.addresses["admin"]
        units = {"connections": 1, "subscriptions": 1, "sessions": 1, "reply_bytes": 144}
        expected = {
            resource: [{"principal": "1000000000042", "amount": 3 * unit}, {"principal": "1", "amount": unit}]
            for resource, unit in units.items()
        }
        node.wait("the holders are listed", lambda: run_json(*status)["members"][0].get("holders") == expected)
        assert "most sessions: principal 1000000000042 (3), principal 1 (1)" in run(*status)
        with urllib.request.urlopen(f"http://{node.addresses['admin']}/status", timeout=timeout_s) as without_token:
            assert not json.load(without_token)["holders"]


def test_many_users_leave_the_reserve_of_keys(access):
    keys = map(str, itertools.count())
    settings = access.settings | {"genesis.reply_bytes": 128 << 10, "genesis.shards": 2, "http.listen": "127.0.0.1:0"}
    with (
        serve(bank, "data", settings=settings) as node,
        contextlib.closing(http.client.HTTPConnection(node.addresses["http"], timeout=timeout_s)) as connection,
    ):

        def has_room(token):
            headers = {"Authorization": "Bearer " + token, "Idempotency-Key": next(keys)}
            connection.request("POST", "/v1/Branch/3/Deposit", '{"account": 3, "amount": 1}', headers)
            response = connection.getresponse()
            response.read()
            assert response.getheader("Lockstep-Seq"), response.status
            return response.status != 429

        for user in itertools.count():
            token = access.issuer.token(user)
            if not has_room(token):
                break
            while has_room(token):
                pass
        assert user > 1
        assert all(has_room(access.service) for _ in range(5))


def test_sessions_keep_their_principals_in_a_snapshot_and_a_failover(access, new_cluster):
    mallory = access.issuer.token("mallory")
    tokens = [access.service] * 7 + [access.issuer.token(user) for user in range(6)]
    with new_cluster(echo, access.settings | {"genesis.max_sessions": 16}, tool=lockstep, resp=True) as cluster:

        def leader():
            return cluster.nodes[cluster.leader()]

        def attack():
            node = leader()
            assert all(Session(node, mallory).identity for _ in range(20))
            assert [Session(node, *each).identity for each in zip(tokens, sessions, strict=True)] == sessions
            metrics = node.metrics()
            assert metrics["lockstep_sessions"] == metrics["lockstep_sessions_limit"] == 16
            assert metrics["lockstep_sessions_evicted_total"] >= 17

        sessions = [Session(leader(), token).identity for token in tokens]
        for admin in cluster.admins():
            run(lockstep, "cluster", "snapshot", admin)
        cluster.stop()
        cluster.start(0, 1, 2)
        attack()
        cluster.kill(cluster.leader())
        attack()

        node = leader()
        assert all(Session(node, access.issuer.token(user)).identity for user in range(10, 30))
        assert [Session(node, access.service, each).identity for each in sessions[:7]] == sessions[:7]


def data_limit(mib):
    launcher = "prlimit", f"--data={mib << 20}"
    if capture(*launcher, echo, "--version").returncode != 0:
        pytest.skip("a sanitizer needs more address space than the limit")
    return launcher


def hoard(node, access):
    """Lets one user ask for 200 MB of replies. Checks that another user and a service can still write."""
    redis, mallory = Redis(node.port("resp")), access.issuer.token("mallory")
    redis.ask("AUTH", access.service)
    for _ in range(40):
        Session(node, mallory).send(4, 500_000)
        Session(node, mallory).send(750, 4000)
    assert Session(node, access.issuer.token("alice")).send(8, 4000) == 8
    assert redis.ask("RELAY", 0, "a") == b"a"


@pytest.mark.parametrize("settings", [{}, {"genesis.reply_bytes": 384 << 20}], ids=["default", "too_large"])
def test_stored_replies_and_their_snapshot_fit_under_ulimit(settings, access):
    settings, launcher = settings | access.settings, data_limit(400)
    with serve(echo, "data", *with_resp, settings=settings, launcher=launcher) as node:
        hoard(node, access)
        run(echo, "cluster", "snapshot", node.addresses["admin"])
        assert "memory is full" not in node.log_text()
    with serve(echo, "data", *with_resp, settings=settings, launcher=launcher) as node:
        node.stop()


def test_a_user_cannot_fill_the_memory_of_a_small_follower(access, new_cluster):
    settings = access.settings | {"cluster.election_ms": 2000}
    with new_cluster(echo, settings, tool=lockstep, resp=True) as cluster:
        small = (cluster.leader() + 1) % 3
        cluster.launchers[small] = data_limit(400)
        cluster.restart(small, {})
        cluster.wait_healthy()
        hoard(cluster.nodes[cluster.leader()], access)
        cluster.wait_converged()
        node = cluster.nodes[small]
        assert "memory is full" not in node.log_text()
        limit = node.metrics()['lockstep_user_reply_limit_bytes{pool="small"}']
        assert limit < 100 << 20
        node.wait("the metric rises", lambda: node.metrics()['lockstep_user_reply_bytes{pool="small"}'] > limit / 4)
        cluster.stop_and_verify()


@pytest.mark.usefixtures("idle_checkpoints")
def test_a_node_that_loses_memory_takes_it_back_from_a_user(access):
    with serve(echo, "data", *with_resp, settings=access.settings, launcher=data_limit(2048)) as node:
        hoard(node, access)
        mapped_kib = int(re.search(r"VmData:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1])
        run("prlimit", f"--pid={node.process.pid}", f"--data={(mapped_kib << 10) + (128 << 20)}")
        node.wait_log("to free their stored replies")
        node.wait_log("memory is available again")
