# SPDX-License-Identifier: Apache-2.0
"""Members change under a client's traffic: leadership is handed over, member 3 is replaced by an empty member 4, and the
removed one is told so. Every request runs once, and in the end all that are members have one history and one state.
usage: membership_test.py BANK TOOL CUSTOMER"""

import json
import subprocess
import sys
import tempfile
import time

from cluster import Cluster, free_ports
from node import run

bank, tool, customer = sys.argv[1:4]
requests = 40000


class Changed(Cluster):
    """Three members, and a fourth that joins."""

    def admins(self):
        return [node.addresses["admin"] for node in self.nodes if node is not None and node.process.poll() is None]

    def change(self, *words, status=0):
        done = subprocess.run([tool, "cluster", *words, "--json", "--timeout-ms", "60000", "--admin", *self.admins()],
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, timeout=120)
        assert done.returncode == status, f"{words}: exit {done.returncode}\n{done.stdout}{done.stderr}\n{self.logs()}"
        return json.loads(done.stdout)

    def promote(self, node):
        """Once it has caught up: until then it is refused."""
        deadline = time.monotonic() + 60
        while True:
            done = subprocess.run([tool, "cluster", "promote", str(node), "--admin", *self.admins()],
                                  stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, timeout=120)
            if done.returncode == 0:
                return
            assert done.returncode == 5 and time.monotonic() < deadline, f"{done.stderr}\n{self.logs()}"
            time.sleep(0.2)

    def join(self):
        """Starts a fourth node, which nobody knows yet."""
        peer, port = free_ports(2)
        address = f"127.0.0.1:{peer}"
        self.configure_joining(3, 4, address)
        self.ports.append(port)
        self.nodes.append(None)
        self.start(3)
        return address

    def status_of_all(self):
        done = subprocess.run([tool, "cluster", "status", "--json", "--admin", *self.admins()], stdout=subprocess.PIPE,
                              text=True, timeout=60)
        return json.loads(done.stdout)


with tempfile.TemporaryDirectory() as work:
    cluster = Changed(bank, work)
    try:
        first = cluster.leader()
        cluster.begin_requests(customer, requests)
        to = (first + 1) % 3
        cluster.change("transfer", str(to + 1))
        cluster.wait("leadership is handed over", lambda: cluster.leader() == to, patience_s=60)
        refused = cluster.change("remove", "3", status=5)
        assert refused["outcome"] == "rejected" and "--force-below-three" in refused["message"], refused
        refused = cluster.change("promote", "4", status=5)
        assert refused["outcome"] == "rejected" and "add it first" in refused["message"], refused

        address = cluster.join()
        added = cluster.change("add", "4", address)
        assert added["outcome"] == "done" and added["batch"] > 1, added
        assert cluster.change("add", "4", address)["message"] == "it is so already"
        cluster.promote(4)
        cluster.change("remove", "3")
        gone = cluster.nodes[2]
        assert gone.process.wait(timeout=60) != 0
        assert "node 3 was removed from the cluster" in gone.log_text(), gone.log_text()
        again = subprocess.run([bank, "serve", "--data", cluster.data(2), "--config", cluster.config(2)],
                               stderr=subprocess.PIPE, text=True, timeout=60)
        assert again.returncode == 4 and "was removed" in again.stderr, again.stderr

        cluster.finish_requests(patience_s=170)
        cluster.wait("the members are level", lambda: all(
            row.get("lag") == 0 and row["applied_batch"] == row["last_batch"]
            for row in cluster.status_of_all()["members"]), patience_s=60)
        status = cluster.status_of_all()
        assert status["healthy"] and [row["node"] for row in status["members"]] == [1, 2, 4], status
        assert status["voters"] == 3 and status["equal_up_to"] > 0, status
        for i in (0, 1, 3):
            cluster.nodes[i].stop()
    finally:
        cluster.end()
    run(tool, "hash", "compare", *[cluster.data(i) for i in (0, 1, 3)])
    for i in (0, 1, 3):
        run(bank, "replay", "verify", "--data", cluster.data(i))
    print(f"{requests} requests ran once each while member 3 was replaced by member 4")
