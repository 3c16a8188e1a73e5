# SPDX-License-Identifier: Apache-2.0
"""Three members of a cluster, real processes on a network that can be cut, under the load of several clients; in each round
something happens to one of them, or to two. In the end nothing that was acknowledged is lost, money is conserved, all
members have one history and one state, which their journals replay to, and what clients saw is linearizable.

usage: cluster_rounds.py --build BUILD --example bank|kv [--rounds N] [--seed S] [--faults kill,stop,...] [--data DIR]

Each fault comes once, if there are rounds enough, and the rest by chance; the seed draws which and when. Prints a line a
round. When something is wrong: what, the seed, the command that repeats it, and where data, logs and history are. The times
of a run are the machine's, so the same command gives the same faults, not the same moments. See rounds/ for the parts:
network, members, faults, the load of each example, history, linearizable."""

import argparse
import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
import time

from node import run
from rounds import faults, linearizable
from rounds.bank_load import BankLoad
from rounds.disks import Damage, Full, Replace, SmallDisk
from rounds.history import History, ok, refused, unknown
from rounds.members import Members, numbers
from rounds.network import Loopback, Namespaces, in_namespaces
from rounds.store_load import StoreLoad

kinds = {**faults.kinds, "full": Full, "damage": Damage, "replace": Replace}
weights = {**faults.weights, "full": 4, "damage": 4, "replace": 4}
loads = {"bank": BankLoad, "kv": StoreLoad}
settings = "[genesis]\ncheckpoint_interval = 64\n"  # so that a short run has some to compare
patience_seconds = 60  # for what must come some time, on a machine that has other things to do


def plan(names, rounds, seed):
    """The fault of each round. By weight alone, one run in three would lack one of the rare ones."""
    source = random.Random(seed)
    once = source.sample(names, min(rounds, len(names)))
    rest = source.choices(names, [weights[name] for name in names], k=rounds - len(once))
    return source.sample(once + rest, rounds)


class Rounds:
    def __init__(self, options, network):
        self.options, self.network = options, network
        build, directory = options.build, options.data
        self.program = f"{build}/examples/{options.example}/{options.example}"
        self.tool = f"{build}/tools/lockstep"
        self.members = Members(self.program, self.tool, directory, network, settings, election_ms=options.election_ms)
        self.history = History(f"{directory}/history.jsonl")
        self.load = loads[options.example](network, self.history, seed=options.seed, clients_count=options.clients,
                                           pause_seconds=0.002, directory=directory,
                                           teller=f"{build}/tests/end_to_end/bank_clients/history_client")
        self.plan = plan(options.faults, options.rounds, options.seed)
        self.disk = SmallDisk(self.members.data(Full.disk_member)) if "full" in self.plan else None
        self.fail_overs_ms = []

    def run(self):
        self.members.start(*numbers)
        self.members.await_leader()
        self.load.start()
        self.await_progress(time.monotonic_ns(), "at the beginning")
        for number, kind in enumerate(self.plan, 1):
            self.load.next_round(number)
            self.round(number, kinds[kind])
        self.finish()

    def round(self, number, kind):
        leader = self.members.await_leader()
        source = random.Random(f"{self.options.seed} {number}")
        # Rather the one that leads: there is most to break.
        member = leader if source.random() < 0.6 else source.choice(numbers)
        hold_seconds = source.uniform(*kind.hold_seconds)
        fault = kind(self, member, source)
        began_ns = time.monotonic_ns()
        text = fault.begin() + (", the leader" if fault.member == leader else "")
        silent_ns = time.monotonic_ns()
        seen = self.during(fault, leader, silent_ns, hold_seconds)
        ended_ns = time.monotonic_ns()
        fault.end()
        fault.settle()
        self.members.check_alive()
        self.load.check()
        after_ns = self.await_progress(ended_ns, f"after {text}")
        print(f"round {number}: {text} for {(ended_ns - began_ns) / 1e9:.1f} s{seen}; "
              f"{(after_ns - ended_ns) / 1e6:.0f} ms after its end acknowledged again; so far {self.history.count(ok)}, "
              f"{self.history.count(unknown)} unknown, {self.history.count(refused)} refused", flush=True)

    def during(self, fault, leader, silent_ns, hold_seconds):
        """Holds the fault; what was seen meanwhile."""
        hold_until = time.monotonic() + hold_seconds
        if len(fault.silenced) > 1:
            time.sleep(max(0.0, hold_until - time.monotonic()))
            wrong = self.history.acknowledged(silent_ns, time.monotonic_ns())
            assert not wrong, f"while {fault.silenced} were silenced, this was acknowledged: {wrong}"
            return "; nothing was acknowledged"
        seen = ""
        if not fault.blind:
            first_ns = self.await_progress(silent_ns, "while a majority was well")
            if leader in fault.silenced and not isinstance(fault, Damage):  # which is slow to begin
                self.fail_overs_ms.append((first_ns - silent_ns) / 1e6)
                seen = f"; {self.members.await_leader(fault.others())} leads"
            seen += f"; {(first_ns - silent_ns) / 1e6:.0f} ms to the first acknowledged"
        time.sleep(max(0.0, hold_until - time.monotonic()))
        return seen

    def await_progress(self, from_ns, when):
        first_ns = self.history.await_acknowledged(from_ns, patience_seconds)
        if first_ns is None:
            self.load.check()
            self.members.check_alive()
            raise AssertionError(f"{when} nothing was acknowledged for {patience_seconds} s: "
                                 + str({i: self.members.status(i) for i in self.members.running()}))
        return first_ns

    def finish(self):
        self.load.stop()
        self.members.await_converged()
        self.load.read_all(self.members.await_leader())
        self.members.await_converged()
        for i in numbers:
            self.members.end(i)
        conserved = self.load.conserved()
        objects = linearizable.check(self.load.operations(), self.load.model)
        print(f"{self.history.count(ok)} acknowledged, {self.history.count(unknown)} unknown, {self.history.count(refused)} "
              f"refused; the histories of {objects} objects are linearizable" + (f"; {conserved}" if conserved else ""))
        if self.fail_overs_ms:
            times = sorted(self.fail_overs_ms)
            print(f"from the end of a leader to the first acknowledged request of another, {len(times)} times: "
                  f"{times[0]:.0f} ms, {times[len(times) // 2]:.0f} ms, {times[-1]:.0f} ms (least, median, most)")
        run(self.tool, "hash", "compare", *[self.members.data(i) for i in numbers])
        for i in numbers:
            run(self.tool, "journal", "verify", self.members.data(i))
            run(self.program, "replay", "verify", "--data", self.members.data(i), "--executors", str(i))
        print("one history, one state: the roots of all members are equal, and their journals replay to them")

    def end(self, failed):
        """Whatever happened: no process is left, and nothing is cut or mounted."""
        with contextlib.suppress(OSError):
            self.network.mend_all()
        self.load.end()
        self.members.kill_all()
        self.history.close()
        if self.disk is not None:
            if failed:
                self.disk.keep()
            self.disk.end()


