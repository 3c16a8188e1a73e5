# SPDX-License-Identifier: Apache-2.0
"""The frames of the native protocol, as docs/reference/native-protocol.md specifies them."""

import json
import struct
from typing import NamedTuple, Self

from ._errors import RequestFailed, request_failed

HEADER = struct.Struct("<IBBHQ8xQ")  # Length, kind, flags, ack_distance, request, key.
STREAM_ITEM = struct.Struct("<3QI4x")  # Position, kind.
START = struct.Struct("<3QII")  # Position, a subscription's start or a watch's interval, credit.
_HELLO = struct.Struct("<8sHHIQQ8xIIQ")
_HELLO_OK = struct.Struct("<8s2xHIQQQI4xIIQQ")
_ERROR = struct.Struct("<II")
_MAGIC, _VERSION = b"LOCKSTEP", 2

STALE = REFUSED = 1  # The flag of a query, and that of a reply.
IDEMPOTENCY_KEY = 4  # The flag of a request.
Position = tuple[int, int, int]


class Kind:
    HELLO = 1
    HELLO_OK = 2
    REQUEST = 3
    QUERY = 4
    REPLY = 5
    ERROR = 6
    GOODBYE = 7
    SUBSCRIBE = 8
    CREDIT = 9
    UNSUBSCRIBE = 10
    STREAM_ITEM = 11
    MEMBERS = 12
    WATCH = 13


class Capability:
    QUERIES = 1
    SESSIONS = 2
    MEMBERS = 4
    HEARTBEATS = 8
    SEQ = 16
    JSON = 32
    RATE_LIMITS = 64
    WATCHES = 128
    IDEMPOTENCY_KEYS = 256


class Start:
    POSITION = 0
    OLDEST = 1
    END = 2


class ItemKind:
    EVENT = 1
    HEARTBEAT = 2
    GAP = 3
    RESET = 4


class Code:
    """The error codes on which the client acts."""

    OVERLOAD = 6
    TRAPPED = 8
    STOPPING = 9
    HALTED = 10
    KEYS_FULL = 11  # For a request with an idempotency key.
    NO_SESSION = 13
    SESSION_MOVED = 15
    NOT_LEADER = 16
    UNAUTHENTICATED = 19
    PENDING = 22
    BEHIND = 24
    WRONG_CLUSTER = 25
    TOKEN_EXPIRED = 26
    RATE_LIMITED = 27


def frame(kind: int, number: int = 0, payload: bytes = b"", flags: int = 0, ack_distance: int = 0) -> bytes:
    return HEADER.pack(len(payload), kind, flags, ack_distance, number, 0) + payload


def hello(capabilities: int, session: int, secret: int, expiry_ms: int, cluster_tag: int, token: bytes) -> bytes:
    fields = _HELLO.pack(_MAGIC, _VERSION, _VERSION, capabilities, session, secret, len(token), expiry_ms, cluster_tag)
    return frame(Kind.HELLO, 0, fields + token)


class HelloOk(NamedTuple):
    release: int = 0
    capabilities: int = 0
    session: int = 0
    secret: int = 0
    schema_id: int = 0
    max_payload_bytes: int = 0
    reply_window: int = 0
    session_expiry_ms: int = 0
    principal: int = 0
    cluster_tag: int = 0
    idempotency_window_ms: int = 0

    @classmethod
    def decode(cls, payload: bytes) -> Self:
        magic, *fields = _HELLO_OK.unpack_from(payload)
        if magic != _MAGIC:
            raise ValueError("the server is not a lockstep node")
        fields.append(int.from_bytes(payload[_HELLO_OK.size :][:4], "little"))  # A node of version 0.4 omits it.
        return cls(*fields)


class Rejection(NamedTuple):
    """An error frame. `wait` is in seconds, and is 0 unless the code is RATE_LIMITED."""

    code: int
    wait: float
    error: RequestFailed

    @classmethod
    def decode(cls, payload: bytes, seq: int) -> Self:
        code, detail = _ERROR.unpack_from(payload)
        text = payload[_ERROR.size :]
        try:
            error = RequestFailed(json.loads(text)["status"], text)
        except (ValueError, KeyError, TypeError):  # The node could not decode the hello that asks for JSON.
            error = request_failed(400, "malformed", text.decode(errors="replace"), executed="unknown")
        error.seq = seq or None
        return cls(code, detail / 1000 if code == Code.RATE_LIMITED else 0, error)
