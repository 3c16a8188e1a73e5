# SPDX-License-Identifier: Apache-2.0
"""Members that may not execute vote on while another is dead, and are equal again once they were mended: one whose actor
reads its host, which is fenced without its process ending, and one whose program a message crashes, which halts.
usage: log_only_member_test.py POISON LOCKSTEP"""

import json
import os
import subprocess
import sys
import tempfile
import urllib.request

from cluster import Cluster
from node import Node, Redis, run

poison, lockstep = sys.argv[1:]
host_value, crash_value = 664, 666
odd = 2  # the member that is not like the others


class OddCluster(Cluster):
    """Members that speak RESP and take checkpoints often; the odd one runs in another environment."""

    def __init__(self, work, usual, odd_one):
        self.usual, self.odd_one = usual, odd_one
        os.mkdir(work)
        super().__init__(poison, work)

    def start(self, i):
        with open(self.config(i)) as file:
            text = file.read()
        if "[genesis]" not in text:
            with open(self.config(i), "a") as file:
                file.write("[genesis]\ncheckpoint_interval = 16\n")
        for name in ("POISON_HOST_DIFFERS", "POISON_FIXED"):
            os.environ.pop(name, None)
        os.environ.update(self.odd_one if i == odd else self.usual)
        self.nodes[i] = Node(self.program, self.data(i), "--config", self.config(i), "--resp", "127.0.0.1:0",
                             listen=f"127.0.0.1:{self.ports[i]}")

    def page(self, i, name):
        with urllib.request.urlopen(f"http://{self.admin(i)}/{name}", timeout=10) as page:
            return page.read().decode()

    def says(self, i, word):
        try:
            return word in json.loads(self.page(i, "status"))
        except OSError:  # it is being opened anew
            return False

    def admins(self):
        return [self.admin(i) for i in range(3) if self.nodes[i] is not None]

    def lead_by_another(self):
        if self.leader() == odd:
            run(lockstep, "cluster", "transfer", "1", "--admin", *self.admins())
            self.wait("node 1 leads", lambda: self.leader() == 0)

    def add(self, value, times):
        """Through whoever leads; the sum."""
        redis = Redis(self.nodes[self.leader()].port("resp"))
        for _ in range(times):
            total = redis.ask("ADD", value)
            assert isinstance(total, int), total
        return total

    def total(self, i):
        return int(run(poison, "total", "127.0.0.1", str(self.nodes[i].port("listen"))))

    def kill_leader(self):
        dead = self.leader()
        self.kill(dead)
        assert self.leader() == 1 - dead
        return dead

    def mend(self):
        """The odd one becomes like the others."""
        run(lockstep, "cluster", "unfence", "--data", self.data(odd), status=7)  # its process runs
        self.nodes[odd].stop()
        mended = json.loads(run(lockstep, "cluster", "unfence", "--data", self.data(odd), "--json"))
        self.odd_one = self.usual
        self.start(odd)
        return mended

    def finish(self, expected):
        assert self.add(1, 40) == expected
        self.wait_converged()
        self.wait("all have executed everything", lambda: [self.total(i) for i in range(3)] == [expected] * 3)
        self.stop()
        run(lockstep, "hash", "compare", *[self.data(i) for i in range(3)])


def check_fenced(cluster):
    cluster.lead_by_another()
    assert cluster.add(host_value, 40) == 40 * host_value
    cluster.wait("node 3 is fenced", lambda: cluster.says(odd, "fenced"))
    assert "lockstep_cluster_fenced 1" in cluster.page(odd, "metrics")
    right = cluster.leader()
    cluster.wait("the others say so", lambda: 'lockstep_cluster_peer_diverged{node="3"} 1' in cluster.page(right, "metrics"))
    done = subprocess.run([lockstep, "cluster", "status", "--admin", *cluster.admins()], stdout=subprocess.PIPE,
                          text=True, timeout=60)
    assert done.returncode == 1 and f"lockstep cluster unfence --data {cluster.data(odd)}" in done.stdout, done.stdout
    dead = cluster.kill_leader()
    assert cluster.add(1, 40) == 40 * host_value + 40  # with the fenced one's votes
    mended = cluster.mend()
    assert mended["compared"] and os.path.exists(mended["evidence"] + "/diverged"), mended
    assert not cluster.says(odd, "fenced")
    cluster.start(dead)
    cluster.finish(40 * host_value + 80)


def check_halted(cluster):
    cluster.lead_by_another()
    assert cluster.add(1, 40) == 40
    assert cluster.add(crash_value, 1) == 40 + crash_value  # two have a program that takes it
    cluster.nodes[odd].process.wait(timeout=60)
    for _ in range(3):
        try:
            cluster.start(odd)
            cluster.wait("node 3 halts or dies", lambda: cluster.says(odd, "halted") or cluster.nodes[odd].process.poll())
        except AssertionError:  # it dies while it executes history again
            continue
        if cluster.nodes[odd].process.poll() is None:
            break
    dead = cluster.kill_leader()
    assert cluster.add(1, 40) == 80 + crash_value  # with the halted one's votes
    assert cluster.total(odd) <= 40  # as before that message
    assert cluster.mend()["crashed_at_seq"] > 40
    assert not cluster.says(odd, "halted")
    cluster.start(dead)
    cluster.finish(120 + crash_value)


with tempfile.TemporaryDirectory() as work:
    for check, usual, odd_one in ((check_fenced, {}, {"POISON_HOST_DIFFERS": "1"}),
                                  (check_halted, {"POISON_FIXED": "1"}, {})):
        cluster = OddCluster(f"{work}/{check.__name__}", usual, odd_one)
        try:
            check(cluster)
        finally:
            cluster.end()
    print("fenced and halted members voted, were mended, and are equal")
