# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Measures the CPU time per bank request of each stage on the leader of three members, from perf samples.
Prints the throughput ceiling that these costs imply for larger hosts. The ceiling is a model, not a measurement."""

import argparse
import json
import shutil
import sys
import tempfile

from cluster import Cluster
from node import capture, run
from report import Report

SAMPLE_NS = 250_000
STAGES = ("perimeter", "sequencer", "journal and replicator", "executor", "background")
# Each modelled host is (cores, perimeter threads, executor threads), with the defaults of server/config/thread_layout.cpp.
HOSTS = ((16, 4, 10), (64, 8, 32))


def stage_of(thread, stack):
    """Returns a perf sample's stage. The first perimeter thread also replicates; all its I/O counts as replication."""
    if thread.startswith("executor"):
        return "executor"
    if not thread.startswith("perimeter"):
        return "background"
    if "lockstep::Sequencer::" in stack:
        return "sequencer"
    return "perimeter" if thread != "perimeter" or "lockstep::Perimeter::" in stack else "journal and replicator"


def measure(bank, work, seconds):
    """Returns the nanoseconds per request of each stage. Threads do not spin, so waiting is not counted."""
    settings = {
        "threads.perimeters": 4,
        "threads.executors": 1,
        "threads.layout": "dedicated",
        "threads.spin_us": 0,
        "cluster.election_ms": 1000,
    }
    with Cluster(bank, work, settings) as cluster:
        leader = cluster.leader()
        load = (bank, "bench", "--connect", cluster.address(leader), "--connections", "16", "--depth", "256", "--json")
        requests = int(json.loads(run(*load, "--requests", "500000"))["rate"] * seconds)
        perf_record = "perf", "record", "-g", "-N", "-e", "cpu-clock", "-c", str(SAMPLE_NS), "-o", f"{work}/samples"
        leader_pid = cluster.nodes[leader].process.pid
        done = capture(*perf_record, "-p", str(leader_pid), "--", *load, "--requests", str(requests))
    if done.returncode != 0 or json.loads(done.stdout)["replied"] != requests:
        sys.exit(f"bench_stages: the profiled run failed:\n{done.stdout}{done.stderr}")
    samples = run("perf", "script", "-i", f"{work}/samples", "-F", "comm,ip,sym", "--no-inline")
    if " ffff" not in samples.replace("\t", " "):
        print("warning: kernel time is missing; run as root or set kernel.perf_event_paranoid to 1")
    cost_ns = dict.fromkeys(STAGES, 0.0)
    for sample in samples.strip().split("\n\n"):
        thread, _, stack = sample.partition("\n")
        cost_ns[stage_of(thread.strip(), stack)] += SAMPLE_NS / requests
    return cost_ns


def print_model(cost_ns):
    print(
        "\nMODEL, not measured: ceilings in million requests per second. It assumes evenly loaded shards and\n"
        "connections, no extra cost for more executors, and a disk and a network that keep up.\n\n"
        "cores  perimeters  executors  busiest I/O thread  all executors  ceiling"
    )
    for cores, perimeters, executors in HOSTS:
        raft_ns = cost_ns["sequencer"] + cost_ns["journal and replicator"]
        serial = 1000 / max(raft_ns, cost_ns["perimeter"] / (perimeters - 1))
        parallel = 1000 * executors / cost_ns["executor"]
        print(f"{cores:5}{perimeters:12}{executors:11}{serial:20.1f}{parallel:15.1f}{min(serial, parallel):9.1f}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", help="build directory")
    parser.add_argument("--out", required=True, help="directory for stages.csv")
    parser.add_argument("--seconds", type=float, default=5, help="duration of the profiled run, at most 20")
    options, _ = parser.parse_known_args()
    if not shutil.which("perf") or capture("perf", "stat", "-e", "cpu-clock", "true").returncode != 0:
        return print(
            "skipped: perf cannot run; install linux-perf, and run as root or lower kernel.perf_event_paranoid"
        )
    with tempfile.TemporaryDirectory(dir=options.build) as work:
        cost_ns = measure(f"{options.build}/examples/bank/bank", work, min(options.seconds, 20))
    print("Measured CPU time per request on the leader, with 4,096 requests in flight:")
    Report(options.out).table(
        "stages", ("stage", "ns_per_request"), [(stage, round(ns)) for stage, ns in cost_ns.items()]
    )
    print_model(cost_ns)


if __name__ == "__main__":
    main()
