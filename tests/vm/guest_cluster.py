# SPDX-License-Identifier: Apache-2.0
"""Runs in the guest of vm_test.py: a cluster on io_uring, with the thread layout that suits the guest's CPUs."""

import os
import re

from node import ExactlyOnceClient, capture
from programs import bank, bank_client, lockstep


def test_doctor_reports_io_uring():
    assert re.search("multishot receive, buffer ring +yes", capture(lockstep, "doctor").stdout)


def test_failover(new_cluster):
    with new_cluster(bank) as cluster:
        leader = cluster.leader()
        for node in cluster.nodes:
            node.wait_log("durability fsync, io_uring")
        status = cluster.nodes[leader].status()
        is_large = status["threads"] == "dedicated" and status["perimeters"] > 1 and status["executors"] > 1
        assert is_large == (os.cpu_count() == 8), status
        with ExactlyOnceClient(bank_client, cluster.ports, 3000) as client:
            client.wait_sent(1000)
            cluster.kill(leader)
            client.finish()
        cluster.start(leader)
        cluster.wait_converged()
        cluster.stop_and_verify()
