# SPDX-License-Identifier: Apache-2.0
"""Keeps a token for all connections of a client, until a member rejects it or it is about to expire."""

import asyncio
import base64
import json
import math
import time
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from ._backoff import jitter

TokenSource = str | Callable[[], str | Coroutine[Any, Any, str]] | None

_FIRST_PAUSE_S = 0.1
_LONGEST_PAUSE_S = 5
_LONGEST_MARGIN_S = 30
_LATEST_FOR_S = 1  # A token that no member has accepted counts as the latest for this long.


class Token(NamedTuple):
    """The token of one connection."""

    text: str = ""
    serial: int = 0  # Tells the results of the token function apart, even if they are equal.
    is_latest: bool = True  # The application has no newer token.


def remaining_life(token: str) -> float:
    """Returns the seconds until the claim `exp` of a JSON Web Token (RFC 7519), or 0. Does not verify the token."""
    try:
        return float(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]) - time.time()
    except (ArithmeticError, LookupError, TypeError, ValueError):
        return 0


class Tokens:
    """Use it only on the thread of the client's event loop."""

    def __init__(self, source: TokenSource):
        self.can_renew = callable(source)
        self._source = source
        self._text: str | None = None
        self._serial = 0
        self._renew_at = math.inf  # A value of time.time(), which also advances during a suspend.
        self._latest_until = self._asked_at = -math.inf
        self._pause = 0.0  # Between the last call of the function and the next.
        self._lock = asyncio.Lock()

    def change_loop(self) -> None:
        self._lock = asyncio.Lock()

    async def get(self) -> Token:
        async with self._lock:
            if self._text is None or time.time() >= self._renew_at:
                self._text = await self._ask()
            return Token(self._text, self._serial, not self.can_renew or time.monotonic() < self._latest_until)

    def wait(self, limit: float) -> float:
        """Returns the seconds to wait before get(). They double while the function fails or its tokens are rejected."""
        must_ask = self._text is None or self._renew_at == 0
        return self._asked_at + jitter(min(self._pause, limit)) - time.monotonic() if must_ask else 0

    def on_accepted(self) -> None:
        self._latest_until = -math.inf

    def on_rejected(self, token: Token, was_accepted: bool, may_serve: bool) -> None:
        """If `may_serve`, another member may accept the token, so it stays in use if the function fails."""
        if token.serial == self._serial:
            self._renew_at = 0
            if not may_serve:
                self._text = None
        if was_accepted:
            self._pause = 0

    async def _ask(self) -> str:
        if time.monotonic() - self._asked_at > 2 * _LONGEST_PAUSE_S:
            self._pause = 0
        self._asked_at = time.monotonic()
        self._pause = min(2 * self._pause or _FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        self._renew_at = math.inf  # If this call fails, the previous token serves until it is rejected.
        result = await asyncio.to_thread(self._source) if callable(self._source) else self._source
        text = ((await result if isinstance(result, Coroutine) else result) or "").strip()
        # If a new token seems to have expired, this machine's clock may be wrong. Only a member can tell.
        if (life := remaining_life(text)) > _LATEST_FOR_S:
            self._renew_at = time.time() + life - min(life / 10, _LONGEST_MARGIN_S)
        if not text:  # The user may sign in later.
            self._renew_at = time.time() + _LONGEST_PAUSE_S
        self._latest_until = time.monotonic() + _LATEST_FOR_S
        self._serial += 1
        return text
