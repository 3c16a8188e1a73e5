# SPDX-License-Identifier: Apache-2.0
"""Receives all subscriptions and watches of a client over one connection, and resumes them on another member."""

import abc
import asyncio
import collections
import contextlib
import math
import re
import time
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from . import _wire as wire
from ._connection import Ending
from ._errors import Unavailable, copy_of, request_failed
from ._channel import MEMBER_ERRORS, Channel, Timeouts
from ._members import Members
from ._messages import Reply, StreamItem, decode_reply, refusal_of
from ._wire import Code, ItemKind, Kind, Position, Start

Item = TypeVar("Item")
_MAX_FEEDS = 4096  # A node's limit for one connection.


class Feed(abc.ABC, Generic[Item]):
    """The state of a subscription or a watch, between the event loop and one reader on any thread.

    The loop appends to `_items` and the reader removes from it. Each other field has one writer. The loop calls
    `notify` after each change that the reader may be waiting for."""

    window_bytes: int  # Limits the events that are in transit or unread.

    def __init__(self, items: collections.deque[tuple[Item, int]]):
        self._items = items  # Each has the bytes of credit that reading it frees.
        self.number = 0
        self.has_started = False
        self.start_deadline = math.inf
        self.error: BaseException | None = None
        self.is_closed = False
        self.credit_bytes: int | None = None  # The node's credit, or None if no node serves the feed.
        self._stored_bytes = self._read_bytes = self._reported_bytes = 0
        self._subscriber: tuple[asyncio.AbstractEventLoop, Subscriber] | None = None
        self.notify: Callable[[], None] = lambda: None

    @abc.abstractmethod
    def first_frame(self, credit_bytes: int) -> bytes:
        """Returns the frame that starts the feed, or resumes it."""

    @abc.abstractmethod
    def add(self, kind: int, position: Position, message: bytes) -> None:
        """Takes an item from the node."""

    @abc.abstractmethod
    def successor(self) -> "Feed[Item]":
        """Returns a new feed that has what the reader has not taken from this one."""

    def free_bytes(self) -> int:
        return self.window_bytes - (self._stored_bytes - self._read_bytes)

    # The reader's side.

    def attach(self, loop: asyncio.AbstractEventLoop, subscriber: "Subscriber", notify: Callable[[], None]) -> None:
        self._subscriber, self.notify = (loop, subscriber), notify
        self._tell(Subscriber.add)

    def poll_start(self) -> bool:
        """Returns true if a member has accepted the feed. Raises the error that prevents this."""
        if self.error and not self.has_started:
            raise self.error
        return self.has_started

    def take(self) -> Item | None:
        """Returns the next item, if there is one. Raises the feed's error after the last item, and closes the feed."""
        error = self.error  # Read it first, because the loop sets it after the last item.
        if self.is_closed:
            return None
        if not self._items:
            if error:
                self.is_closed = True
                raise error
            return None
        item, size = self._items.popleft()
        self._read_bytes += size
        if self._read_bytes - self._reported_bytes >= self.window_bytes // 2:
            self._reported_bytes = self._read_bytes
            self._tell(Subscriber.grant_credit)
        return item

    def close(self) -> None:
        """Ends the feed. Safe on any thread, and in a finalizer."""
        if not self.is_closed:
            self.is_closed = True
            self._tell(Subscriber.remove)

    def _tell(self, method: "Callable[[Subscriber, Feed[Any]], None]") -> None:
        if self._subscriber:
            loop, subscriber = self._subscriber
            with contextlib.suppress(RuntimeError):  # The loop is closed, and so is the connection.
                loop.call_soon_threadsafe(method, subscriber, self)


