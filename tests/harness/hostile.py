# SPDX-License-Identifier: Apache-2.0
"""Misbehaving clients. An Attacker holds the memory and connections of the key-value store, and uses only database 15.
A Flood takes the CPU time of a bank node through its HTTPS port."""

import collections
import contextlib
import ctypes
import functools
import hmac
import itertools
import random
import resource
import select
import socket
import ssl
import struct
import threading
import time

import raw_session as raw
from node import Redis, timeout_s
from tokens import base64url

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


traffic_secrets = {}  # By the address of the SSL object.


@ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_char_p)
def note_traffic_secret(address, line):
    if line.startswith(b"CLIENT_TRAFFIC_SECRET_0 "):
        traffic_secrets[address] = bytes.fromhex(line.split()[2].decode())


def expand_label(secret, label, size):
    """HKDF-Expand-Label with an empty context (RFC 8446, section 7.1)."""
    info = struct.pack(">HB", size, 6 + len(label)) + b"tls13 " + label + b"\0"
    return hmac.digest(secret, info + b"\1", f"sha{8 * len(secret)}")[:size]


@functools.cache
def libssl():
    """Returns OpenSSL and a client context. Python's own binding cannot send a KeyUpdate."""

    class Pointer(ctypes.c_void_p):
        """ctypes does not convert a subclass to an int, which it would truncate in the next call."""

    library = ctypes.CDLL("libssl.so.3")
    for name in (
        "TLS_client_method",
        "SSL_CTX_new",
        "SSL_new",
        "BIO_new",
        "BIO_s_mem",
        "EVP_CIPHER_CTX_new",
        "EVP_get_cipherbyname",
    ):
        getattr(library, name).restype = Pointer
    context = library.SSL_CTX_new(library.TLS_client_method())
    library.SSL_CTX_set_keylog_callback(context, note_traffic_secret)
    return library, context


class TlsRecords:
    """A TLS client that can encrypt records long before it sends them."""

    def __init__(self, connection):
        self.socket = connection
        self._ssl, context = libssl()
        self._tls = self._ssl.SSL_new(context)
        self._input, self._output = (self._ssl.BIO_new(self._ssl.BIO_s_mem()) for _ in range(2))
        self._buffer = ctypes.create_string_buffer(1 << 16)
        self._ssl.SSL_set_bio(self._tls, self._input, self._output)
        while self._ssl.SSL_connect(self._tls) != 1:
            self._exchange()
        self._secret = traffic_secrets.pop(self._tls.value)

    def __del__(self):
        self._ssl.SSL_free(self._tls)

    def _take_output(self):
        output = b""
        while (size := self._ssl.BIO_read(self._output, self._buffer, len(self._buffer))) > 0:
            output += self._buffer[:size]
        return output

    def _exchange(self):
        self.socket.sendall(self._take_output())
        if not (data := self.socket.recv(1 << 16)):
            raise ConnectionError("the node closed the connection")
        self._ssl.BIO_write(self._input, data, len(data))

    def encrypt(self, *pieces):
        """Each piece starts a new record."""
        for piece in pieces:
            self._ssl.SSL_write(self._tls, piece, len(piece))
        return self._take_output()

    def key_updates(self, count):
        for _ in range(count):
            self._ssl.SSL_key_update(self._tls, 0)
            self._ssl.SSL_do_handshake(self._tls)
        return self._take_output()

    def raw_records(self, pieces):
        """Yields a KeyUpdate, and then one AES-GCM record for each piece (RFC 8446, section 5.2). Unlike in OpenSSL, a piece
        may be empty. The connection must have had no KeyUpdate, and can send nothing else afterwards."""
        yield self.key_updates(1)  # Restarts the sequence numbers.
        secret = expand_label(self._secret, b"traffic upd", len(self._secret))
        key, iv = expand_label(secret, b"key", 16 if len(secret) == 32 else 32), expand_label(secret, b"iv", 12)
        cipher = self._ssl.EVP_get_cipherbyname(b"aes-%d-gcm" % (8 * len(key)))
        context, size, tag = (
            self._ssl.EVP_CIPHER_CTX_new(),
            ctypes.pointer(ctypes.c_int()),
            ctypes.create_string_buffer(16),
        )
        try:
            for number, piece in enumerate(pieces):
                nonce = (int.from_bytes(iv, "big") ^ number).to_bytes(12, "big")
                content = piece + b"\x17"
                header = struct.pack(">BHH", 0x17, 0x0303, len(content) + len(tag))
                self._ssl.EVP_EncryptInit_ex(context, cipher, None, key, nonce)
                self._ssl.EVP_EncryptUpdate(context, None, size, header, len(header))
                self._ssl.EVP_EncryptUpdate(context, self._buffer, size, content, len(content))
                self._ssl.EVP_EncryptFinal_ex(context, tag, size)
                self._ssl.EVP_CIPHER_CTX_ctrl(context, 0x10, len(tag), tag)  # EVP_CTRL_AEAD_GET_TAG
                yield header + self._buffer[: len(content)] + tag.raw
        finally:
            self._ssl.EVP_CIPHER_CTX_free(context)

    def sendall(self, data):
        self.socket.sendall(self.encrypt(data))

    def recv(self, _size):
        while (size := self._ssl.SSL_read(self._tls, self._buffer, len(self._buffer))) <= 0:
            self._exchange()
        return self._buffer[:size]


