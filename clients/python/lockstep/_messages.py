# SPDX-License-Identifier: Apache-2.0
"""Converts calls to paths and JSON, and JSON to replies."""

import base64
import datetime
import decimal
import functools
import json
import re
import uuid
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

from ._errors import RequestFailed, request_failed

Key = int | str | uuid.UUID
Fields = dict[str, Any] | None


class _TypeAndBody(NamedTuple):
    type: str | None
    body: Any


class Reply(_TypeAndBody):
    """An actor's reply: the tuple of `type` and `body`, which are None if it sent none. In `body`, 64-bit integers,
    decimals and times are strings. `seq` is the request's sequence number, for `replay trace`. A query has none."""

    seq: int | None = None


class StreamItem(NamedTuple):
    """An event, or a notice that events are missing. A subscription from `position` continues after this item.

    A "gap" means that the stream dropped unread events, or that one event cannot be converted to JSON. A "reset"
    means that the actor stopped, or that the position is not from this stream, as after a restore from a backup. Only
    an event has a type and a body."""

    kind: Literal["event", "gap", "reset"]
    position: str
    type: str | None = None
    body: Any = None


@functools.lru_cache(maxsize=1024, typed=True)
def path_of(*parts: Key) -> str:
    return "/v1/" + "/".join(quote(str(part), safe="") for part in parts)


def _encode_decimal(value: decimal.Decimal) -> str:
    """Returns the exact value without an exponent or trailing zeros. Decimal.normalize() could round it."""
    if value.is_zero():
        return "0"
    if not value.is_finite() or abs(value.adjusted()) > 100:
        return str(value)  # No decimal field can hold the value. The node's error names the field.
    text = format(value, "f")
    return text.rstrip("0").rstrip(".") if "." in text else text


def _encode_duration(value: datetime.timedelta) -> str:
    length = abs(value)
    sign = "-" if length != value else ""
    return f"{sign}P{length.days}DT{length.seconds}.{length.microseconds:06}S"


def decode_duration(text: str) -> datetime.timedelta:
    """Decodes a duration as a node prints it. Drops what is less than a microsecond."""
    parts = re.fullmatch(r"(-?)PT(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d{1,6})\d*)?S)?", text)
    if parts is None:
        raise ValueError(f"the member sent the invalid duration {text!r}")

    sign, hours, minutes, seconds, fraction = parts.groups("0")
    length = datetime.timedelta(
        hours=int(hours), minutes=int(minutes), seconds=int(seconds), microseconds=int(fraction.ljust(6, "0"))
    )
    return -length if sign else length


def _encode_value(value: object) -> str:
    if isinstance(value, datetime.datetime):
        if value.utcoffset() is None:
            raise TypeError(f"the time {value} has no zone; give it a tzinfo, such as datetime.UTC")
        return value.astimezone(datetime.UTC).isoformat()
    if isinstance(value, datetime.timedelta):
        return _encode_duration(value)
    if isinstance(value, decimal.Decimal):
        return _encode_decimal(value)
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"a message field cannot have the type {type(value).__name__}")
    return base64.b64encode(value).decode()


_encoder = json.JSONEncoder(default=_encode_value, separators=(",", ":"), ensure_ascii=False)


def encode_call(actor: str, key: Key, message: str, fields: Fields) -> bytes:
    """Returns the payload of a request or a query."""
    # A lone surrogate becomes a JSON escape, which the node rejects with the name of its field.
    return f"{path_of(actor, key, message)}\n{_encoder.encode(fields or {})}".encode(errors="backslashreplace")


def decode_reply(text: bytes) -> Reply:
    """Decodes a reply, a refusal or an event. Raises ValueError if it is malformed."""
    message = json.loads(text.decode())
    try:
        return Reply(message["type"], message["body"])
    except (KeyError, TypeError) as error:
        raise ValueError("the member sent a message without a type or a body") from error


def refusal_of(reply: Reply) -> RequestFailed:
    error = request_failed(409, "refused", "the actor refused the request", refusal=reply._asdict())
    error.seq = reply.seq
    return error
