# SPDX-License-Identifier: Apache-2.0
"""The client for asyncio."""

import asyncio
import contextlib
from typing import Generic, Self

from ._base_client import BaseClient
from ._messages import Fields, Key, Reply, StreamItem, encode_call, path_of
from ._requester import Call
from ._subscriber import Feed, Item, StreamFeed, Subscriber, WatchFeed


class _AsyncReader(Generic[Item]):
    def __init__(self, feed: Feed[Item], subscriber: Subscriber):
        self._feed, self._changed = feed, asyncio.Event()
        feed.attach(asyncio.get_running_loop(), subscriber, self._changed.set)

    async def _start(self) -> Self:
        try:
            while not self._feed.poll_start():
                await self._wait()
        except BaseException:
            self.close()
            raise
        return self

    async def _wait(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        while (item := self._feed.take()) is None:
            if self._feed.is_closed:
                raise StopAsyncIteration
            await self._wait()
        return item

    def close(self) -> None:
        """Ends the iteration, even if another task is waiting for an item."""
        self._feed.close()


class AsyncSubscription(_AsyncReader[StreamItem]):
    """Like Subscription, for `async for`. A task that is cancelled while it waits loses no item."""


class AsyncWatch(_AsyncReader[Reply]):
    """Like Watch, for `async for`."""


class AsyncClient(BaseClient):
    """A client of one node or cluster for asyncio, with the calls and the errors of Client. The tasks of one event
    loop can share it. It writes the calls of concurrent tasks together, in the order in which they were made.

    A task may be cancelled during any call. Its request then runs at most once, and may run after the cancellation."""

    _loop: asyncio.AbstractEventLoop | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __del__(self) -> None:
        if self._loop:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._requester.close)

    async def close(self) -> None:
        """Waits for the calls in progress, and ends the session. Subscriptions and watches stay open."""
        self._bind()
        if closing := self._detach_requester().close():
            await asyncio.wait([closing])

    async def request(
        self, actor: str, key: Key, message: str, fields: Fields = None, *, idempotency_key: str | None = None
    ) -> Reply:
        """See Client.request()."""
        return await self._send(encode_call(actor, key, message, fields), is_request=True, key=idempotency_key)

    async def query(self, actor: str, key: Key, message: str, fields: Fields = None, *, stale: bool = False) -> Reply:
        """See Client.query()."""
        return await self._send(encode_call(actor, key, message, fields), is_request=False, stale=stale)

    async def subscribe(self, actor: str, key: Key, stream: str, *, start: str = "end") -> AsyncSubscription:
        """See Client.subscribe()."""
        self._bind()
        feed = StreamFeed(path_of(actor, key, "streams", stream), start)
        return await AsyncSubscription(feed, self._subscriber)._start()

    async def watch(
        self, actor: str, key: Key, message: str, fields: Fields = None, *, interval: float = 0.05
    ) -> AsyncWatch:
        """See Client.watch()."""
        self._bind()
        feed = WatchFeed(encode_call(actor, key, message, fields), interval)
        return await AsyncWatch(feed, self._subscriber)._start()

    def _send(
        self, payload: bytes, *, is_request: bool, stale: bool = False, key: str | None = None
    ) -> asyncio.Future[Reply]:
        reply: asyncio.Future[Reply] = self._bind().create_future()
        self._requester.send(Call(reply, payload, is_request=is_request, stale=stale, key=key))
        return reply

    def _bind(self) -> asyncio.AbstractEventLoop:
        """Returns the running loop. The client moves to that loop if its previous one is closed."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            if self._loop and not self._loop.is_closed():
                raise RuntimeError("this AsyncClient belongs to another event loop; create one client for each loop")
            self._loop = loop
            self._create_channels()
        return loop
