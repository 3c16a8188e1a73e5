# SPDX-License-Identifier: Apache-2.0
"""Well-behaved clients keep working while clients at the same IP address try to exhaust the node."""

import random
import socket
import struct

import pytest

import raw_session as raw
from hostile import Attacker, get_request, hello
from node import Redis, timeout_s
from programs import kv
from support import serve, with_resp

memory_bytes = 16 << 20
limits = {
    "limits.max_connections": 128,
    "limits.client_memory_bytes": memory_bytes,
    "genesis.max_sessions": 256,
    "genesis.session_expiry_ms": 600_000,
    "genesis.shards": 4,
}
# For each attack, the metric that increases when the node enforces a limit against it.
evidence = {
    "slow_readers": "lockstep_slow_clients_closed_total",
    "partial_frames": "lockstep_slow_clients_closed_total",
    "open_transactions": "lockstep_slow_clients_closed_total",
    "unacknowledged_replies": "lockstep_slow_clients_closed_total",
    "idle_connections": "lockstep_connections_rejected_total",
}


class GoodClient:
    """One RESP connection and one native session. It never reconnects."""

    def __init__(self, node):
        self.redis, self.requests = Redis(node.port("resp")), 0
        assert self.redis.ask("SELECT", 15) == "OK"
        self.native = socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s).makefile("rwb")
        self.exchange(hello(), reply_kind=2)

    def exchange(self, frame, reply_kind):
        self.native.write(frame)
        self.native.flush()
        length, kind = struct.unpack_from("<IB", self.native.read(32))
        payload = self.native.read(length)
        assert kind == reply_kind, payload
        return payload

    def check(self):
        self.requests += 1
        assert self.redis.ask("GET", "good") == b"kept"
        assert b"kept" in self.exchange(get_request(self.requests, b"good"), reply_kind=5)


@pytest.mark.parametrize("backend", ["auto", "epoll"])
def test_clients_survive_each_attack(work, backend):
    with serve(kv, f"{work}/{backend}", *with_resp, "--http", "127.0.0.1:0", "--io", backend, settings=limits) as node:
        established = GoodClient(node)
        established.redis.ask("SET", "good", "kept")
        for kind in Attacker.kinds:
            print(kind)
            before = node.metrics()
            with Attacker(node.addresses, random.Random(1), scale=0.06) as attacker:
                getattr(attacker, kind)()
                if counter := evidence.get(kind):
                    node.wait(f"{counter} grows", lambda: node.metrics()[counter] > before[counter])
                established.check()
                GoodClient(node).check()
                assert node.metrics()["lockstep_client_memory_bytes"] <= memory_bytes
        node.stop()
        assert len(node.log_text().splitlines()) < 50, node.log_text()


def test_a_client_that_does_not_read_causes_little_work(work):
    with serve(kv, f"{work}/unread", *with_resp) as node:
        redis = Redis(node.port("resp"))
        assert redis.ask("SET", "big", bytes(900_000)) == "OK"
        redis.send(b"GET big\r\n" * 100)
        other = Redis(node.port("resp"))
        assert all(other.ask("SET", "small", i) == "OK" for i in range(50))
        assert node.metrics()["lockstep_queries_total"] < 50
        redis.close()
        # A client may send a whole pipeline before it reads, even if the replies exceed output_limit_bytes.
        late = Redis(node.port("resp"))
        late.send(b"GET big\r\n" * 40 + Redis.encode("SET", "other", bytes(100_000)))
        assert all(other.ask("SET", "small", i) == "OK" for i in range(50))
        assert [len(late.read()) for _ in range(41)] == [900_000] * 40 + [2]


def test_small_replies_do_not_earn_many_large_ones(work):
    with serve(kv, f"{work}/unread", *with_resp) as node:
        redis, other = Redis(node.port("resp")), Redis(node.port("resp"))
        assert redis.ask("SET", "big", bytes(900_000)) == "OK"
        redis.send(b"GET small\r\n" * 500)
        assert [redis.read() for _ in range(500)] == [None] * 500
        redis.send(b"GET big\r\nGET small\r\n" * 50)
        assert all(other.ask("SET", "other", i) == "OK" for i in range(50))
        assert node.metrics()["lockstep_client_memory_bytes"] < 16 << 20
        assert [len(redis.read() or b"") for _ in range(100)] == [900_000, 0] * 50


def test_many_large_json_results_on_one_connection_all_arrive(work):
    count, size = 40, 300_000
    with serve(kv, f"{work}/data", *with_resp, settings={"limits.output_limit_bytes": 4 << 20}) as node:
        redis = Redis(node.port("resp"))
        assert all(redis.ask("SET", key, f"{key:0{size}}") == "OK" for key in range(count))
        session = raw.RawSession(socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s))
        assert session.sign_in("") is None
        session.send(b"".join(raw.watch_frame(f'/v1/Database/0/Get\n{{"key":"{n}"}}', n + 1) for n in range(count)))
        results = set()
        while len(results) != count:
            kind, payload = session.receive()
            assert kind != raw.error, payload
            if len(payload) > size:
                results.add(payload[-size:])


def test_a_member_rejoins_while_all_ports_are_full(new_cluster):
    with new_cluster(kv, limits, resp=True) as cluster:
        cluster.leader()
        cluster.kill(0)
        cluster.kill(1)
        with Attacker(cluster.nodes[2].addresses | {"peer": cluster.peers[2]}, random.Random(1), scale=0.1) as attacker:
            attacker.idle_connections()
            cluster.start(0)
            cluster.leader()
