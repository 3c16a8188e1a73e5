# SPDX-License-Identifier: Apache-2.0
"""A cluster skips a crashing request, or halts until one `lockstep recover skip` resumes it. No query can stop a member."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from host_faults import stop_and_corrupt
from node import Redis, capture, run, wait_until
from poison_node import poison_add, poison_probe, poison_total, unban
from programs import lockstep, poison
from support import fails, journal_records, reload, run_json

crash_value = 666  # See poison/poison.cpp.
fixed = {"POISON_FIXED": "1"}


def queries_fail_alone(cluster):
    assert Redis(cluster.nodes[cluster.leader()].port("resp")).ask("FAULT", "request", "none") == 0
    cluster.wait_converged()

    def probe(node, how):
        """Sends a query. Retries while the node has suspended the query handler because of earlier failures."""
        return cluster.wait("the query runs", lambda: "suspended" not in (reply := poison_probe(node, how)) and reply)

    def attack(node):
        for how in ("wild", "arithmetic", "raise_abort", "recurse", "recurse_in_malloc"):
            cluster.wait(f"the query fails: {how}", lambda: "query handler crashed" in probe(node, how))
        for how in ("loop", "sleep", *["loop_in_malloc"] * 4):
            assert "time limit" in probe(node, how), how
        cluster.wait("a valid query works", lambda: isinstance(probe(node, "none"), dict))
        node.wait_log("query poison.Probe to faulty/1 was abandoned")
        node.wait_log("poison::misbehave")

    with ThreadPoolExecutor() as pool:
        list(pool.map(attack, cluster.nodes))
    assert poison_add(cluster, 1) == 1
    node = cluster.nodes[0]
    cluster.wait(
        "the leak is detected", lambda: poison_probe(node, "leak") and "until the node restarts" in node.log_text()
    )
    assert "suspended" in poison_probe(node)
    cluster.wait("other queries work", lambda: poison_total(node) == 1)


def halt(cluster):
    """Sends the value that crashes the program, and waits until the cluster halts. Returns the ID of the crashing
    invocation, and the admin address of a halted member."""
    redis = Redis(cluster.nodes[cluster.leader()].port("resp"))
    redis.send(Redis.encode("ADD", crash_value))
    halted = cluster.wait_halted()
    (invocation,) = {cluster.nodes[i].status()["halted"]["invocation"] for i in halted}
    return invocation, cluster.admin(halted[0])


def skip(cluster, invocation, admin, *options):
    def is_decided():
        cluster.restart_exited()
        return capture(lockstep, "recover", "skip", invocation, "--admin", admin, *options).returncode == 0

    wait_until("the skip is decided", is_decided, cluster.logs)
    leader = cluster.nodes[cluster.leader()]
    assert leader.status()["bans"][0]["invocation"] == invocation
    unban(leader)


def halted_cluster_resumes(cluster):
    invocation, admin = halt(cluster)
    fails(
        None,
        [f"lockstep recover skip {invocation} --admin"],
        lockstep,
        "cluster",
        "status",
        "--admin",
        *cluster.admins(),
    )
    fails(2, [f"has halted at {invocation}"], lockstep, "recover", "skip", invocation + "0", "--admin", admin)
    assert "principal 77 is blocked" in run(lockstep, "credentials", "block", "77", "--admin", *cluster.admins())
    skip(cluster, invocation, admin)
    assert poison_add(cluster, 1) == 2
    assert "77" in run(lockstep, "credentials", "blocked", "--admin", *cluster.admins())

    records = journal_records(lockstep, cluster.data(cluster.leader()))
    assert {"block", "skip", "unban"} <= {each["type"] for each in records if each["operator"] == "local"}


def absent_members_agree(cluster):
    """Node 3 stops after it has got the batch, so the others cannot rule out that it has released a result."""
    invocation, _ = halt(cluster)
    wait_until("all members halt", lambda: len(cluster.wait_halted()) == 3, cluster.logs)
    cluster.stop(2)
    admin = cluster.admin(0)
    command = (lockstep, "recover", "skip", invocation, "--admin", admin)
    cluster.wait("the skip is rejected", lambda: "node 3 did not reply" in capture(*command, status=5).stderr)
    fails(5, ["the skip rejects that message", "--confirm"], *command)
    skip(cluster, invocation, admin, "--confirm")
    assert poison_add(cluster, 1) == 3
    cluster.start(2)  # This member would crash if it executed the invocation.
    # The new member has the fix, so it would compute a different sum if it executed the skipped invocation.
    cluster.env[3] = fixed
    cluster.add_voter(3, 4)
    cluster.wait_converged()
    assert [poison_total(node) for node in cluster.nodes] == [3] * 4

    # `verify` starts from the first snapshot after the break, and needs a later hash to compare.
    for i in range(4):
        run(lockstep, "cluster", "snapshot", cluster.admin(i))
    assert poison_add(cluster, 1) == 4
    cluster.wait_converged()
    cluster.stop_and_verify()
    assert f'"invocation":"{invocation}"' in run(lockstep, "journal", "dump", cluster.data(3))
    members = run(lockstep, "journal", "dump", cluster.data(3), "--type", "membership")
    assert f'{{"address":"{cluster.peers[0]}","id":1,"role":"voter"}}' in members, members


def test_queries_and_crashes(new_cluster):
    settings = {
        "genesis.checkpoint_interval": 1,
        "threads.query_timeout_ms": 300,
        "cluster.election_ms": 500,
        "node.on_crash": "halt",
    }
    members = new_cluster(poison, settings, resp=True)
    queries_fail_alone(members)
    halted_cluster_resumes(members)
    absent_members_agree(members)


def test_a_burst_is_skipped_without_an_operator(new_cluster):
    """The members have different numbers of executors, so they reach different requests first."""
    cluster = new_cluster(poison, {"cluster.election_ms": 500}, resp=True, start=False)
    for i in 1, 2:
        cluster.overrides[i] = {"threads.layout": "dedicated", "threads.executors": i + 1}
    cluster.start(0, 1, 2)
    assert poison_add(cluster, 1) == 1
    cluster.wait_converged()
    redis = Redis(cluster.nodes[cluster.leader()].port("resp"))
    redis.send(
        Redis.encode("FAULTAT", 100, "request", "work")
        + b"".join(Redis.encode("FAULTAT", 100 + i, "request", "wild") for i in range(500))
    )
    processes = [set() for _ in range(3)]

    def serves_again():
        cluster.restart_exited()
        for i, node in enumerate(cluster.nodes):
            processes[i].add(node.process.pid)
        statuses = [node.try_status() for node in cluster.nodes]
        return all(status.get("ready") and status["alerts"] for status in statuses)

    wait_until("the burst is skipped", serves_again, cluster.logs)
    assert all(len(each) - 1 <= 1 for each in processes), processes
    assert poison_add(cluster, 1) == 2
    for i in range(3):
        cluster.change("transfer", i + 1)
        cluster.wait(
            "the new leader rejects a repeat",
            lambda: "crashed the program" in str(Redis(cluster.nodes[i].port("resp")).ask("FAULT", "request", "wild")),
        )
    cluster.stop_and_verify()


def has_lost_contact(node):
    return any(each["name"] == "disconnected" for each in node.status()["conditions"])


@pytest.mark.parametrize("is_member_down", [False, True])
def test_one_skip_rejects_a_burst_of_requests_whose_sends_crash(new_cluster, is_member_down):
    cluster = new_cluster(poison, {"cluster.election_ms": 500}, resp=True)
    assert poison_add(cluster, 1) == 1
    cluster.wait_converged()
    if is_member_down:
        cluster.stop(2)
        cluster.wait("the others notice", lambda: all(has_lost_contact(cluster.nodes[i]) for i in (0, 1)))

    redis = Redis(cluster.nodes[cluster.leader()].port("resp"))
    redis.send(b"".join(Redis.encode("FAULTAT", 100 + i, "message", "wild") for i in range(200)))
    running = range(2 if is_member_down else 3)
    wait_until(
        "the burst is skipped",
        lambda: cluster.restart_exited() or all(cluster.nodes[i].try_status().get("skips") for i in running),
        cluster.logs,
    )
    if is_member_down:
        cluster.start(2)

    assert poison_add(cluster, 1) == 2
    assert not cluster.nodes[cluster.leader()].status()["losses"]
    cluster.stop_and_verify()
    assert len(list(Path(cluster.data(0)).glob("skip-*"))) == 1


def admin_port_reports_the_repair(node, admin):
    node.addresses = {"admin": admin}  # The node writes its ready file only after the repair.
    status, metrics = node.status(), node.metrics()
    assert status["live"] and not status["ready"] and not status["failed"], status
    assert (status["cluster"]["node"], status["cluster"]["role"]) == (3, "repairing"), status
    assert status["cluster"]["repairing"]["gaps"] == metrics["lockstep_repairing"] == 1, (status, metrics)
    assert metrics["lockstep_ready"] == 0
    assert "repairing its journal" in node.get("/readyz", 503)
    assert "repairing its journal" in node.get("/quorumz", 503)
    assert "being repaired" in json.loads(node.post("/snapshot"))["failure"]
    reload(node)
    node.addresses = None


def test_a_halted_leader_repairs_a_member(new_cluster):
    settings = {"cluster.election_ms": 500, "genesis.checkpoint_interval": 1, "node.on_crash": "halt"}
    cluster = new_cluster(poison, settings, resp=True)
    assert poison_add(cluster, 1) == 1
    cluster.wait_converged()
    stop_and_corrupt(cluster, 2)
    invocation, _ = halt(cluster)
    cluster.stop(1)
    cluster.admin_to_bind = lambda i: cluster.network.address(i, "admin")
    cluster.launch(2)
    cluster.wait_log("journal repair is waiting for a leader", 2)
    admin_port_reports_the_repair(cluster.nodes[2], cluster.admin_to_bind(2))
    command = (lockstep, "recover", "skip", invocation, "--admin", cluster.admin(0))
    assert "node 3 did not reply" in capture(*command, status=5).stderr

    cluster.start(1)
    wait_until("the repaired member halts too", lambda: len(cluster.wait_halted()) == 3, cluster.logs)
    skip(cluster, invocation, cluster.admin(0), "--confirm")
    assert poison_add(cluster, 1) == 2
    cluster.wait_converged()
    cluster.stop_and_verify()


def test_a_removed_member_gives_up_its_repair(new_cluster):
    cluster = new_cluster(poison, {"cluster.election_ms": 500, "genesis.checkpoint_interval": 1}, resp=True)
    assert poison_add(cluster, 1) == 1
    cluster.wait_converged()
    stop_and_corrupt(cluster, 2)
    cluster.change("remove", 3, "--force-below-three")
    cluster.launch(2)
    node = cluster.wait_exit(2)
    assert node.process.returncode == 4, node.log_text()
    assert "until it is repaired" in node.log_text() and "node 3 was removed from the cluster" in node.log_text()


def test_a_confirmed_skip_replaces_the_recorded_hashes(new_cluster):
    settings = {"cluster.election_ms": 500, "genesis.checkpoint_interval": 1, "snapshots.on_shutdown": False}
    cluster = new_cluster(poison, settings, resp=True, start=False)
    cluster.env = dict.fromkeys(range(3), fixed)
    cluster.start(0, 1, 2)
    assert poison_add(cluster, crash_value) == crash_value
    poison_add(cluster, 0)  # With this batch, every journal records that the previous one is committed.
    cluster.wait_converged()
    cluster.stop()
    cluster.env = {}
    for i in range(3):
        cluster.launch(i)
    wait_until("all members halt", lambda: len(cluster.wait_halted()) == 3, cluster.logs)
    invocation = cluster.nodes[0].status()["halted"]["invocation"]
    cluster.wait(
        "the skip is rejected",
        lambda: (
            "cannot rule that out"
            in capture(lockstep, "recover", "skip", invocation, "--admin", cluster.admin(0)).stderr
        ),
    )
    skip(cluster, invocation, cluster.admin(0), "--confirm")
    assert poison_add(cluster, 1) == 1
    (record,) = journal_records(lockstep, cluster.data(0), "--type", "skip")
    assert "break" in json.dumps(record) and not journal_records(lockstep, cluster.data(0), "--type", "break")
    cluster.stop_and_verify()


def halt_the_followers(new_cluster):
    """A request crashes only the followers. The leader answers it and two more."""
    settings = {"cluster.election_ms": 2000, "genesis.checkpoint_interval": 1}  # The command must await an election.
    cluster = new_cluster(poison, settings, resp=True, start=False)
    cluster.admin_to_bind = lambda i: cluster.network.address(i, "admin")
    cluster.env[0] = fixed
    cluster.start(0, 1, 2)
    cluster.change("transfer", 1)
    assert poison_add(cluster, crash_value) == crash_value
    assert cluster.wait_halted() == [1, 2]
    assert [poison_add(cluster, 100) for _ in range(2)] == [crash_value + 100, crash_value + 200]

    (fault,) = [each for each in recover(cluster)["faults"] if each["kind"] == "halted"]
    assert "recover skip" not in json.dumps(fault["remedies"])
    return cluster


def recover(cluster):
    return run_json(lockstep, "recover", "--admin", *cluster.admins(), status=5)


def test_a_confirmation_does_not_cover_later_requests(new_cluster):
    cluster = halt_the_followers(new_cluster)
    invocation = cluster.nodes[1].status()["halted"]["invocation"]
    cluster.stop(1)
    run(lockstep, "recover", "skip", invocation, "--data", cluster.data(1), "--confirm")
    assert poison_add(cluster, 100) == crash_value + 300

    cluster.kill(0)
    cluster.launch(1)
    wait_until("the member halts again", lambda: 1 in cluster.wait_halted(), cluster.logs)
    assert not any(journal_records(lockstep, cluster.data(i), "--type", "skip") for i in (1, 2))


def skip_after_the_leader_has_served(new_cluster, must_install=False):
    """The leader fails, and returns after the skip."""
    cluster = halt_the_followers(new_cluster)
    seq = journal_records(lockstep, cluster.data(0), "--type", "poison.Add")[-1]["seq"]
    compare = (lockstep, "cluster", "compare", "--last=1", cluster.data(0))
    cluster.wait("the replies have a hash", lambda: run_json(*compare)["checkpoints"][0]["seq"] >= seq)
    cluster.kill(0)

    command = (lockstep, "recover", "skip", cluster.nodes[1].status()["halted"]["invocation"])
    command += ("--admin", cluster.admin(1))
    for output in capture(*command, status=5).stdout, run(*command, "--confirm"):
        assert "may differ from what clients were told" in output and f"seq {seq} " in output, output

    if not must_install:
        cluster.launch(0)
    unban(cluster.nodes[cluster.leader(among=(1, 2))])
    assert poison_add(cluster, 1) == 201
    assert "last_break" in cluster.nodes[cluster.leader(among=(1, 2))].status()
    if must_install:  # After a start, the log of a member begins at its second newest snapshot.
        for _ in range(2):
            poison_add(cluster, 0)
            for i in 1, 2:
                run(lockstep, "cluster", "snapshot", "--admin", cluster.admin(i))
        for i in 1, 2:
            cluster.restart(i, {})
        cluster.launch(0)
        cluster.wait_log("installed a snapshot", 0)
    cluster.wait("the old leader is fenced", lambda: "fenced" in cluster.nodes[0].try_status())
    return cluster


@pytest.mark.parametrize("keeps_skip", [True, False])
def test_a_member_keeps_the_results_that_a_skip_omits_until_an_operator_chooses(new_cluster, keeps_skip):
    cluster = skip_after_the_leader_has_served(new_cluster)
    admins = ("--admin", *cluster.admins())
    (omitted,) = cluster.wait("the results are listed", lambda: recover(cluster).get("omitted"))
    assert omitted["node"] == 1 and str(crash_value + 200) in omitted["results"]["requests"][-1]["told"], omitted

    if not keeps_skip:
        preview = capture(lockstep, "recover", "unfence", *admins, "--source", "1", status=1)
        assert "--confirm" in preview.stderr and "unchanged" not in preview.stdout, preview
        chosen = run_json(lockstep, "recover", "unfence", *admins, "--source", "1", "--confirm")
        assert chosen["break"]["equal_seq"] == omitted["results"]["equal_seq"] > 1
    assert "--confirm" not in run(lockstep, "recover", "unfence", *admins)

    cluster.wait_converged()
    assert not any("replay_differs" in json.dumps(node.status()) for node in cluster.nodes)
    assert [poison_total(node) for node in cluster.nodes] == [201 + (0 if keeps_skip else crash_value)] * 3
    cluster.stop_and_verify()


def test_the_omitted_results_are_listed_after_a_snapshot_has_replaced_the_journal(new_cluster):
    cluster = skip_after_the_leader_has_served(new_cluster, must_install=True)
    (omitted,) = cluster.wait("the results are listed", lambda: recover(cluster).get("omitted"))
    assert str(crash_value + 200) in omitted["results"]["requests"][-1]["told"], omitted
    assert "--source" not in json.dumps(recover(cluster)["faults"])

    assert "--confirm" not in run(lockstep, "recover", "unfence", "--admin", *cluster.admins())
    cluster.wait_converged()
    assert [poison_total(node) for node in cluster.nodes] == [201] * 3


def test_an_operator_skips_a_request_that_gets_the_members_killed(new_cluster):
    cluster = new_cluster(poison, {"cluster.election_ms": 500}, resp=True)
    assert poison_add(cluster, 1) == 1
    redis = Redis(cluster.nodes[cluster.leader()].port("resp"))
    redis.send(Redis.encode("FAULT", "request", "sleep"))

    def find_invocation():
        """Kills the members while the handler runs, as the kernel would for lack of memory."""
        cluster.wait_log("the handler sleeps", 0, 1, 2)
        time.sleep(0.1)
        for i in range(3):
            cluster.kill(i)
        for i in range(3):
            cluster.launch(i)
        cluster.wait_log("the handler sleeps", 0, 1, 2)
        return re.search(r"lockstep recover skip (\S+) --data", cluster.logs())

    invocation = wait_until("a log names the invocation", find_invocation, cluster.logs)[1]
    cluster.end()
    for i in range(3):
        command = (lockstep, "recover", "skip", invocation, "--data", cluster.data(i))
        fails(2, ["clients may have seen", "--confirm"], *command)
        run(*command, "--confirm")
    cluster.start(0, 1, 2)
    assert poison_add(cluster, 1) == 2
    cluster.stop_and_verify()
