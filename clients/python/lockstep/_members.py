# SPDX-License-Identifier: Apache-2.0
"""Tracks the members of a cluster, and decides which one to try next."""

import re
import ssl
from collections.abc import Collection, Iterable
from urllib.parse import urlsplit

from ._errors import RequestFailed, is_wrong_cluster
from ._tokens import Tokens, TokenSource

_MAX_URLS = 256


def is_transient(error: BaseException) -> bool:
    """Returns true if waiting or trying another member can help after a network error or an HTTP response."""
    return not isinstance(error, RequestFailed) or error.status in (429, 502, 503, 504)


def _check_address(url: str) -> None:
    parts = urlsplit(url)
    try:
        is_valid = parts.hostname and parts.port != 0
    except ValueError:  # The port is not a number, or is too large.
        is_valid = False
    if not is_valid:
        raise ValueError(f"invalid URL {url!r}; use a host and a port, such as http://127.0.0.1:8080")


class Members:
    """The known cluster members and the credentials for them. All connections of a client share it.
    Only the thread of the client's event loop changes it.

    `current` is the URL of the member to try next. `cluster` is the tag of the cluster that the client first reached,
    or 0."""

    def __init__(
        self,
        urls: str | Iterable[str],
        token: TokenSource,
        tls: ssl.SSLContext | None,
        discover: bool,
        allow_plaintext_token: bool,
    ):
        self._seeds = [url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)]
        schemes = {url.partition("://")[0] for url in self._seeds}
        if schemes not in ({"http"}, {"https"}):
            raise ValueError(f"invalid URLs {urls!r}; all must start with http://, or all with https://")
        for url in self._seeds:
            _check_address(url)
        if tls and schemes == {"http"}:
            raise ValueError("the tls argument requires URLs that start with https://")
        self.tls = (tls or ssl.create_default_context()) if schemes == {"https"} else None
        self._requires_loopback = token and not self.tls and not allow_plaintext_token
        if not all(map(self._is_safe, self._seeds)):
            raise ValueError("the token would cross the network in plaintext; use https:// or allow_plaintext_token")
        self._discover = discover
        self._urls = self._seeds
        self._foreign: set[str] = set()  # The URLs at which another cluster has responded since the own one did.
        self.tokens = Tokens(token)
        self.principal: int | None = None
        self.cluster = 0
        self.current = self._seeds[0]

    def count(self) -> int:
        return len(self._urls)

    def join(self, cluster: int) -> bool:
        """Adopts the tag of a member that has responded. Returns false if the client has another cluster already."""
        if cluster == 0:
            raise ConnectionError("the node has not joined a cluster yet")
        self.cluster = self.cluster or cluster
        return self.cluster == cluster

    def learn(self, members: Collection[str], is_current: bool) -> None:
        """Adds the URLs that a member of the own cluster has reported. If the list is current, removes the other
        discovered URLs."""
        self._foreign.clear()
        kept = [url for url in self._urls if url in self._seeds or url in members or not is_current]
        new = [url for url in members if url not in kept and self._may_use(url)]
        self._urls = kept + new[: max(_MAX_URLS - len(kept), 0)]

    def are_all(self, urls: Collection[str]) -> bool:
        """Returns true if `urls` has every known URL."""
        return all(url in urls for url in self._urls)

    def is_last_of_cluster(self, url: str) -> bool:
        """Returns true if another cluster has responded at every other known URL."""
        return all(each == url or each in self._foreign for each in self._urls)

    def timeout_advice(self) -> str:
        """Returns the end of a timeout's message, which names the URLs of other clusters."""
        urls = ", ".join(sorted(self._foreign))
        return f"; another cluster responds at {urls}; create a new client if the cluster was restored" if urls else ""

    def fail_over(self, url: str, error: BaseException) -> None:
        """Switches from `url` to the leader named in `error`, or else to the least recently tried member."""
        if is_wrong_cluster(error):
            self._foreign.add(url)
        if url != self.current:  # Another connection has already switched to a different member.
            return
        self._urls = sorted(self._urls, key=lambda each: each == url)
        leader = getattr(error, "leader", None)
        self.current = leader if leader and leader != url and self._may_use(leader) else self._urls[0]

    def _may_use(self, url: str) -> bool:
        return url in self._seeds or (self._discover and self._is_safe(url))

    def _is_safe(self, url: str) -> bool:
        """Returns false if using `url` would switch between http and https, or send the token in plaintext."""
        is_loopback = re.fullmatch(r"127(\.\d+){3}|::1|localhost", urlsplit(url).hostname or "") is not None
        return url.startswith("https://" if self.tls else "http://") and (is_loopback or not self._requires_loopback)
