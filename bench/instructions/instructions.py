#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Counts the instructions and simulated cache misses per request in the replay of fixed journals, and in a serving cluster.

In a replay, callgrind counts one executor and the journal reader, after the workload has filled its state. In a cluster, it
counts one of three members on seeded, simulated I/O, without the cost of that I/O. A cache miss is a miss in
a simulated last-level cache of 1 MiB. The counts do not depend on the speed or the load of the host."""

import argparse
import collections
import concurrent.futures
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

# Name: (journal, command of fixed_journal, description), or (None, command line, description).
WORKLOADS = {
    "bank": ("bank", "replay", "the requests of `bank bench`, from 16 sessions with 64 in flight"),
    "bank-evidence": ("bank", "replay-with-evidence", "the same, with a cluster member's divergence evidence"),
    "bank-foreign": ("bank", "replay-foreign", "the same requests, on a further executor that runs none of them"),
    "kv": ("kv", "replay", "SET of 64 bytes over a million keys"),
    "exchange": ("exchange", "replay", "orders and cancellations for 20,000 accounts and 16 order books"),
    "hosted": ("hosted", "replay", "an order for a hosted book with 10,000 resting orders, with its saves"),
    "transaction": ("transaction", "replay", "a transfer between two of 2,000 actors, by transaction"),
    "transaction-evidence": ("transaction", "replay-with-evidence", "the same, with divergence evidence"),
    "refused-transaction": ("refused-transaction", "replay", "the same transfer, refused by the payee"),
    "call": ("call", "replay", "the same transfer, by call"),
    "refused-call": ("refused-call", "replay", "the same call, refused by the payee"),
    "remote-call": (
        "remote-call",
        "replay",
        "a transfer by a call to another group: both executors, with the relay's queries",
    ),
    "top-ten": ("top-ten", "replay", "a query that reads the first ten of a million actors in an index"),
    "leader": (None, "served_cluster leader 1024 bank", "a leader that serves the bank, with 1,024 in flight"),
    "follower": (None, "served_cluster follower 1024 bank", "its follower"),
    "leader-lone": (None, "served_cluster leader 1 bank", "a leader with one request in flight"),
    "follower-lone": (None, "served_cluster follower 1 bank", "its follower"),
    "sequencer": (
        None,
        "served_cluster sequencer 1024 bank",
        "the first thread of a leader with dedicated threads, for requests from a second perimeter",
    ),
    "shared-memory": (
        None,
        "served_cluster shared-memory 1 bank",
        "a lone deposit with durability none, from the poll that finds it to its reply",
    ),
    "wallets-leader": (
        None,
        "served_cluster leader 1024 wallets",
        "a leader that serves payments among 100,000 actors, with 1,024 in flight",
    ),
    "wallets-follower": (None, "served_cluster follower 1024 wallets", "its follower"),
    "ledger": (None, "served_cluster leader 1 ledger", "one transfer on a leader, in lone requests of 1,024 transfers"),
    "tpcc": (None, "served_tpcc", "the standard mix of TPC-C with two warehouses on one node, with 512 in flight"),
}

# An instruction belongs to the first component that matches the name of its source file, or else the name of its
# function. Only actor code has file names, which identify the SDK code that is inlined into handlers. A function that
# matches nothing, such as memcpy or XXH3, is divided among its callers.
SIMULATED = "simulated I/O"
COMPONENTS = {
    SIMULATED: r"^(testing::|Memory(Disk|File)|SharedBytes|DiskFaults)",
    "replication": r"^cluster::|^consensus::|^raft_",
    "perimeter": r"^(Perimeter|Intake|Outbox|Native\w+|ClientShares|Connection\w*|InputScheduler|BufferPool|UnreadBytes|Application|io::)",
    "sequencer and runner": r"^(Sequencer|Runner|BatchTimer|SessionDirectory)",
    "journal": r"Journal|Group|BlockStream|Segment|LookAhead|BatchPool|replay_journal",
    "sessions": r"session_table|reply_store|Session|ReplyStore",
    "write barrier": r"undo_log|UndoLog|WriteBarrier::",
    "state hash": r"ArenaHash::|page_sum|ShardMemory|[Cc]heckpoint|Scrubber",
    "timers and calls": r"timers\.|calls\.|LinkState|Timer|_timer|Call|_call$",
    "effects": r"effects\.|encode|flat_writer|event_log|Effect|EventLog|FlatWriter|Context::(publish|reply|send)",
    "allocator": r"Arena(View|Allocator)?::|PaddingNotes::",
    "containers and handlers": r"Prefetcher|[Pp]robe|Map|HashTable|HashBuckets|^String::|^(bank|kv|exchange|regions|tpcc|venue|firm|wallets)::|detail::handle"
    r"|Hosted|Lookahead|^ledger::",
    "dispatch": r"Executor|Actor(Host|Metrics|Step|Store)|DerivedState|Query(Runner|Server)|Mailbox|Backlog"
    r"|InvocationMonitor|(Handler|Transaction)Runner",
}
OTHER = "other"
REPORTED = [*list(COMPONENTS)[1:], OTHER]

RECORDED = pathlib.Path(__file__).with_name("recorded.json")
TOLERANCE = 0.03
# (workload, limit, other workload): the count may be at most the limit, times that of the other workload if there is one.
LIMITS = [
    ("bank-foreign", 60, None),
    ("transaction", 0.7, "call"),
    ("refused-transaction", 1.3, "transaction"),
    ("refused-call", 1.3, "call"),
    ("hosted", 3_100, None),
    ("top-ten", 50_000, None),
    ("leader-lone", 22_400, None),
    ("wallets-follower", 2_600, None),
    ("ledger", 3_000, None),
    ("tpcc", 32_000, None),
]
SKIPPED = 77  # The exit status of a check that had nothing to compare with.


def component_of(name):
    return next((component for component, pattern in COMPONENTS.items() if re.search(pattern, name)), None)


def short_name(function):
    """Returns a demangled function name without its parameters, template arguments and return type."""
    name = function.replace("(anonymous namespace)::", "").replace("lockstep::", "").replace("operator()", "operator")
    while (shorter := re.sub(r"<[^<>]*>|\([^()]*\)( const)?| \[clone [^]]*]|'\d+$", "", name)) != name:
        name = shorter
    return name.split()[-1] if name.strip() else function


class Profile:
    """The costs in a callgrind output file, whose format is at https://valgrind.org/docs/manual/cl-format.html."""

    def __init__(self, path):
        self._own = collections.defaultdict(collections.Counter)  # Costs by function and source file.
        self._callers = collections.defaultdict(collections.Counter)  # Instructions by callee and call site.
        events, function, file, callee = [], "", "", None
        for line in path.read_text().splitlines():
            key, _, value = line.partition("=")
            if line.startswith("events:"):
                events = line.split()[1:]
            elif key in ("fl", "fi", "fe"):
                file = os.path.basename(value)
            elif key == "fn":
                function = value
            elif key == "cfn":
                callee = value
            elif line[:1].isdigit():
                cost = collections.Counter(dict(zip(events, map(int, line.split()[1:]))))
                if callee:
                    self._callers[callee][function, file] += cost["Ir"]
                    callee = None
                else:
                    misses = cost["ILmr"] + cost["DLmr"] + cost["DLmw"]
                    self._own[function, file].update(instructions=cost["Ir"], misses=misses)

    def _shares(self, function, file, callees=()):
        """Returns the fraction of the code's cost that belongs to each component."""
        if component := component_of(file) or component_of(short_name(function)):
            return {component: 1}
        sites = {site: cost for site, cost in self._callers[function].items() if cost and site[0] not in callees}
        shares = collections.Counter()
        for site, cost in sites.items():
            for component, share in self._shares(*site, (*callees, function)).items():
                shares[component] += share * cost / sum(sites.values())
        return shares or {OTHER: 1}

    def per_request(self, requests, top):
        total = collections.Counter()
        components = {name: collections.Counter() for name in REPORTED}
        functions = collections.defaultdict(collections.Counter)
        for (function, file), cost in self._own.items():
            for component, share in self._shares(function, file).items():
                if component != SIMULATED:
                    for counter in total, functions[function], components[component]:
                        counter.update({event: count * share for event, count in cost.items()})

        def divided(cost):
            return {
                "instructions": round(cost["instructions"] / requests, 1),
                "misses": round(cost["misses"] / requests, 2),
            }

        ranked = sorted(functions, key=lambda name: -functions[name]["instructions"])[:top]
        return {
            "requests": requests,
            **divided(total),
            "components": {name: divided(cost) for name, cost in components.items()},
            "functions": [{"name": name, **divided(functions[name])} for name in ranked],
        }


