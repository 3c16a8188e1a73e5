# SPDX-License-Identifier: Apache-2.0
"""The client history: operations in completion order, kept in memory and written to a JSON Lines file."""

import dataclasses
import json
import threading
from typing import Any, Optional

# Outcomes. A rejected operation never takes effect. An unknown operation takes effect at most once, at any later time.
ok, rejected, unknown = "ok", "rejected", "unknown"


@dataclasses.dataclass(frozen=True)
class Operation:
    client: str
    kind: str
    key: Any
    value: Any  # The argument.
    invoked_ns: int  # CLOCK_MONOTONIC, which is comparable across processes.
    completed_ns: Optional[int]  # None if no reply arrived.
    outcome: str
    result: Any = None
    to: Any = None  # The destination account of a transfer.


class History:
    def __init__(self, path):
        self.file = open(path, "w")
        self.lock = threading.Lock()
        self.operations = []

    def add(self, operation):
        with self.lock:
            self.operations.append(operation)
            self.file.write(json.dumps(vars(operation)) + "\n")

    def summary(self):
        outcomes = [operation.outcome for operation in tuple(self.operations)]
        return ", ".join(f"{outcomes.count(outcome)} {outcome}" for outcome in (ok, unknown, rejected))

    def acknowledged(self, from_ns, until_ns=None):
        """Returns the successful operations that were invoked after `from_ns` and completed before `until_ns`."""
        found = []
        for operation in reversed(tuple(self.operations)):
            if operation.completed_ns is not None and operation.completed_ns < from_ns:
                break  # The list is in completion order, apart from races between client threads.
            if (
                operation.outcome == ok
                and operation.invoked_ns >= from_ns
                and (until_ns is None or operation.completed_ns <= until_ns)
            ):
                found.append(operation)
        return found

    def close(self):
        self.file.close()
