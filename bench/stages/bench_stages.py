# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Measures the CPU time per bank request of each thread on the leader of three members, in the thread layout of a
16-core host. Divides each thread's time into a cost for each batch and one for each request, and prints the rates at
which the busiest thread would fill a core. Those rates are a model, not a measurement."""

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
CONNECTIONS = 16
# The requests in flight. Fewer of them make smaller batches, which shows the cost of a batch.
DEEP, SHALLOW = 4096, 512
MODEL_BATCH_SIZES = 256, 1024, 4096

# `cost_ns` is {row: nanoseconds per request}.
Round = collections.namedtuple("Round", "rate batch_size cost_ns")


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


def send_requests(cluster, leader, requests, in_flight=DEEP):
    """Returns the rate."""
    load = "--connections", str(CONNECTIONS), "--depth", str(in_flight // CONNECTIONS), "--warmup", "0"
    # A baseline of version 0.5 knows only the old name of --count.
    load += "--requests", str(requests)
    result = json.loads(run(cluster.program, "bench", "--connect", cluster.address(leader), *load, "--json"))
    if result["replied"] != requests:
        sys.exit(f"bench_stages: {cluster.program} did not answer all requests: {result}")
    return result["rate"]


def warm_up(cluster):
    """Restarts the members after some requests, because a node assigns shards by their load when it starts."""
    send_requests(cluster, cluster.leader(), WARM_UP_REQUESTS)
    cluster.stop()
    cluster.start(0, 1, 2)
    send_requests(cluster, cluster.leader(), WARM_UP_REQUESTS)


def measure(cluster, requests, in_flight):
    leader = cluster.leader()
    pid = cluster.nodes[leader].process.pid
    first_batch = cluster.wait_converged()
    before = cpu_times_ns(pid)
    rate = send_requests(cluster, leader, requests, in_flight)

    cost_ns = collections.defaultdict(float)
    for (thread_id, name), time_ns in cpu_times_ns(pid).items():
        cost_ns[row_of(name)] += (time_ns - before.get((thread_id, name), 0)) / requests
    if cost_ns["sequencer"] == 0:
        sys.exit(f"bench_stages: /proc/{pid}/task reports no CPU time; use a kernel with CONFIG_SCHED_INFO")
    if cluster.leader() != leader:
        sys.exit("bench_stages: the leader changed during a round; run again on an idle host")
    return Round(rate, requests / (cluster.wait_converged() - first_batch), cost_ns)


def measure_in_turn(programs, options):
    """Returns the median Round for each (program's label, requests in flight)."""
    with contextlib.ExitStack() as stack:
        clusters = {}
        for label, program in programs.items():
            work = stack.enter_context(tempfile.TemporaryDirectory(dir=options.build))
            clusters[label] = stack.enter_context(Cluster(program, work, SETTINGS))
            warm_up(clusters[label])
        rounds = collections.defaultdict(list)
        for number in range(1, options.rounds + 1):
            for label, cluster in clusters.items():
                deep = measure(cluster, options.requests, DEEP)
                rounds[label, DEEP].append(deep)
                print(f"round {number}, {label}: {deep.rate:,.0f}/s in batches of {deep.batch_size:.0f}", flush=True)
            rounds["lockstep", SHALLOW].append(measure(clusters["lockstep"], options.requests // 4, SHALLOW))
    return {case: median_of(samples) for case, samples in rounds.items()}


def median_of(rounds):
    rates, batch_sizes, costs = zip(*rounds)
    cost_ns = {row: statistics.median(each[row] for each in costs) for row in costs[0]}
    return Round(statistics.median(rates), statistics.median(batch_sizes), cost_ns)


def fit_costs(*rounds):
    """Returns {row: (nanoseconds per batch, nanoseconds per request)}."""
    batches_per_request = [1 / each.batch_size for each in rounds]
    return {
        row: statistics.linear_regression(batches_per_request, [each.cost_ns[row] for each in rounds])
        for row in sorted(rounds[0].cost_ns.keys() - {BACKGROUND})
    }


def print_model(report, deep, shallow):
    costs = fit_costs(deep, shallow)
    print(f"\nThe costs that fit batches of {shallow.batch_size:.0f} and of {deep.batch_size:.0f} requests:")
    rows = [(row, round(batch_ns / 1000), round(request_ns)) for row, (batch_ns, request_ns) in costs.items()]
    report.table("costs", ("thread", "batch_us", "request_ns"), rows)

    print("\nMODEL, not measured: the rate at which the busiest thread would fill a core.")
    for size in MODEL_BATCH_SIZES:
        cost_ns, busiest = max((batch_ns / size + request_ns, row) for row, (batch_ns, request_ns) in costs.items())
        print(f"  Batches of {size:,}: {1000 / cost_ns:.1f} million requests per second ({busiest})")
    print("That assumes the same costs on separate cores, no waiting, and a disk and a network that keep up.")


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
    ours = medians["lockstep", DEEP]

    report = Report(options.out)
    print(f"\nMedian CPU time per request on the leader, with {DEEP:,} requests in flight:")
    report.table(
        "stages",
        ("thread", *(f"{label}_ns" for label in programs)),
        [(row, *(round(medians[label, DEEP].cost_ns[row]) for label in programs)) for row in sorted(ours.cost_ns)],
    )
    if options.baseline:
        baseline = medians["baseline", DEEP]
        ratio = ours.cost_ns["sequencer"] / baseline.cost_ns["sequencer"]
        print(f"\nThe rate is {ours.rate / baseline.rate:.2f} times the baseline's.")
        print(f"The sequencer's thread takes {ratio:.2f} of the baseline's time.")
    print_model(report, ours, medians["lockstep", SHALLOW])


if __name__ == "__main__":
    main()
