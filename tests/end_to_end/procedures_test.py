# SPDX-License-Identifier: Apache-2.0
"""Two procedures of docs/guides/operations.md, command by command: three members are upgraded to a program that behaves otherwise;
then all are lost, and a copy of one's directory becomes a new cluster. usage: procedures_test.py POISON LOCKSTEP"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time

from cluster import Cluster
from node import Node, Redis, run

poison, lockstep = sys.argv[1:]
odd_value = 664  # of which the new program makes one more


class Operated(Cluster):
    """Members that speak RESP, with journals that are soon copied."""

    def __init__(self, work):
        super().__init__(poison, work, lambda i: "election_ms = 500\n[journal]\nsegment_bytes = 16777216\n")

    def start(self, i):
        self.nodes[i] = Node(self.program, self.data(i), "--config", self.config(i), "--resp", "127.0.0.1:0",
                             listen=f"127.0.0.1:{self.ports[i]}")

    def admins(self):
        return [self.admin(i) for i in range(3) if self.nodes[i] is not None]

    def add(self, value, times=1):
        """Through whoever leads; the sum."""
        redis = Redis(self.nodes[self.leader()].port("resp"))
        for _ in range(times):
            total = redis.ask("ADD", value)
            assert isinstance(total, int), total
        return total

    def total(self, i):
        return int(run(poison, "total", "127.0.0.1", str(self.nodes[i].port("listen"))))

    def wait_stored(self):
        """Until each has all there is on its own disk. That it is committed, two disks can say."""
        ends = ("last_batch", "committed_batch", "durable_batch")
        self.wait("all is on each disk", lambda: len({self.status(i)[end] for i in range(3) for end in ends}) == 1)

    def finish(self, total):
        """All have come to this, and to the same state."""
        self.wait_stored()
        self.wait("all have executed everything", lambda: [self.total(i) for i in range(3)] == [total] * 3)
        run(lockstep, "cluster", "status", "--admin", *self.admins())
        self.stop()
        run(lockstep, "hash", "compare", *[self.data(i) for i in range(3)])


def changed_program(build, path):
    """Another build, which does without being told by its environment what the old one does when it is told."""
    with open(poison, "rb") as file:
        program = file.read()
    note, name = b"GNU\0" + bytes.fromhex(build), b"POISON_HOST_DIFFERS"
    assert note in program and name in program
    program = program.replace(note, b"GNU\0" + bytes(byte ^ 0xFF for byte in bytes.fromhex(build)))
    with open(path, "wb") as file:
        file.write(program.replace(name, b"PATH".ljust(len(name), b"\0")))
    os.chmod(path, 0o700)
    return path


def stop_behind_snapshots(cluster):
    """What types of records the journals have behind them."""
    environment = {"PATH": f"{os.path.dirname(lockstep)}:{os.environ['PATH']}", "all": " ".join(cluster.admins())}
    subprocess.run(["sh", "-c", "for i in 1 2; do (for a in $all; do lockstep snapshot take $a & done; wait); done"],
                   env=environment, stdout=subprocess.DEVNULL, timeout=150, check=True)
    cluster.wait_stored()
    run(lockstep, "cluster", "status", "--admin", *cluster.admins())
    cluster.stop()
    newest = [json.loads(run(lockstep, "snapshot", "list", cluster.data(i), "--json"))["snapshots"][0] for i in range(3)]
    assert len({snapshot["root"] for snapshot in newest}) == 1, newest
    behind = "".join(run(lockstep, "journal", "dump", cluster.data(i), f"{newest[i]['seq']}..end", "--json")
                     for i in range(3))
    return {json.loads(line)["type"] for line in behind.splitlines()}


def upgrade(cluster):
    """The sum in the end."""
    assert cluster.add(odd_value, 40) == 40 * odd_value
    build = cluster.status(0)["build"]
    assert stop_behind_snapshots(cluster) == {"barrier"}
    cluster.program = changed_program(build, cluster.work + "/changed")
    for i in range(3):
        cluster.start(i)
    total = cluster.add(odd_value)
    assert total == 41 * odd_value + 1, total
    return total


def back_up(cluster, i, copy):
    """A follower's directory."""
    cluster.wait_stored()
    cluster.nodes[i].stop()
    run("cp", "-a", cluster.data(i), copy)
    cluster.start(i)
    # It has what the old program executed: the new one comes to the same only from behind the snapshot on.
    run(cluster.program, "replay", "verify", "--data", copy, status=1)
    run(lockstep, "journal", "cut", copy, "--range=-1..end", "--with-snapshot", "-o", copy + "-cut")
    run(cluster.program, "replay", "verify", "--data", copy + "-cut")


def write_file(cluster, i, node, members, empty):
    """Of machine i, for another node; `empty`: what an empty directory is to be to it."""
    with open(cluster.config(i)) as file:
        text = re.sub("node = .*", f"node = {node}", file.read())
    text = re.sub("members = .*", f'members = "{members}"', text)
    with open(cluster.config(i), "w") as file:
        file.write(text.replace("bootstrap = true\n", empty))


def restore(cluster, copy, node, i):
    """On machine i, which was another node's; the two others get new members at their old addresses."""
    with open(cluster.work + "/key", "w") as file:
        file.write("another key, of the new cluster")
    run("cp", "-aT", copy, cluster.data(i))
    home = f"{node}={cluster.peers[i]}"
    write_file(cluster, i, node, home, "")
    run(lockstep, "cluster", "force-reconfigure", "--data", cluster.data(i), "--address", cluster.peers[i])
    cluster.start(i)
    assert cluster.leader() == i
    for new, other in zip((4, 5), {0, 1, 2} - {i}):
        write_file(cluster, other, new, f"{home} {new}={cluster.peers[other]}", "join = true\n")
        cluster.start(other)
        run(lockstep, "cluster", "add", str(new), cluster.peers[other], "--admin", *cluster.admins())
        promote(cluster, new)


def promote(cluster, node):
    """Refused until it has caught up."""
    deadline = time.monotonic() + 60
    while subprocess.run([lockstep, "cluster", "promote", str(node), "--admin", *cluster.admins()],
                         stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL).returncode != 0:
        assert time.monotonic() < deadline, cluster.logs()
        time.sleep(0.1)


with tempfile.TemporaryDirectory() as work:
    cluster = Operated(work)
    try:
        total = upgrade(cluster)
        leader = cluster.leader()
        follower = (leader + 1) % 3
        back_up(cluster, follower, work + "/backup")
        cluster.finish(cluster.add(1, 10))  # which the copy lacks
        for i in range(3):
            shutil.rmtree(cluster.data(i))
            cluster.nodes[i] = None
        restore(cluster, work + "/backup", follower + 1, leader)
        restored = cluster.add(odd_value)
        assert restored == total + odd_value + 1, (restored, total)
        cluster.finish(restored)
    finally:
        cluster.end()
    print("three members were upgraded behind a snapshot, and a copy of one became a new cluster; sum", total)
