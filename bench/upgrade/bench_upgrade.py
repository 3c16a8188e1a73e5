# SPDX-License-Identifier: Apache-2.0
# builds: bench/upgrade/first_release tests/end_to_end/ledger/ledger-2 tests/end_to_end/ledger/ledger-3
"""Measures the write pause of an upgrade on a three-member cluster with default timeouts.

The state is 16 actors whose maps hold about 48,500 accounts per MiB. Each round starts a new cluster and measures:

  snapshot   The time in which all members write and verify a snapshot.
  restore    The time in which all members start from that snapshot.
  failover   The pause after the leader is killed.
  unchanged  The pause of an upgrade that changes no state layout.
  migrated   The pause of an upgrade that converts every account with a migrate() hook.

A pause is the longest latency of a client that writes continuously and checks each balance. The members share this
host's CPUs and disk. The table shows medians. For a quick run, pass --rounds 1.
"""

import argparse
import collections
import concurrent.futures
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time

import node
from cluster import Cluster
from report import Report, print_table
from support import load

node.timeout_s = 3600
programs = ["bench/upgrade/first_release", "tests/end_to_end/ledger/ledger-2", "tests/end_to_end/ledger/ledger-3"]
Row = collections.namedtuple("Row", "mib measurement median_ms max_ms goal_ms")


def duration_ms(action):
    started = time.monotonic()
    action()
    return 1000 * (time.monotonic() - started)


def pause_ms(probe, action):
    """Returns the longest latency from the start of `action` until writes have resumed."""
    def latencies_after_more_writes():
        wanted = probe.output().count("\n") + 20
        probe.wait("writes succeed", lambda: probe.output().count("\n") >= wanted)
        return [int(line) for line in probe.output().split()]

    earlier = len(latencies_after_more_writes())
    action()
    return max(latencies_after_more_writes()[earlier:])


def take_snapshots(cluster):
    def take(admin):
        node.run(cluster.program, "snapshot", "take", admin, "--timeout-ms", "3600000")

    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(take, cluster.admins()))


def measure_round(build, work, mib):
    """Yields the name and the milliseconds of each measurement."""
    os.mkdir(releases := f"{work}/releases")
    for number, program in enumerate(programs, 1):
        shutil.copy(f"{build}/{program}", f"{releases}/ledger-{number}")
    with Cluster(f"{releases}/ledger-1", work, {"node.releases": releases}) as cluster:
        load(cluster.nodes[cluster.leader()], 16 * mib, "--connections", "1", "--depth", "4")
        cluster.wait_converged()
        yield "snapshot", duration_ms(lambda: take_snapshots(cluster))
        cluster.stop()
        yield "restore", duration_ms(lambda: cluster.start(0, 1, 2))
        cluster.leader()
        with node.Process(cluster.program, "probe", *map(str, cluster.ports)) as probe:
            for _ in range(3):
                leader = cluster.leader()
                yield "failover", pause_ms(probe, lambda: cluster.kill(leader))
                cluster.start(leader)
            for name, release in (("unchanged", "2"), ("migrated", "3")):
                upgrade = [cluster.program, "upgrade", release, "--max-pause", "600", "--admin", *cluster.admins()]
                yield name, pause_ms(probe, lambda: node.run(*upgrade))
            probe.finish()


def measure(options, mib):
    samples = collections.defaultdict(list)
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory(prefix="bench-", dir=os.path.abspath(options.build)) as work:
            for name, milliseconds in measure_round(options.build, work, mib):
                samples[name].append(milliseconds)
    median = {name: statistics.median(values) for name, values in samples.items()}
    if mib <= 10:
        goals = dict.fromkeys(("unchanged", "migrated"), (3, ["failover"]))
    else:
        goals = {"unchanged": (5, ["failover"]), "migrated": (1.5, ["snapshot", "restore"])}
    rows = []
    for name, values in samples.items():
        factor, basis = goals.get(name, (0, []))
        basis_ms = sum(median[part] for part in basis)
        verdict = "met" if median[name] <= factor * basis_ms else "missed"
        goal = f"{median[name] / basis_ms:.1f} x ({' + '.join(basis)}), at most {factor}: {verdict}" if basis else ""
        rows.append([name, median[name], max(values), goal])
        yield Row(mib, name, round(median[name]), round(max(values)), round(factor * basis_ms) or "")
    print_table([f"{mib} MiB of state", "median ms", "max ms", "goal"], rows)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build")
    parser.add_argument("--mib", type=int, nargs="+", default=[10, 1024], help="state sizes (default: 10 1024)")
    parser.add_argument("--rounds", type=int, default=3, help="clusters for each size (default: 3)")
    parser.add_argument("--out", help="directory for the results")
    for ignored in ("--seconds", "--messages", "--actors"):  # ./dev bench passes its options to every benchmark.
        parser.add_argument(ignored, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.rounds < 1 or not all(1 <= mib <= 4000 for mib in options.mib):
        parser.error("--mib must be 1 to 4000, and --rounds at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    rows = [row for mib in options.mib for row in measure(options, mib)]
    if options.out:
        Report(options.out).save("upgrade", Row._fields, rows)


if __name__ == "__main__":
    main()
