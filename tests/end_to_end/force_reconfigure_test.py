# SPDX-License-Identifier: Apache-2.0
"""Two of three members are lost with their disks. The third is rescued: it leads alone with all that it had, and two new
ones come to it. usage: force_reconfigure_test.py BANK TOOL CUSTOMER"""

import json
import shutil
import subprocess
import sys
import tempfile
import time

from cluster import Cluster, free_ports
from node import run

bank, tool, customer = sys.argv[1:4]


def join(cluster, i, node):
    """Starts an empty directory in the place of member i, under a new number, and makes it a voter."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster.configure_joining(i, node, address)
    cluster.start(i)
    admins = [each.addresses["admin"] for each in cluster.nodes if each is not None]
    run(tool, "cluster", "add", str(node), address, "--admin", *admins)
    deadline = time.monotonic() + 60
    while subprocess.run([tool, "cluster", "promote", str(node), "--admin", *admins], stderr=subprocess.DEVNULL,
                         stdout=subprocess.DEVNULL).returncode != 0:
        assert time.monotonic() < deadline, cluster.logs()
        time.sleep(0.2)


with tempfile.TemporaryDirectory() as work:
    cluster = Cluster(bank, work)
    try:
        cluster.leader()
        run(customer, ",".join(str(port) for port in cluster.ports), "3000")
        cluster.wait_converged()
        for i in range(3):
            cluster.kill(i)
        for i in (1, 2):
            shutil.rmtree(cluster.data(i))
        rescued = json.loads(run(tool, "cluster", "force-reconfigure", "--data", cluster.data(0), "--json"))
        assert rescued["node"] == 1 and rescued["removed"] == [2, 3], rescued
        cluster.start(0)
        assert cluster.leader() == 0
        run(tool, "cluster", "status", "--admin", cluster.admin(0))
        join(cluster, 1, 4)
        join(cluster, 2, 5)
        last = cluster.wait_converged()
        assert last > rescued["batch"], (last, rescued)
        admins = [cluster.admin(i) for i in range(3)]
        deadline = time.monotonic() + 10
        while True:  # what the leader shows of the others is a moment old
            status = json.loads(run(tool, "cluster", "status", "--json", "--admin", *admins))
            if status["voters"] == 3 or time.monotonic() > deadline:
                break
            time.sleep(0.05)
        assert [row["node"] for row in status["members"]] == [1, 4, 5] and status["voters"] == 3, status
        cluster.stop()
    finally:
        cluster.end()
    run(tool, "hash", "compare", *[cluster.data(i) for i in range(3)])
    for i in range(3):
        run(bank, "replay", "verify", "--data", cluster.data(i))
    print("one of three was rescued, and two came to it; batch", last)
