# SPDX-License-Identifier: Apache-2.0
"""The blocking client. It hands its calls to a Requester and a Subscriber on the background loop."""

import asyncio
import atexit
import os
import threading
import weakref
from typing import Any, Generic, Self

from ._background import background
from ._base_client import BaseClient
from ._messages import Fields, Key, Reply, StreamItem, encode_call, path_of
from ._requester import GOODBYE_TIMEOUT_S, Call, Requester
from ._subscriber import Feed, Item, StreamFeed, WatchFeed


class _Waiter:
    """Passes the result of one call from the background loop to the calling thread."""

    __slots__ = ("_is_abandoned", "_pending", "_result")
    _result: Reply | BaseException

    def __init__(self) -> None:
        self._is_abandoned = False
        self._pending = threading.Lock()
        self._pending.acquire()

    def done(self) -> bool:
        return self._is_abandoned

    def set_result(self, result: Reply | BaseException, /) -> None:
        self._result = result
        self._pending.release()

    set_exception = set_result

    def wait(self) -> Reply:
        try:
            self._pending.acquire()
        finally:  # A signal handler may have raised an exception.
            self._is_abandoned = True
        if isinstance(self._result, Reply):
            return self._result
        raise self._result


class _Reader(Generic[Item]):
    def __init__(self, client: "Client", feed: Feed[Item]):
        self._client, self._feed = client, feed
        self._attach()
        try:
            while not feed.poll_start():
                self._wait()
        except BaseException:
            self.close()
            raise

    def _attach(self) -> None:
        self._loop, self._changed = self._client._loop(), threading.Event()
        self._feed.attach(self._loop, self._client._subscriber, self._changed.set)

    def _is_inherited(self) -> bool:
        return self._loop is not background.started

    def _wait(self) -> None:
        self._changed.wait()
        self._changed.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        if self._is_inherited() and not self._feed.is_closed:  # After fork(), continue on a connection of the child.
            self._feed = self._feed.successor()
            self._feed.has_started = True
            self._attach()
        while (item := self._feed.take()) is None:
            if self._feed.is_closed:
                raise StopIteration
            self._wait()
        return item

    def close(self) -> None:
        """Ends the iteration, even if another thread is waiting for an item."""
        self._feed.close()


class Subscription(_Reader[StreamItem]):
    """An iterator of StreamItem that reconnects without a time limit, and resumes where it stopped.

    Iteration raises RequestFailed if access is denied, or if only another cluster responds. Only close() may be called
    from another thread."""


class Watch(_Reader[Reply]):
    """An iterator of the replies to a query, which reconnects as a Subscription does. It keeps only the latest unread
    reply. A reply is never from an older state than the previous one.

    Iteration raises the RequestFailed that the query would. Only close() may be called from another thread."""


class Client(BaseClient):
    """A client of one node or cluster. Safe to share between threads, and across fork().

    The session ends when the client is closed or destroyed, or when the interpreter exits."""

    _is_used = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if self._is_used and background.started:
            background.started.call_soon_threadsafe(_start_closing, self._requester)

    def close(self) -> None:
        """Waits for the calls in progress, and ends the session. Subscriptions and watches stay open."""
        if self._is_used:
            asyncio.run_coroutine_threadsafe(self._close(), background.get()).result()

    def request(
        self, actor: str, key: Key, message: str, fields: Fields = None, *, idempotency_key: str | None = None
    ) -> Reply:
        """Executes a request at most once, across retries and failovers.

        With an idempotency key, that also holds for several calls within the cluster's idempotency window. Such a
        request has no session. Raises RequestFailed, Unavailable or OutcomeUnknown."""
        return self._send(encode_call(actor, key, message, fields), is_request=True, key=idempotency_key)

    def query(self, actor: str, key: Key, message: str, fields: Fields = None, *, stale: bool = False) -> Reply:
        """Reads linearizably, or from any member's state if `stale` is set. Raises RequestFailed or Unavailable."""
        return self._send(encode_call(actor, key, message, fields), is_request=False, stale=stale)

    def subscribe(self, actor: str, key: Key, stream: str, *, start: str = "end") -> Subscription:
        """Subscribes to an event stream at "end", "oldest" or a position. Returns once a member has accepted.

        Raises RequestFailed or Unavailable."""
        return Subscription(self, StreamFeed(path_of(actor, key, "streams", stream), start))

    def watch(self, actor: str, key: Key, message: str, fields: Fields = None, *, interval: float = 0.05) -> Watch:
        """Starts a live query, which yields the query's reply at once and whenever it changes. Returns once a member
        has accepted. `interval` is the least time between two replies, from 0.02 to 1 s.

        Raises RequestFailed or Unavailable."""
        return Watch(self, WatchFeed(encode_call(actor, key, message, fields), interval))

    def _loop(self) -> asyncio.AbstractEventLoop:
        if not self._is_used:
            _clients.add(self)
            self._is_used = True
        return background.get()

    def _send(self, payload: bytes, *, is_request: bool, stale: bool = False, key: str | None = None) -> Reply:
        waiter = _Waiter()
        self._loop().call_soon_threadsafe(
            self._submit, Call(waiter, payload, is_request=is_request, stale=stale, key=key)
        )
        return waiter.wait()

    def _submit(self, call: Call) -> None:
        self._requester.send(call)

    async def _close(self) -> None:
        if task := _start_closing(self._detach_requester()):
            await asyncio.wait([task])


_clients: weakref.WeakSet[Client] = weakref.WeakSet()  # Those that may have connections.
_closing: set[asyncio.Task[Any]] = set()  # The tasks of the sessions that are ending. Only the loop uses this set.


def _start_closing(requester: Requester) -> asyncio.Task[None] | None:
    if task := requester.close():
        _closing.add(task)
        task.add_done_callback(_closing.discard)
    return task


async def _close_all() -> None:
    for client in list(_clients):
        _start_closing(client._detach_requester())
    if _closing:
        await asyncio.wait(_closing, timeout=GOODBYE_TIMEOUT_S)


@atexit.register
def _at_exit() -> None:
    if background.started:
        asyncio.run_coroutine_threadsafe(_close_all(), background.started).result()


def _after_fork() -> None:
    background.after_fork()
    _closing.clear()
    for client in list(_clients):
        client._create_channels()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
