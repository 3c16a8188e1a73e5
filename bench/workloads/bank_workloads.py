# SPDX-License-Identifier: Apache-2.0
"""Workloads of the bank example. `bank bench` sends deposits, withdrawals and transfers over 100,000 accounts."""

import contextlib
import csv
import functools
import tempfile
import time
from pathlib import Path

from cluster import Cluster
from node import Node
from servers import native_load, run_load

ONE_IN_FLIGHT = ("--connections", 1, "--depth", 1)


def programs(run):
    return [run.example("bank")] + ([run.options.baseline] if run.options.baseline else [])


def one_node(run, work):
    """One node, with 1,024 requests in flight"""

    def sample(bank):
        with tempfile.TemporaryDirectory(dir=work) as directory, Node(bank, f"{directory}/data") as node:
            return native_load(bank, node.addresses["listen"], 2_000_000, "--warmup", 200_000)

    ours, *old = run.alternate([functools.partial(sample, bank) for bank in programs(run)])
    run.compare("One node, 1,024 in flight", "/s", ours.rate, "Baseline", old[0].rate if old else None, at_least=0.9)


@contextlib.contextmanager
def three_nodes(bank, work, settings=None):
    """Starts three nodes and yields the leader's address."""
    with tempfile.TemporaryDirectory(dir=work) as directory, Cluster(bank, directory, settings) as cluster:
        yield cluster.address(cluster.leader())


def replication(run, work):
    """Three nodes, with 1,024 requests in flight and with one"""

    def sample(bank, requests, *arguments):
        with three_nodes(bank, work) as leader:
            return native_load(bank, leader, requests, "--warmup", requests // 10, *arguments)

    ours, *old = run.alternate([functools.partial(sample, bank, 1_000_000) for bank in programs(run)])
    run.compare("Three nodes, 1,024 in flight", "/s", ours.rate, "Baseline", old[0].rate if old else None, at_least=0.9)
    ours, *old = run.alternate(
        [functools.partial(sample, bank, 8_000, *ONE_IN_FLIGHT) for bank in programs(run)],
        key=lambda result: result.p50,
    )
    run.compare(
        "Three nodes, one in flight, p50", " µs", ours.p50, "Baseline", old[0].p50 if old else None, at_most=1.1
    )
    run.report.percentiles(
        "replication",
        "bank, three nodes, one request in flight",
        {name: result.distribution for name, result in zip(("lockstep", "baseline"), (ours, *old))},
    )


def durability(run, work):
    """Three nodes with durability write, compared with fsync"""
    bank = run.example("bank")

    def samples(requests, *arguments, **options):
        def sample(mode):
            with three_nodes(bank, work, {"node.durability": mode}) as leader:
                return native_load(bank, leader, requests, "--warmup", requests // 10, *arguments)

        return run.alternate([functools.partial(sample, mode) for mode in ("write", "fsync")], **options)

    write, fsync = samples(1_500_000, "--connections", 1, "--depth", 1024)
    run.compare("Three nodes, write, 1,024 in flight", "/s", write.rate, "fsync", fsync.rate, at_least=1.3)
    write, fsync = samples(8_000, *ONE_IN_FLIGHT, key=lambda result: result.p50)
    run.compare("Three nodes, write, one in flight, p50", " µs", write.p50, "fsync", fsync.p50, at_most=0.5)


def shared_memory(run, work):
    """Deposits over shared memory with durability none and one in flight; client and node spin"""
    bank = run.example("bank")

    def node_ns():
        with Node(bank, f"{work}/data", "--ipc", f"{work}/socket", "--durability", "none", "--spin-us", "1000000"):
            return (
                1000
                * native_load(
                    bank,
                    f"ipc:{work}/socket",
                    1_000_000,
                    "--spin",
                    "--workload",
                    "deposits",
                    "--warmup",
                    10_000,
                    *ONE_IN_FLIGHT,
                ).p50
            )

    def cache_line_ns():
        return float(run_load([f"{run.options.build}/bench/workloads/floor_probe"]))

    ours, bare = run.alternate([node_ns, cache_line_ns], key=float)
    run.compare("Shared memory, one in flight, p50", " ns", ours, "Round trip of a cache line", bare, at_most=10.0)


def replay(run, work):
    """`verify --replay` of 4 million requests, timed as a whole process"""
    requests = 4_000_000

    def rate(bank, data):
        started = time.monotonic()
        run_load([bank, "replay", "verify", "--data", data])  # A baseline of version 0.5 knows only this name.
        return requests / (time.monotonic() - started)

    cases = []
    for index, bank in enumerate(programs(run)):
        with Node(bank, f"{work}/{index}") as node:
            native_load(bank, node.addresses["listen"], requests)
            node.stop()
        cases.append(functools.partial(rate, bank, f"{work}/{index}"))
    ours, *old = run.alternate(cases, key=float)
    run.compare("replay verify", "/s", ours, "Baseline", old[0] if old else None, at_least=0.9)


def executors(run, work):
    """Replay of 2 µs handlers on two executors and on one"""
    run_load([f"{run.options.build}/bench/replay/replay_rates", "--seconds", "6", "--mib", "32", "--out", work])
    with open(f"{work}/figures.csv") as figures:
        rates = {
            row["row"]: float(row["median"])
            for row in csv.DictReader(figures)
            if row["table"] == "replay with 2 us handlers"
        }
    speedup = rates["2 executors"] / rates["1 executor"]
    run.compare("Replay, 2 µs handlers, two executors", "%", 100 * speedup, "One executor", 100, at_least=1.7)


def journal_size(run, work):
    """The disk space that each request retains, with one request in flight"""
    bank, requests = run.example("bank"), 100_000

    def size_after(count):
        with Node(bank, f"{work}/data") as node:
            native_load(bank, node.addresses["listen"], count, *ONE_IN_FLIGHT)
            node.stop()
        return sum(file.stat().st_blocks * 512 for file in Path(work, "data").rglob("*"))

    # The first run creates the preallocated segments, whose size does not depend on the number of requests.
    before = size_after(20_000)
    run.compare(
        "Disk space per request, one in flight",
        " B",
        (size_after(requests) - before) / requests,
        "Limit",
        1000,
        at_most=1.0,
    )


ALL = [one_node, replication, durability, shared_memory, replay, executors, journal_size]
