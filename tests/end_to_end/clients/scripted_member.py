# SPDX-License-Identifier: Apache-2.0
"""A fake cluster member that speaks the native protocol at once, after `Upgrade: lockstep` or over a WebSocket. For a
client that does not ask for JSON, each message is a bank.Posted of zeros.

A *response* is a step or a list of steps. A step is a function of the connection and the frame that it answers."""

import base64
import collections
import contextlib
import hashlib
import http.client
import json
import socket
import socketserver
import struct
import threading

header = struct.Struct("<IBBHQI4xQ")
posted_id, posted = 0xB31CBB94, bytes(24)
kinds = "- hello hello_ok request query reply error goodbye subscribe credit unsubscribe item members watch".split()
# The wire code, the HTTP status, and the code and `executed` of the JSON.
errors = {
    "version": (2, 400, "malformed", "no"),
    "invalid_field": (5, 400, "invalid_field", "no"),
    "overload": (6, 503, "unavailable", "no"),
    "trapped": (8, 500, "trapped", "no"),
    "stopping": (9, 503, "unavailable", "no"),
    "halted": (10, 503, "unavailable", "no"),
    "idempotency_full": (11, 429, "idempotency_full", "no"),
    "no_session": (13, 410, "no_session", "no"),
    "reply_lost": (14, 410, "reply_lost", "yes"),
    "session_moved": (15, 410, "no_session", "no"),
    "not_leader": (16, 503, "not_leader", "no"),
    "unauthenticated": (19, 401, "unauthenticated", "no"),
    "forbidden": (21, 403, "forbidden", "no"),
    "pending": (22, 202, "pending", "unknown"),
    "behind": (24, 503, "unavailable", "no"),
    "wrong_cluster": (25, 421, "wrong_cluster", "no"),
    "token_expired": (26, 401, "token_expired", "no"),
    "rate_limited": (27, 429, "rate_limited", "no"),
}

Frame = collections.namedtuple("Frame", "kind number ack_distance payload session connection flags")
Hello = collections.namedtuple("Hello", "capabilities session secret expiry_ms cluster token")


def hello_of(frame):
    capabilities, session, secret, token_bytes, expiry_ms, cluster = struct.unpack_from("<12xIQQ8xIIQ", frame.payload)
    token = frame.payload[len(frame.payload) - token_bytes :].decode()
    return Hello(capabilities, session, secret, expiry_ms, cluster, token)


def reply(body="done", seq=0, is_refusal=False):
    return lambda connection, frame: connection.send("reply", frame.number, connection.encode(body), is_refusal, seq)


def error(name, seq=0, **details):
    """Rejects the frame. For a hello, that also ends the connection."""
    wire_code, status, code, executed = errors[name]
    problem = {"code": code, "message": "scripted", "executed": executed} | details

    def step(connection, frame):
        text = json.dumps({"status": status, "error": problem}) if connection.uses_json else problem["message"]
        payload = struct.pack("<II", wire_code, details.get("retry_after_ms", 0)) + text.encode()
        connection.send("error", frame.number, payload, key=seq)
        connection.is_over = frame.number == 0

    return step


def fatal(name, **details):
    """Ends the connection with an error whose request number is 0."""
    return lambda connection, frame: error(name, **details)(connection, frame._replace(number=0))


def item(kind, number, body=None):
    """Sends an item with the position 1-NUMBER-1."""
    start = struct.pack("<3QI4x", 1, number, 1, ["event", "heartbeat", "gap", "reset"].index(kind) + 1)

    def step(connection, frame):
        connection.send("item", frame.number, start + (connection.encode(body) if body else b""))

    return step


def event(number, body):
    return item("event", number, body)


def change(**attributes):
    """Changes attributes of the member, such as `cluster`."""
    return lambda connection, _: vars(connection.server).update(attributes)


def disconnect(connection, _):
    connection.is_over = True


def refuse_connections(connection, _):
    connection.server.socket.shutdown(socket.SHUT_RDWR)
    connection.server.shutdown()


def goodbye(connection, _):
    connection.send("goodbye")
    connection.is_over = True


def half_a_reply(connection, frame):
    connection.write(header.pack(100, kinds.index("reply"), 0, 0, frame.number, 0, 0) + b"{")


def list_members(connection, _):
    connection.send("members", 0, "".join(url + "\n" for url in connection.server.members).encode())


def welcome(connection, frame):
    member, hello = connection.server, hello_of(frame)
    opens_session = hello.capabilities & 2 and not member.is_halted
    if opens_session and not hello.session:
        member.last_session += 1
    connection.session = hello.session or (member.last_session if opens_session else 0)
    if member.members and hello.capabilities & 4:
        list_members(connection, frame)
    expiry_ms = hello.expiry_ms if hello.capabilities & 8 else member.expiry_ms
    session = (connection.session, connection.session * 7, member.schema)
    limits = (1024, 64, member.window, expiry_ms, 0, member.cluster)
    takes_keys = member.key_window_ms is not None
    capabilities = hello.capabilities if takes_keys else hello.capabilities & 255
    fields = struct.pack("<8sHHI3Q4I2Q", b"LOCKSTEP", 2, 1, capabilities, *session, *limits)
    connection.send("hello_ok", 0, fields + (struct.pack("<I4x", member.key_window_ms) if takes_keys else b""))


def reset(connection):
    connection.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.connection.close()


def stay_silent(connection):
    connection.rfile.read()


ok, hang = reply(), []


