# SPDX-License-Identifier: Apache-2.0
"""The exceptions of this package."""

import copy
import json
from typing import Any


class Error(Exception):
    """The base class. `executed` tells whether the request took effect: "no", "yes" or "unknown".
    `seq` is the request's sequence number, if the node reported one."""

    executed = "no"
    seq: int | None = None


class Unavailable(Error):
    """No member served the call in time. The call changed nothing."""


class OutcomeUnknown(Error):
    """The request may or may not have executed.

    `idempotency_key` is the key that the caller gave the request, or None. Repeating the request with its key is safe
    within the cluster's idempotency window, counted from the first call."""

    executed = "unknown"

    def __init__(self, reason: str, idempotency_key: str | None = None):
        super().__init__(reason, idempotency_key)
        self.idempotency_key = idempotency_key

    def __str__(self) -> str:
        return f"outcome unknown: the request may or may not have executed: {self.args[0]}"


class RequestFailed(Error):
    """The server responded with an error.

    `code` is a stable name, such as "invalid_field". `field` is the path of an invalid field, and `trap` tells how a
    handler failed. If the code is "refused", `refusal` is the actor's error: a dict with "type" and "body".
    If it is "rate_limited", `retry_after` is the time to wait in seconds. `status` is the HTTP status of the error."""

    code: str
    message: str
    field: str | None
    trap: str | None
    leader: str | None
    refusal: dict[str, Any] | None
    retry_after: float | None

    def __init__(self, status: int, body: bytes | str):
        super().__init__(status, body)
        try:
            error = json.loads(body)["error"]
            self.code, self.message, self.executed = error["code"], error["message"], error["executed"]
        except (ValueError, KeyError, TypeError):  # Not a lockstep error body, so probably from a proxy.
            error = {}
            self.code, self.message = "unexpected_response", f"HTTP status {status} without a lockstep error body"
            self.executed = "no" if 400 <= status < 500 else "unknown"
        self.status = status
        self.field, self.trap, self.leader = error.get("field"), error.get("trap"), error.get("leader")
        self.refusal = error.get("refusal")
        self.retry_after = error["retry_after_ms"] / 1000 if "retry_after_ms" in error else None

    def __str__(self) -> str:
        return f"{self.code}: {self.message}" + ("" if self.seq is None else f" (seq {self.seq})")


def request_failed(status: int, code: str, message: str, **details: object) -> RequestFailed:
    """Returns an error for which the node has sent no JSON. `details` are further members of the JSON error."""
    return RequestFailed(status, json.dumps({"error": {"code": code, "message": message, "executed": "no"} | details}))


def copy_of(error: BaseException) -> BaseException:
    """Returns an error for one of several callers, so that their tracebacks stay separate."""
    return copy.copy(error) if isinstance(error, Error) else error


def is_wrong_cluster(error: BaseException) -> bool:
    return isinstance(error, RequestFailed) and error.code == "wrong_cluster"
