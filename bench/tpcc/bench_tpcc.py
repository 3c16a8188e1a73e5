# SPDX-License-Identifier: Apache-2.0
# builds: examples/tpcc/tpcc bench/tpcc/tpcc_yardstick
"""Runs the standard mix of TPC-C with two warehouses on one node with durability fsync. The node and its client share this
host's CPUs. There are no think times, so the rate is not a tpmC."""

import collections
import json
import shutil
import threading

import node
from goals import Run
from servers import fatal, native_load
from support import run_json

node.timeout_s = 600
Result = collections.namedtuple("Result", "rate totals")


def loaded_node(run, work):
    shutil.rmtree(data := f"{work}/data", ignore_errors=True)
    server = node.Node(run.example("tpcc"), data)
    node.run(run.example("tpcc"), "populate", "--connect", server.addresses["listen"])
    return server


def rate(run, work):
    """The peak rate, against the same transactions on Abseil's B-trees without messages, I/O or hashes."""
    tpcc, count = run.example("tpcc"), run.options.transactions

    def lockstep():
        with loaded_node(run, work) as server:
            address = server.addresses["listen"]
            # One connection keeps the order of the transactions, so that the totals can be compared.
            sample = native_load(tpcc, address, count, "--connections", 1, "--depth", 512)
            audits = [
                run_json(tpcc, "query", f"tpcc.Warehouse/{i}", "tpcc.Audit", "--connect", address) for i in (1, 2)
            ]
        return Result(sample.rate, [{name: int(value) for name, value in each["body"].items()} for each in audits])

    def yardstick():
        return Result(**json.loads(node.run(f"{run.options.build}/bench/tpcc/tpcc_yardstick", str(count))))

    ours, theirs = run.alternate([lockstep, yardstick])
    if ours.totals != theirs.totals:
        fatal(f"the totals of lockstep are {ours.totals}, but those of the yardstick are {theirs.totals}")
    run.compare("standard mix", "/s", ours.rate, "B-trees alone", theirs.rate, at_least=0.8)


def snapshot(run, work):
    """The latency at 40% of the peak rate while one snapshot follows another, against that without snapshots."""
    tpcc, seconds = run.example("tpcc"), 3
    with loaded_node(run, work) as server:
        address = server.addresses["listen"]
        peak = native_load(tpcc, address, run.options.transactions, "--connections", 1, "--depth", 512).rate

        def steady():
            return native_load(
                tpcc, address, int(0.4 * peak * seconds), "--connections", 1, "--depth", 4096, "--rate", 0.4 * peak
            )

        def with_snapshots():
            is_over = threading.Event()

            def take_snapshots():
                while not is_over.is_set():
                    node.run(tpcc, "cluster", "snapshot", "--admin", server.addresses["admin"])

            operator = threading.Thread(target=take_snapshots)
            operator.start()
            try:
                return steady()
            finally:
                is_over.set()
                operator.join()

        during, without = run.alternate([with_snapshots, steady], key=lambda sample: sample.p50)
    run.compare("p50 during snapshots", " µs", during.p50, "without", without.p50, at_most=3)


def memory(run, work):
    """The size of the state after loading."""
    with loaded_node(run, work) as server:
        used = sum(value for name, value in server.metrics().items() if name.startswith("lockstep_arena_used_bytes"))
    run.compare("state after loading", " MB", used / 1e6, "limit", 220, at_most=1)


if __name__ == "__main__":
    Run(
        "tpcc",
        __doc__,
        [rate, snapshot, memory],
        lambda parser: parser.add_argument(
            "--transactions", type=int, default=300_000, help="transactions in each round (default: 300000)"
        ),
    ).execute()
