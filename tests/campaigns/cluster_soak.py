# SPDX-License-Identifier: Apache-2.0
"""Runs three members of the kv store, addressed by name and with default settings, under misbehaving clients and one fault
after another. Fails if an acknowledged write is lost, if memory or disk use exceeds its bound, or if a well-behaved client
waits longer than 10 election timeouts, unless all members restart. Needs root, and 18 times the state size plus 6 GiB of space in TMPDIR."""

import argparse
import collections
import contextlib
import http.client
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "harness"))
from cluster import Cluster
from hostile import Hostile
from node import timeout_s
from soak import faults
from soak.hosts import NamedHosts, volume
from soak.writer import Client, Writer, election_s, value_bytes, value_of
from support import private_mounts

mib = 1 << 20


class MemoryMeter:
    """Measures the memory that the kernel cannot take back. A starting node also caches its journal in lazily freed
    pages. The kernel's peak includes those, so it is valid only between starts. See proc(5)."""

    def __init__(self):
        self.caching = set()  # The processes whose peak includes such a cache.

    @staticmethod
    def read_sizes(pid, file):
        text = Path(f"/proc/{pid}/{file}").read_text()
        return collections.Counter({name: int(kib) << 10 for name, kib in re.findall(r"(\w+):\s*(\d+) kB", text)})

    def read_peak(self, pid):
        """Returns bytes. While the node starts, that is its current use."""
        current = self.read_sizes(pid, "smaps_rollup")
        if current["LazyFree"]:
            self.caching.add(pid)
            return current["Rss"] - current["LazyFree"]

        if pid in self.caching:
            self.caching.remove(pid)
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # Resets the peak.
        return self.read_sizes(pid, "status")["VmHWM"]