class StreamFeed(Feed[StreamItem]):
    window_bytes = 256 << 10

    def __init__(self, path: str, start: str):
        super().__init__(collections.deque())
        self._path = path
        self._reader_start = start  # Where a feed would start to get the items that the reader has not taken.
        self._position: Position = (0, 0, 0)
        self._start = {"oldest": Start.OLDEST, "end": Start.END}.get(start, Start.POSITION)
        if self._start == Start.POSITION:
            parts = re.fullmatch("([0-9]{1,20})-([0-9]{1,20})-([0-9]{1,20})", start)
            if not parts or max(map(int, parts.groups())) >= 1 << 64:
                raise request_failed(400, "invalid_field", "start must be a position, oldest or end", field="from")
            self._position = (int(parts[1]), int(parts[2]), int(parts[3]))

    def first_frame(self, credit_bytes: int) -> bytes:
        start = wire.START.pack(*self._position, self._start, credit_bytes)
        return wire.frame(Kind.SUBSCRIBE, self.number, start + self._path.encode())

    def add(self, kind: int, position: Position, message: bytes) -> None:
        text = f"{position[0]}-{position[1]}-{position[2]}"
        if kind == ItemKind.EVENT:
            item, size = StreamItem("event", text, *decode_reply(message)), wire.STREAM_ITEM.size + len(message)
            self._stored_bytes += size
            self._items.append((item, size))
        elif kind in (ItemKind.GAP, ItemKind.RESET):
            self._items.append((StreamItem("gap" if kind == ItemKind.GAP else "reset", text), 0))
        elif not self._items:
            self._reader_start = text
        self._position, self._start = position, Start.POSITION

    def take(self) -> StreamItem | None:
        if item := super().take():
            self._reader_start = item.position
        return item

    def successor(self) -> "StreamFeed":
        return StreamFeed(self._path, self._reader_start)


class WatchFeed(Feed[Reply]):
    """Keeps only the latest result, so a result frees its credit when it arrives."""

    window_bytes = 16 << 10

    def __init__(self, query: bytes, interval: float):
        super().__init__(collections.deque(maxlen=1))
        self._query, self._interval = query, interval
        self._interval_ms = round(min(max(interval, 0), 1) * 1000)
        self._position: Position = (0, 0, 0)
        self._last_result = b""

    def first_frame(self, credit_bytes: int) -> bytes:
        start = wire.START.pack(*self._position, self._interval_ms, credit_bytes)
        return wire.frame(Kind.WATCH, self.number, start + self._query)

    def add(self, kind: int, position: Position, message: bytes) -> None:
        reply = decode_reply(message) if kind == ItemKind.EVENT and message != self._last_result else None
        self._position = max(self._position, position)
        if reply:
            self._items.append((reply, 0))
            self._last_result = message

    def successor(self) -> "WatchFeed":
        feed = WatchFeed(self._query, self._interval)
        feed._position, feed._last_result = self._position, self._last_result
        feed._items.extend(self._items)
        return feed


