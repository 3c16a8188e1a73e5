# SPDX-License-Identifier: Apache-2.0
"""On a full disk, a node pauses its clients, keeps serving queries and resumes when space is freed. It also starts on a full
disk, and it prunes a journal that fills the disk. Requires root to mount a small tmpfs."""

import glob
import os
import re
import select
import socket

import pytest

from host_faults import fill, small_disk
from hostile import hello
from node import Redis, run, timeout_s
from poison_node import poison_total
from programs import kv, lockstep, poison
from support import serve, with_resp

pipeline = 64
settings = {"threads.spin_us": 0, "snapshots.every_bytes": 0}


class Adder:
    """Pipelines ADD 1 commands. `total` is the last acknowledged sum, and `pending` counts unanswered commands."""

    def __init__(self, node):
        self.node, self.socket = node, Redis(node.port("resp")).socket
        self.total, self.pending, self.partial_line = 0, 0, b""

    def send(self, count):
        self.socket.sendall(Redis.encode("ADD", 1) * count)
        self.pending += count

    def receive(self):
        """Returns whether any data arrived within a short time."""
        if not select.select([self.socket], [], [], 0.2)[0]:
            return False
        received = self.socket.recv(1 << 16)
        assert received, f"the node closed the connection:\n{self.node.log_text()}"
        *lines, self.partial_line = (self.partial_line + received).split(b"\r\n")
        for line in lines:
            self.total, self.pending = int(line.removeprefix(b":")), self.pending - 1
        return True

    def drain(self):
        self.node.wait("all commands are answered", lambda: self.receive() and self.pending == 0)
        return self.total

    def add_until_paused(self):
        """Sends commands until the full disk pauses them. To tell a paused node from a slow one, waits until the node
        has answered three queries without answering a command."""
        queries = 0
        while queries < 3:
            if self.pending == 0:
                self.send(pipeline)
            if self.receive():
                queries = 0
            elif self.node.status()["disk_full"]:
                assert poison_total(self.node) >= self.total, "a query missed acknowledged writes"
                queries += 1


def test_node_accepts_writes_after_its_clean_stop_has_used_the_reserve():
    with small_disk(150) as mount:
        for round_number in range(4):
            with serve(kv, mount + "/data", *with_resp, settings={"threads.spin_us": 0}) as node:
                redis = Redis(node.port("resp"))
                for i in range(160 if round_number == 0 else 1):
                    assert redis.ask("SET", i, "x" * 250_000) == "OK"
                node.stop()


def test_node_pauses_and_resumes():
    with small_disk(104) as mount:
        data, filler = mount + "/data", mount + "/filler"
        with serve(poison, data, *with_resp, settings=settings | {"node.shutdown_timeout_ms": 500}) as node:
            adder = Adder(node)
            adder.send(1)
            assert adder.drain() == 1
            node.wait("two segments are preallocated", lambda: len(glob.glob(data + "/seg-*.jnl")) >= 3)
            fill(filler)
            adder.add_until_paused()
            assert adder.total > 1000, f"the preallocated segments held only {adder.total} commands"
            node.wait_log("the journal stops")
            assert not node.status()["failed"] and node.log_text().count("the journal stops") == 1, node.log_text()

            os.unlink(filler)
            expected = adder.total + adder.pending
            assert adder.drain() == expected
            adder.send(1)
            assert adder.drain() == expected + 1
            node.wait(
                "the node reports free space",
                lambda: not node.status()["disk_full"] and "disk space is available again" in node.log_text(),
            )

            fill(filler)
            adder.add_until_paused()
            node.stop()
            counts = re.search(
                r"(\d+) requests unanswered and (\d+) batches unwritten because the disk is full", node.log_text()
            )
            assert counts and 0 < int(counts[1]) <= adder.pending and int(counts[2]) > 0, (
                adder.pending,
                node.log_text(),
            )

        with serve(poison, data, *with_resp, settings=settings) as node:  # The disk is still full.
            recovered = poison_total(node)
            assert recovered >= adder.total, f"{adder.total} commands were acknowledged, but {recovered} were recovered"
            adder = Adder(node)
            adder.send(1)
            adder.receive()  # A reply arrives only if an existing segment still has room.
            assert poison_total(node) in (recovered, recovered + 1)
            os.unlink(filler)
            node.wait("the command executes", lambda: poison_total(node) == recovered + 1)
            node.stop()
        run(poison, "verify", "--replay", "--data", data, "--executors", "2")


def write_100_mib(node, before, byte, when_stalled):
    """Writes 100 MiB by repeatedly overwriting 4 MiB of values. The key `writes` counts the writes, to detect a lost or
    repeated one."""
    redis = Redis(node.port("resp"))
    for i in range(1, 801):
        for command, expected in (("SET", i % 32, byte * (128 << 10)), "OK"), (("INCR", "writes"), before + i):
            redis.send(Redis.encode(*command))
            node.wait(
                "the write is answered", lambda: select.select([redis.socket], [], [], 0.2)[0] or when_stalled(node)
            )
            assert redis.read() == expected


def take_snapshot_if_full(node):
    if node.status()["disk_full"]:
        run(lockstep, "cluster", "snapshot", node.addresses["admin"])


def test_state_outgrows_the_disk():
    """No snapshot can free space."""
    with small_disk(58) as mount, serve(kv, mount, *with_resp) as node:
        redis, keys = Redis(node.port("resp")), 0
        while (reply := redis.ask("SET", keys, bytes(500_000))) == "OK":
            keys += 1
        assert re.search("disk is full.*may still be executed", str(reply)), reply
        assert re.search("disk is full.*was not executed", str(redis.ask("FLUSHDB")))
        assert redis.ask("GET", 0) == bytes(500_000)
        with socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s) as native:
            native.sendall(hello())
            assert b"disk is full" in native.makefile("rb").read()
        node.wait_log("rejects all requests; enlarge the disk")
        run("mount", "-o", "remount,size=200m", mount)
        node.wait("the node resumes", lambda: redis.ask("DBSIZE") == keys + 1)
        node.stop()


@pytest.mark.parametrize(
    "own_settings, when_stalled",
    [({}, lambda _: None), (settings, take_snapshot_if_full)],
    ids=["automatic_snapshots", "requested_snapshots"],
)
@pytest.mark.parametrize("byte", [b"x", b"\0"], ids=["large_snapshots", "small_snapshots"])
def test_journal_outgrows_the_disk(own_settings, when_stalled, byte):
    """A snapshot leaves out zeros. A restarted node then has room for a segment, but only in the snapshot's reserve."""
    with small_disk(80) as mount:
        for writes in 0, 800:
            with serve(kv, mount, *with_resp, settings=own_settings) as node:
                write_100_mib(node, writes, byte, when_stalled)
                node.stop() if writes else node.kill()
        run(kv, "verify", "--replay", "--data", mount)
