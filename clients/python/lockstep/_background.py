# SPDX-License-Identifier: Apache-2.0
"""The event loop that serves all blocking clients of a process. It runs on a daemon thread from its first use."""

import asyncio
import concurrent.futures
import selectors
import threading
from collections.abc import Callable
from typing import Any


class _DaemonThreads(concurrent.futures.ThreadPoolExecutor):
    """Runs each function on a new daemon thread. The standard executor rejects work once the main thread has ended,
    although other threads may still use a client."""

    def submit(
        self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any
    ) -> concurrent.futures.Future[Any]:
        future: concurrent.futures.Future[Any] = concurrent.futures.Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(function(*arguments, **keywords))
            except BaseException as error:
                future.set_exception(error)

        threading.Thread(target=run, name="lockstep helper", daemon=True).start()
        return future


class BackgroundLoop:
    """Thread-safe. `started` is the loop, or None before its first use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.started: asyncio.AbstractEventLoop | None = None

    def get(self) -> asyncio.AbstractEventLoop:
        return self.started or self._start()

    def after_fork(self) -> None:
        """Abandons the parent's loop, whose thread does not exist in the child."""
        if self.started:
            self.started.set_exception_handler(lambda *_: None)  # It would report its tasks as unfinished.
        self._lock, self.started = threading.Lock(), None

    def _start(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self.started is None:
                # Avoid epoll and kqueue. A child process would share their state with its parent.
                loop = asyncio.SelectorEventLoop(getattr(selectors, "PollSelector", selectors.SelectSelector)())
                loop.set_default_executor(_DaemonThreads())
                threading.Thread(target=loop.run_forever, name="lockstep client", daemon=True).start()
                self.started = loop
            return self.started


background = BackgroundLoop()