class Subscriber(Channel):
    """Has a connection for as long as it has feeds."""

    def __init__(self, members: Members, timeouts: Timeouts):
        super().__init__(members, timeouts)
        self._feeds: dict[int, Feed[Any]] = {}
        self._next_number = 1
        self._max_payload_bytes = 0

    def add(self, feed: Feed[Any]) -> None:
        if len(self._feeds) == _MAX_FEEDS:
            message = f"the client has {_MAX_FEEDS} subscriptions and watches; create another client for more"
            return self._finish(feed, Unavailable(message))
        feed.number = self._next_number
        self._next_number += 1
        self._feeds[feed.number] = feed
        if not feed.has_started:
            feed.start_deadline = time.monotonic() + self._timeouts.call
            self._wake_at(feed.start_deadline)
        self._connect()
        self._start(feed)

    def remove(self, feed: Feed[Any]) -> None:
        if self._feeds.pop(feed.number, None) and self._is_ready():
            self._write(wire.frame(Kind.UNSUBSCRIBE, feed.number))
        feed.notify()
        self._disconnect_if_unused()

    def grant_credit(self, feed: Feed[Any]) -> None:
        """Lets the node send more events, once at least half of the window is free."""
        if feed.number not in self._feeds or feed.credit_bytes is None or not self._is_ready():
            return
        granted = feed.free_bytes() - feed.credit_bytes
        if granted >= feed.window_bytes // 2:
            self._expect_input()
            feed.credit_bytes += granted
            self._write(wire.frame(Kind.CREDIT, feed.number, granted.to_bytes(4, "little")))

    def _start(self, feed: Feed[Any]) -> None:
        if feed.number not in self._feeds or feed.credit_bytes is not None or not self._is_ready():
            return
        credit_bytes = max(feed.free_bytes(), 0)
        frame = feed.first_frame(credit_bytes)
        if len(frame) - wire.HEADER.size > self._max_payload_bytes:
            return self._finish(feed, request_failed(413, "too_large", "the query exceeds the node's payload limit"))
        self._expect_input()
        feed.credit_bytes = credit_bytes
        self._write(frame)

    def _finish(self, feed: Feed[Any], error: BaseException) -> None:
        feed.error = error
        self.remove(feed)

    def _disconnect_if_unused(self) -> None:
        if not self._feeds and self._is_ready():
            self._end(Ending(ConnectionError("the client has no subscriptions"), "same member"))

    def _is_needed(self) -> bool:
        return bool(self._feeds)

    def _expects_input(self) -> bool:
        """A node sends events or heartbeats only for a feed that has credit."""
        return any((feed.credit_bytes or 0) > 0 for feed in self._feeds.values())

    def _is_final(self, url: str, error: Exception) -> bool:
        """A running feed has no deadline, but it must not wait for ever for a restored cluster or for a valid token."""
        needs_attention = self._lacks_token or getattr(error, "code", "") == "wrong_cluster"
        return super()._is_final(url, error) or (needs_attention and self._outage() >= self._timeouts.call)

    def _on_open(self) -> None:
        for feed in self._feeds.values():
            feed.credit_bytes = None
        self._write_hello()

    def _on_hello_ok(self, node: wire.HelloOk, is_first: bool) -> None:
        self._max_payload_bytes = 2 * node.max_payload_bytes + 4096
        for feed in list(self._feeds.values()):
            self._start(feed)
        self._disconnect_if_unused()

    def _on_result(self, kind: int, flags: int, number: int, key: int, payload: bytes) -> None:
        feed = self._feeds.get(number)
        if feed is None or feed.credit_bytes is None:
            return
        if kind == Kind.STREAM_ITEM:
            born, count, time_ns, item_kind = wire.STREAM_ITEM.unpack_from(payload)
            feed.add(item_kind, (born, count, time_ns), payload[wire.STREAM_ITEM.size :])
            feed.has_started, feed.start_deadline = True, math.inf
            feed.notify()
            self._end_outage()
            if item_kind == ItemKind.EVENT:
                feed.credit_bytes -= len(payload)
            self.grant_credit(feed)
        elif kind == Kind.REPLY:
            self._finish(feed, refusal_of(decode_reply(payload)))
        elif kind == Kind.ERROR:
            self._on_rejection(feed, wire.Rejection.decode(payload, 0))
        else:
            raise ValueError(f"a subscription got a frame of the kind {kind}")

    def _on_rejection(self, feed: Feed[Any], rejection: wire.Rejection) -> None:
        if rejection.code in MEMBER_ERRORS:
            self._end(Ending(rejection.error, "next member"))
        elif rejection.code == Code.RATE_LIMITED:
            feed.credit_bytes = None
            self._resend_in_turn(rejection.wait, lambda: self._start(feed))
        else:
            self._finish(feed, rejection.error)

    def _on_time(self, now: float) -> float:
        for feed in [each for each in self._feeds.values() if each.start_deadline <= now]:
            self._finish(feed, Unavailable(f"cannot subscribe: {self._timeout_reason()}"))
        return min((feed.start_deadline for feed in self._feeds.values()), default=math.inf)

    def _fail(self, error: BaseException) -> None:
        for feed in list(self._feeds.values()):
            self._finish(feed, copy_of(error))