def parsed():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", required=True)
    parser.add_argument("--example", choices=sorted(loads), required=True)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument("--clients", type=int, default=6)
    parser.add_argument("--election-ms", type=int, default=150)
    parser.add_argument("--faults", type=lambda text: text.split(","), default=list(kinds))
    parser.add_argument("--data", help="where data, logs and history go; kept when something is wrong")
    options = parser.parse_args()
    strange = [kind for kind in options.faults if kind not in kinds]
    if strange:
        parser.error(f"no such fault: {', '.join(strange)}; there are {', '.join(kinds)}")
    options.build = os.path.abspath(options.build)
    return options


def leave_out_impossible(options, network):
    def leave_out(names, why):
        left_out = [kind for kind in options.faults if kind in names]
        options.faults = [kind for kind in options.faults if kind not in names]
        if left_out:
            print(f"without {', '.join(left_out)}: {why}")

    if not network.can_cut:
        leave_out({*faults.need_network, "full"}, "no namespaces here")
    elif "slow" in options.faults and not network.has_delay():
        leave_out({"slow"}, "the kernel has no netem, or there is no tc (package iproute2)")
    if options.example != "kv":
        leave_out({"full"}, "its requests are too small to fill a disk in time")


def main():
    options = parsed()
    why_not = in_namespaces()
    if why_not:
        print(f"no partitions, for {why_not}: on loopback")
    network = Loopback() if why_not else Namespaces()
    leave_out_impossible(options, network)
    made = options.data is None
    options.data = tempfile.mkdtemp(prefix="lockstep-rounds-") if made else os.path.abspath(options.data)
    os.makedirs(options.data, exist_ok=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    print(f"{options.example}, {options.rounds} rounds, seed {options.seed}", flush=True)
    rounds, failed = Rounds(options, network), True
    try:
        rounds.run()
        failed = False
    except BaseException as error:
        print(f"WRONG: {type(error).__name__}: {error}\n  seed {options.seed}; again: {sys.executable} {' '.join(sys.argv)}"
              + ("" if "--seed" in sys.argv else f" --seed {options.seed}")
              + f"\n  data, logs and history: {options.data}", flush=True)
        raise
    finally:
        rounds.end(failed)
    if made:
        shutil.rmtree(options.data)


if __name__ == "__main__":
    main()
