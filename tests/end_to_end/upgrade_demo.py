# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo upgrade. Takes three nodes under load through the three releases of ledger/ledger.hpp. Checks
the result, and removes its processes and files on exit.
usage: upgrade_demo.py BUILD"""

import json
import os
import sys
import tempfile

from cluster import Cluster
from demo import heading, run_demo
from node import Process, Redis, run
from support import cluster_settings, run_json

is_patient = "LEDGER_PATIENT" in os.environ  # The test suite sets it, because its machine may be overloaded.


class Ledger(Cluster):
    """A cluster that starts with release 1 of the ledger. `programs` is the directory of the ledger's executables."""

    def __init__(self, programs, work, start=True):
        self.programs, self.releases = os.path.abspath(programs), f"{work}/releases"
        os.mkdir(self.releases)
        first = self.install(1)
        settings = (cluster_settings if is_patient else {}) | {"node.releases": self.releases}
        super().__init__(first, work, settings, tool=first, resp=True, start=start)

    def admin_to_bind(self, i):
        # Use a fixed port, because the upgrade command reconnects to each member after it restarts.
        return self.network.address(i, 7171)

    def install(self, release):
        os.symlink(f"{self.programs}/ledger-{release}", path := f"{self.releases}/ledger-{release}")
        return path

    def upgrade_command(self, release, *options):
        patience = ["--max-pause", "100"] if is_patient and "--max-pause" not in options else []
        return [self.tool, "upgrade", str(release), "--admin", ",".join(self.admins()), *options, *patience]

    def verify_command(self, i):
        return [f"{self.programs}/ledger-3", "replay", "verify", "--data", self.data(i), "--releases", self.releases]

    def redis(self):
        return Redis(self.nodes[self.leader()].port("resp"))

    def query(self, branch, message):
        return run_json(
            f"{self.programs}/ledger-3",
            "query",
            f"ledger.Branch/{branch}",
            message,
            "{}",
            "--connect",
            self.address(self.leader()),
        )["body"]


class OldClient(Process):
    """Runs ledger/ledger_client.cpp. Each round is 16 deposits of 3 cents and 16 transfers."""

    def __init__(self, programs, ports):
        super().__init__(f"{programs}/ledger_client", *map(str, ports))

    def rounds(self):
        return self.output().count("\n")

    def wait_rounds(self, more=5):
        target = self.rounds() + more
        self.wait("the client makes progress", lambda: self.rounds() >= target)


def show(program, *arguments):
    print("$", os.path.basename(program), " ".join(arguments).replace(f"{os.getcwd()}/", ""), flush=True)
    print(run(program, *arguments).replace(f"{os.getcwd()}/", ""), end="")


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
        show(cluster.tool, "hash", "compare", *map(cluster.data, range(3)))
        show(*cluster.verify_command(0))
    heading("Success: two upgrades under load, and no request was lost or executed twice.")
    print("See docs/guides/upgrades.md to upgrade your own application.")


if __name__ == "__main__":
    run_demo(main)
