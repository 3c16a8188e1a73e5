# SPDX-License-Identifier: Apache-2.0
"""Tests the linearizability checker on valid and invalid histories."""

import random

import pytest

from rounds import linearizable
from rounds.history import Operation, ok, rejected, unknown
from rounds.linearizable import Undecided, Violation, account, check, register


def op(kind, invoked, completed, value=None, result=None, outcome=ok, key="k"):
    return Operation("c", kind, key, value, invoked, completed, outcome, result)


def lost(kind, invoked, value=None):
    return op(kind, invoked, None, value, outcome=unknown)


def accepts(*operations, model=register):
    check(operations, model)


def rejects(*operations, model=register):
    with pytest.raises(Violation):
        check(operations, model)


def test_acknowledged_write_is_visible():
    accepts(op("set", 0, 1, 7), op("get", 2, 3, result=7))
    rejects(op("set", 0, 1, 7), op("get", 2, 3, result=None))


def test_stale_read_is_rejected():
    rejects(op("set", 0, 1, 7), op("set", 2, 3, 8), op("get", 4, 5, result=7))
    accepts(op("set", 0, 1, 7), op("set", 2, 5, 8), op("get", 4, 6, result=7))


def test_reads_are_monotonic():
    rejects(op("set", 0, 1, 7), op("set", 2, 9, 8), op("get", 3, 4, result=8), op("get", 5, 6, result=7))


def test_read_of_unwritten_value_is_rejected():
    rejects(op("set", 0, 1, 7), op("get", 2, 3, result=9))


def test_read_of_future_write_is_rejected():
    rejects(op("get", 0, 1, result=7), op("set", 2, 3, 7))


def test_an_increment_runs_once():
    accepts(op("incr", 0, 1, result=1), op("incr", 2, 3, result=2))
    rejects(op("incr", 0, 1, result=1), op("incr", 2, 3, result=3))
    rejects(op("incr", 0, 1, result=1), op("incr", 2, 3, result=1))


def test_unknown_operation_takes_effect_at_most_once():
    accepts(lost("incr", 0), op("incr", 2, 3, result=1), op("incr", 4, 5, result=2))
    accepts(lost("incr", 0), op("incr", 2, 3, result=1), op("incr", 4, 5, result=3))
    rejects(lost("incr", 0), op("incr", 2, 3, result=2), op("incr", 4, 5, result=4))
    rejects(op("incr", 0, 1, result=2), lost("incr", 2))


def test_unknown_write_may_take_effect_any_time_after_its_call():
    writes = op("set", 0, 1, 7), lost("set", 2, 8), op("get", 3, 4, result=7)
    accepts(*writes, op("get", 5, 6, result=8))
    rejects(*writes, op("get", 5, 6, result=8), op("get", 7, 8, result=7))


def test_rejected_operation_has_no_effect():
    rejects(op("set", 0, 1, 7), op("set", 2, 3, 8, outcome=rejected), op("get", 4, 5, result=8))


def test_keys_are_independent():
    accepts(op("set", 0, 1, 7, key="a"), op("get", 2, 3, key="b"))
    rejects(op("set", 0, 1, 7, key="a"), op("get", 2, 3, result=7, key="b"))


def test_abandoned_search_is_undecided(monkeypatch):
    monkeypatch.setattr(linearizable, "max_configurations", 10)
    with pytest.raises(Undecided):
        check([lost("set", 0, value) for value in range(20)] + [op("get", 100, 101, result=99)], register)


def test_random_histories_pass_until_a_reply_is_changed():
    for seed in range(60):
        print("seed", seed)
        rng = random.Random(seed)
        operations = random_history(rng, 60)
        check(operations, register)
        increments = [
            at for at, operation in enumerate(operations) if operation.kind == "incr" and operation.outcome == ok
        ]
        at = rng.choice(increments)
        wrong = op("incr", operations[at].invoked_ns, operations[at].completed_ns, result=operations[at].result + 1000)
        with pytest.raises(Violation):
            check([*operations[:at], wrong, *operations[at + 1 :]], register)


def test_balances_reflect_earlier_operations():
    accepts(
        op("deposit", 0, 1, 5, 5),
        op("withdraw", 2, 3, 2, 3),
        op("credit", 4, 5, 4),
        op("balance", 6, 7, result=7),
        model=account,
    )
    rejects(op("deposit", 0, 1, 5, 5), op("deposit", 2, 3, 2, 5), model=account)
    rejects(op("deposit", 0, 1, 5, 5), op("credit", 2, 3, 4), op("balance", 4, 5, result=5), model=account)


def test_rejection_requires_insufficient_funds():
    accepts(op("deposit", 0, 1, 5, 5), op("withdraw", 2, 3, 6, "rejected"), model=account)
    rejects(op("deposit", 0, 1, 5, 5), op("debit", 2, 3, 5, "rejected"), model=account)
    rejects(op("deposit", 0, 1, 5, 5), op("debit", 2, 3, 6, "done"), model=account)


def random_history(rng, count):
    """Generates a linearizable register history. A tenth of the operations get no reply; half of those have no effect."""
    events, state, operations = [], None, []
    for _ in range(count):
        called = rng.randrange(count * 10)
        events.append((called + rng.randrange(1, 40), called))
    for moment, called in sorted(events):
        kind = rng.choice(("set", "get", "incr", "incr"))
        no_reply = rng.random() < 0.1
        value = rng.randrange(10**6) if kind == "set" else None
        takes_effect = not no_reply or rng.random() < 0.5
        result = state
        if takes_effect and kind != "get":
            state = value if kind == "set" else (state or 0) + 1
            result = state
        operations.append(
            lost(kind, called, value) if no_reply else op(kind, called, moment + rng.randrange(1, 40), value, result)
        )
    return operations
