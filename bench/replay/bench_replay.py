# SPDX-License-Identifier: Apache-2.0
# builds: bench/replay/replay_rates examples/bank/bank tests/programs/cards/cards
"""Measures replay in four parts:

  rates     Replay throughput by number of executors, checkpoint cost and snapshot throughput (replay_rates.cpp).
  commands  Time and peak memory of the debugging commands on a bank node's journal, and on its first quarter.
  history   `state show` at random positions, on a journal that a node wrote with default settings.
  bisect    `replay bisect` on the bundles of a three-node cluster, against a replay from their last common snapshot.

Commands run with their default options. The tables show the median time and the highest memory use of the rounds.
"""

import argparse
import collections
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time

import node
from cards_cluster import diverge
from cluster import Cluster, write_config
from report import Report, print_table
from support import load, run_json

node.timeout_s = 3600
Case = collections.namedtuple("Case", "name arguments status goal", defaults=(0, None))
Row = collections.namedtuple("Row", "series command seconds ratio peak_mib goal")


def sample(program, case):
    """Runs one command, and returns its seconds and its peak resident memory in MiB."""
    started = time.monotonic()
    # Measure through /usr/bin/time, because a direct child's peak memory would include that of this Python process.
    done = node.capture("/usr/bin/time", "--format=%M", program, *case.arguments, status=case.status)
    return time.monotonic() - started, int(done.stderr.split()[-1]) / 1024


def measure(series, program, cases, rounds):
    """Runs the cases in turn, prints a table and returns its rows. Ratios are relative to the first case."""
    samples = zip(*([sample(program, case) for case in cases] for _ in range(rounds)))
    rows = []
    for case, taken in zip(cases, samples):
        times, peaks = zip(*taken)
        seconds = statistics.median(times)
        ratio = seconds / rows[0].seconds if rows else 1.0
        goal = f"{case.goal}: {'met' if ratio <= case.goal else 'missed'}" if case.goal else ""
        rows.append(Row(series, case.name, seconds, ratio, max(peaks), goal))
    print_table([series, "seconds", "x replay", "peak MiB", "goal"], [row[1:] for row in rows])
    return rows


def command_cases(data, messages):
    commands = [
        Case("verify", ["verify", "--replay"]),
        Case("replay blame of one account", ["replay", "blame", "bank.Branch/0.accounts[0]"], goal=1.5),
        Case("state show, from the nearest snapshot", ["state", "show", "--at", str(messages)]),
        *(Case(f"verify --jobs {jobs}", ["verify", "--replay", "--jobs", str(jobs)]) for jobs in (1, 2, 4)),
    ]
    return [case._replace(arguments=[*case.arguments, "--data", data]) for case in commands]


def commands(options, work):
    bank, data, parts = f"{options.build}/examples/bank/bank", f"{work}/bank", 8
    config = write_config(
        f"{work}/bank.toml", {"snapshots.every_bytes": 0, "snapshots.keep": parts, "snapshots.journal_bytes": 1 << 50}
    )
    rows, messages = [], 0
    for new_parts in (parts // 4, parts - parts // 4):
        with node.Node(bank, data, "--config", config, "--durability", "write") as server:
            for _ in range(new_parts):
                if messages != 0:
                    node.run(bank, "cluster", "snapshot", server.addresses["admin"])
                messages += load(server, options.messages // parts)["replied"]
            server.stop()
        rows += measure(f"bank, {messages:,} messages", bank, command_cases(data, messages), options.rounds)
    return rows


def history(options, work):
    bank, data, questions = f"{options.build}/examples/bank/bank", f"{work}/bank", 20
    with node.Node(bank, data) as server:
        load(server, options.history_messages)
        server.stop()
    positions = run_json(bank, "info", "--quick", data)["positions"]
    first, last = positions["first"]["seq"], positions["last"]["seq"]
    series = f"bank, seq {first:,} to {last:,}, {len(positions['snapshots'])} snapshots"
    rows = measure(series, bank, [Case("verify --jobs 1", ["verify", "--replay", "--jobs", "1", "--data", data])], 1)

    def show(seq):
        return sample(bank, Case("", ["state", "show", "bank.Branch/3", "--at", str(seq), "--data", data]))

    taken = [show(seq) for seq in random.Random(1).sample(range(first, last), questions)]
    goal = 0.1
    for summary in statistics.median, max:
        seconds = summary(each[0] for each in taken)
        ratio = seconds / rows[0].seconds
        rows.append(
            Row(
                series,
                f"state show at a random position, {summary.__name__} of {questions}",
                seconds,
                ratio,
                max(each[1] for each in taken),
                f"{goal}: {'met' if ratio <= goal else 'missed'}",
            )
        )
    print_table([series, "seconds", "x replay", "peak MiB", "goal"], [row[1:] for row in rows[1:]])
    return rows


def bisect(options, work):
    cards = f"{options.build}/tests/programs/cards/cards"
    with Cluster(cards, work, {"cluster.election_ms": 5000}, start=False) as cluster:
        good, bad = diverge(cluster, options.messages)
    print("\n" + node.run(cards, "info", good), end="")
    cases = [
        Case("verify of one bundle", ["verify", "--replay", "--data", good]),
        Case("replay bisect", ["replay", "bisect", good, bad], status=1, goal=3),
    ]
    return measure(f"cards, diverged after {options.messages:,} messages", cards, cases, options.rounds)


def rates(options, _work):
    passed = [f"--{name}={value}" for name in ("seconds", "mib", "actors", "out") if (value := getattr(options, name))]
    subprocess.run([f"{options.build}/bench/replay/replay_rates", *passed], check=True)
    return []


def main():
    parts = {part.__name__: part for part in (rates, commands, history, bisect)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="parts to run")
    parser.add_argument("--messages", type=int, default=10_000_000, help="journal length for commands and bisect")
    parser.add_argument("--history-messages", type=int, default=50_000_000, help="journal length for history")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each command")
    parser.add_argument("--seconds", help="time limit for rates")
    parser.add_argument("--mib", help="journal size for rates")
    parser.add_argument("--actors", help=argparse.SUPPRESS)  # ./dev bench passes its options to every benchmark.
    parser.add_argument("--out", help="directory for the results")
    options = parser.parse_args()
    if options.messages < 1000 or options.history_messages < 10_000 or options.rounds < 1:
        parser.error("--messages must be at least 1000, --history-messages at least 10000, and --rounds at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    rows = []
    for name in options.only:
        with tempfile.TemporaryDirectory(prefix="bench-", dir=options.build) as work:
            rows += parts[name](options, work)
    if options.out and rows:
        Report(options.out).save("commands", Row._fields, rows)


if __name__ == "__main__":
    main()
