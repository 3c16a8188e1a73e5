# SPDX-License-Identifier: Apache-2.0
"""Transfers leadership and replaces node 3 with node 4 under load. Every request must execute exactly once, and the removed
node must exit and stay out of the cluster."""

from cluster import peer_port
from node import ExactlyOnceClient, Process
from programs import bank, bank_client, lockstep
from support import run_json, serve_fails


def change(cluster, *arguments, status=0):
    """Runs a `lockstep cluster` command. Unlike Cluster.change, does not retry, and lets the tool find the leader."""
    return run_json(lockstep, "cluster", *arguments, "--admin", *cluster.admins(), status=status)


def transfer_leadership(cluster):
    target = (cluster.leader() + 1) % 3
    cluster.change("transfer", cluster.ids[target])
    cluster.wait("leadership is transferred", lambda: cluster.leader() == target)


def invalid_changes_are_rejected(cluster):
    for arguments, hint in ((("remove", "3"), "--force-below-three"), (("add", "4"), "add it first")):
        report = change(cluster, *arguments, status=5)
        assert report["outcome"] == "rejected" and hint in report["message"], report


def replace_member(cluster):
    cluster.join(3, node_id=4)
    added = change(cluster, "add", "4", cluster.peers[3], "--learner")
    assert added["outcome"] == "done" and added["batch"] > 1, added
    assert change(cluster, "add", "4", cluster.peers[3], "--learner")["message"] == "no change needed"
    assert cluster.status(cluster.leader())["members"][3]["role"] == "learner"
    cluster.change("add", 4)
    cluster.change("remove", 3)
    removed = cluster.wait_exit(2)
    assert removed.process.returncode != 0
    assert "node 3 was removed from the cluster" in removed.log_text(), removed.log_text()
    serve_fails(4, ["was removed"], bank, cluster.data(2), "--config", cluster.config(2))


def test_member_is_replaced_under_load(new_cluster):
    cluster = new_cluster(bank)
    cluster.leader()
    # The client also needs the port of node 4, which may become the leader.
    with ExactlyOnceClient(bank_client, [cluster.port(i) for i in range(4)], 40000) as client:
        client.wait_sent(1000)
        transfer_leadership(cluster)
        invalid_changes_are_rejected(cluster)
        replace_member(cluster)
        client.finish()
    status = cluster.wait_healthy()
    assert [row["node"] for row in status["members"]] == [1, 2, 4] and status["equal_up_to"] > 0, status
    idle_follower = next(i for i in cluster.running() if i != cluster.leader())
    assert run_json(lockstep, "cluster", "snapshot", cluster.admin(idle_follower))["batch"] > status["equal_up_to"]
    cluster.stop_and_verify()


def test_add_of_an_absent_member_sends_no_promotion(new_cluster):
    """A promotion would outlast --timeout-ms, and block other changes."""
    cluster = new_cluster(bank)
    cluster.change("add", 4, cluster.network.address(3, peer_port + 4), "--learner")

    report = change(cluster, "add", "4", "--timeout-ms", "2000", status=5)

    assert report["outcome"] == "rejected" and "stays a learner" in report["message"], report
    assert report["change"] == 0, report


def test_add_of_a_stopped_voter_is_rejected(new_cluster):
    cluster = new_cluster(bank)
    leader = cluster.leader()
    stopped = (leader + 1) % 3
    cluster.stop(stopped)
    cluster.wait("the voter is disconnected", lambda: cluster.status(leader)["members"][stopped]["connected"] is False)

    report = change(cluster, "add", str(cluster.ids[stopped]), status=5)

    assert report["outcome"] == "rejected" and "is a voter, but is not connected" in report["message"], report


def test_add_waits_for_the_member_and_promotes_it(new_cluster):
    cluster = new_cluster(bank)
    address = cluster.network.address(3, peer_port + 4)
    add = lockstep, "cluster", "add", "4", address, "--admin", cluster.admin((cluster.leader() + 1) % 3)
    with Process(*add) as command:
        command.wait_log(f"waiting until node 4 connects from {address}")
        cluster.join(3, node_id=4)
        assert command.finish().startswith("done: ")
    assert [member["role"] for member in cluster.status(cluster.leader())["members"]] == ["voter"] * 4
