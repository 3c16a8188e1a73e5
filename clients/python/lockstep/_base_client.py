# SPDX-License-Identifier: Apache-2.0
"""The options and the state that Client and AsyncClient have in common."""

import ssl
from collections.abc import Iterable

from ._channel import Timeouts
from ._members import Members
from ._requester import Requester
from ._subscriber import Subscriber
from ._tokens import TokenSource


class BaseClient:
    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        token: TokenSource = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        silence_timeout: float = 5,
        session_timeout: float | None = None,
        discover: bool = True,
        allow_plaintext_token: bool = False,
    ):
        """Creates a client, which connects on first use. It stays with the cluster that it first reaches, so create a
        new client after a restore. Times are in seconds.

        urls             The URL of the --http port of one or more members, as a list or separated by commas.
        token            A bearer token, or a function that returns the current token. The client keeps the result
                         until a member rejects it or it is about to expire. A plain function runs on any thread.
                         An `async` function runs on the client's event loop.
                         Sending a token to a non-loopback address requires https:// or allow_plaintext_token.
        tls              An SSLContext with a private CA or a client certificate, for https:// URLs.
        timeout          The time limit of a call, including retries.
        silence_timeout  The client tries another member after this long without data. Must exceed the 2 s between
                         the heartbeats of a subscription.
        session_timeout  Keep the session open with heartbeats, from the first request until close(). The cluster ends
                         the session once it has not heard from the client for this long, and at least for 0.3 s.
        discover         Also use the URLs of other members, which the cluster reports. Turn this off behind a proxy."""
        if session_timeout is not None and not session_timeout > 0:
            raise ValueError("session_timeout must be positive, or None")
        self._members = Members(urls, token, tls, discover, allow_plaintext_token)
        self._timeouts = Timeouts(timeout, silence_timeout, session_timeout)
        self._create_channels()

    @property
    def session(self) -> int:
        """The ID of the session, as a handler gets it from cx.session(). It is 0 before the first request, and after
        the client has learnt that the session has ended. The next request then opens another session."""
        return self._requester.session

    @property
    def principal(self) -> int | None:
        """The number that a handler gets from cx.principal(), or None until the client has connected."""
        return self._members.principal

    def _create_channels(self) -> None:
        self._members.tokens.change_loop()
        self._requester = Requester(self._members, self._timeouts)
        self._subscriber = Subscriber(self._members, self._timeouts)

    def _detach_requester(self) -> Requester:
        """Returns the requester to close. Later calls use a new one."""
        requester, self._requester = self._requester, Requester(self._members, self._timeouts)
        return requester
