# SPDX-License-Identifier: Apache-2.0
"""Sends requests and queries, and decides when a retry is safe."""

import base64
import decimal
import json
import re
import ssl
import time
import uuid
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Self
from urllib.parse import quote

from ._errors import ATTEMPT_ERRORS, OutcomeUnknown, RequestFailed, Unavailable
from ._members import Members, retry_pause, seq_of
from ._subscription import Subscription


class _TypeAndBody(NamedTuple):
    type: str | None
    body: Any


class Reply(_TypeAndBody):
    """An actor's reply: the tuple of `type` and `body`, which are None if it sent none. In `body`, 64-bit integers and
    decimals are strings. `seq` is the request's sequence number, for `replay trace`. A query has none."""

    seq: int | None = None


class Client:
    """A client of one node or cluster. Safe to share between threads, and across fork(). It connects on first use.
    It stays with the cluster that it first reaches, so create a new client after a restore. Times are in seconds.

    urls             The URL of one or more members, as a list or separated by commas.
    token            A bearer token, or a function that returns the current token. Sending it to a non-loopback
                     address requires https:// or allow_plaintext_token.
    tls              An SSLContext with a private CA or a client certificate, for https:// URLs.
    timeout          The time limit of a call, including retries.
    silence_timeout  The client tries another member after this long without data. Must exceed the 2 s between the
                     heartbeats of a subscription.
    discover         Also use the URLs of other members, which the cluster reports. Turn this off behind a proxy."""

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        token: str | Callable[[], str] | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        silence_timeout: float = 5,
        discover: bool = True,
        allow_plaintext_token: bool = False,
    ):
        self._members = Members(urls, token, tls, discover, allow_plaintext_token)
        self._timeout, self._silence_timeout = timeout, silence_timeout

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connections. Subscriptions stay open."""
        self._members.close()

    def request(
        self,
        actor: str,
        key: int | str | uuid.UUID,
        message: str,
        fields: dict[str, Any] | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> Reply:
        """Executes a request at most once, across retries and failovers. The default idempotency key is random.

        Raises RequestFailed, Unavailable or OutcomeUnknown."""
        call = _Call(self._members, _path(actor, key, message), fields, idempotency_key)
        return call.run(self._timeout, self._silence_timeout)

    def query(
        self,
        actor: str,
        key: int | str | uuid.UUID,
        message: str,
        fields: dict[str, Any] | None = None,
        *,
        stale: bool = False,
    ) -> Reply:
        """Reads linearizably, or from any member's state if `stale` is set. Raises RequestFailed or Unavailable."""
        call = _Call(self._members, _path(actor, key, message), fields, is_query=True, stale=stale)
        return call.run(self._timeout, self._silence_timeout)

    def subscribe(self, actor: str, key: int | str | uuid.UUID, stream: str, *, start: str = "end") -> Subscription:
        """Subscribes to an event stream at "end", "oldest" or a position. Returns once a member has accepted.

        Raises RequestFailed or Unavailable."""
        path = _path(actor, key, "streams", stream)
        return Subscription(self._members, path, start, self._timeout, self._silence_timeout)


def _path(*parts: object) -> str:
    return "/v1/" + "/".join(quote(str(part), safe="") for part in parts)


def _encode_decimal(value: decimal.Decimal) -> str:
    """Returns the exact value without an exponent or trailing zeros. Decimal.normalize() could round it."""
    if value.is_zero():
        return "0"
    if not value.is_finite() or abs(value.adjusted()) > 100:
        return str(value)  # No decimal field can hold the value. The node's error names the field.
    text = format(value, "f")
    return text.rstrip("0").rstrip(".") if "." in text else text


def _encode_value(value: object) -> str:
    if isinstance(value, decimal.Decimal):
        return _encode_decimal(value)
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"a message field cannot have the type {type(value).__name__}")
    return base64.b64encode(value).decode()


class _Stopwatch:
    """Measures elapsed time with two clocks, and reports the larger value.

    The monotonic clock stops while the machine is suspended, and the wall clock can be set back."""

    def __init__(self) -> None:
        self._monotonic, self._wall = time.monotonic(), time.time()

    def elapsed(self) -> float:
        return max(time.monotonic() - self._monotonic, time.time() - self._wall)


class _Call:
    """Runs one request or query, including its retries."""

    def __init__(
        self,
        members: Members,
        path: str,
        fields: dict[str, Any] | None,
        key: str | None = None,
        *,
        is_query: bool = False,
        stale: bool = False,
    ):
        self._members, self._path, self._is_query = members, path, is_query
        self._body = json.dumps(fields or {}, default=_encode_value).encode()
        self._key = str(uuid.uuid4()) if key is None else key
        if not re.fullmatch("[!-~]{1,255}", self._key):
            raise ValueError("an idempotency key must have 1 to 255 printable ASCII characters, without spaces")
        self._headers = {"Content-Type": "application/json"}
        if is_query:
            self._headers["Lockstep-Read"] = "stale" if stale else "linearizable"
        else:
            self._headers["Idempotency-Key"] = self._key
        self._in_doubt: _Stopwatch | None = None  # Measures the time since the first attempt that may have executed.

    def run(self, timeout: float, silence_timeout: float) -> Reply:
        started, reason = time.monotonic(), "the timeout is not positive"
        while (left := started + timeout - time.monotonic()) > 0:
            url = self._members.current
            try:
                return self._attempt(url, min(left, silence_timeout))
            except ATTEMPT_ERRORS as error:
                reason = f"{url}{self._path}: {error}"
                if isinstance(error, RequestFailed) and self._members.is_final(url, error):
                    # This attempt was rejected, but an earlier attempt may still have executed.
                    is_outcome = error.executed == "yes" or error.trap or error.code == "refused"
                    if error.code == "pending" or (self._in_doubt and not is_outcome):
                        unknown = OutcomeUnknown(reason, self._key)
                        unknown.seq = error.seq
                        raise unknown from error
                    raise
                if isinstance(error, TimeoutError):
                    silence_timeout *= 1.5  # Wait longer next time, in case the handler is just slow.
                self._members.fail_over(url, error)
            time.sleep(retry_pause(time.monotonic() - started))
        reason = f"no reply within {timeout:g} s; last error: {reason}{self._members.timeout_advice()}"
        raise OutcomeUnknown(reason, self._key) if self._in_doubt else Unavailable(reason)

    def _attempt(self, url: str, timeout: float) -> Reply:
        connection = self._members.connect(url, timeout)
        sent = _Stopwatch()
        try:
            # The cluster detects duplicates only during the idempotency window. Retry only in its first half, to allow
            # for network delay and for clock differences between leaders.
            if self._in_doubt and self._in_doubt.elapsed() >= self._members.idempotency_window / 2:
                raise OutcomeUnknown(
                    f"{self._path} was not retried, because a retry could arrive after the "
                    "idempotency window and execute twice",
                    self._key,
                )
            response = self._members.send(connection, "POST", url + self._path, self._headers, self._body)
            message = json.load(response)
        except BaseException as error:
            connection.close()
            if not self._is_query and getattr(error, "executed", "unknown") != "no":
                self._in_doubt = self._in_doubt or sent
            raise
        self._members.release(url, connection)
        reply = Reply(message["type"], message["body"])
        reply.seq = seq_of(response)
        return reply
