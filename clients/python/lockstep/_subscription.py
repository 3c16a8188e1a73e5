# SPDX-License-Identifier: Apache-2.0
"""Follows a stream as server-sent events: https://html.spec.whatwg.org/multipage/server-sent-events.html"""

import contextlib
import json
import socket
import threading
import time
from collections.abc import Generator, Iterable, Iterator
from typing import Any, Literal, NamedTuple, Self
from urllib.parse import quote

from ._errors import ATTEMPT_ERRORS, RequestFailed, Unavailable, is_wrong_cluster
from ._members import Members, connection_owners, retry_pause


class StreamItem(NamedTuple):
    """An event, or a notice that events are missing. A subscription from `position` continues after this item.

    A "gap" means that the stream dropped unread events, or that one event cannot be converted to JSON. A "reset"
    means that the actor stopped, or that the position is not from this stream, as after a restore from a backup. Only
    an event has a type and a body."""

    kind: Literal["event", "gap", "reset"]
    position: str
    type: str | None = None
    body: Any = None


def _blocks(response: Iterable[bytes]) -> Iterator[dict[str, str]]:
    """Yields the fields of each complete server-sent event. lockstep sends each field on one line."""
    fields: dict[str, str] = {}
    for line in response:
        if line in (b"\n", b"\r\n"):
            yield fields
            fields = {}
        else:
            name, _, value = line.decode().partition(":")
            fields[name] = value.strip()
    raise ConnectionError("the member closed the connection")


class Subscription:
    """An iterator of StreamItem that reconnects without a time limit, and resumes where it stopped.

    Iteration raises RequestFailed if access is denied, or if only another cluster responds. Only close() may be called
    from another thread."""

    def __init__(self, members: Members, path: str, start: str, timeout: float, silence_timeout: float):
        self._members, self._path, self._start, self._silence_timeout = members, path, start, silence_timeout
        self._timeout = timeout
        self._closed = threading.Event()
        self._socket: socket.socket | None = None
        self._inherited: object = None
        self._items = self._follow(timeout)
        self._first = next(self._items)
        connection_owners.add(self)

    def forget_connections(self) -> None:
        """Makes a child process continue from the same position, on a connection of its own."""
        was_closed, self._closed, self._socket = self._closed.is_set(), threading.Event(), None
        if was_closed:
            self._closed.set()
        # Keep the old generator. Closing it would take a lock that a thread of the parent may have held.
        self._inherited, self._items = (self._inherited, self._items), self._follow(None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> StreamItem:
        item, self._first = self._first, None
        while item is None:
            item = next(self._items)
        return item

    def close(self) -> None:
        """Ends the iteration, even if another thread is waiting for an item."""
        self._closed.set()
        if (connected := self._socket) is not None:
            # Shut down the plain socket. SSLSocket.shutdown() would discard TLS state that the iterating thread may
            # still be using.
            with contextlib.suppress(OSError):
                socket.socket.shutdown(connected, socket.SHUT_RDWR)
        with contextlib.suppress(ValueError):  # Another thread is running the generator, which then ends by itself.
            self._items.close()

    def _follow(self, timeout: float | None) -> Generator[StreamItem | None, None, None]:
        """Yields items, and reconnects after failures. `timeout` applies until the subscription has started."""
        heard_at = time.monotonic()
        while not self._closed.is_set():
            url = self._members.current
            try:
                for item in self._read(url):
                    yield item
                    heard_at, timeout = time.monotonic(), None
            except ATTEMPT_ERRORS as error:
                if self._closed.is_set():
                    return
                if self._members.is_final(url, error):
                    raise
                if is_wrong_cluster(error) and timeout is None and time.monotonic() - heard_at >= self._timeout:
                    raise
                self._members.fail_over(url, error)
                if timeout is not None and time.monotonic() - heard_at >= timeout:
                    reason = f"{url}{self._path}: {error}{self._members.timeout_advice()}"
                    raise Unavailable(f"cannot subscribe within {timeout:g} s: {reason}") from error
            self._closed.wait(retry_pause(time.monotonic() - heard_at))

    def _read(self, url: str) -> Iterator[StreamItem | None]:
        """Yields the items of one connection. Yields None for a heartbeat or the start notice."""
        target = url + self._path + ("" if self._start == "end" else f"?from={quote(self._start)}")
        with contextlib.closing(self._members.connect(url, self._silence_timeout)) as connection:
            self._socket = connection.sock
            with self._members.send(connection, "GET", target, {"Accept": "text/event-stream"}) as response:
                for block in _blocks(response):
                    if self._closed.is_set():
                        return
                    if "id" in block:
                        item, self._start = _item(block), block["id"]
                        yield item
                    elif block.get("event") == "error":
                        raise RequestFailed(response.status, block["data"])


def _item(block: dict[str, str]) -> StreamItem | None:
    if block.get("event") in ("error", "gap"):
        return StreamItem("gap", block["id"])
    if block.get("event") == "reset":
        return StreamItem("reset", block["id"])
    if "event" in block or "data" not in block:
        return None
    message = json.loads(block["data"])
    return StreamItem("event", block["id"], message["type"], message["body"])
