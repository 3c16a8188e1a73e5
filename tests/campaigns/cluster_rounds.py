# SPDX-License-Identifier: Apache-2.0
"""Runs a three-member cluster under concurrent client load and injects one fault per round. Then checks that the client
history is linearizable, that money is conserved, and that all journals are equal and replay to the recorded hashes.

usage: cluster_rounds.py --build BUILD --example bank|kv [--rounds N] [--seed S] [--faults kill,stop,...] [--data DIR]

The seed determines the faults but not their timing. A failed run keeps its data, logs and history, and prints the command
that repeats it."""

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "harness"))
from cluster import Cluster, Loopback
from rounds import disks, faults, linearizable
from rounds.bank_load import BankLoad
from rounds.history import History
from rounds.kv_load import KvLoad
from rounds.network import Namespaces, enable_namespaces, members
from support import node_settings

kinds = faults.kinds | disks.kinds


def plan(names, rounds, seed):
    """Returns the fault for each round. Every fault occurs once if there are enough rounds; the rest are drawn by weight."""
    rng = random.Random(seed)
    once = rng.sample(names, min(rounds, len(names)))
    rest = rng.choices(names, [kinds[name].weight for name in names], k=rounds - len(once))
    return rng.sample(once + rest, rounds)


class Rounds:
    def __init__(self, options, network):
        build, example, self.seed = options.build, options.example, options.seed
        # Frequent checkpoints give a short run enough hashes to compare.
        settings = node_settings | {
            "genesis.checkpoint_interval": 64,
            "cluster.election_ms": options.election_ms,
            "node.durability": options.durability,
        }
        self.cluster = Cluster(
            f"{build}/examples/{example}/{example}",
            options.data,
            settings,
            network=network,
            tool=f"{build}/tools/lockstep",
            resp=example == "kv",
            start=False,
        )
        self.history = History(f"{options.data}/history.jsonl")
        self.load = {"bank": BankLoad, "kv": KvLoad}[example](network, self.history, options)
        self.plan = plan(options.faults, options.rounds, options.seed)
        self.disk = disks.ResizableDisk(self.cluster.data(disks.FullDisk.host)) if "full" in self.plan else None
        self.failovers_ms = []

    def run(self):
        self.cluster.start(*members)
        self.cluster.leader()
        self.load.start()
        self.wait_progress(time.monotonic_ns(), "after startup")
        for number, name in enumerate(self.plan, 1):
            self.load.next_round(number)
            self.round(number, kinds[name])
        self.verify()

    def round(self, number, kind):
        leader = self.cluster.leader()
        rng = random.Random(f"{self.seed} {number}")
        member = leader if rng.random() < 0.6 else rng.choice(members)  # Leader faults exercise the most code.
        hold_seconds = rng.uniform(*kind.hold_seconds)
        fault = kind(self, member, rng)
        began_ns = time.monotonic_ns()
        description = fault.begin() + (" (leader affected)" if fault.member == leader else "")
        observed = self.hold(fault, leader, hold_seconds)
        ended_ns = time.monotonic_ns()
        fault.end()
        fault.settle()
        self.cluster.check_running()
        self.load.check()
        recovery_ms = self.wait_progress(ended_ns, f"after '{description}'")
        print(
            f"round {number}: {description} for {(ended_ns - began_ns) / 1e9:.1f} s{observed}; "
            f"recovered in {recovery_ms:.0f} ms; {self.history.summary()}",
            flush=True,
        )

    def hold(self, fault, leader, seconds):
        """Keeps the fault active for `seconds`. Requests must be acknowledged if a quorum remains, and must not be
        otherwise. Returns text for the report."""
        injected_ns, deadline = time.monotonic_ns(), time.monotonic() + seconds
        if len(fault.unavailable) > 1:
            time.sleep(seconds)
            acknowledged = self.history.acknowledged(injected_ns, time.monotonic_ns())
            assert not acknowledged, f"requests were acknowledged without a quorum: {acknowledged}"
            return "; nothing acknowledged"
        observed = ""
        if not fault.may_stall:
            delay_ms = self.wait_progress(injected_ns, "while a quorum is available")
            # Do not record a failover time for Corrupt. Its begin() spends time corrupting a file after it kills the
            # member.
            if leader in fault.unavailable and not isinstance(fault, disks.Corrupt):
                self.failovers_ms.append(delay_ms)
                observed = f"; {fault.name(self.cluster.leader(fault.others))} leads"
            observed += f"; first reply after {delay_ms:.0f} ms"
        time.sleep(max(0.0, deadline - time.monotonic()))
        return observed

    def wait_progress(self, from_ns, when):
        """Returns the milliseconds from `from_ns` to the first acknowledgement of a request sent after it."""
        operations = self.cluster.wait(
            f"a request is acknowledged {when}", lambda: self.history.acknowledged(from_ns) or self.load.check()
        )
        return (min(operation.completed_ns for operation in operations) - from_ns) / 1e6

    def verify(self):
        self.load.stop()
        self.cluster.wait_converged()
        self.load.read_all(self.cluster)
        self.cluster.wait_converged()
        self.cluster.stop_and_verify()
        print("all journals are equal and replay to the recorded hashes")
        objects = linearizable.check(self.load.operations(), self.load.model)
        print(f"{self.history.summary()}; the histories of {objects} objects are linearizable")
        if times := sorted(self.failovers_ms):
            print(
                f"{len(times)} failovers: min {times[0]:.0f} ms, median {times[len(times) // 2]:.0f} ms, "
                f"max {times[-1]:.0f} ms"
            )

    def clean_up(self, failed):
        self.load.end()
        self.cluster.end()
        self.history.close()
        if self.disk is not None:
            if failed:
                self.disk.keep()
            self.disk.unmount()