def run(*command):
    # The environment is empty because its size moves the stack, and its variables can configure malloc.
    result = subprocess.run(command, env={}, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(
            f"instructions: {' '.join(map(str, command))} failed with status {result.returncode}:\n{result.stderr}"
        )
    return result.stdout.strip()


def count(options, name):
    journal, command, _ = WORKLOADS[name]
    profile = options.out / f"{name}.callgrind"
    with tempfile.TemporaryDirectory(dir=options.out) as work:
        if journal:
            run(options.program, "write", journal, f"{work}/data")
            counted = options.program, command, journal, f"{work}/data"
        else:
            program, *arguments = command.split()
            counted = "--collect-atstart=no", options.program.with_name(program), *arguments
        requests = run(
            shutil.which("valgrind"),
            "--quiet",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--cache-sim=yes",
            "--I1=32768,8,64",
            "--D1=32768,8,64",
            "--LL=1048576,16,64",
            "--compress-strings=no",
            "--compress-pos=no",
            f"--callgrind-out-file={work}/out",
            *counted,
        )
        os.replace(f"{work}/out.1", profile)
    return Profile(profile).per_request(int(requests), options.functions)


def print_tables(platform, results):
    def cell(cost):
        return f"{cost['instructions']:12,.0f}{cost['misses']:7.2f}"

    print(f"Instructions and cache misses per request ({platform})\n")
    print(" " * 24 + "".join(f"{name[:18]:>19}" for name in results))
    for component in REPORTED:
        print(f"{component:24}" + "".join(cell(result["components"][component]) for result in results.values()))
    print(f"{'total':24}" + "".join(map(cell, results.values())))
    for name, result in results.items():
        if result["functions"]:
            print(f"\n{name}, by function, without callees:")
        for function in result["functions"]:
            print(f"{cell(function)}  {function['name'].replace('lockstep::', '')[:140]}")


def check(results, recorded):
    """Compares the counts with the recorded values, and returns the exit status."""
    statuses = set()
    for name, result in results.items():
        if name not in recorded:
            statuses.add(SKIPPED)
            print(f"{name}: skipped, because {RECORDED.name} has no value for it", file=sys.stderr)
            continue
        change = result["instructions"] / recorded[name] - 1
        line = f"{name}: {result['instructions']:,.0f} instructions, {change:+.1%} from the recorded {recorded[name]:,}"
        if change > TOLERANCE:
            statuses.add(1)
            line += "; lower the count, or run `./dev bench instructions --record` and give the reason in the commit"
        print(line, file=sys.stderr)
    for name, limit, other in LIMITS:
        if name not in results or (other and other not in results):
            continue
        value = results[name]["instructions"] / (results[other]["instructions"] if other else 1)
        if value > limit:
            statuses.add(1)
            print(
                f"{name}: {value:,.2f}{f' times {other}' if other else ''} is over the limit of {limit:,}",
                file=sys.stderr,
            )
    return min(statuses, default=0)


def parse_options():
    parser = argparse.ArgumentParser(
        prog="./dev bench instructions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="workloads:\n" + "\n".join(f"  {name:22}{row[2]}" for name, row in WORKLOADS.items()),
    )
    parser.add_argument(
        "--program",
        type=pathlib.Path,
        default="build/main/bench/instructions/fixed_journal",
        metavar="FILE",
        help="the build of fixed_journal to measure, with the other programs beside it (default: %(default)s)",
    )
    parser.add_argument(
        "--out",
        type=pathlib.Path,
        default="build/bench-results/instructions",
        metavar="DIR",
        help="where to keep WORKLOAD.callgrind, for callgrind_annotate (default: %(default)s)",
    )
    parser.add_argument(
        "--only",
        nargs="+",
        choices=WORKLOADS,
        default=list(WORKLOADS),
        metavar="WORKLOAD",
        help="the workloads to count (default: all)",
    )
    parser.add_argument("--functions", type=int, default=0, metavar="N", help="list the N most expensive functions")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--check",
        action="store_true",
        help=f"exit with 1 if a count is over {TOLERANCE:.0%}% above its "
        f"recorded value, or with {SKIPPED} if this compiler has no recorded value",
    )
    mode.add_argument("--record", action="store_true", help=f"store the counts for this compiler in {RECORDED.name}")
    return parser.parse_args()


def main():
    options = parse_options()
    if not shutil.which("valgrind"):
        sys.exit("instructions: cannot find valgrind; install it")
    options.program = options.program.resolve()
    platform = run(options.program, "platform")
    recorded = json.loads(RECORDED.read_text())
    if options.check and platform not in recorded:
        print(f"instructions: skipped, because {RECORDED.name} has no values for {platform}", file=sys.stderr)
        return SKIPPED
    options.out.mkdir(parents=True, exist_ok=True)
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        results = dict(zip(options.only, pool.map(lambda name: count(options, name), options.only)))
    if options.json:
        print(json.dumps({"platform": platform, "workloads": results}, indent=2))
    else:
        print_tables(platform, results)
    if options.record:
        recorded.setdefault(platform, {}).update(
            {name: round(result["instructions"]) for name, result in results.items()}
        )
        RECORDED.write_text(json.dumps(recorded, indent=2, sort_keys=True) + "\n")
    return check(results, recorded[platform]) if options.check else 0


if __name__ == "__main__":
    sys.exit(main())
