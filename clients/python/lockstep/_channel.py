# SPDX-License-Identifier: Apache-2.0
"""Keeps a connection to some member of the cluster: the handshake, the search for a member, and the silence timeout."""

import abc
import asyncio
import math
import ssl
import time
from collections.abc import Callable
from typing import NamedTuple

from . import _wire as wire
from ._backoff import Backoff
from ._connection import Connection, Ending
from ._errors import RequestFailed, Unavailable, is_wrong_cluster, request_failed
from ._members import Members, is_transient
from ._tokens import Token, remaining_life
from ._wire import Capability, Code, Kind

_CAPABILITIES = (
    Capability.QUERIES
    | Capability.MEMBERS
    | Capability.SEQ
    | Capability.JSON
    | Capability.RATE_LIMITS
    | Capability.WATCHES
    | Capability.IDEMPOTENCY_KEYS
)
# The errors after which the same frame can succeed on another member, or later.
MEMBER_ERRORS = (Code.NOT_LEADER, Code.OVERLOAD, Code.STOPPING, Code.HALTED, Code.BEHIND)
# An outage continues from one call to the next, unless the channel has rested for this long.
_FORGET_OUTAGE_AFTER_S = 10


def _is_tls_mismatch(error: Exception) -> bool:
    lost_connection = ssl.SSLEOFError, ssl.SSLSyscallError, ssl.SSLZeroReturnError
    return isinstance(error, ssl.SSLError) and not isinstance(error, lost_connection)


class Timeouts(NamedTuple):
    """The options `timeout`, `silence_timeout` and `session_timeout`, in seconds."""

    call: float
    silence: float
    session: float | None

    @property
    def longest_pause(self) -> float:
        """The limit of a pause between attempts. It leaves a call time for several."""
        return min(max(self.call / 4, 1), 5)


