# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo upgrade. Takes three nodes under load through the three releases of ledger/ledger.hpp. Checks
the result, and removes its processes and files on exit.
usage: upgrade.py BUILD"""

import json
import os
import sys
import tempfile

from demo import heading, run_demo, show

from ledger_cluster import Ledger, OldClient


def deposit(cluster, cents, expected):
    balance = cluster.redis().ask("DEPOSIT", 1, cents)
    print(f"Deposit {cents} cents in account 1: the balance is {balance}.")
    assert balance == expected, f"the balance must be {expected}"


def upgrade_twice(cluster, client):
    heading("1. Run release 1 on three nodes, with a client that checks every balance")
    client.wait_rounds(100)
    deposit(cluster, 500, 500)
    deposit(cluster, -200, 300)
    print("That is a bug: release 1 accepts a negative deposit.")

    heading("2. Upgrade to release 2, which fixes the bug and adds a field and a message")
    cluster.install(2)
    show(*cluster.upgrade_command(2))
    deposit(cluster, -200, 300)
    rejected = cluster.query(1, "ledger.GetRejected")
    print(f"The new query GetRejected returns {json.dumps(rejected)}.")
    assert rejected == {"deposits": 1}
    client.wait_rounds(100)

    heading("3. Upgrade to release 3, whose migrate hook converts cents to micros")
    cluster.install(3)
    show(*cluster.upgrade_command(3))
    deposit(cluster, 1, 301)
    client.wait_rounds(100)


def main():
    build = os.path.abspath(sys.argv[1])
    with (
        tempfile.TemporaryDirectory(prefix="demo-", dir=build) as work,
        Ledger(f"{build}/tests/programs/ledger", work) as cluster,
        OldClient(cluster.programs, cluster.ports) as client,
    ):
        os.chdir(work)
        upgrade_twice(cluster, client)

        heading("4. Check the balances")
        client.finish()
        totals = [cluster.query(branch, "ledger.GetTotal") for branch in range(16)]
        requests, cents = (sum(total.get(key, 0) for total in totals) for key in ("requests", "amount"))
        sent, paid = 32 * client.rounds() + 4, 48 * client.rounds() + 301
        print("The client of release 1 ran throughout and saw no error.")
        print(f"Requests: {sent:,} sent, {requests:,} executed. Cents: {paid:,} deposited, {cents:,} in the accounts.")
        assert (requests, cents) == (sent, paid), "each request must run exactly once"

        heading("5. Compare the nodes, and verify the whole journal")
        cluster.wait_converged()
        cluster.stop()
        show(cluster.tool, "cluster", "compare", *map(cluster.data, range(3)))
        show(*cluster.verify_command(0))
    heading("Success: two upgrades under load, and no request was lost or executed twice.")
    print("See docs/guides/upgrades.md to upgrade your own application.")


if __name__ == "__main__":
    run_demo(main)
