# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo disaster. Three members under load lose their disks, and a backup brings the cluster back.
Checks the result, and removes its processes and files on exit.

usage: disaster.py BUILD [LOCATION]"""

import os
import shutil
import sys
import tempfile
import time
from datetime import datetime

from demo import bold, heading, run_demo, show

from backups import BackupRun, end_of, start_restored_cluster
from cluster import Cluster
from node import Process, run
from support import cluster_settings, run_json


def lose_all_disks(bank, work, location):
    """Returns the most complete of the lost data directories. Only the final comparison reads it."""
    heading("1. Run three members and a backup under load")
    with Cluster(bank, work, cluster_settings, tool=bank) as cluster:
        print(f"$ bank backup {location} --admin {','.join(cluster.admins())} &")
        bench = cluster.nodes[cluster.leader()].client_command("bench", "--rate", "20000", "--count", "100000000")
        with BackupRun(bank, cluster.admins(), location) as backup, Process(*bench) as load:
            backup.wait_for_seq(40_000)
            run(bank, "cluster", "snapshot", cluster.admin(cluster.leader()))
            backup.wait_for_seq(100_000)
            show(bank, "info", location)
            time.sleep(0.3)  # Do not strike just after an upload.

            heading("2. Kill all members and the backup process at once, and remove the disks")
            load.check_running()
            for each in backup, *cluster.nodes:
                each.process.kill()
    directories = [cluster.data(i) for i in range(3)]
    os.rename(max(directories, key=lambda data: end_of(bank, data)["batch"]), f"{work}/lost")
    for data in directories:
        shutil.rmtree(data, ignore_errors=True)
    return f"{work}/lost"


def drill(bank, work, location):
    lost = lose_all_disks(bank, work, location)

    heading("3. Verify the backup, and restore it")
    show(bank, "verify", location)
    os.mkdir(f"{work}/new")
    with Cluster(bank, f"{work}/new", cluster_settings, tool=bank, start=False) as cluster:
        show(bank, "restore", location, "--data", cluster.data(0))

        heading("4. Copy the directory to each member, and start them with the new cluster ID as their name")
        start_restored_cluster(cluster, run_json(bank, "info", cluster.data(0))["cluster"])
        show(bank, "cluster", "status", "--admin", ",".join(cluster.admins()))
        show(
            bank,
            "send",
            "bank.Branch/3",
            "bank.Deposit",
            '{"account":3,"amount":50}',
            "--connect",
            cluster.address(cluster.leader()),
        )
        run(bank, "cluster", "snapshot", cluster.admin(cluster.leader()))
        cluster.wait_converged()
        cluster.stop_and_verify()

    heading("5. Compare the restored state with the original")
    restored, original = run_json(bank, "info", location)["end"], end_of(bank, lost)
    positions = ("--data", cluster.data(0), "--at", "start"), ("--data", lost, "--at", restored["time"])
    for position in positions:
        show(bank, "state", "sql", *position, "select count(*), sum(value) from Branch_accounts")
    exports = [run(bank, "state", "export", *position).splitlines() for position in positions]
    assert exports[0] == exports[1], "the restored state must equal the original"
    print(
        f"All {len(exports[0]):,} rows of `state export` are equal at seq {restored['seq']:,}, and the new members "
        "have equal hashes."
    )
    lost_at, restored_at = (datetime.fromisoformat(each["time"][:26]) for each in (original, restored))
    seconds = (lost_at - restored_at).total_seconds()
    print(
        bold(f"The last {seconds:.2f} s of writes were lost") + f" ({original['seq'] - restored['seq']:,} requests). "
        "The target is at most 2 s."
    )


def main():
    build = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="demo-", dir=build) as work:
        os.chdir(work)
        drill(f"{build}/examples/bank/bank", work, sys.argv[2] if len(sys.argv) > 2 else "backup")
    heading("Success: the cluster is back after the loss of all its disks.")
    print("See docs/guides/backup.md to back up your own application.")


if __name__ == "__main__":
    run_demo(main)
