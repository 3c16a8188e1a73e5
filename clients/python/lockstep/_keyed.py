# SPDX-License-Identifier: Apache-2.0
"""Sends the requests that have an idempotency key over HTTP, and decides when a retry is safe."""

import http.client
import json
import math
import re
import selectors
import threading
import time
from typing import Any
from urllib.parse import urlsplit

from ._errors import ATTEMPT_ERRORS, OutcomeUnknown, RequestFailed, Unavailable, is_wrong_cluster
from ._members import Members, is_transient, retry_pause
from ._messages import Reply, decode_reply

_REFRESH_INTERVAL_S = 10


def _seq_of(response: http.client.HTTPResponse) -> int | None:
    """Returns the sequence number of the request, or None if the response has none."""
    text = response.getheader("Lockstep-Seq", "")
    return int(text) if re.fullmatch("[0-9]{1,20}", text) else None


def _is_closed(connection: http.client.HTTPConnection) -> bool:
    """Returns true if the server has closed an idle connection."""
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


class HttpPool:
    """The HTTP connections to one member at a time. Thread-safe."""

    def __init__(self, members: Members):
        self.members = members
        self.idempotency_window = 0.0  # In seconds. Set by connect().
        self._lock = threading.Lock()
        self._url = ""
        self._idle: list[http.client.HTTPConnection] = []  # Connections to `_url`.
        self._refresh_at = -math.inf

    def after_fork(self) -> None:
        self._lock = threading.Lock()  # Another thread of the parent may have held it.
        self.close()

    def close(self) -> None:
        """Closes the idle connections."""
        with self._lock:
            self._switch_to("")

    def connect(self, url: str, timeout: float) -> http.client.HTTPConnection:
        """Returns an open connection. The caller must release or close it."""
        connection = self._take_idle(url) or self._new_connection(url)
        try:
            connection.timeout = timeout
            if connection.sock:
                connection.sock.settimeout(timeout)
            if time.monotonic() >= self._refresh_at:
                self._refresh(json.load(self.send(connection, "GET", f"{url}/v1", {})))
            if not connection.sock:
                connection.connect()
        except BaseException:
            connection.close()
            raise
        return connection

    def release(self, url: str, connection: http.client.HTTPConnection) -> None:
        with self._lock:
            if url == self._url and connection.sock:
                self._idle.append(connection)
            else:
                connection.close()

    def send(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        url: str,
        headers: dict[str, str],
        body: bytes | None = None,
    ) -> http.client.HTTPResponse:
        """Returns the response, or raises RequestFailed unless its status is 200."""
        headers = headers | {"Lockstep-Redirect": "no"}
        if self.members.cluster:
            headers["Lockstep-Cluster"] = f"{self.members.cluster:016x}"
        if token := self.members.token():
            headers["Authorization"] = f"Bearer {token}"
        connection.request(method, urlsplit(url)._replace(scheme="", netloc="").geturl(), body, headers)
        response = connection.getresponse()
        if response.status != 200:
            error = RequestFailed(response.status, response.read())
            error.seq = _seq_of(response)
            raise error
        return response

    def _refresh(self, description: dict[str, Any]) -> None:
        # A node of an earlier version reports no tag.
        if "cluster" in description and not self.members.join(int(description["cluster"] or "0", 16)):
            return  # Another connection has reached a different cluster first. This node will reject the request.
        # A member without a leader may have an outdated list.
        self.members.learn(description["members"], is_current=bool(description.get("leader")))
        self.idempotency_window = description["idempotency_window_ms"] / 1000
        self._refresh_at = time.monotonic() + _REFRESH_INTERVAL_S

    def _take_idle(self, url: str) -> http.client.HTTPConnection | None:
        with self._lock:
            if url != self._url:
                self._switch_to(url)
            connection = self._idle.pop() if self._idle else None
        if connection and _is_closed(connection):
            connection.close()
        return connection

    def _new_connection(self, url: str) -> http.client.HTTPConnection:
        host, tls = urlsplit(url).netloc, self.members.tls
        return http.client.HTTPSConnection(host, context=tls) if tls else http.client.HTTPConnection(host)

    def _switch_to(self, url: str) -> None:
        self._url, self._refresh_at = url, -math.inf
        while self._idle:
            self._idle.pop().close()


