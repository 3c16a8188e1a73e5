# SPDX-License-Identifier: Apache-2.0
"""Raises each row of the table of conditions on real nodes: in each role to which it applies, idle and under load. A case
checks every report, follows the remedy that `recover` prints, and sees the condition clear. No acknowledged write may be
lost or repeated. condition_raisers.py has the steps for each row."""

import itertools
import os

import pytest
from condition_raisers import fault, raise_memory_fault, raisers
from condition_reports import eventually, expect, expect_healthy, table
from condition_site import Site

slow_rows = {"hung", "corrupt_journal", "fetching_snapshot", "behind"}


def cells():
    """Marks the cheapest cell of each row as quick, for .ci/run. The slow rows have none."""
    for name, (_, roles) in raisers.items():
        for role, load in itertools.product(roles, ("idle", "loaded")):
            is_quick = (role, load) == (roles[0], "idle") and name not in slow_rows
            yield pytest.param(name, role, load, marks=[pytest.mark.quick] if is_quick else [])


@pytest.mark.quick
def test_every_row_has_a_raiser():
    assert list(raisers) == list(table)


def check_deposits(site):
    """Requires every node to have each acknowledged deposit once."""
    if site.is_loaded:
        site.writer.wait_sent(3)
    site.writer.finish()

    def check(i):
        assert (
            int(site.read(i, "regions.Branch/1", "regions.GetBalance", account=1)["cents"]) == site.writer.acknowledged
        )

    for i in site.hosts:
        eventually(f"host {i} has {site.writer.acknowledged} deposits", lambda: check(i))


@pytest.mark.parametrize("name, role, load", list(cells()))
def test_condition(work, name, role, load):
    del os.environ["LOCKSTEP_NODE_RESTART_AFTER_CRASH"]
    os.environ["LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS"] = "200"
    raise_and_remedy, _ = raisers[name]
    with Site(work, role, is_loaded=load == "loaded") as site:
        raise_and_remedy(site)
        assert name in site.seen

        expect_healthy(site)
        site.send("patient", 1, "poison.Strike", how="none").finish()
        check_deposits(site)


@pytest.mark.quick
@pytest.mark.parametrize("role, cause", [("standalone", "upgrade"), ("follower", "upgrade"), ("standalone", "crash")])
def test_a_memory_fault_outlasts_a_restart_that_no_operator_made(work, role, cause):
    del os.environ["LOCKSTEP_NODE_RESTART_AFTER_CRASH"]
    with Site(work, role, is_loaded=False) as site:
        raise_memory_fault(site)

        if cause == "upgrade":
            site.upgrade()
        else:
            fault(site, "request", "wild")
            site.node.wait_log("the process has restarted itself after a crash")

        expect(site, "memory_fault", besides=["banned", "skipped"])
