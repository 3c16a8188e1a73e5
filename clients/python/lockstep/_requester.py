# SPDX-License-Identifier: Apache-2.0
"""Sends requests and queries. A session or an idempotency key makes each request execute at most once.

The rules are in "Requests and retries" and "Idempotency keys" of docs/reference/native-protocol.md."""

import asyncio
import collections
import itertools
import math
import re
import time
from typing import Protocol

from . import _wire as wire
from ._backoff import jitter
from ._connection import Ending
from ._errors import OutcomeUnknown, Unavailable, copy_of, request_failed
from ._channel import MEMBER_ERRORS, Channel, Timeouts
from ._members import Members
from ._messages import Reply, decode_reply, refusal_of
from ._wire import Capability, Code, Kind

GOODBYE_TIMEOUT_S = 1.0
_CLOSE_POLL_INTERVAL_S = 0.01
_OVERLOAD_PAUSE_S = 0.01
_LONGEST_OVERLOAD_PAUSE_S = 2


class Waiter(Protocol):
    """The part of a future that a call needs. It is done early if its caller has stopped waiting."""

    def done(self) -> bool: ...
    def set_result(self, reply: Reply, /) -> None: ...
    def set_exception(self, error: BaseException, /) -> None: ...


class _IdempotencyKey:
    """The key of a request, and what decides whether the request may be sent again."""

    def __init__(self, text: str):
        if not re.fullmatch("[!-~]{1,255}", text):
            raise ValueError("an idempotency key must have 1 to 255 printable ASCII characters, without spaces")
        self.text, self.encoded = text, bytes([len(text)]) + text.encode()
        self.turn = 0  # The place of the latest attempt among all that were sent.
        self.restart_age()

    def restart_age(self) -> None:
        self._monotonic, self._wall = time.monotonic(), time.time()

    def age(self) -> float:
        """Uses two clocks. The monotonic clock stops during a suspend, and the wall clock can be set back."""
        return max(time.monotonic() - self._monotonic, time.time() - self._wall)


class Call:
    """A request or a query that has no result yet."""

    __slots__ = (
        "deadline",
        "flags",
        "is_request",
        "is_resent",
        "key",
        "needs_session",
        "number",
        "payload",
        "sent_to",
        "waiter",
    )

    def __init__(
        self, waiter: Waiter, payload: bytes, *, is_request: bool, stale: bool = False, key: str | None = None
    ):
        self.waiter, self.payload, self.is_request = waiter, payload, is_request
        self.key = None if key is None else _IdempotencyKey(key)
        self.needs_session = is_request and key is None
        self.flags = wire.STALE if stale else 0
        self.number = 0
        self.deadline = math.inf
        self.sent_to: wire.HelloOk | None = None  # The node that got the first attempt that may have run.
        self.is_resent = False

    def may_have_run(self) -> bool:
        return self.is_request and self.sent_to is not None

    def withdraw_attempt(self) -> None:
        """Notes that the latest attempt has not run."""
        if not self.is_resent:
            self.sent_to = None