class Member(socketserver.ThreadingTCPServer):
    """Answers the requests, queries, subscriptions and watches with the responses of `script` in order, and then repeats
    the last one. `hellos` does the same for the hellos that ask for a session. `frames` has all received frames.

    `refusal` is the status and the error code of a member that declines the upgrade. `tls` is an SSLContext."""

    daemon_threads = allow_reuse_address = True

    def __init__(self, *script, hellos=(welcome,), port=0, **attributes):
        super().__init__(("127.0.0.1", port), Connection)
        self.url, self.frames = f"http://127.0.0.1:{self.server_address[1]}", []
        self.script, self.hellos = list(script), list(hellos)
        self.cluster, self.schema, self.members, self.window, self.expiry_ms = 0xA, 1, [], 64, 600_000
        self.refusal, self.expired_tokens, self.last_session = None, [], 0
        self.revoked_tokens, self.tls = [], None
        self.first_connections = []  # Each of these steps takes one connection, before the member has read anything.
        self.key_window_ms = 300_000  # None for a node of version 0.4.
        self.is_halted = False  # A halted member accepts a hello, but opens no new session.
        vars(self).update(attributes)
        threading.Thread(target=self.serve_forever, args=(60,), daemon=True).start()

    def get_request(self):
        connection, address = super().get_request()
        return self.tls.wrap_socket(connection, server_side=True) if self.tls else connection, address

    def received(self, *wanted):
        return [frame for frame in self.frames if frame.kind in wanted]

    def calls(self):
        return self.received("request", "query", "subscribe", "watch")

    def keys(self):
        return [frame.payload[1 : 1 + frame.payload[0]].decode() for frame in self.calls() if frame.flags & 4]

    def tokens(self):
        """Returns the token of each connection."""
        return list({frame.connection: hello_of(frame).token for frame in self.received("hello")}.values())

    def starts(self):
        """Returns the middle number of the position of each subscription and watch."""
        return [struct.unpack_from("<8xQ", frame.payload)[0] for frame in self.received("subscribe", "watch")]

    def response_to(self, frame):
        def take(script):
            return script.pop(0) if len(script) > 1 else script[0]

        if frame.kind in ("goodbye", "credit", "unsubscribe"):
            return disconnect if frame.kind == "goodbye" else hang
        if frame.kind != "hello":
            return take(self.script)
        hello = hello_of(frame)
        if hello.cluster not in (0, self.cluster):
            return error("wrong_cluster")
        if hello.token in self.expired_tokens:
            return error("token_expired")
        if hello.token in self.revoked_tokens:
            return error("unauthenticated")
        return take(self.hellos) if hello.capabilities & 2 else welcome


class Connection(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True
    is_websocket = is_over = uses_json = False
    session, unread = 0, b""

    def handle(self):
        with contextlib.suppress(OSError, EOFError):  # The client may abandon the connection at any time.
            if self.server.first_connections:
                return self.server.first_connections.pop(0)(self)
            self.is_over = self.rfile.peek().startswith(b"GET ") and not self.upgrade()
            while not self.is_over:
                length, kind, flags, ack_distance, number, *_ = header.unpack(self.read(header.size))
                frame = Frame(kinds[kind], number, ack_distance, self.read(length), self.session, self, flags)
                self.server.frames.append(frame)
                if frame.kind == "hello":
                    self.uses_json = hello_of(frame).capabilities & 32 != 0
                response = self.server.response_to(frame)
                for step in response if isinstance(response, list) else [response]:
                    step(self, frame)
            if self.is_websocket:
                self.wfile.write(b"\x88\0")
            # Closing with unread input would reset the connection, and could discard the last frames.
            self.connection.shutdown(socket.SHUT_WR)
            self.rfile.read()

    def upgrade(self):
        request = self.rfile.readline()
        headers = http.client.parse_headers(self.rfile)
        status, code = self.server.refusal or (101 if request.startswith(b"GET /v1/session ") else 404, "not_found")
        if status != 101:
            body = json.dumps({"error": {"code": code, "message": "scripted", "executed": "no"}})
            self.wfile.write(f"HTTP/1.1 {status} No\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
            return False
        lines = ["HTTP/1.1 101 Switching Protocols", "Connection: Upgrade", f"Upgrade: {headers['Upgrade']}"]
        if key := headers["Sec-WebSocket-Key"]:
            digest = hashlib.sha1(f"{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode()).digest()
            lines.append(f"Sec-WebSocket-Accept: {base64.b64encode(digest).decode()}")
        self.wfile.write("\r\n".join([*lines, "", ""]).encode())
        self.is_websocket = bool(key)
        return True

    def read(self, size):
        if not self.is_websocket:
            return self.read_socket(size)
        while len(self.unread) < size:
            opcode, length = self.read_socket(2)
            if opcode & 15 == 8:
                raise EOFError
            length &= 127
            if length >= 126:
                length = int.from_bytes(self.read_socket(2 if length == 126 else 8), "big")
            mask = self.read_socket(4)
            self.unread += bytes(byte ^ mask[i % 4] for i, byte in enumerate(self.read_socket(length)))
        data, self.unread = self.unread[:size], self.unread[size:]
        return data

    def read_socket(self, size):
        if len(data := self.rfile.read(size)) < size:
            raise EOFError
        return data

    def encode(self, body):
        return json.dumps({"type": "T", "body": body}).encode() if self.uses_json else posted

    def send(self, kind, number=0, payload=b"", flags=0, key=0):
        message_type = 0 if self.uses_json else posted_id
        self.write(header.pack(len(payload), kinds.index(kind), flags, 0, number, message_type, key) + payload)

    def write(self, data):
        if self.is_websocket:
            data = b"\x82" + (bytes([len(data)]) if len(data) < 126 else struct.pack(">BH", 126, len(data))) + data
        self.wfile.write(data)
