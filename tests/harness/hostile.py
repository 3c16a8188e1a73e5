# SPDX-License-Identifier: Apache-2.0
"""Misbehaving clients of the key-value store. They use only database 15."""

import collections
import contextlib
import random
import resource
import socket
import struct
import threading

from node import Redis

select_database = Redis.encode("SELECT", 15)


def name_id(name):
    value = 2166136261
    for byte in name.encode():
        value = (value ^ byte) * 16777619 % 2**32
    return value


def hello(session=0, secret=0, token=b""):
    """Returns the native frame that opens or resumes a session (lockstep/wire.hpp)."""
    return (
        struct.pack("<IB27x8sHHIQQ8xI4x", 48 + len(token), 1, b"LOCKSTEP", 2, 2, 3, session, secret, len(token)) + token
    )


def get_request(number, key):
    """Returns a native request for `SET key key NX GET`. It acknowledges no earlier reply, so the node must keep all
    replies cached."""
    vtable = struct.pack("<8H", 16, 16, 4, 8, 0, 0, 12, 13)
    payload = struct.pack("<I16siIIBB2xI", 20, vtable, 16, 12, 8, 1, 1, len(key)) + key + bytes(4 - len(key) % 4)
    return (
        struct.pack("<IBBHQIIQ", len(payload), 3, 0, number - 1, number, name_id("kv.Set"), name_id("kv.Database"), 15)
        + payload
    )


class Attacker:
    """Attacks one node. `addresses` maps "listen", "resp", "http", "admin" and "peer" to HOST:PORT; each is optional.
    `scale` multiplies the number of connections. Connections stay open until the `with` block ends."""

    kinds = (
        "slow_readers",
        "partial_frames",
        "open_transactions",
        "idle_connections",
        "abandoned_sessions",
        "unacknowledged_replies",
        "command_flood",
        "other_protocols",
        "pooled_readers",
        "endless_chunks",
    )

    def __init__(self, addresses, rng, scale=1.0):
        self._addresses, self._rng, self._scale, self._sockets = addresses, rng, scale, []
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._disconnect()

    def _disconnect(self):
        while self._sockets:
            self._sockets.pop().close()

    def _open(self, port_name, count, data=b""):
        """Opens connections and sends `data` on each. Gives up if the node is unreachable."""
        if not self._addresses.get(port_name):
            return
        host, port = self._addresses[port_name].rsplit(":", 1)
        with contextlib.suppress(OSError):
            for _ in range(max(1, int(count * self._scale))):
                self._sockets.append(connection := socket.create_connection((host, int(port)), timeout=5))
                # Closing with a reset avoids TIME_WAIT, which would use up the host's ports.
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                with contextlib.suppress(ConnectionError):
                    connection.sendall(data)

    def _send_to_all(self, data):
        for connection in self._sockets:
            with contextlib.suppress(OSError):
                connection.sendall(data)

    def _await_replies(self, size=1):
        with contextlib.suppress(TimeoutError):
            for connection in self._sockets:
                with contextlib.suppress(ConnectionError):
                    connection.makefile("rb").read(size)

    def _store_large_value(self):
        self._open("resp", 1, select_database + Redis.encode("SET", "large", b"x" * 100_000))
        self._await_replies(2 * len(b"+OK\r\n"))

    def slow_readers(self):
        self._store_large_value()
        self._open("resp", 200, select_database + Redis.encode("GET", "large") * 80)

    def pooled_readers(self):
        """Each connection earns a long pipeline with small replies, and then asks for large ones that it does not read."""
        self._store_large_value()
        self._disconnect()
        self._open("resp", 200, select_database + b"GET none\r\n" * 200)
        self._await_replies(len(b"+OK\r\n" + b"$-1\r\n" * 200))
        self._send_to_all(b"GET large\r\n" * 200)

    def endless_chunks(self):
        self._open(
            "http",
            20,
            b"POST /v1 HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n1" + b";a" * 1_000_000,
        )
        for _ in range(200):
            self._send_to_all(b"a")

    def partial_frames(self):
        self._open("resp", 200, Redis.encode("ECHO", bytes(1_000_000))[:-5])
        self._open("listen", 200, hello() + get_request(1, bytes(1_000_000))[:-5])
        self._open("admin", 200, b"GET /status HTTP/1.1\r\n")
        self._open("peer", 200, b"\0")

    def open_transactions(self):
        self._open("resp", 400, select_database + b"MULTI\r\n" + Redis.encode("SET", "queued", bytes(900_000)))

    def idle_connections(self):
        for port_name, count in (("listen", 2500), ("resp", 2500), ("admin", 1000), ("peer", 1000)):
            self._open(port_name, count)

    def abandoned_sessions(self):
        for _ in range(50):
            self._open("listen", 400, hello())
            self._open("listen", 1, hello(self._rng.getrandbits(62), 1))
            self._await_replies()
            is_reachable = bool(self._sockets)
            self._disconnect()
            if not is_reachable:
                return

    def unacknowledged_replies(self):
        self._store_large_value()
        self._open("listen", 50, hello() + b"".join(get_request(i + 1, b"large") for i in range(200)))

    def command_flood(self):
        self._open("resp", 10, b"INFO\r\n" * 20_000)
        self._open("resp", 10, b"\n" * 200_000)

    def other_protocols(self):
        for port_name in ("listen", "resp", "peer"):
            self._open(port_name, 20, b"POST / HTTP/1.1\r\nHost: other.example\r\n\r\nSELECT 15\r\nFLUSHDB\r\n")
            self._open(port_name, 20, self._rng.randbytes(5000))
        self._await_replies()


class Hostile:
    """Runs attacks in a thread until the `with` block ends. `targets()` returns a list of addresses for Attacker.
    `rounds` counts the completed attacks of each kind."""

    def __init__(self, targets, seed=1, kinds=None, scale=1.0):
        self.rounds, self._stop = collections.Counter(), threading.Event()
        self._thread = threading.Thread(
            target=self._run, args=(targets, random.Random(seed), kinds or Attacker.kinds, scale)
        )

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        was_running = self._thread.is_alive()
        self._stop.set()
        self._thread.join()
        assert was_running, "the attacking thread failed"

    def _run(self, targets, rng, kinds, scale):
        while not self._stop.wait(0.1):
            kind = kinds[self.rounds.total() % len(kinds)]
            for addresses in targets():
                with Attacker(addresses, rng, scale) as attacker:
                    getattr(attacker, kind)()
                    if self._stop.wait(rng.uniform(0.5, 3)):
                        return
            self.rounds[kind] += 1
