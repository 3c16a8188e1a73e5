# SPDX-License-Identifier: Apache-2.0
"""HTTP client for lockstep applications. See docs/guides/clients.md.

    with lockstep.Client("http://127.0.0.1:8080") as client:
        reply = client.request("bank.Branch", 3, "bank.Deposit", {"account": 3, "amount": 50})
        for item in client.subscribe("bank.Branch", 3, "postings", start="oldest"):
            print(item.kind, item.position, item.body)
"""

from ._client import Client, Reply
from ._errors import Error, OutcomeUnknown, RequestFailed, Unavailable
from ._subscription import StreamItem, Subscription

__all__ = ["Client", "Error", "OutcomeUnknown", "Reply", "RequestFailed", "StreamItem", "Subscription", "Unavailable"]
