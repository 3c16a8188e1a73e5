# SPDX-License-Identifier: Apache-2.0
"""Client for lockstep applications. See docs/guides/clients.md.

    with lockstep.Client("http://127.0.0.1:8080") as client:
        reply = client.request("bank.Branch", 3, "bank.Deposit", {"account": 3, "amount": 50})
        for item in client.subscribe("bank.Branch", 3, "postings", start="oldest"):
            print(item.kind, item.position, item.body)

AsyncClient has the same calls for asyncio. `python3 -m lockstep.generate` writes classes for typed calls.
"""

from ._async_client import AsyncClient, AsyncSubscription, AsyncWatch
from ._client import Client, Subscription, Watch
from ._errors import Error, OutcomeUnknown, RequestFailed, Unavailable
from ._messages import Reply, StreamItem
from ._typed import (
    Actor,
    AsyncActor,
    AsyncTypedSubscription,
    AsyncTypedWatch,
    Message,
    Refused,
    StreamEvent,
    StreamNotice,
    TypedReply,
    TypedSubscription,
    TypedWatch,
    UnknownMessage,
)

__all__ = [
    "Actor",
    "AsyncActor",
    "AsyncClient",
    "AsyncSubscription",
    "AsyncTypedSubscription",
    "AsyncTypedWatch",
    "AsyncWatch",
    "Client",
    "Error",
    "Message",
    "OutcomeUnknown",
    "Refused",
    "Reply",
    "RequestFailed",
    "StreamEvent",
    "StreamItem",
    "StreamNotice",
    "Subscription",
    "TypedReply",
    "TypedSubscription",
    "TypedWatch",
    "Unavailable",
    "UnknownMessage",
    "Watch",
]
