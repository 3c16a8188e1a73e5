# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank bench/backup/first_release
"""Measures what a continuous backup costs, and how fast a restore and an export are. The backup goes to a directory.
All processes share this host's CPUs and disk."""

import collections
import os
import shutil
import subprocess
import time
from pathlib import Path

import node
from backups import BackupRun, end_of
from cluster import Cluster
from goals import Run
from servers import fatal, native_load
from support import load, run_json

node.timeout_s = 3600
Cost = collections.namedtuple("Cost", "rate cpu_ns lag_ms")


def cpu_ns(processes):
    return sum(
        int(path.read_text().split()[0])
        for each in processes
        for path in Path(f"/proc/{each.process.pid}/task").glob("*/schedstat")
    )


def follow(run, work):
    """Three members of the bank at half their peak rate, with and without a backup."""
    bank, location = run.example("bank"), f"{work}/backup"

    def measure(has_backup, requests, *options):
        os.mkdir(data := f"{work}/cluster")
        shutil.rmtree(location if has_backup else "", ignore_errors=True)
        with Cluster(bank, data, {"cluster.election_ms": 1000}) as cluster:
            leader = cluster.leader()
            backup = has_backup and BackupRun(bank, cluster.admins(), location)
            native_load(bank, cluster.address(leader), 200_000)
            before, lag_s = cpu_ns(cluster.nodes), 0
            sample = native_load(bank, cluster.address(leader), requests, *options)
            if backup:
                with backup:
                    lag_s = run_json(bank, "info", location)["age_seconds"]
                    backup.wait_for_seq(end_of(bank, cluster.data(leader))["seq"])
                    backup.stop()
            cost = Cost(sample.rate, (cpu_ns(cluster.nodes) - before) / requests, 1000 * lag_s)
        shutil.rmtree(data)
        return cost

    peak = measure(False, 2_000_000).rate
    half = int(peak) * 10, "--rate", int(peak / 2), "--depth", 1024
    plain, backed_up = run.alternate(
        [lambda: measure(False, *half), lambda: measure(True, *half)], key=lambda cost: cost.cpu_ns
    )
    status = run_json(bank, "info", location)
    run.compare("rate with a backup", "/s", backed_up.rate, "half the peak", peak / 2, at_least=0.98)
    run.compare("lag when the load ends", " ms", backed_up.lag_ms, "limit", 2000, at_most=1)
    run.compare("members' CPU per request", " ns", backed_up.cpu_ns, "without a backup", plain.cpu_ns, at_most=1.1)
    run.compare("stored per request", " B", status["bytes"] / status["end"]["seq"], "limit", 40, at_most=1)


def fill_ledger(run, work, mib):
    """Starts a node whose state has about 48,500 accounts per MiB, and takes a snapshot."""
    program = f"{run.options.build}/bench/backup/first_release"
    server = node.Node(program, f"{work}/data")
    load(server, 16 * mib, "--connections", "1", "--depth", "4")
    node.run(program, "cluster", "snapshot", server.addresses["admin"], "--timeout-ms", "3600000")
    return program, server


def restore(run, work):
    """From a backup to a node that serves, compared with a restart of the original node."""
    program, server = fill_ledger(run, work, run.options.mib)
    with server, BackupRun(program, [server.addresses["admin"]], location := f"{work}/backup") as backup:
        backup.wait("the snapshot is stored", lambda: "stored the snapshot" in backup.log_text())
        backup.stop()
        server.stop()

    def start_ms(data, *first):
        os.sync()
        started = time.monotonic()
        if first:
            node.run(*first)
        with node.Node(program, data):
            return 1000 * (time.monotonic() - started)

    def restore_ms():
        shutil.rmtree(data := f"{work}/restored", ignore_errors=True)
        return start_ms(data, program, "restore", location, "--data", data)

    restart, restored = run.alternate([lambda: start_ms(f"{work}/data"), restore_ms], key=float)
    run.compare(f"restore and start, {run.options.mib} MiB", " ms", restored, "restart", restart, at_most=2)


def export(run, work):
    """The peak memory of an export of 10 million rows, beyond that of the replayed state."""
    program, server = fill_ledger(run, work, 208)
    with server:
        load(server, 1, "--connections", "1")  # The end is not at the snapshot, so the commands load the whole state.

    def peak_mib(*arguments):
        child = subprocess.Popen(
            [program, "state", *arguments, "--data", f"{work}/data"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        _, status, usage = os.wait4(child.pid, 0)
        return usage.ru_maxrss / 1024 if status == 0 else fatal(f"state {' '.join(arguments)} failed")

    state = peak_mib("show", "ledger.Branch/0.counters")
    for format in "jsonl", "csv", "sqlite":
        peak = peak_mib("export", "--format", format, "--out", f"{work}/{format}")
        run.compare(f"export as {format}, beyond the state", " MiB", max(peak - state, 0), "limit", 256, at_most=1)
    with open(f"{work}/csv/Branch_accounts.csv", "rb") as rows:
        if sum(1 for _ in rows) <= 10_000_000:
            fatal("the export has fewer than 10 million rows")


if __name__ == "__main__":
    Run(
        "backup",
        __doc__,
        [follow, restore, export],
        lambda parser: parser.add_argument(
            "--mib", type=int, default=1024, help="state size of the restore (default: 1024)"
        ),
    ).execute()
