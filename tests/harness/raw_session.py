# SPDX-License-Identifier: Apache-2.0
"""Speaks the native protocol with JSON payloads on each of its transports, without a client library's checks."""

import json
import struct

hello, hello_ok, request, query, reply, error, goodbye, subscribe, item, watch = 1, 2, 3, 4, 5, 6, 7, 8, 11, 13
continuation, text, binary, close, ping, pong = 0, 1, 2, 8, 9, 10


def frame(kind, payload=b"", number=0, flags=0):
    return struct.pack("<IBB2xQ16x", len(payload), kind, flags, number) + payload


def hello_frame(token, session=None):
    """`session` is None for no session, (0, 0) for a new one, or an ID and a secret."""
    capabilities = 1 | 16 | 32 | 64 | 128 | 256 | (2 if session else 0)
    fields = struct.pack("<8sHHIQQ8xI4x", b"LOCKSTEP", 2, 2, capabilities, *(session or (0, 0)), len(token))
    return frame(hello, fields + token.encode())


def subscribe_frame(path, number):
    """Starts at the oldest event."""
    return frame(subscribe, struct.pack("<24xII", 1, 1 << 20) + path.encode(), number)


def watch_frame(path, number, interval_ms=20):
    return frame(watch, struct.pack("<24xII", interval_ms, 1 << 30) + path.encode(), number)


def websocket_frame(opcode, payload=b"", is_final=True):
    """The mask is zero, which leaves the payload as it is."""
    size = len(payload)
    if size < 126:
        length = bytes([0x80 | size])
    else:
        length = struct.pack(">BH", 0xFE, size) if size < 1 << 16 else struct.pack(">BQ", 0xFF, size)
    return bytes([is_final << 7 | opcode]) + length + bytes(4) + payload


def http_request(line, token="", body=b"", headers=None):
    fields = {"Host": "localhost", "Content-Length": len(body), "Authorization": token and "Bearer " + token}
    lines = [f"{name}: {value}" for name, value in (fields | (headers or {})).items() if value]
    return "\r\n".join([line + " HTTP/1.1", *lines, "", ""]).encode() + body


def upgrade_request(protocol, headers=None):
    key = {"Sec-WebSocket-Version": 13, "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}
    return http_request(
        "GET /v1/session", headers={"Connection": "Upgrade", "Upgrade": protocol} | key | (headers or {})
    )


class RawSession:
    """`upgrade` is "websocket" or "lockstep" on the HTTP port, and None on the native port. A method that reads raises
    ConnectionError if the node has closed the connection. `close_code` is then that of the WebSocket."""

    def __init__(self, connection, upgrade=None, headers=None):
        self.connection, self._is_websocket = connection, upgrade == "websocket"
        self._unread, self._frames, self._number = b"", b"", 0
        self.close_code = self.session = self.seq = None
        if upgrade:
            connection.sendall(upgrade_request(upgrade, headers))
            response = b""
            while not response.endswith(b"\r\n\r\n"):
                response += self._read(1)
            assert response.startswith(b"HTTP/1.1 101"), response

    def _read(self, size):
        while len(self._unread) < size:
            if not (more := self.connection.recv(1 << 16)):
                raise ConnectionError("the node closed the connection")
            self._unread += more
        data, self._unread = self._unread[:size], self._unread[size:]
        return data

    def _read_frames(self, size):
        if not self._is_websocket:
            return self._read(size)
        while len(self._frames) < size:
            first, length = self._read(2)
            if length >= 126:
                length = int.from_bytes(self._read(2 if length == 126 else 8), "big")
            payload = self._read(length)
            if first & 15 == close:
                self.close_code = int.from_bytes(payload[:2], "big")
                raise ConnectionError("the node closed the WebSocket")
            if first & 15 == binary:
                self._frames += payload
        data, self._frames = self._frames[:size], self._frames[size:]
        return data

    def send(self, frames):
        self.connection.sendall(websocket_frame(binary, frames) if self._is_websocket else frames)

    def receive(self):
        """Returns the kind and the payload of the next frame."""
        size, kind, self.seq = struct.unpack("<IB19xQ", self._read_frames(32))
        return kind, self._read_frames(size)

    def sign_in(self, token, session=None):
        """Returns None, or the JSON of the error."""
        self.send(hello_frame(token, session))
        kind, payload = self.receive()
        if kind != hello_ok:
            return json.loads(payload[8:])
        self.session = struct.unpack_from("<QQ", payload, 16)
        return None

    def ask(self, path, body=b"{}", key=""):
        """Returns the JSON of the reply or of the error. Needs a session or an idempotency key."""
        self._number += 1
        prefix, flags = (bytes([len(key)]) + key.encode(), 4) if key else (b"", 0)
        self.send(frame(request, prefix + path.encode() + b"\n" + body, self._number, flags))
        kind, payload = self.receive()
        return json.loads(payload[8 if kind == error else 0 :])
