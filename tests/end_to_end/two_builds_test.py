# SPDX-License-Identifier: Apache-2.0
"""A member of another build is kept out, with both builds in its log, until it says that one build replaces the other; then
all three are replaced, one after another, under a client's traffic, and the operator sees when that is over.
usage: two_builds_test.py BANK TOOL CUSTOMER"""

import json
import os
import sys
import tempfile

from cluster import Cluster
from node import run

bank, tool, customer = sys.argv[1:4]
requests = 6000


def builds(cluster):
    admins = [cluster.admin(i) for i in range(3)]
    status = json.loads(run(tool, "cluster", "status", "--json", "--admin", *admins))
    assert status["healthy"], status
    return [row["build"] for row in status["members"]]


def another_build(build, path):
    """The same program, but for the build ID that it carries: what follows the name in its note."""
    with open(bank, "rb") as file:
        program = file.read()
    note = b"GNU\0" + bytes.fromhex(build)
    with open(path, "wb") as file:
        file.write(program.replace(note, b"GNU\0" + bytes(byte ^ 0xFF for byte in bytes.fromhex(build))) + b"\0")
    os.chmod(path, 0o700)
    return path


with tempfile.TemporaryDirectory() as work:
    cluster = Cluster(bank, work)
    try:
        cluster.leader()
        cluster.wait_converged()
        old = builds(cluster)[0]
        assert builds(cluster) == [old] * 3, builds(cluster)
        cluster.program = another_build(old, work + "/bank")

        cluster.nodes[2].stop()
        cluster.start(2)
        new = cluster.status(2)["build"]
        assert new != old and len(new) == 12, (old, new)
        refusal = f"runs build {old} of the program, this node {new}"
        cluster.wait("it is kept out", lambda: refusal in cluster.nodes[2].log_text())

        cluster.begin_requests(customer, requests)
        for i in (2, 0, 1):
            cluster.nodes[i].stop()
            cluster.configure(i, "upgrade = true\n")
            cluster.start(i)
            cluster.leader()
        cluster.finish_requests()
        cluster.wait_converged()
        assert builds(cluster) == [new] * 3, builds(cluster)
        assert f"runs build {old} of the program, this node {new}, while builds are replaced" in cluster.nodes[0].log_text()
        cluster.stop()
    finally:
        cluster.end()
    run(tool, "hash", "compare", *[cluster.data(i) for i in range(3)])
    print(f"build {new} has taken the place of {old} while {requests} requests ran once each")
