# SPDX-License-Identifier: Apache-2.0
"""HTTP client for lockstep applications. See docs/guides/clients.md.

    with lockstep.Client("http://127.0.0.1:8080") as client:
        reply = client.request("bank.Branch", 3, "bank.Deposit", {"account": 3, "amount": 50})
        for item in client.subscribe("bank.Branch", 3, "postings", start="oldest"):
            print(item.kind, item.position, item.body)

`python3 -m lockstep.generate` writes classes for typed calls.
"""

from ._client import Client, Reply
from ._errors import Error, OutcomeUnknown, RequestFailed, Unavailable
from ._subscription import StreamItem, Subscription
from ._typed import Actor, Message, Refused, StreamEvent, StreamNotice, TypedReply, TypedSubscription, UnknownMessage

__all__ = [
    "Actor",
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
    "Unavailable",
    "UnknownMessage",
]
