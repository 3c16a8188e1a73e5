# SPDX-License-Identifier: Apache-2.0
"""A member that runs a different build is rejected unless [cluster] upgrade is set. With that setting, a rolling upgrade
succeeds under load."""

from node import ExactlyOnceClient
from programs import bank, bank_client
from support import patched_build


def builds(cluster):
    cluster.wait_converged()
    return [row["build"] for row in cluster.wait_healthy()["members"]]


def test_rolling_upgrade(work, new_cluster):
    cluster = new_cluster(bank)
    cluster.leader()
    old = cluster.status(0)["build"]
    assert builds(cluster) == [old] * 3, builds(cluster)

    cluster.program = patched_build(bank, old, work + "/bank")
    cluster.restart(2, {})
    new = cluster.status(2)["build"]
    assert new != old and len(new) == 12, (old, new)
    cluster.wait_log(f"runs build {old}, but this node runs {new}", 2)

    cluster.leader()
    with ExactlyOnceClient(bank_client, cluster.ports, 6000) as client:
        client.wait_sent(1000)
        for i in (2, 0, 1):
            cluster.restart(i, {"cluster.upgrade": True})
            cluster.leader()
            if i == 0:
                cluster.wait_log(f"rolling upgrade: node 2 runs build {old}, and this node runs {new}", 0)
        client.finish()
    assert builds(cluster) == [new] * 3, builds(cluster)
    cluster.stop_and_verify()