class Channel(abc.ABC):
    """The base class of Requester and Subscriber. A task reconnects for as long as _is_needed() is true, and one timer
    serves all deadlines. Use a channel only on the thread of its event loop."""

    def __init__(self, members: Members, timeouts: Timeouts):
        self._members, self._timeouts = members, timeouts
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        self._has_connected = False
        self._failed_at = -math.inf
        # These describe the time since a member last sent a result. `_outage_since` is None if nothing has failed.
        self._outage_since: float | None = None
        self._errors: dict[str, Exception] = {}  # The failure of the latest attempt at each URL.
        self._rejections: dict[str, Exception] = {}  # The latest error that each member has sent.
        self._backoff = Backoff()
        self._patience = 1.0  # Multiplies the silence timeout, so that a slow handler can eventually finish.
        # These describe the current connection.
        self._connection: Connection | None = None
        self._token = Token()
        self._lacks_token = False  # Even the newest token has expired.
        self._reported_members: list[str] = []
        self._is_greeted = False
        self._last_turn_at = 0.0

    @abc.abstractmethod
    def _is_needed(self) -> bool:
        """Returns true if the channel must have a connection."""

    @abc.abstractmethod
    def _expects_input(self) -> bool:
        """Returns true if the member owes the channel a frame. Silence then ends the connection."""

    @abc.abstractmethod
    def _on_open(self) -> None:
        """Sends the first hello of a connection."""

    @abc.abstractmethod
    def _on_hello_ok(self, node: wire.HelloOk, is_first: bool) -> None: ...

    @abc.abstractmethod
    def _on_result(self, kind: int, flags: int, number: int, key: int, payload: bytes) -> None:
        """Handles a frame whose request number is not 0."""

    @abc.abstractmethod
    def _on_time(self, now: float) -> float:
        """Handles the deadlines that have passed, and returns the next one."""

    @abc.abstractmethod
    def _fail(self, error: BaseException) -> None:
        """Reports `error` to every caller. The channel is then no longer needed."""

    # Connecting.

    def _connect(self) -> None:
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run(), name="lockstep client")
            self._task.add_done_callback(self._on_stopped)

    def _on_stopped(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if task.cancelled():
            self._fail(Unavailable("the client's task was cancelled"))
        elif error := task.exception():
            self._fail(error)
        elif self._is_needed():
            self._connect()

    async def _run(self) -> None:
        self._errors.clear()
        self._rejections.clear()
        if self._outage_since is None or time.monotonic() - self._failed_at > _FORGET_OUTAGE_AFTER_S:
            self._outage_since, self._backoff = time.monotonic(), Backoff()
        if self._members.tokens.can_renew:
            await asyncio.sleep(self._members.tokens.wait(self._timeouts.longest_pause))
        while self._is_needed():
            url = self._members.current
            pause = self._prepare_retry(url, await self._serve(url))
            if self._is_needed():
                await asyncio.sleep(pause)

    async def _serve(self, url: str) -> Ending:
        """Connects, and returns when the connection has ended."""
        connection = Connection(url, self._on_open, self._on_frame)
        self._connection, self._reported_members, self._is_greeted = connection, [], False
        self._lacks_token = False
        self._last_turn_at = 0.0
        try:
            if failure := await self._fetch_token():
                return Ending(failure, "same member")
            async with asyncio.timeout(self._silence_timeout()):
                await connection.connect(self._members.tls)
            self._wake_at(self._silence_deadline())
            return await connection.ended
        except (OSError, ValueError) as error:
            return Ending(error, "next member")
        except asyncio.CancelledError:
            self._on_cancel()
            raise
        finally:
            connection.end(Ending(ConnectionError("the client closed the connection"), "same member"))

    async def _fetch_token(self) -> Exception | None:
        """Sets the token of the next connection. Returns the error if the token function may succeed later."""
        try:
            async with asyncio.timeout(self._patient_timeout()):
                self._token = await self._members.tokens.get()
        except TimeoutError:
            return TimeoutError("the token function timed out")
        except Exception as error:
            if not self._has_connected and not isinstance(error, (OSError, ValueError)):
                raise
            return ConnectionError(f"the token function failed: {error!r}")
        return None

    def _on_cancel(self) -> None:
        """Writes the last frames of a connection whose task is cancelled, as at the end of asyncio.run()."""

    def _prepare_retry(self, url: str, ending: Ending) -> float:
        """Chooses the next member, and returns the seconds to wait. Raises the error if no retry can help."""
        error, then = ending.error, ending.then
        self._failed_at = time.monotonic()
        self._store_error(url, error)
        if then == "declined":
            self._check_response(url, error)
        self._check_tls()
        if then == "fail" or self._is_final(url, error):
            raise error
        if isinstance(error, TimeoutError) and self._patient_timeout() < self._timeouts.call:
            self._patience *= 1.5
        # A member that served the connection until it was lost probably serves the next one too.
        if then != "same member" and (then != "lost" or self._outage_since is not None):
            self._members.fail_over(url, error)
        if self._outage_since is None:
            self._outage_since = time.monotonic()
        shortest = min(max(self._outage() / 8, 0.005), 0.25, self._silence_timeout() / 2)
        # A member that responds earns the round another attempt, which may follow its advice.
        attempts = self._members.count() + isinstance(error, RequestFailed)
        limit = self._timeouts.longest_pause
        pause = self._backoff.next_pause(shortest, attempts, min(limit, self._longest_pause()))
        return max(ending.wait, pause, self._members.tokens.wait(limit))

    def _longest_pause(self) -> float:
        return math.inf

    def _check_response(self, url: str, error: Exception) -> None:
        """Raises an error if no retry can help after this HTTP response to the upgrade."""
        # A node of version 0.3 checks the credential, which the upgrade lacks, before it looks at the path.
        if isinstance(error, RequestFailed) and (error.status == 404 or error.code == "unauthenticated"):
            message = f"{url} does not serve /v1/session, which needs lockstep 0.4; upgrade the nodes first"
            self._errors[url] = request_failed(404, "unsupported", message)
            old = [each for each, cause in self._errors.items() if getattr(cause, "status", 0) == 404]
            if self._members.are_all(old):
                raise self._errors[url]
        elif not is_transient(error):
            raise error

    def _check_tls(self) -> None:
        """Raises an error if the client has never connected, and its TLS settings fit no member."""
        mismatched = [url for url, error in self._errors.items() if _is_tls_mismatch(error)]
        if not self._has_connected and self._members.are_all(mismatched):
            raise Unavailable(f"TLS failed; check the trusted CAs and the host names{self._describe_errors()}")

    def _is_final(self, url: str, error: Exception) -> bool:
        """Returns true if the channel should give up after an error from `url` that it would normally retry."""
        return is_wrong_cluster(error) and self._members.is_last_of_cluster(url)

    def _outage(self) -> float:
        return 0 if self._outage_since is None else time.monotonic() - self._outage_since

    def _store_error(self, url: str, error: Exception) -> None:
        self._errors[url] = error
        if isinstance(error, RequestFailed) and error.code != "unexpected_response":
            self._rejections[url] = error

    def _record_failure(self, url: str, error: Exception) -> None:
        self._store_error(url, error)
        if self._outage_since is None:
            self._outage_since = time.monotonic()

    def _end_outage(self) -> None:
        if self._outage_since is not None:
            self._outage_since, self._patience = None, 1.0
            self._backoff = Backoff()
            self._errors.clear()
            self._rejections.clear()

    def _describe_errors(self) -> str:
        """The errors that members have sent come first, because they say more than a failed connection."""
        others = [(url, error) for url, error in self._errors.items() if error is not self._rejections.get(url)]
        return "".join(f"; {url}: {str(error) or 'timed out'}" for url, error in [*self._rejections.items(), *others])

    def _timeout_reason(self) -> str:
        return f"no reply within {self._timeouts.call:g} s{self._describe_errors()}{self._members.timeout_advice()}"

    # The current connection.

    def _is_ready(self) -> bool:
        return self._is_greeted and self._connection is not None and self._connection.is_open

    def _write(self, data: bytes) -> None:
        if self._connection:
            self._connection.write(data)

    def _end(self, ending: Ending) -> None:
        if self._connection:
            self._connection.end(ending)

    def _write_hello(self, capabilities: int = 0, session: int = 0, secret: int = 0, expiry_ms: int = 0) -> None:
        cluster, token = self._members.cluster, self._token.text.encode()
        self._write(wire.hello(_CAPABILITIES | capabilities, session, secret, expiry_ms, cluster, token))

    def _on_frame(self, kind: int, flags: int, number: int, key: int, payload: bytes) -> None:
        if number != 0:
            self._on_result(kind, flags, number, key, payload)
        elif kind == Kind.HELLO_OK:
            self._check_hello_ok(wire.HelloOk.decode(payload))
        elif kind == Kind.MEMBERS:
            self._reported_members = payload.decode().split()
        elif kind == Kind.ERROR:
            self._on_connection_error(wire.Rejection.decode(payload, 0))
        elif kind == Kind.GOODBYE:
            self._end(Ending(ConnectionError("the node is stopping"), "next member"))
        else:
            raise ValueError(f"the kind is {kind}")

    def _check_hello_ok(self, node: wire.HelloOk) -> None:
        try:
            if not self._members.join(node.cluster_tag):
                raise request_failed(421, "wrong_cluster", "the node belongs to another cluster")
        except (ConnectionError, RequestFailed) as error:
            return self._end(Ending(error, "next member"))
        self._members.principal = node.principal
        # Only the leader grants a session. A member without a leader may have an outdated list.
        self._members.learn(self._reported_members, is_current=node.session != 0 and bool(self._reported_members))
        is_first, self._is_greeted = not self._is_greeted, True
        self._has_connected = True
        if is_first:
            self._members.tokens.on_accepted()
        self._on_hello_ok(node, is_first)

    def _on_connection_error(self, rejection: wire.Rejection) -> None:
        code, wait, error = rejection
        if code == Code.NOT_LEADER:
            self._members.learn(self._reported_members, is_current=bool(error.leader and self._reported_members))
        if code in (Code.TOKEN_EXPIRED, Code.UNAUTHENTICATED):
            self._end(self._reject_token(code, error))
        # The session has moved if the member has handled the hello of an abandoned connection late.
        elif code in (Code.NO_SESSION, Code.SESSION_MOVED, Code.RATE_LIMITED):
            self._end(Ending(error, "same member", wait))
        elif code in MEMBER_ERRORS or code == Code.WRONG_CLUSTER:
            self._end(Ending(error, "next member"))
        else:
            self._end(Ending(error, "fail"))

    def _reject_token(self, code: int, error: Exception) -> Ending:
        tokens, token = self._members.tokens, self._token
        # A member may also ask for a new token until it has learnt the signing key of a valid one.
        awaits_key = not self._is_greeted and code == Code.TOKEN_EXPIRED and remaining_life(token.text) > 0
        tokens.on_rejected(token, was_accepted=self._is_greeted, may_serve=awaits_key)
        if self._is_greeted:
            return Ending(error, "same member" if tokens.can_renew else "fail")
        if code == Code.UNAUTHENTICATED:
            return Ending(error, "fail" if token.is_latest else "same member")
        self._lacks_token = token.is_latest and not awaits_key
        return Ending(error, "fail" if self._lacks_token and not tokens.can_renew else "next member")

    # Time.

    def _patient_timeout(self) -> float:
        return self._timeouts.silence * self._patience

    def _silence_timeout(self) -> float:
        return self._patient_timeout()

    def _silence_deadline(self) -> float:
        if self._connection is None or self._connection.ended.done():
            return math.inf
        if self._is_greeted and not self._expects_input():
            return math.inf
        return self._connection.heard_at + self._silence_timeout()

    def _expect_input(self) -> None:
        """Starts the silence timeout unless it is running. Call this before _expects_input() becomes true."""
        if self._connection and not self._expects_input():
            self._connection.heard_at = time.monotonic()
            self._wake_at(self._connection.heard_at + self._silence_timeout())

    def _resend_in_turn(self, wait: float, resend: Callable[[], None], least: float = 0) -> None:
        """Calls `resend` later. Rejected frames take turns, because one wait makes room for only one of them."""
        now = time.monotonic()
        self._last_turn_at = max(self._last_turn_at, now) + wait
        asyncio.get_running_loop().call_later(max(self._last_turn_at - now, least), resend)

    def _wake_at(self, at: float) -> None:
        """Makes the timer fire no later than `at`."""
        if at < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer_at = at
            self._timer = asyncio.get_running_loop().call_later(at - time.monotonic(), self._on_timer)

    def _on_timer(self) -> None:
        self._timer, self._timer_at, now = None, math.inf, time.monotonic()
        if now >= self._silence_deadline():
            self._end(Ending(TimeoutError("the member sent nothing in time"), "next member"))
        deadline = self._on_time(now)
        self._wake_at(min(deadline, self._silence_deadline()))
