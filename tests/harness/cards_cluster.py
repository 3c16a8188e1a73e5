# SPDX-License-Identifier: Apache-2.0
"""Makes a cluster of tests/programs/cards diverge."""

import os
import re

from node import capture, wait_until
from support import load


def install_releases(program, work):
    """Installs both releases of the program, and returns the setting that names their directory."""
    os.mkdir(f"{work}/releases")
    os.symlink(program, f"{work}/releases/cards-1")
    os.symlink(f"{program}-2", f"{work}/releases/cards-2")
    return {"node.releases": f"{work}/releases"}


def start(cluster, environments):
    """Starts the members so that node 3 is a follower, and returns the leader's Node."""
    cluster.env = dict(enumerate(environments))
    cluster.start(0, 1, 2)
    if cluster.leader() == 2:
        cluster.stop(2)
        cluster.leader()
        cluster.start(2)
    cluster.wait_converged()
    return cluster.nodes[cluster.leader()]


def send_event(leader, event, requests=2000, status=0):
    """Sends purchases, with one special request among them (see cards/cards.cpp)."""
    bench = leader.client_command("bench", "--no-discover")
    # An event that may stop the leader ends the load only after its timeout.
    timeout = [] if status == 0 else ["LOCKSTEP_TIMEOUT_MS=10000"]
    capture("env", f"EVENT={event}", *timeout, *bench, "--count", str(requests), status=status)


def wait_bundle(cluster, i):
    """Waits until member i logs that it has saved a divergence bundle, and returns the bundle's path."""
    pattern = r"saved a divergence bundle.* replay bisect (\S+)"
    return wait_until("a bundle is saved", lambda: re.search(pattern, cluster.nodes[i].log_text()), cluster.logs)[1]


def diverge(cluster, requests):
    """Starts the cluster, and makes node 3 diverge after `requests` purchases. Returns the bundles of nodes 1 and 3."""
    leader = start(cluster, [{}, {}, {"UTC_OFFSET": "9"}])
    load(leader, requests)
    cluster.wait_converged()
    send_event(leader, "afternoon")
    return [wait_bundle(cluster, i) for i in (0, 2)]