class Flood:
    """Sends one kind of input on several connections at once, with a token unless that is empty. Discards the responses.
    The method of each kind takes a new socket, and yields the bursts to send on it."""

    kinds = (
        "key_updates",
        "tiny_records",
        "empty_records",
        "handshakes",
        "mass_resets",
        "control_frames",
        "rejected_frames",
        "bad_http",
        "costly_json",
        "live_queries",
    )

    def __init__(self, port, kind, token="", connections=16):
        self._port, self._attack, self._token = port, getattr(self, kind), token
        self._count = {"handshakes": 8 * connections, "mass_resets": 1}.get(kind, connections)
        self._bursts, self._unsent = {}, {}
        self.sent_bytes = self.opened = self.ended_connections = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for connection in self._bursts:
            connection.close()

    def step(self):
        """Replaces the connections that have ended, prepares the next burst of each, and then sends them together."""
        while len(self._bursts) < self._count:
            connection = socket.create_connection(("127.0.0.1", self._port), timeout_s)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._bursts[connection], self._unsent[connection] = self._attack(connection), b""
            self.opened += 1
        for connection, bursts in list(self._bursts.items()):
            with self._end_on_error(connection):
                self._unsent[connection] = self._unsent[connection] or next(bursts)
        senders = [connection for connection, unsent in self._unsent.items() if unsent]
        readable, writable, _ = select.select(self._bursts, senders, [], 0.05)
        for connection in {*readable, *writable}:
            with self._end_on_error(connection):
                if connection in readable and not connection.recv(1 << 18):
                    raise ConnectionError
                if connection in writable:
                    size = connection.send(self._unsent[connection])
                    self._unsent[connection] = self._unsent[connection][size:]
                    self.sent_bytes += size

    @contextlib.contextmanager
    def _end_on_error(self, connection):
        try:
            yield
        except (ConnectionError, StopIteration):
            del self._bursts[connection], self._unsent[connection]
            connection.close()
            self.ended_connections += 1

    def _websocket(self, connection, session=None):
        tls = TlsRecords(connection)
        websocket = raw.RawSession(tls, "websocket")
        if self._token and (failure := websocket.sign_in(self._token, session)):
            assert failure["status"] != 401, failure
            raise ConnectionError
        return tls

    @staticmethod
    def _repeat(tls, data):
        burst = data * ((64 << 10) // len(data))
        while True:
            yield tls.encrypt(burst)

    @functools.cached_property
    def _client_hello(self):
        output = ssl.MemoryBIO()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_ecdh_curve("prime256v1")  # The costliest group that a node accepts.
        with contextlib.suppress(ssl.SSLWantReadError):
            context.wrap_bio(ssl.MemoryBIO(), output, False, "localhost").do_handshake()
        return output.read()

    def key_updates(self, connection):
        """TLS KeyUpdate messages (RFC 8446, section 4.6.3)."""
        tls = self._websocket(connection)
        while True:
            yield tls.key_updates(1000)

    def tiny_records(self, connection):
        """TLS records of one byte."""
        tls = self._websocket(connection)
        pieces = [bytes([each]) for each in raw.websocket_frame(raw.pong, bytes(125))] * 20
        while True:
            yield tls.encrypt(*pieces)

    def empty_records(self, connection):
        """Empty TLS records. OpenSSL ends a connection after 32 in a row, so each 31st record has a pong."""
        records = self._websocket(connection).raw_records(itertools.cycle([b""] * 30 + [raw.websocket_frame(raw.pong)]))
        while True:
            yield b"".join(itertools.islice(records, 2000))

    def handshakes(self, connection):
        """Connections that are reset at once, after a ClientHello, or after opening a session."""
        turn = connection.fileno() % 8
        if turn == 0:
            self._websocket(connection, session=(0, 0))
        elif turn > 2:
            yield self._client_hello
            connection.recv(1)

    def mass_resets(self, _connection):
        """5,000 connections from as many addresses, which are then reset together. Every tenth opens a WebSocket."""
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        with contextlib.ExitStack() as sockets:
            for number in range(5000):
                source = f"127.1.{number // 250}.{1 + number % 250}", 0
                each = sockets.enter_context(socket.create_connection(("127.0.0.1", self._port), timeout_s, source))
                each.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                self.opened += 1
                if number % 10 == 0:
                    with contextlib.suppress(ConnectionError):
                        self._websocket(each)
        yield b""

    def control_frames(self, connection):
        """WebSocket pings, pongs and empty fragments."""
        fragments = raw.websocket_frame(raw.binary, is_final=False) + raw.websocket_frame(raw.continuation)
        frames = raw.websocket_frame(raw.ping) + (raw.websocket_frame(raw.pong) + fragments) * 100
        yield from self._repeat(self._websocket(connection), frames)

    def rejected_frames(self, connection):
        """Empty queries above the rate limit, and requests without a session."""
        frames = raw.frame(raw.query if connection.fileno() % 2 else raw.request, number=1) * 100
        yield from self._repeat(self._websocket(connection), raw.websocket_frame(raw.binary, frames))

    def bad_http(self, connection):
        """Pipelined HTTP requests that fail or that the rate limit does not count."""
        line = ("GET /none", "GET /v1", "OPTIONS /v1", "GET /openapi.json")[connection.fileno() % 4]
        yield from self._repeat(TlsRecords(connection), raw.http_request(line, self._token))

    def costly_json(self, connection):
        """Thousands of JSON numbers in each body, and in a stranger's forged token."""
        numbers = b"[" + b"1e-9," * 1000 + b"0]"
        token = self._token or base64url(b'{"alg":"RS256","kid":"1","a":%s}' % numbers) + ".e30." + "A" * 342
        body = b'{"account":%s,"amount":%s}' % (numbers, numbers)
        yield from self._repeat(TlsRecords(connection), raw.http_request("POST /v1/Branch/0/Deposit", token, body))

    def live_queries(self, connection):
        """As many live queries as the node allows, at the shortest interval."""
        tls = self._websocket(connection)
        for number in itertools.count(1):
            yield tls.encrypt(
                raw.websocket_frame(raw.binary, raw.watch_frame(f"/v1/Branch/{number % 16}/GetTotal", number))
            )
            due = time.monotonic() + self._count / 45  # Stays below a rate limit of 50.
            while time.monotonic() < due:
                yield b""