class _Stopwatch:
    """Measures elapsed time with two clocks, and reports the larger value.

    The monotonic clock stops while the machine is suspended, and the wall clock can be set back."""

    def __init__(self) -> None:
        self._monotonic, self._wall = time.monotonic(), time.time()

    def elapsed(self) -> float:
        return max(time.monotonic() - self._monotonic, time.time() - self._wall)


class KeyedRequest:
    """Runs one request, including its retries. Only cancel() may be called from another thread."""

    def __init__(self, pool: HttpPool, path: str, body: str, key: str):
        if not re.fullmatch("[!-~]{1,255}", key):
            raise ValueError("an idempotency key must have 1 to 255 printable ASCII characters, without spaces")
        self._pool, self._members, self._path, self._body, self._key = pool, pool.members, path, body.encode(), key
        self._in_doubt: _Stopwatch | None = None  # Measures the time since the first attempt that may have executed.
        self._cancelled = threading.Event()

    def cancel(self) -> None:
        """Prevents further attempts."""
        self._cancelled.set()

    def run(self, timeout: float, silence_timeout: float) -> Reply:
        started, reason = time.monotonic(), "the timeout is not positive"
        while (left := started + timeout - time.monotonic()) > 0 and not self._cancelled.is_set():
            url = self._members.current
            try:
                return self._attempt(url, min(left, silence_timeout))
            except ATTEMPT_ERRORS as error:
                reason = f"{url}{self._path}: {error}"
                if isinstance(error, RequestFailed) and self._is_final(url, error):
                    # This attempt was rejected, but an earlier attempt may still have executed.
                    is_outcome = error.executed == "yes" or error.trap or error.code == "refused"
                    if error.code == "pending" or (self._in_doubt and not is_outcome):
                        unknown = OutcomeUnknown(reason, self._key)
                        unknown.seq = error.seq
                        raise unknown from error
                    raise
                if isinstance(error, TimeoutError):
                    silence_timeout *= 1.5  # Wait longer next time, in case the handler is just slow.
                wait = self._prepare_retry(url, error)
            elapsed = time.monotonic() - started
            self._cancelled.wait(min(max(wait, retry_pause(elapsed)), timeout - elapsed))
        reason = f"no reply within {timeout:g} s; last error: {reason}{self._members.timeout_advice()}"
        raise OutcomeUnknown(reason, self._key) if self._in_doubt else Unavailable(reason)

    def _is_final(self, url: str, error: RequestFailed) -> bool:
        if is_wrong_cluster(error):
            return self._members.is_last_of_cluster(url)
        if error.code == "token_expired":
            return not self._members.can_renew_token
        return not is_transient(error)

    def _prepare_retry(self, url: str, error: BaseException) -> float:
        """Chooses the member for the next attempt, and returns the least time to wait."""
        if isinstance(error, RequestFailed) and error.code in ("rate_limited", "token_expired"):
            return error.retry_after or 0
        self._members.fail_over(url, error)
        self._pool.close()
        return 0

    def _attempt(self, url: str, timeout: float) -> Reply:
        connection = self._pool.connect(url, timeout)
        sent = _Stopwatch()
        try:
            # The cluster detects duplicates only during the idempotency window. Retry only in its first half, to allow
            # for network delay and for clock differences between leaders.
            if self._in_doubt and self._in_doubt.elapsed() >= self._pool.idempotency_window / 2:
                raise OutcomeUnknown(
                    f"{self._path} was not retried, because a retry could arrive after the "
                    "idempotency window and execute twice",
                    self._key,
                )
            headers = {"Content-Type": "application/json", "Idempotency-Key": self._key}
            response = self._pool.send(connection, "POST", url + self._path, headers, self._body)
            reply = decode_reply(response.read())
        except BaseException as error:
            connection.close()
            if not isinstance(error, RequestFailed) or error.executed != "no":
                self._in_doubt = self._in_doubt or sent
            raise
        self._pool.release(url, connection)
        reply.seq = _seq_of(response)
        return reply