class Soak:
    def __init__(self, options, cluster):
        self.options, self.cluster, self.random = options, cluster, random.Random(options.seed)
        self.keys = options.state_mib * mib // value_bytes
        self.client, self.writer = Client(cluster.network), Writer(cluster.network, self.keys, options.seed)
        self.waits = collections.defaultdict(list)  # For each fault, the longest wait of each round.
        self.rounds = self.checked = self.state_bytes = self.peak_memory = self.peak_disk = 0
        # The volumes are smaller than the default journal retention, so the nodes must keep space free by themselves.
        self.volume_bytes = (6 * options.state_mib + 2048) * mib

    def status(self, member):
        return self.cluster.nodes[member].try_status().get("cluster", {})

    def follower(self):
        return self.random.choice(faults.others(self.cluster.leader()))

    def hold(self):
        time.sleep(self.random.uniform(3, 8))

    def settle(self):
        """Waits until every member can vote and has applied nearly all committed batches."""

        def has_settled():
            statuses = [self.status(i) for i in range(3)]
            if not all(
                status.get("leader") and not status["recovering"] and not status["disk_full"] for status in statuses
            ):
                return False
            return (
                max(status["committed_batch"] for status in statuses)
                - min(status["applied_batch"] for status in statuses)
                < 50
            )

        self.cluster.wait("all members have caught up", has_settled, seconds=600)

    def measure(self):
        """Tracks the peak memory and disk use of any member, until the process exits."""
        meter = MemoryMeter()
        while True:
            for i, node in enumerate(self.cluster.nodes):
                with contextlib.suppress(OSError):
                    files = (path for path in Path(self.cluster.data(i)).rglob("*") if path.name != "filler")
                    self.peak_disk = max(self.peak_disk, sum(path.stat().st_blocks * 512 for path in files))
                    if node:
                        self.peak_memory = max(self.peak_memory, meter.read_peak(node.process.pid))
            time.sleep(0.5)

    def read_metrics(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            metrics = self.cluster.nodes[self.cluster.leader()].metrics()
            self.state_bytes = max(self.state_bytes, metrics["lockstep_state_bytes"])
            assert metrics['lockstep_arena_live_bytes{type="kv.Database"}'] >= self.keys * value_bytes, metrics
            return all(
                metrics[f"lockstep_{stage}_duration_seconds_count"]
                for stage in ("request", "sync", "commit", "execution")
            )

    def check_writes(self, first):
        acknowledged = self.writer.acknowledged
        self.client.check("receipt", range(first, acknowledged), str.encode)
        assert self.client.ask("GET", "month") == b"kept", "a key with a lifetime of 30 days is gone"
        self.checked = acknowledged

    def targets(self):
        return [
            node.addresses | {"peer": self.cluster.peers[i]}
            for i, node in enumerate(self.cluster.nodes)
            if node and node.addresses
        ]

    def run_round(self, name):
        self.hold()
        self.waits["between faults"].append(self.writer.take_longest_wait())
        print(f"{time.strftime('%T', time.gmtime())} {name:20}", end="", flush=True)
        faults.kinds[name](self)
        self.settle()
        self.waits[name].append(self.writer.take_longest_wait())
        self.check_writes(self.checked)
        self.cluster.wait("the leader reports its latencies", self.read_metrics)
        self.rounds += 1
        print(
            f"longest wait {self.waits[name][-1]:5.2f} s, {self.checked} writes checked, "
            f"peak memory {self.peak_memory // mib} MiB, peak disk {self.peak_disk // mib} MiB",
            flush=True,
        )

    def run(self):
        threading.Thread(target=self.measure, daemon=True).start()
        self.cluster.start(0, 1, 2)
        print(f"storing {self.keys} keys", flush=True)
        self.client.ask("SET", "month", "kept", "EX", 30 * 86400)
        for first in range(0, self.keys, 250):
            self.client.store(f"key:{i}" for i in range(first, min(first + 250, self.keys)))
        self.settle()
        names, end = self.options.faults, time.monotonic() + self.options.minutes * 60
        with self.writer, Hostile(self.targets, self.options.seed, scale=self.options.hostility) as hostile:
            while self.rounds < len(names) or time.monotonic() < end:
                if self.rounds % len(names) == 0:
                    self.random.shuffle(names)
                self.run_round(names[self.rounds % len(names)])
        print(f"checking all keys after {hostile.rounds.total()} attacks on each member", flush=True)
        self.check_writes(0)
        self.client.check("key", range(self.keys), value_of)
        self.settle()
        self.cluster.stop_and_verify(replay=False)

    def report(self):
        """Prints the results, and returns whether all of them are within their bounds."""
        # The memory bound allows for a snapshot, which may copy a quarter of the state. The 768 MiB cover client
        # buffers, the record of recent handler calls and the queues between threads.
        rows = [
            ("peak memory, MiB", self.peak_memory / mib, 1.25 * self.state_bytes / mib + 768),
            ("peak disk, MiB", self.peak_disk / mib, 0.95 * self.volume_bytes / mib),
        ]
        rows += [
            (
                f"longest wait, ms: {name} ({len(waits)}x)",
                max(waits) * 1000,
                1000 * (timeout_s if name == "crashing_request" else 10 * election_s),
            )
            for name, waits in sorted(self.waits.items())
        ]
        print(f"\n{'':48}{'result':>9}{'bound':>9}\n{'state, MiB':48}{self.state_bytes / mib:9.0f}")
        print(f"{'acknowledged writes checked':48}{self.checked:9}")
        for title, value, bound in rows:
            print(f"{title:48}{value:9.0f}{bound:9.0f}{'  FAIL' * (value > bound)}")
        return all(value <= bound for _, value, bound in rows)


def parse_options():
    parser = argparse.ArgumentParser(prog="./dev torture --soak", description=__doc__)
    parser.add_argument("--build", default="build/main", help="build directory (default: %(default)s)")
    parser.add_argument(
        "--minutes", type=float, default=30, help="duration; each fault runs at least once (default: %(default)s)"
    )
    parser.add_argument("--state-mib", type=int, default=1024, help="size of the stored values (default: %(default)s)")
    parser.add_argument(
        "--durability", choices=("fsync", "write"), default="fsync", help="of all members (default: %(default)s)"
    )
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="chooses the faults and keys (default: random)"
    )
    parser.add_argument(
        "--hostility", type=float, default=0.25, help="scales the number of misbehaving clients (default: %(default)s)"
    )
    parser.add_argument(
        "--faults",
        nargs="+",
        choices=faults.kinds,
        default=list(faults.kinds),
        metavar="FAULT",
        help="any of %(choices)s (default: all)",
    )
    return parser.parse_args()


def main():
    options = parse_options()
    if os.geteuid() != 0 or not private_mounts() or not os.path.exists("/dev/loop-control"):
        print("skipped: the soak needs root and loop devices")
        sys.exit(77)
    # Turn these signals into exceptions, so that cleanup can unfreeze a volume frozen with fsfreeze.
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    work = tempfile.mkdtemp(prefix="lockstep-soak-")
    print(f"--seed {options.seed}; after a failure, the logs are in {work}", flush=True)
    cluster = Cluster(
        f"{options.build}/tests/campaigns/faulty_kv",
        work,
        {"http.listen": "127.0.0.1:0", "node.durability": options.durability},
        tool=f"{options.build}/tools/lockstep",
        network=NamedHosts(work),
        resp=True,
        start=False,
    )
    soak = Soak(options, cluster)
    if shutil.disk_usage(work).free < 3 * soak.volume_bytes:
        sys.exit(f"{work} has less than {3 * soak.volume_bytes // mib} MiB free; set TMPDIR or lower --state-mib")
    try:
        with contextlib.ExitStack() as volumes, cluster:
            for i in range(3):
                volumes.enter_context(volume(cluster.data(i), soak.volume_bytes))
            soak.run()
    finally:
        passed = soak.report()
    if not passed:
        sys.exit(f"a bound was exceeded with --seed {options.seed}")
    shutil.rmtree(work)


main()