def parse_options():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=os.path.abspath, required=True)
    parser.add_argument("--example", choices=("bank", "kv"), required=True)
    parser.add_argument("--durability", choices=("fsync", "write"), default="fsync")
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument("--clients", type=int, default=6)
    parser.add_argument("--election-ms", type=int, default=150)
    parser.add_argument("--faults", type=lambda text: text.split(","), default=list(kinds))
    parser.add_argument("--data", type=os.path.abspath, help="directory for data, logs and history")
    options = parser.parse_args()
    if unknown := [name for name in options.faults if name not in kinds]:
        parser.error(f"unknown fault {', '.join(unknown)}; choose from {', '.join(kinds)}")
    return options


def skip_faults(options, names, reason):
    if skipped := [name for name in options.faults if name in names]:
        options.faults = [name for name in options.faults if name not in names]
        print(f"SKIPPED the faults {', '.join(skipped)}: {reason}")


def main():
    options = parse_options()
    if reason := enable_namespaces():
        network = Loopback()
        skip_faults(options, [name for name in kinds if kinds[name].needs_namespaces], reason)
    else:
        network = Namespaces()
        if not network.supports_delay():
            skip_faults(options, ["slow"], "tc (package iproute2) or the kernel's netem is missing")
    if options.example != "kv":
        skip_faults(options, ["full"], "bank requests are too small to fill a disk quickly")
    temporary = options.data is None
    options.data = options.data or tempfile.mkdtemp(prefix="lockstep-rounds-")
    os.makedirs(options.data, exist_ok=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    print(f"{options.example}, {options.rounds} rounds, seed {options.seed}", flush=True)
    rounds, failed = Rounds(options, network), True
    try:
        rounds.run()
        failed = False
    except BaseException as error:
        print(
            f"FAIL: {type(error).__name__}: {error}\n  repeat with: {sys.executable} {' '.join(sys.argv)}"
            + ("" if "--seed" in sys.argv else f" --seed {options.seed}")
            + f"\n  data, logs and history: {options.data}",
            flush=True,
        )
        raise
    finally:
        rounds.clean_up(failed)
    if temporary:
        shutil.rmtree(options.data)


if __name__ == "__main__":
    main()
