# SPDX-License-Identifier: Apache-2.0
"""Tests the verdicts that a correct cluster never produces."""

from checks import FAILED, NOT_CHECKED, PASSED, judge_deposits, judge_hashes

figures = {"sent": 5, "replied": 5, "refused": 0, "reconnects": 1}


def test_a_lost_or_repeated_deposit_fails():
    assert judge_deposits(figures, [1 + 3 + 5, 2 + 4]).result == PASSED
    for gain in 2, 2 + 4 + 4, 2 + 2:
        assert judge_deposits(figures, [1 + 3 + 5, gain]).result == FAILED


def test_deposits_are_not_checked_without_a_failover_or_with_errors():
    for change in {"reconnects": 0}, {"replied": 4}, {"refused": 1}:
        assert judge_deposits(figures | change, [9, 6]).result == NOT_CHECKED


def test_hashes_pass_only_if_they_cover_the_last_batch():
    equal = {"verdict": "equal", "batch": 7, "sources": [{}] * 3}
    assert judge_hashes(equal, 7).result == PASSED
    assert judge_hashes(equal, 8).result == NOT_CHECKED
    assert judge_hashes(equal | {"verdict": "INCOMPLETE", "reason": "unreachable"}, 7).result == NOT_CHECKED
    assert judge_hashes(equal | {"verdict": "DIVERGED", "since": [3, 7]}, 8).result == FAILED
