# SPDX-License-Identifier: Apache-2.0
"""Tracks the members of a cluster and keeps connections to them."""

import http.client
import json
import math
import os
import random
import re
import selectors
import ssl
import threading
import time
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Protocol
from urllib.parse import urlsplit

from ._errors import RequestFailed, is_wrong_cluster

_REFRESH_INTERVAL_S = 10


class _ConnectionOwner(Protocol):
    def forget_connections(self) -> None: ...


def _forget_connections() -> None:
    for owner in list(connection_owners):
        owner.forget_connections()


# After fork(), the child calls forget_connections() on each of these objects, because the parent uses the same sockets.
connection_owners: weakref.WeakSet[_ConnectionOwner] = weakref.WeakSet()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_connections)


def retry_pause(outage: float) -> float:
    """Returns the seconds to wait before the next attempt. The pause grows with the seconds of `outage`."""
    return min(max(outage / 8, 0.005), 0.25) * random.uniform(0.5, 1)


def seq_of(response: http.client.HTTPResponse) -> int | None:
    """Returns the sequence number of the request, or None if the response has none."""
    text = response.getheader("Lockstep-Seq", "")
    return int(text) if re.fullmatch("[0-9]{1,20}", text) else None


def _is_closed(connection: http.client.HTTPConnection) -> bool:
    """Returns true if the server has closed an idle connection."""
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


class Members:
    """The known cluster members. Thread-safe. `current` is the URL of the member to try next."""

    def __init__(
        self,
        urls: str | Iterable[str],
        token: str | Callable[[], str] | None,
        tls: ssl.SSLContext | None,
        discover: bool,
        allow_plaintext_token: bool,
    ):
        self._seeds = [url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)]
        schemes = {url.partition("://")[0] for url in self._seeds}
        if schemes not in ({"http"}, {"https"}):
            raise ValueError(f"invalid URLs {urls!r}; all must start with http://, or all with https://")
        if tls and schemes == {"http"}:
            raise ValueError("the tls argument requires URLs that start with https://")
        self._tls = (tls or ssl.create_default_context()) if schemes == {"https"} else None
        self._requires_loopback = token and not self._tls and not allow_plaintext_token
        if not all(map(self._is_safe, self._seeds)):
            raise ValueError("the token would cross the network in plaintext; use https:// or allow_plaintext_token")
        self._token, self._discover = token, discover
        self._lock = threading.Lock()
        self._urls = self._seeds
        self._cluster: str | None = None  # The tag of the cluster that the client first reached.
        self._foreign: set[str] = set()  # The URLs at which another cluster has responded since the last refresh.
        self._idle: list[http.client.HTTPConnection] = []  # Connections to `current`.
        self._refresh_at = -math.inf
        self.current = self._seeds[0]
        self.idempotency_window = 0.0  # In seconds. Set by connect().
        connection_owners.add(self)

    def forget_connections(self) -> None:
        self._lock = threading.Lock()  # Another thread of the parent may have held it.
        self._close_idle()

    def close(self) -> None:
        with self._lock:
            self._close_idle()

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
            if url == self.current and connection.sock:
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
        if self._cluster:
            headers["Lockstep-Cluster"] = self._cluster
        if token := self._token() if callable(self._token) else self._token:
            headers["Authorization"] = f"Bearer {token.strip()}"
        connection.request(method, urlsplit(url)._replace(scheme="", netloc="").geturl(), body, headers)
        response = connection.getresponse()
        if response.status != 200:
            error = RequestFailed(response.status, response.read())
            error.seq = seq_of(response)
            raise error
        return response

    def is_final(self, url: str, error: BaseException) -> bool:
        """Returns true if neither waiting nor trying another member can help after `error` from `url`."""
        if is_wrong_cluster(error):
            with self._lock:
                return all(each == url or each in self._foreign for each in self._urls)
        return (
            isinstance(error, RequestFailed)
            and error.status not in (429, 502, 503, 504)
            and error.code not in ("not_leader", "unavailable", "interrupted")
        )

    def timeout_advice(self) -> str:
        """Returns the end of a timeout's message, which names the URLs of other clusters."""
        with self._lock:
            urls = ", ".join(sorted(self._foreign))
        return f"; another cluster responds at {urls}; create a new client if the cluster was restored" if urls else ""

    def fail_over(self, url: str, error: BaseException) -> None:
        """Switches from `url` to the leader named in `error`, or else to the least recently tried member."""
        with self._lock:
            if is_wrong_cluster(error):
                self._foreign.add(url)
            if url != self.current:  # Another thread has already switched to a different member.
                return
            self._urls = sorted(self._urls, key=lambda each: each == url)
            leader = getattr(error, "leader", None)
            self.current = leader if leader and leader != url and self._may_use(leader) else self._urls[0]
            self._refresh_at = -math.inf
            self._close_idle()

    def _may_use(self, url: str) -> bool:
        return url in self._seeds or (self._discover and self._is_safe(url))

    def _is_safe(self, url: str) -> bool:
        """Returns false if using `url` would switch between http and https, or send the token in plaintext."""
        is_loopback = re.fullmatch(r"127(\.\d+){3}|::1|localhost", urlsplit(url).hostname or "") is not None
        return url.startswith("https://" if self._tls else "http://") and (is_loopback or not self._requires_loopback)

    def _refresh(self, description: dict[str, Any]) -> None:
        with self._lock:
            if "cluster" in description:  # A node of an earlier version reports no tag.
                if description["cluster"] is None:
                    raise ConnectionError("the node has not joined a cluster yet")
                self._cluster = self._cluster or description["cluster"]
                if description["cluster"] != self._cluster:  # Another thread has reached a different cluster first.
                    return
            self._foreign.clear()
            if description.get("leader"):  # A member without a leader may have an outdated list.
                self._urls = [url for url in self._urls if url in self._seeds or url in description["members"]]
            self.idempotency_window = description["idempotency_window_ms"] / 1000
            new = [url for url in description["members"] if url not in self._urls and self._may_use(url)]
            self._urls = self._urls + new
            self._refresh_at = time.monotonic() + _REFRESH_INTERVAL_S

    def _take_idle(self, url: str) -> http.client.HTTPConnection | None:
        with self._lock:
            connection = self._idle.pop() if url == self.current and self._idle else None
        if connection and _is_closed(connection):
            connection.close()
        return connection

    def _new_connection(self, url: str) -> http.client.HTTPConnection:
        host = urlsplit(url).netloc
        return http.client.HTTPSConnection(host, context=self._tls) if self._tls else http.client.HTTPConnection(host)

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()
