# SPDX-License-Identifier: Apache-2.0
"""Runs `backup`, and starts a cluster from a restored directory."""

import re
import shutil

from node import Process, capture
from programs import lockstep
from support import run_json


class BackupRun(Process):
    """Runs `backup` for the nodes with the admin addresses `admins`. `tool` reads the backup, and is `program` by
    default."""

    def __init__(self, program, admins, location, *options, command=("backup",), tool=None, **more):
        self.tool, self.location = tool or program, location
        super().__init__(program, *command, location, "--admin", ",".join(admins), *options, **more)

    def wait_for_seq(self, seq):
        """Waits until the backup can restore up to `seq`."""
        self.wait(f"the backup has seq {seq}", lambda: restorable_seq(self.tool, self.location) >= seq)


def restorable_seq(program, location):
    """Returns the last seq that the backup can restore, or -1."""
    status = capture(program, "info", location).stdout
    return max(map(int, re.findall(r"(?m)^restores .* to seq (\d+)", status)), default=-1)


def end_of(program, data):
    return run_json(program, "info", "--quick", data)["positions"]["last"]


def back_up(node, data="data", location="backup"):
    backup = BackupRun(lockstep, [node.addresses["admin"]], location)
    backup.wait_for_seq(end_of(lockstep, data)["seq"])
    backup.stop()


def start_restored_cluster(cluster, cluster_id):
    """Copies the restored data directory of host 0 to the other hosts, and starts all three under the new name."""
    for i in range(3):
        cluster.overrides[i] = {"cluster.name": cluster_id, "cluster.bootstrap": False}
    for i in 1, 2:
        shutil.copytree(cluster.data(0), cluster.data(i))
    cluster.start(0, 1, 2)
    cluster.wait_healthy()
    cluster.wait("the members are ready", lambda: all(node.try_status().get("ready") for node in cluster.nodes))
