# SPDX-License-Identifier: Apache-2.0
"""What clients asked and were told, in the order in which they were told: kept, and written to a file as it comes."""

import dataclasses
import json
import threading
import time
from typing import Any, Optional

# Outcomes. What is unknown may have taken effect, may yet, or never will; what was refused has not and will not.
ok, refused, unknown = "ok", "rejected", "unknown"


@dataclasses.dataclass(frozen=True)
class Operation:
    client: str
    kind: str
    key: Any
    value: Any  # what it was asked with
    invoked_ns: int  # of the monotonic clock, which all processes of a machine share
    completed_ns: Optional[int]  # None: nothing was heard
    outcome: str
    result: Any = None
    to: Any = None  # of a transfer


class History:
    def __init__(self, path):
        self.file = open(path, "w")
        self.lock = threading.Lock()
        self.operations = []

    def add(self, operation):
        with self.lock:
            self.operations.append(operation)
            json.dump(dataclasses.asdict(operation), self.file)
            self.file.write("\n")

    def count(self, outcome):
        return sum(operation.outcome == outcome for operation in tuple(self.operations))

    def acknowledged(self, from_ns, until_ns=None):
        """What was begun after `from_ns` and acknowledged (before `until_ns`)."""
        found = []
        for operation in reversed(tuple(self.operations)):
            if operation.completed_ns is not None and operation.completed_ns < from_ns:
                break  # what is told later was added later, but for what threads did in the same moment
            if (operation.outcome == ok and operation.invoked_ns >= from_ns
                    and (until_ns is None or operation.completed_ns <= until_ns)):
                found.append(operation)
        return found

    def await_acknowledged(self, from_ns, seconds):
        """When the first that was begun after `from_ns` was acknowledged; None: none was in `seconds`."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            found = self.acknowledged(from_ns)
            if found:
                return min(operation.completed_ns for operation in found)
            time.sleep(0.01)
        return None

    def close(self):
        self.file.close()
