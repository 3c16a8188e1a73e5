# SPDX-License-Identifier: Apache-2.0
"""The bank on three nodes: load, the leader's death under it, hashes compared live, one journal replayed on other numbers
of executors. Called by ./dev demo. Ends with exit status 0 only if all it shows is so, and leaves nothing behind.

usage: demo.py BUILD [--requests N]"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from cluster import Cluster


class Failed(Exception):
    pass


def require(so, otherwise):
    if not so:
        raise Failed(otherwise)


def step(text):
    print(f"\n\033[1m{text}\033[0m", flush=True)


def say(text):
    print(text, flush=True)


def show(*command):
    """A command whose output is the reader's to see, run where the data is. It must end with 0."""
    text = " ".join([os.path.basename(command[0]), *command[1:]])
    say(f"$ {text}")
    status = subprocess.run(command, cwd=tempfile.tempdir, timeout=200).returncode
    require(status == 0, f"{text} ended with exit status {status}")


class Customer:
    """A client by the library. What it prints goes to files: it never waits for a reader."""

    def __init__(self, work, name, *command):
        self.name = name
        self.output, self.errors = open(f"{work}/{name}.out", "w+"), open(f"{work}/{name}.err", "w+")
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=self.output, stderr=self.errors)

    def lines(self):
        with open(self.output.name) as file:
            return [line for line in file if line.endswith("\n")]

    def check(self):
        """It must not have found anything wrong."""
        if self.process.poll() not in (None, 0):
            self.errors.seek(0)
            raise Failed(f"the {self.name} found what must not be: {self.errors.read().strip()}")

    def wait_for(self, enough, what):
        deadline = time.monotonic() + 100
        while not enough(self.lines()):
            self.check()
            require(time.monotonic() < deadline, f"the {self.name} did not come to {what} within 100 s")
            require(self.process.poll() is None, f"the {self.name} ended before it came to {what}")
            time.sleep(0.02)

    def finish(self):
        self.process.stdin.close()
        try:
            self.process.wait(timeout=100)
        except subprocess.TimeoutExpired:
            raise Failed(f"the {self.name} did not come to its end within 100 s") from None
        self.check()

    def kill(self):
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()


