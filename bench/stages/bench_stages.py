# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Measures the CPU time per bank request of each thread on the leader of three members, in the thread layout of a
16-core host. Prints the rate at which the busiest thread would fill a core. That rate is a model, not a measurement."""

import argparse
import collections
import contextlib
import json
import statistics
import sys
import tempfile
from pathlib import Path

from cluster import Cluster
from node import run
from report import Report

# The defaults of server/config/thread_layout.cpp for 16 cores. Threads do not spin, so waiting is not counted.
SETTINGS = {
    "threads.perimeters": 4,
    "threads.executors": 10,
    "threads.layout": "dedicated",
    "threads.spin_us": 0,
    "cluster.election_ms": 1000,
}
WARM_UP_REQUESTS = 100_000
BACKGROUND = "all others"


def row_of(thread):
    if thread == "perimeter":
        return "sequencer"  # On a member with several perimeters, the first has no clients.
    return thread if thread.startswith(("perimeter-", "executor-")) else BACKGROUND


def cpu_times_ns(pid):
    """Returns {(thread ID, name): user and kernel time}. See Linux's Documentation/scheduler/sched-stats.rst."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The thread has exited.
            times[task.name, (task / "comm").read_text().strip()] = int((task / "schedstat").read_text().split()[0])
    return times


def send_requests(cluster, leader, requests):
    # A baseline of version 0.5 knows only the old name of --count.
    load = "--connections", "16", "--depth", "256", "--warmup", "0", "--requests", str(requests)
    result = json.loads(run(cluster.program, "bench", "--connect", cluster.address(leader), *load, "--json"))
    if result["replied"] != requests:
        sys.exit(f"bench_stages: {cluster.program} did not answer all requests: {result}")


def warm_up(cluster):
    """Restarts the members after some requests, because a node assigns shards by their load when it starts."""
    send_requests(cluster, cluster.leader(), WARM_UP_REQUESTS)
    cluster.stop()
    cluster.start(0, 1, 2)
    send_requests(cluster, cluster.leader(), WARM_UP_REQUESTS)


def measure(cluster, requests):
    """Returns {row: nanoseconds per request} for one round."""
    leader = cluster.leader()
    pid = cluster.nodes[leader].process.pid
    before = cpu_times_ns(pid)
    send_requests(cluster, leader, requests)
    cost_ns = collections.defaultdict(float)
    for (thread_id, name), time_ns in cpu_times_ns(pid).items():
        cost_ns[row_of(name)] += (time_ns - before.get((thread_id, name), 0)) / requests
    if cost_ns["sequencer"] == 0:
        sys.exit(f"bench_stages: /proc/{pid}/task reports no CPU time; use a kernel with CONFIG_SCHED_INFO")
    if cluster.leader() != leader:
        sys.exit("bench_stages: the leader changed during a round; run again on an idle host")
    cluster.wait_converged()
    return cost_ns


def measure_in_turn(programs, options):
    """Returns {program's label: {row: median nanoseconds per request}}."""
    with contextlib.ExitStack() as stack:
        clusters = {}
        for label, program in programs.items():
            work = stack.enter_context(tempfile.TemporaryDirectory(dir=options.build))
            clusters[label] = stack.enter_context(Cluster(program, work, SETTINGS))
            warm_up(clusters[label])
        rounds = collections.defaultdict(list)
        for number in range(1, options.rounds + 1):
            for label, cluster in clusters.items():
                cost_ns = measure(cluster, options.requests)
                rounds[label].append(cost_ns)
                print(f"round {number}, {label}: {cost_ns['sequencer']:.0f} ns on the sequencer's thread", flush=True)
    return {
        label: {row: statistics.median(each[row] for each in costs) for row in costs[0]}
        for label, costs in rounds.items()
    }


def print_model(cost_ns):
    busiest = max(cost_ns.keys() - {BACKGROUND}, key=cost_ns.get)
    print(
        f"\nMODEL, not measured: the busiest thread, {busiest}, would fill a core at {1000 / cost_ns[busiest]:.1f} "
        "million requests per second.\nThat assumes the same costs on separate cores, no waiting for other threads, "
        "and a disk and a network that keep up."
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", help="build directory")
    parser.add_argument("--out", required=True, help="directory for stages.csv")
    parser.add_argument("--baseline", metavar="BANK", help="the bank example of another version, to compare with")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default: 5)")
    parser.add_argument("--requests", type=int, default=500_000, help="requests in a round (default: 500000)")
    options, _ = parser.parse_known_args()
    programs = {"lockstep": f"{options.build}/examples/bank/bank"}
    if options.baseline:
        programs["baseline"] = options.baseline
    medians = measure_in_turn(programs, options)
    ours = medians["lockstep"]
    print("\nMedian CPU time per request on the leader, with 4,096 requests in flight:")
    Report(options.out).table(
        "stages",
        ("thread", *(f"{label}_ns" for label in medians)),
        [(row, *(round(cost_ns[row]) for cost_ns in medians.values())) for row in sorted(ours)],
    )
    if options.baseline:
        ratio = ours["sequencer"] / medians["baseline"]["sequencer"]
        print(f"\nThe sequencer's thread takes {ratio:.2f} of the baseline's time.")
    print_model(ours)


if __name__ == "__main__":
    main()
