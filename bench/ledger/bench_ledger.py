# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/wallets examples/ledger/ledger bench/ledger/balances
"""Sends the same random transfers among 100,000 accounts to several designs, on three members with durability fsync.
The members and the client share this host's CPUs. docs/guides/making-it-fast.md explains the results."""

import argparse
import collections
import contextlib
import os
import statistics
import sys
import tempfile

from cluster import Cluster
from report import Report
from servers import exit_on_signals, fatal, native_load
from support import run_json

ACCOUNTS = 100_000
# The requests in flight for each number of transfers in a request.
IN_FLIGHT = {1: 1024, 16: 512, 1024: 8}


@contextlib.contextmanager
def leader_of(program):
    """Starts a new cluster and yields its leader's address."""
    os.sync()  # The previous cluster's writes must not delay this one.
    # /tmp may be a memory file system, which would make syncs free.
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work, Cluster(program, work) as nodes:
        yield nodes.address(nodes.leader())


def measure(program, address, workload, batch, transfers, setup_requests=0):
    """Returns the transfers per second. The setup and the first eighth of the transfers are not measured."""
    requests = transfers // batch
    traffic = "--connections", 1, "--depth", IN_FLIGHT[batch], "--warmup", setup_requests + requests // 8
    return batch * native_load(program, address, setup_requests + requests, "--workload", workload, *traffic).rate


def one_round(build):
    """Yields the design, the transfers in a request and the rate of each case."""
    balances, ledger = f"{build}/bench/ledger/balances", f"{build}/examples/ledger/ledger"
    with leader_of(f"{build}/examples/bank/wallets") as address:
        yield "An actor for each wallet", 1, measure(balances, address, "wallets", 1, 2**18, ACCOUNTS)
    with leader_of(balances) as address:
        for variant, batches in ("plain", IN_FLIGHT), ("hints", IN_FLIGHT), ("lookahead", (16, 1024)):
            for batch in batches:
                transfers = 2**18 if batch == 1 else 2**20
                yield f"One actor, {variant}", batch, measure(balances, address, f"{variant}-{batch}", batch, transfers)
    with leader_of(ledger) as address:
        native_load(ledger, address, 100, "--workload", "open", "--connections", 1, "--depth", 4)
        cases = {1: 2**17, 16: 2**18, 1024: 2**19}
        for batch, transfers in cases.items():
            yield "The example ledger", batch, measure(ledger, address, f"batch-{batch}", batch, transfers)
        counts = run_json(ledger, "query", "ledger.Ledger/0", "ledger.GetCounts", "--connect", address)["body"]
        if int(counts["transfers"]) != sum(cases.values()):
            fatal(f"the ledger has stored {counts['transfers']} of {sum(cases.values())} transfers")


def main():
    parser = argparse.ArgumentParser(prog="./dev bench ledger --", description=__doc__)
    parser.add_argument("build", help=argparse.SUPPRESS)
    parser.add_argument("--out", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--rounds", type=int, default=5, help="samples per case; the median is reported (default: 5)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    exit_on_signals()
    samples = collections.defaultdict(list)
    for number in range(1, options.rounds + 1):
        print(f"round {number} of {options.rounds}", file=sys.stderr)
        for design, batch, rate in one_round(options.build):
            samples[design, batch].append(float(rate))
    rows = [(*case, statistics.median(rates), min(rates), max(rates)) for case, rates in samples.items()]
    Report(options.out).table("ledger", ("Design", "Transfers in a request", "Transfers/s", "Lowest", "Highest"), rows)


if __name__ == "__main__":
    main()