class Requester(Channel):
    """Writes the calls of one iteration of the event loop together. Opens a session when a request needs one."""

    def __init__(self, members: Members, timeouts: Timeouts):
        super().__init__(members, timeouts)
        self.session = 0
        self._secret = 0
        self._node = wire.HelloOk()
        self._calls: dict[int, Call] = {}  # In the order of their numbers, which is that of their deadlines.
        self._next_number = 1
        self._turns = itertools.count(1)
        self._last_request_at = 0.0
        self._fastest_handshake = math.inf
        self._is_flush_scheduled = False
        self._is_closing = False
        self._leave_at = math.inf  # When to stop waiting for the response to goodbye.
        # These describe the current connection.
        self._unsent: collections.deque[Call] = collections.deque()
        self._unanswered = 0  # Includes the calls that have timed out, so that the client leaves a frozen member.
        self._hellos = 0  # The unanswered ones.
        self._hello_at = 0.0
        self._has_asked_for_session = False
        self._is_opening = False
        self._stale_queries: set[int] = set()  # The numbers of the unanswered ones.
        # Set once the member has turned a call away. The connection then stays only for those queries.
        self._reason_to_leave: wire.Rejection | None = None

    def send(self, call: Call) -> None:
        """Completes the call's waiter with a Reply or an error."""
        now = time.monotonic()
        if call.needs_session:
            if now - self._last_request_at >= self._node.session_expiry_ms / 2000:
                self._close_idle_session()
            self._last_request_at = now
        call.number, call.deadline = self._next_number, now + self._timeouts.call
        self._next_number += 1
        self._calls[call.number] = call
        self._unsent.append(call)
        if call.deadline < self._timer_at:
            self._wake_at(call.deadline)
        self._schedule_flush()

    def close(self) -> asyncio.Task[None] | None:
        """Ends the session once no caller is waiting. Returns the task that ends then, if there is a connection.
        Do not send further calls."""
        self._is_closing = True
        if self._calls:
            self._connect()
        if self._task:
            self._wake_at(time.monotonic())
        return self._task

    # Sending.

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        """Writes the unsent calls in order, up to a request that must wait for the session or for earlier replies."""
        self._is_flush_scheduled = False
        if not self._is_ready():
            if self._calls:
                self._connect()
            return
        if self._reason_to_leave:
            return
        frames, oldest = [], 0
        window = min(max(self._node.reply_window, 1), 1 << 16)
        while self._unsent:
            call = self._unsent[0]
            if call.number not in self._calls or call.waiter.done():
                self._calls.pop(call.number, None)
            elif (
                len(call.payload) + (len(call.key.encoded) if call.key else 0) > 2 * self._node.max_payload_bytes + 4096
            ):
                self._give_up(call, request_failed(413, "too_large", "the message exceeds the node's payload limit"))
            elif call.key:
                if obstacle := self._obstacle_to_key(call, call.key):
                    self._give_up(call, obstacle)
                else:
                    frames.append(self._encode(call, Kind.REQUEST, 0))
            elif call.is_request:
                if oldest not in self._calls:
                    oldest = next(each.number for each in self._calls.values() if each.needs_session)
                if not self._has_asked_for_session or self._is_opening or call.number - oldest >= window:
                    break
                frames.append(self._encode(call, Kind.REQUEST, call.number - oldest))
            else:
                frames.append(self._encode(call, Kind.QUERY, 0))
            self._unsent.popleft()
        if frames:
            self._expect_input()
            self._unanswered += len(frames)
            self._write(b"".join(frames))
        if self._unsent and not self._has_asked_for_session:
            self._send_hello(asks_for_session=True)

    def _obstacle_to_key(self, call: Call, key: _IdempotencyKey) -> Exception | None:
        """Returns the reason why a request with a key must not be sent, if there is one."""
        if not self._node.capabilities & Capability.IDEMPOTENCY_KEYS:
            message = "an idempotency key needs a node later than lockstep 0.4; upgrade the nodes first"
            return request_failed(501, "unsupported", message)
        # The second half of the window allows for network delay, and for clock differences between leaders.
        if call.may_have_run() and key.age() >= self._node.idempotency_window_ms / 2000:
            return Unavailable("a retry could arrive after the idempotency window and execute twice")
        return None

    def _encode(self, call: Call, kind: int, ack_distance: int) -> bytes:
        if call.flags & wire.STALE:
            self._stale_queries.add(call.number)
        # A halted member grants no session. It cannot execute the request, but its error gives the reason.
        if self.session != 0 or not call.needs_session:
            call.is_resent = call.sent_to is not None
            call.sent_to = call.sent_to or self._node
        if key := call.key:
            key.turn = next(self._turns)
            if not call.is_resent:
                key.restart_age()
            return wire.frame(kind, call.number, key.encoded + call.payload, wire.IDEMPOTENCY_KEY)
        return wire.frame(kind, call.number, call.payload, call.flags, ack_distance)

    def _resend_later(self, call: Call, wait: float, least: float = 0) -> None:
        connection = self._connection

        def resend() -> None:
            if self._connection is connection:  # A new connection resends every call.
                self._unsent.appendleft(call)
                self._schedule_flush()

        self._resend_in_turn(wait, resend, least)

    # Results.

    def _on_result(self, kind: int, flags: int, number: int, key: int, payload: bytes) -> None:
        self._unanswered -= 1
        self._stale_queries.discard(number)
        if call := self._calls.get(number):
            self._on_answer(call, kind, flags, key, payload)
        if self._reason_to_leave and not self._stale_queries:
            self._on_connection_error(self._reason_to_leave)

    def _on_answer(self, call: Call, kind: int, flags: int, key: int, payload: bytes) -> None:
        if kind == Kind.REPLY:
            reply = decode_reply(payload)
            if key and call.is_request:
                reply.seq = key
            if not self._reason_to_leave:
                self._end_outage()
            self._complete(call, refusal_of(reply) if flags & wire.REFUSED else reply)
        elif kind == Kind.ERROR:
            self._on_rejection(call, wire.Rejection.decode(payload, key))
        else:
            raise ValueError(f"a call got a frame of the kind {kind}")

    def _on_rejection(self, call: Call, rejection: wire.Rejection) -> None:
        code, wait, error = rejection
        if call.key and code in (Code.NOT_LEADER, Code.HALTED):
            # A member that is not the leader reads no later frame.
            for each in self._calls.values() if code == Code.NOT_LEADER else [call]:
                if each.key and each.key.turn >= call.key.turn:
                    each.withdraw_attempt()
        if code in (Code.NO_SESSION, Code.NOT_LEADER):
            return self._on_connection_error(rejection)
        if code in MEMBER_ERRORS and code != Code.OVERLOAD:
            self._record_failure(self._members.current, error)
            self._reason_to_leave = rejection
            return None
        if code == Code.OVERLOAD or (call.key and code == Code.KEYS_FULL):
            call.withdraw_attempt()
            self._record_failure(self._members.current, error)
            age = time.monotonic() - call.deadline + self._timeouts.call
            return self._resend_later(call, _OVERLOAD_PAUSE_S, jitter(min(age / 8, _LONGEST_OVERLOAD_PAUSE_S)))
        self._end_outage()
        # The rate limit says nothing about earlier attempts, which another process may have made with the same key.
        if code == Code.RATE_LIMITED and call.is_request and (call.is_resent or call.key):
            return self._resend_later(call, wait)
        if code == Code.RATE_LIMITED:
            limited = request_failed(429, "rate_limited", error.message, retry_after_ms=round(wait * 1000))
            return self._complete(call, limited)
        if not call.is_request or code == Code.TRAPPED or error.executed == "yes":
            return self._complete(call, error)
        # The next release may reject a message that the previous one has executed.
        first = call.sent_to or self._node
        spans_upgrade = (first.release, first.schema_id) != (self._node.release, self._node.schema_id)
        if code == Code.PENDING or error.executed != "no" or spans_upgrade or (call.key and call.is_resent):
            return self._give_up(call, error)
        self._complete(call, error)

    def _give_up(self, call: Call, error: BaseException) -> None:
        """Fails a call for a reason that says nothing about its earlier attempts."""
        if not call.may_have_run():
            return self._complete(call, copy_of(error))
        path = call.payload.partition(b"\n")[0].decode()
        unknown = OutcomeUnknown(f"{path}: {error}", call.key.text if call.key else None)
        unknown.seq, unknown.__cause__ = getattr(error, "seq", None), error
        self._complete(call, unknown)

    def _complete(self, call: Call, result: Reply | BaseException) -> None:
        del self._calls[call.number]
        if self._unsent:
            self._schedule_flush()
        if call.waiter.done():
            return
        if isinstance(result, Reply):
            call.waiter.set_result(result)
        else:
            call.waiter.set_exception(result)

    def _fail(self, error: BaseException) -> None:
        self.session = 0
        self._unsent.clear()
        for call in list(self._calls.values()):
            self._give_up(call, error)

    # The session.

    def _has_requests(self) -> bool:
        return any(call.needs_session for call in self._calls.values())

    def _needs_heartbeats(self) -> bool:
        return self.session != 0 and self._node.capabilities & Capability.HEARTBEATS != 0

    def _is_needed(self) -> bool:
        return bool(self._calls) or self._needs_heartbeats()

    def _on_open(self) -> None:
        self._unsent = collections.deque(self._calls.values())
        self._unanswered = self._hellos = 0
        self._has_asked_for_session = self._is_opening = False
        self._stale_queries.clear()
        self._reason_to_leave = None
        # Any member answers a hello without a session. It can then serve stale queries, and the client learns the
        # cluster's tag before a redirect.
        needs_session = self._has_requests() or self._needs_heartbeats()
        self._send_hello(asks_for_session=needs_session and self._members.cluster != 0)

    def _send_hello(self, asks_for_session: bool) -> None:
        self._expect_input()
        self._hellos += 1
        self._hello_at = time.monotonic()
        self._is_opening = asks_for_session and not self._has_asked_for_session
        self._has_asked_for_session = asks_for_session
        capabilities = Capability.SESSIONS if asks_for_session else 0
        expiry_ms = 0
        if self._timeouts.session is not None:
            capabilities |= Capability.HEARTBEATS
            expiry_ms = math.ceil(min(self._timeouts.session * 1000, 2**32 - 1))
        session = self.session if asks_for_session else 0
        self._write_hello(capabilities, session, self._secret if session else 0, expiry_ms)

    def _on_hello_ok(self, node: wire.HelloOk, is_first: bool) -> None:
        self._hellos -= 1
        if not is_first and not self._is_opening:  # This answers a heartbeat.
            return self._end_outage()
        self._fastest_handshake = min(self._fastest_handshake, time.monotonic() - self._hello_at)
        if self._leave_at == math.inf:
            self._node = node
            if self._is_opening:
                self._take_session(node)
        self._is_opening = False
        self._wake_at(self._heartbeat_deadline())
        # Wait for the frames that have arrived with this one. A request must not follow an error that ends the session.
        self._schedule_flush()

    def _take_session(self, node: wire.HelloOk) -> None:
        if node.session == 0 and self.session != 0:
            return self._end(Ending(ConnectionError("the member has halted, and resumes no session"), "next member"))
        self.session, self._secret = node.session, node.secret

    def _on_connection_error(self, rejection: wire.Rejection) -> None:
        super()._on_connection_error(rejection)
        if rejection.code == Code.NO_SESSION:
            self.session = 0
            for call in [each for each in self._calls.values() if each.needs_session and each.may_have_run()]:
                self._give_up(call, Unavailable("the session ended before the reply arrived"))

    def _say_goodbye(self) -> bool:
        """Forgets the session. Returns true if the node has been told."""
        can_tell = self._has_asked_for_session and self._connection is not None and self._connection.is_open
        if can_tell:
            self._write(wire.frame(Kind.GOODBYE))
        self.session, self._has_asked_for_session = 0, False
        return can_tell

    def _close_idle_session(self) -> None:
        """Ends a session that could expire during the next request, which would leave the outcome unknown."""
        if self.session != 0 and not self._needs_heartbeats() and not self._has_requests():
            self._say_goodbye()
            self._end(Ending(ConnectionError("the client closed an idle session"), "same member"))

    def _on_cancel(self) -> None:
        self._say_goodbye()

    # Time.

    def _expects_input(self) -> bool:
        return self._unanswered > 0 or self._hellos > 0

    def _heartbeat_interval(self) -> float:
        return self._node.session_expiry_ms / 3000

    def _longest_pause(self) -> float:
        """A cluster that returns waits one session timeout for this client."""
        return self._heartbeat_interval() if self.session != 0 else math.inf

    def _heartbeat_deadline(self) -> float:
        if not self._needs_heartbeats() or not self._is_ready():
            return math.inf
        return self._hello_at + self._heartbeat_interval()

    def _silence_timeout(self) -> float:
        timeout = super()._silence_timeout()
        if self._needs_heartbeats() and not self._is_ready():
            # A new leader waits one session timeout for this client, which must not spend it on a frozen member.
            return min(timeout, max(self._heartbeat_interval(), 2 * self._fastest_handshake))
        return timeout

    def _on_time(self, now: float) -> float:
        late = list(itertools.takewhile(lambda call: call.deadline <= now, self._calls.values()))
        if late:
            error = Unavailable(self._timeout_reason())
            for call in late:
                self._give_up(call, error)
            self._unsent = collections.deque(call for call in self._unsent if call.number in self._calls)
        if now >= self._heartbeat_deadline():
            self._send_heartbeat()
        closing_deadline = self._continue_closing(now) if self._is_closing else math.inf
        oldest = next(iter(self._calls.values()), None)
        return min(oldest.deadline if oldest else math.inf, self._heartbeat_deadline(), closing_deadline)

    def _send_heartbeat(self) -> None:
        assert self._connection
        if self._hellos > 0 and self._connection.heard_at <= self._hello_at:
            self._end(Ending(TimeoutError("the member did not answer a heartbeat"), "next member"))
        else:
            self._send_hello(asks_for_session=True)

    def _continue_closing(self, now: float) -> float:
        """Returns the time of the next step. The node closes the connection once the session has ended."""
        if not all(call.waiter.done() for call in self._calls.values()):
            return now + _CLOSE_POLL_INTERVAL_S
        self._calls.clear()
        if self._say_goodbye():
            self._leave_at = now + GOODBYE_TIMEOUT_S
        if now < self._leave_at < math.inf:
            return self._leave_at
        if self._task:
            self._task.cancel()
        return math.inf
