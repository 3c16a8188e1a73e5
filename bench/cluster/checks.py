# SPDX-License-Identifier: Apache-2.0
"""Decides whether a failover kept the cluster correct. A check without enough evidence does not pass."""

import collections

PASSED = "passed"
FAILED = "FAILED"
NOT_CHECKED = "NOT CHECKED"

Verdict = collections.namedtuple("Verdict", "result reason")


def judge_deposits(figures, gains):
    """Compares the report of the workload `numbered` with the amount that each branch has gained."""
    sent = figures["sent"]
    succeeded = figures["replied"] - figures["refused"]
    if succeeded != sent:
        return Verdict(NOT_CHECKED, f"only {succeeded:,} of {sent:,} deposits succeeded, so the totals are unknown")

    for branch, gain in enumerate(gains):
        expected = sum(range(branch + 1, sent + 1, len(gains)))
        if gain != expected:
            return Verdict(FAILED, f"branch {branch} gained {gain:,}, but its acknowledged deposits are {expected:,}")

    if figures["reconnects"] == 0:
        return Verdict(NOT_CHECKED, "the load ended before the kill; increase --seconds")
    return Verdict(PASSED, f"the totals match all {sent:,} acknowledged deposits")


def judge_hashes(comparison, last_batch):
    """Interprets the report of `cluster compare`, which must cover `last_batch`."""
    if comparison["verdict"] == "DIVERGED":
        return Verdict(FAILED, f"the members differ at batch {comparison['since'][1]:,}")
    if comparison["verdict"] != "equal":
        return Verdict(NOT_CHECKED, f"could not compare: {comparison['reason']}")
    if comparison["batch"] < last_batch:
        return Verdict(NOT_CHECKED, f"could not compare beyond batch {comparison['batch']:,} of {last_batch:,}")
    return Verdict(PASSED, f"{len(comparison['sources'])} members are equal up to batch {comparison['batch']:,}")
