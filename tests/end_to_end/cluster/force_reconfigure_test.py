# SPDX-License-Identifier: Apache-2.0
"""Destroys two of three members. After `recover force-reconfigure`, the survivor leads alone and two new members join."""

import shutil

from node import ExactlyOnceClient, capture
from programs import bank, bank_client, lockstep
from support import run_json


def test_survivor_leads_and_new_members_join(new_cluster):
    cluster = new_cluster(bank)
    cluster.leader()
    with ExactlyOnceClient(bank_client, cluster.ports, 3000) as client:
        client.finish()
    cluster.wait_converged()
    for i in range(3):
        cluster.kill(i)
    for i in (1, 2):
        shutil.rmtree(cluster.data(i))

    report = run_json(lockstep, "recover", "force-reconfigure", "--data", cluster.data(0))
    assert report["node"] == 1 and report["removed"] == [2, 3], report
    cluster.start(0)
    assert cluster.leader() == 0
    cluster.wait(
        "the survivor is healthy",
        lambda: capture(lockstep, "cluster", "status", "--admin", cluster.admin(0)).returncode == 0,
    )

    cluster.add_voter(1, node_id=4)
    cluster.add_voter(2, node_id=5)
    assert cluster.wait_converged() > report["batch"], report
    status = cluster.wait_healthy()
    assert [row["node"] for row in status["members"]] == [1, 4, 5], status
    cluster.stop_and_verify()
