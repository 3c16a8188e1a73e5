# SPDX-License-Identifier: Apache-2.0
"""A linearizability checker: the search of Wing and Gong (1993) with the memoisation of Lowe (2017).

A history is linearizable if each operation can be assigned an instant between its call and its reply, such that executing
the operations in that order yields the observed replies. An operation with an unknown outcome may take effect at any time
after its call, or never. Keys are independent objects and are checked separately."""

import collections

from rounds.history import ok, rejected, unknown

max_configurations = 2_000_000


class Violation(Exception):
    pass


class Undecided(Exception):
    """The search exceeded max_configurations. The history may or may not be linearizable."""


def check(operations, model):
    """Returns the number of keys checked, or raises Violation or Undecided. Ignores rejected operations.
    `model(state, operation)` returns (whether the reply is valid, the next state). The initial state is None."""
    by_key = collections.defaultdict(list)
    for operation in operations:
        if operation.outcome != rejected:
            by_key[operation.key].append(operation)
    for key, key_operations in by_key.items():
        _check_object(key, key_operations, model)
    return len(by_key)


class _Search:
    def __init__(self, operations, model):
        self.model = model
        by_call = sorted(operations, key=lambda operation: operation.invoked_ns)
        self.known = [operation for operation in by_call if operation.outcome == ok]
        self.pending = [operation for operation in by_call if operation.outcome == unknown]

    def candidates(self, done, ahead, used):
        """Returns the indexes into `known` and `pending` of the operations that may be linearized next. Of identical
        pending operations, only the first is returned.

        Already linearized are known[:done], the `known` indexes in `ahead` and the `pending` indexes in `used`."""
        earliest_reply = None
        found = []
        for at in range(done, len(self.known)):
            operation = self.known[at]
            if earliest_reply is not None and operation.invoked_ns > earliest_reply:
                break
            if at in ahead:
                continue
            found.append(at)
            if earliest_reply is None or operation.completed_ns < earliest_reply:
                earliest_reply = operation.completed_ns
        found = [at for at in found if self.known[at].invoked_ns <= earliest_reply]
        found.sort(key=lambda at: self.known[at].completed_ns)
        optional, seen = [], set()
        for at, operation in enumerate(self.pending):
            signature = (operation.kind, operation.value)
            if at in used or signature in seen:
                continue
            if operation.invoked_ns > earliest_reply:
                break
            seen.add(signature)
            optional.append(at)
        return found, optional

    def after_known(self, at, done, ahead):
        ahead = ahead | {at}
        while done in ahead:
            ahead = ahead - {done}
            done += 1
        return done, ahead

    def steps(self, configuration):
        done, ahead, used, state = configuration
        found, optional = self.candidates(done, ahead, used)
        for at in found:
            valid, after = self.model(state, self.known[at])
            if valid:
                yield (*self.after_known(at, done, ahead), used, after)
        for at in optional:
            _, after = self.model(state, self.pending[at])
            if after != state:  # A no-op is equivalent to never taking effect.
                yield (done, ahead, used | {at}, after)


def _check_object(key, operations, model):
    search = _Search(operations, model)
    start = (0, frozenset(), frozenset(), None)
    seen, path, furthest = {start}, [search.steps(start)], start
    if not search.known:
        return
    while path:
        configuration = next(path[-1], None)
        if configuration is None:
            path.pop()
            continue
        if configuration in seen:
            continue
        if configuration[0] == len(search.known):
            return
        seen.add(configuration)
        if len(seen) > max_configurations:
            raise Undecided(f"key {key}: search abandoned after {max_configurations} configurations")
        if configuration[0] > furthest[0]:
            furthest = configuration
        path.append(search.steps(configuration))
    raise Violation(_explain(key, search, furthest))


def _explain(key, search, furthest):
    done, ahead, used, state = furthest
    lines = [
        f"the history of key {key} is not linearizable: after {done} completed operations, in state {state}, "
        "none of these is valid:"
    ]
    found, optional = search.candidates(done, ahead, used)
    lines += [f"  {search.known[at]}" for at in found]
    lines += [f"  (outcome unknown) {search.pending[at]}" for at in optional]
    lines.append("preceding operations:")
    lines += [f"  {operation}" for operation in search.known[max(0, done - 5) : done]]
    return "\n".join(lines)


def register(state, operation):
    """Models an integer key with "set", "get" and "incr"."""
    if operation.kind == "set":
        return True, operation.value
    if operation.kind == "get":
        return operation.outcome == unknown or operation.result == state, state
    if operation.kind == "incr":
        after = (state or 0) + 1
        return operation.outcome == unknown or operation.result == after, after
    raise ValueError(operation.kind)


def account(state, operation):
    """Models a bank account. "balance", "deposit" and "withdraw" return the resulting balance. "debit" and "credit" are
    the halves of a transfer and return no balance. The result "rejected" means insufficient funds."""
    balance = state or 0
    amount, result, replied = operation.value, operation.result, operation.outcome == ok
    if operation.kind == "balance":
        return not replied or result == balance, state
    if operation.kind in ("deposit", "credit"):
        after = balance + amount
        return not replied or operation.kind == "credit" or result == after, after
    if operation.kind in ("withdraw", "debit"):
        if balance < amount:
            return not replied or result == "rejected", state
        after = balance - amount
        return not replied or (result != "rejected" and (operation.kind == "debit" or result == after)), after
    raise ValueError(operation.kind)