class Demo:
    def __init__(self, build, work, requests):
        self.work, self.requests = work, requests
        self.bank, self.lockstep = f"{build}/examples/bank/bank", f"{build}/tools/lockstep"
        self.programs = f"{build}/tests/end_to_end/bank_clients"
        self.cluster, self.customers, self.dead = None, [], None

    def customer(self, name, *arguments):
        ports = ",".join(str(port) for port in self.cluster.ports)
        made = Customer(self.work, name, f"{self.programs}/{name}", ports, *arguments)
        self.customers.append(made)
        return made

    def end(self):
        for each in self.customers:
            each.kill()
        if self.cluster is not None:
            self.cluster.end()

    def run(self):
        step("1. Three nodes serve the bank: one history, a reply only when two of them have it synced (fdatasync)")
        self.cluster = Cluster(self.bank, self.work)
        leader = self.cluster.leader()
        for i in range(3):
            page = self.cluster.status(i)
            say(f"node {page['node']}: clients {self.cluster.nodes[i].addresses['listen']}, peers {page['peers']}, "
                f"admin {self.cluster.admin(i)}{', leads' if i == leader else ''}")
        self.fail_over()
        self.load()
        step("4. What each of the three came to by itself, asked while they serve: roots, effects, chain")
        show(self.lockstep, "hash", "compare", *[self.cluster.admin(i) for i in range(3)])
        self.replay()
        step("One history, the same bits: on three nodes, through the death of one, and on 1, 2 and 4 executors.")
        say(f"To go on by hand: {os.path.relpath(self.bank)} and {os.path.relpath(self.lockstep)}; "
            "docs/guides/operations.md starts a cluster")

    def load(self):
        step(f"3. {self.requests} requests more: deposits, withdrawals, and transfers between branches on different shards")
        at = self.cluster.nodes[self.cluster.leader()].addresses["listen"]
        say("as fast as answers come, 90 % of them:")
        show(self.bank, "bench", "--connect", at, "--requests", str(self.requests * 9 // 10))
        say("at a planned rate, latency counted from the plan:")
        show(self.bank, "bench", "--connect", at, "--requests", str(self.requests // 10), "--rate", "10000", "--depth", "1024")

    def fail_over(self):
        step("2. The leader is killed in the middle (kill -9) of what two customers do, and comes back later")
        customer = self.customer("exactly_once_client", str(self.requests // 5))
        witness = self.customer("failover_probe")
        customer.wait_for(lambda lines: len(lines) * 1000 >= self.requests // 10, "the middle")
        witness.wait_for(lambda lines: lines, "its first answer")
        self.dead = self.cluster.leader()
        before = self.cluster.status(self.dead)
        killed_ns = self.cluster.kill(self.dead)
        leader = self.cluster.leader()
        after = self.cluster.status(leader)
        say(f"node {before['node']}, which led in term {before['term']}, is dead; node {after['node']} leads in term {after['term']}")
        customer.finish()
        say(f"node {before['node']} comes back with the journal it had, and is given what it missed")
        began = time.monotonic()
        self.cluster.start(self.dead)
        witness.finish()
        last = self.cluster.wait_converged(100)
        say(f"after {time.monotonic() - began:.1f} s all three are at batch {last}; its admin address is "
            f"{self.cluster.admin(self.dead)} now")
        self.judge(witness, killed_ns)

    def judge(self, witness, killed_ns):
        """The witness asks for one thing at a time: what he sent after the kill, nobody but a new leader acknowledged."""
        answers = [tuple(int(word) for word in line.split()) for line in witness.lines()]
        first = next((acked for sent, acked in answers if sent > killed_ns), None)
        require(first is not None, "nothing was acknowledged after the kill")
        require(answers[0][1] < killed_ns, "nothing was acknowledged before the kill")
        longest = max(acked - sent for sent, acked in answers)
        say(f"\033[1mfail-over: {(first - killed_ns) / 1e6:.0f} ms\033[0m from the kill to the first acknowledgement of a "
            f"request sent after it; the longest that one request took was {longest / 1e6:.0f} ms")
        say(f"nothing was lost and nothing ran twice: {self.requests // 5} deposits and transfers of one customer and "
            f"{len(answers)} of the other were each answered once, with the balance that must follow; no money was made")

    def replay(self):
        data = [os.path.basename(self.cluster.data(i)) for i in range(3)]
        step("5. Stop them; their journals hold one history; that of the one that was dead is run again, on 1, 2 and 4 executors")
        self.cluster.stop()
        show(self.lockstep, "hash", "compare", *data)
        show(self.lockstep, "journal", "info", data[self.dead])
        say(f"this machine has {os.cpu_count()} cores: more executors than that wait for each other")
        for executors in ("1", "2", "4"):
            show(self.bank, "replay", "verify", "--data", data[self.dead], "--executors", executors)


def leave(number, _frame):
    """Ends the demo by an exception, so that nodes and files go with it; only the first signal counts."""
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def count(text):
    if not re.fullmatch("[1-9][0-9]*", text) or int(text) < 50_000:
        raise argparse.ArgumentTypeError(f"must be a number of at least 50000, not '{text}'")
    return int(text)


def main():
    parser = argparse.ArgumentParser(prog="./dev demo", usage="./dev demo [--requests N]", add_help=False)
    parser.add_argument("build")
    parser.add_argument("--requests", type=count, default=1_000_000)
    options = parser.parse_args()
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, leave)
    # Beside the build, not in /tmp, which may be memory: a sync is to reach a disk.
    work = tempfile.mkdtemp(prefix="demo-", dir=os.path.abspath(options.build))
    tempfile.tempdir = work
    demo = Demo(os.path.abspath(options.build), work, options.requests)
    try:
        demo.run()
    except (Failed, AssertionError, subprocess.TimeoutExpired, OSError) as failure:
        sys.exit(f"FAIL: {failure}")
    finally:
        for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(each, signal.SIG_IGN)
        demo.end()
        shutil.rmtree(work)


main()
