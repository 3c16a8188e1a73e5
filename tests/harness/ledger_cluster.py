# SPDX-License-Identifier: Apache-2.0
"""Runs a cluster and a client of tests/programs/ledger, which has three releases."""

import os

from cluster import Cluster
from node import Process, Redis
from support import cluster_settings, run_json


def is_patient():
    """The tests set LEDGER_PATIENT, because their machine may be overloaded. ledger_client reads it too."""
    return "LEDGER_PATIENT" in os.environ


class Ledger(Cluster):
    """A cluster that starts with release 1 of the ledger. `programs` is the directory of the ledger's executables."""

    def __init__(self, programs, work, start=True):
        self.programs, self.releases = os.path.abspath(programs), f"{work}/releases"
        os.mkdir(self.releases)
        first = self.install(1)
        settings = (cluster_settings if is_patient() else {}) | {"node.releases": self.releases}
        super().__init__(first, work, settings, tool=first, resp=True, start=start)

    def admin_to_bind(self, i):
        # Use a fixed port, because the upgrade command reconnects to each member after it restarts.
        return self.network.address(i, 7171)

    def install(self, release):
        os.symlink(f"{self.programs}/ledger-{release}", path := f"{self.releases}/ledger-{release}")
        return path

    def upgrade_command(self, release, *options):
        patience = ["--max-pause", "100"] if is_patient() and "--max-pause" not in options else []
        return [self.tool, "upgrade", str(release), "--admin", ",".join(self.admins()), *options, *patience]

    def verify_command(self, i):
        return [f"{self.programs}/ledger-3", "verify", "--replay", "--data", self.data(i), "--releases", self.releases]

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
