# SPDX-License-Identifier: Apache-2.0
"""A member stops executing when its state diverges (it is "fenced") or when a message keeps crashing it (it "halts").
In both cases it must still count towards the quorum, and must converge after `recover unfence`."""

import http.client
import os
import shutil

from node import run, wait_until
from poison_node import poison_add, poison_total
from programs import lockstep, poison
from support import fails, run_json

host_value, crash_value = 664, 666  # See poison/poison.cpp.
faulty = 2  # The host whose environment differs.
settings = {"genesis.checkpoint_interval": 16}


def kill_leader(cluster):
    """Kills the leader and returns its index. Only two members remain, so every commit then needs the faulty member."""
    killed = cluster.leader()
    cluster.kill(killed)
    assert cluster.leader() == 1 - killed
    return killed


def counts_toward_quorum(node):
    try:
        return node.get("/quorumz") == "ok\n"
    except http.client.HTTPException as error:
        assert "returned 503" in str(error)
        return False


def unfence(cluster):
    """Restarts the faulty member in the healthy environment, and returns the tool's report."""
    command = [lockstep, "recover", "unfence", "--data", cluster.data(faulty)]
    run(*command, status=7)  # The running node holds the directory lock.
    cluster.stop(faulty)
    text = run(*command[:-1], shutil.copytree(cluster.data(faulty), "copy"))
    report = run_json(*command)
    assert (f"diverged at batch {report['diverged_at_batch']};" in text) == bool(report["diverged_at_batch"]), text
    assert (f"invocation {report['crashed_invocation']}, which crashed" in text) == bool(report["crashed_invocation"])
    start = f"the snapshot of batch {report['from_snapshot']}" if report["from_snapshot"] else "the first batch"
    assert (f"replays the journal from {start};" in text) == bool(report["crashed_invocation"]), text
    cluster.env[faulty] = cluster.env[0]
    cluster.start(faulty)
    assert "halted" not in cluster.nodes[faulty].status()
    return report


def check_convergence(cluster, total):
    cluster.wait_converged()  # Until a restarted peer has answered, the leader may still step down.
    assert poison_add(cluster, 1, 40) == total + 40
    cluster.wait_converged()
    cluster.wait("all sums are equal", lambda: all(poison_total(node) == total + 40 for node in cluster.nodes))
    cluster.stop_and_verify(replay=False)


def start_cluster(new_cluster, healthy_env, faulty_env):
    cluster = new_cluster(poison, settings, resp=True, start=False)
    cluster.env = {0: healthy_env, 1: healthy_env, faulty: faulty_env}
    cluster.start(0, 1, 2)
    if cluster.leader() == faulty:
        cluster.change("transfer", 1)
        cluster.wait("a healthy member leads", lambda: cluster.leader() != faulty)
    return cluster


def test_fenced_member_votes(new_cluster):
    cluster = start_cluster(new_cluster, {}, {"POISON_HOST_DIFFERS": "1"})
    assert poison_add(cluster, host_value, 40) == 40 * host_value
    cluster.wait("node 3 is fenced", lambda: "fenced" in cluster.nodes[faulty].try_status())
    assert cluster.nodes[faulty].metrics()["lockstep_cluster_fenced"] == 1
    assert cluster.status(faulty)["applied_batch"] == cluster.nodes[faulty].status()["fenced"]["at_batch"] > 0
    assert "the node is fenced" in cluster.nodes[faulty].get("/readyz", 503)
    cluster.wait("all members count toward the quorum", lambda: all(map(counts_toward_quorum, cluster.nodes)))
    cluster.wait(
        "the leader reports the divergence",
        lambda: cluster.nodes[cluster.leader()].metrics().get('lockstep_cluster_peer_diverged{node="3"}') == 1,
    )
    fails(
        1,
        [f"lockstep recover unfence --admin {' '.join(cluster.admins())}"],
        lockstep,
        "cluster",
        "status",
        "--admin",
        ",".join(cluster.admins()),
    )
    killed = kill_leader(cluster)
    assert poison_add(cluster, 1, 40) == 40 * host_value + 40
    report = unfence(cluster)
    cluster.start(killed)
    cluster.wait_log("no longer fenced", faulty)
    assert os.path.exists(f"{cluster.data(faulty)}/diverged-{report['diverged_at_batch']}/diverged"), report
    check_convergence(cluster, 40 * host_value + 40)


def test_halted_member_votes(new_cluster):
    cluster = start_cluster(new_cluster, {"POISON_FIXED": "1"}, {})
    assert poison_add(cluster, 1, 40) == 40
    assert poison_add(cluster, crash_value) == 40 + crash_value
    for _ in range(3):
        cluster.wait_exit(faulty)
        cluster.launch(faulty)
        node = cluster.nodes[faulty]
        wait_until("node 3 halts or crashes", lambda: "halted" in node.try_status() or not node.running(), cluster.logs)
        if node.running():
            break
    killed = kill_leader(cluster)
    assert poison_add(cluster, 1, 40) == 80 + crash_value
    assert poison_total(node) <= 40  # The state before the crashing message.
    assert "the node is halted" in node.get("/readyz", 503)
    cluster.wait("node 3 counts toward the quorum", lambda: counts_toward_quorum(node))
    invocation = node.status()["halted"]["invocation"]
    fails(
        2, ["has executed it"], lockstep, "recover", "skip", invocation, "--admin", cluster.admin(faulty), "--confirm"
    )
    assert unfence(cluster)["crashed_invocation"] == invocation
    cluster.start(killed)
    check_convergence(cluster, 80 + crash_value)


def test_fenced_member_without_a_leader_counts_toward_no_quorum(new_cluster):
    cluster = start_cluster(new_cluster, {}, {"POISON_HOST_DIFFERS": "1"})
    poison_add(cluster, host_value, 40)
    node = cluster.nodes[faulty]
    cluster.wait("node 3 is fenced, and counts", lambda: "fenced" in node.try_status() and counts_toward_quorum(node))

    cluster.kill(0)
    cluster.kill(1)
    cluster.wait("node 3 no longer counts", lambda: not counts_toward_quorum(node))
