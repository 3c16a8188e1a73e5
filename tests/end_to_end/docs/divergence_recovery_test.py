# SPDX-License-Identifier: Apache-2.0
"""Runs the commands of "Divergence" in docs/guides/operations.md, for a static cache and for a clock read
(cards/road.hpp), in a field and in a hosted object.
Each case ends with the fixed release serving, equal hashes and a backup that restores."""

import glob
import json
import os
import re
import shlex

import pytest

from backups import BackupRun, end_of
from cards_cluster import install_releases, wait_bundle
from node import capture, run
from programs import cards, cards_fixed, hosted_road, lockstep, root
from support import contents, fails, journal_records, run_json, serve, serve_fails, wait_idle_checkpoint

guide = (root / "docs/guides/operations.md").read_text()
causes = pytest.mark.parametrize("reads_clock", [False, True], ids=["cache", "clock"])


@pytest.fixture(autouse=True)
def early_checkpoints(work):
    os.environ["LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS"] = "50"


@pytest.fixture(autouse=True, params=["field", "unchecked", "checksum"])
def road(request, monkeypatch):
    monkeypatch.setenv("ROAD", request.param)
    if request.param != "field":
        monkeypatch.setitem(globals(), "cards", hosted_road)
        monkeypatch.setitem(globals(), "cards_fixed", hosted_road + "-2")
    return request.param


def steps(heading, data="data"):
    """Returns the commands in one section of the guide, for the programs and nodes of this test."""
    section = guide.split(f"\n#### {heading}\n")[1].split("\n#")[0]
    names = {"lockstep": [lockstep], "bank-1": [cards], "bank-2": [cards_fixed], "DIR": [data]}
    names["BACKUP"] = ["backup"]
    lines = re.findall(r"(?m)^ {4,}((?:lockstep|bank-\d) .*)", section)
    return [[part for word in shlex.split(line, comments=True) for part in names.get(word, [word])] for line in lines]


def ask(node, message, command="send", **fields):
    output = run(*node.client_command(command, "cards.Road/1", f"cards.{message}", json.dumps(fields)))
    return int(value[1]) if (value := re.search(r'"value": *"?(\d+)', output)) else None


def total(node):
    return ask(node, "GetTotal", "query")


def fill_cache(leader, nodes):
    """Leaves a toll of 9 in the snapshots, and one of 5 in the processes."""
    ask(leader, "SetToll", cents=5)
    ask(leader, "Drive")
    ask(leader, "SetToll", cents=9)
    for node in nodes:
        run(lockstep, "cluster", "snapshot", "--save-objects", node.addresses["admin"])


def check_backup(backup, data, expected, has_break):
    """Waits until the backup has a snapshot of the fix, and restores it."""
    seq = journal_records(lockstep, data, "--type", "activate")[-1]["seq"]
    backup.wait_for_seq(end_of(lockstep, data)["seq"])

    def has_snapshot():
        return any(each["seq"] >= seq for each in run_json(lockstep, "info", backup.location)["snapshots"])

    backup.wait("the backup has a snapshot of release 2", has_snapshot)
    backup.stop()
    assert ("the history has a break" in run(cards_fixed, "restore", backup.location, "--data", "last")) == has_break
    with serve(cards_fixed, "last") as node:
        assert total(node) == expected


def check_standalone(data, expected, has_break, location="backup"):
    with serve(cards_fixed, data) as node:
        assert ask(node, "Drive") == expected + 9
        assert ("last_break" in node.status()) == has_break
        wait_idle_checkpoint(node)
        check_backup(BackupRun(lockstep, [node.addresses["admin"]], location), data, expected + 9, has_break)
    assert run_json(cards_fixed, "verify", "--replay", "--data", data, "--from", "end")["verdict"] == "equal"


def run_standalone(reads_clock):
    """Returns a node whose replay would differ, and the total that it has acknowledged. It has a backup."""
    node = serve(cards, "data")
    fill_cache(node, [node])
    backup = BackupRun(lockstep, [node.addresses["admin"]], "backup")
    backup.wait_log("stored the snapshot")
    told = ask(node, "Drive", reads_clock=reads_clock)
    wait_idle_checkpoint(node)
    backup.wait_for_seq(end_of(lockstep, "data")["seq"])
    backup.stop()
    wait_hashes_saved(node, "data")
    return node, told


def wait_hashes_saved(node, data):
    def is_saved():
        last = run_json(lockstep, "cluster", "compare", "--last=1", data)["checkpoints"][0]
        return last["seq"] > journal_records(lockstep, data, "--type", "cards.Drive")[-1]["seq"]

    node.wait("the hash log covers the last request", is_saved)


def confirm(preview, confirmed, data):
    """Runs a command without and with --confirm. Both must name the last Drive. Returns the second output."""
    seq = journal_records(lockstep, data, "--type", "cards.Drive")[-1]["seq"]
    outputs = [capture(*preview, status=1), capture(*confirmed, status=0)]
    assert "--confirm" in outputs[0].stderr
    for output in outputs:
        assert seq - 1 <= int(re.search(r"the results from seq (\d+)", output.stdout)[1]) <= seq, output
        assert f"seq {seq} cards.Road/1 cards.Drive" in output.stdout, output
    return outputs[1].stdout


def listed_total(output, label="now "):
    return int(re.search(label + r'  cards.Number {"value": (\d+)}', output)[1])


@causes
def test_a_stopped_standalone_node_keeps_its_state(reads_clock):
    node, told = run_standalone(reads_clock)
    node.stop()
    with serve(cards, "data") as node:
        assert total(node) == told
        node.stop()
    run(*steps("A standalone node")[-1])
    check_standalone("data", told, has_break=False)


@causes
def test_a_node_whose_replay_differs_starts_from_the_state_of_its_stop(reads_clock):
    """The node replays its journal because the snapshot in its hard state is damaged."""
    node, told = run_standalone(reads_clock)
    run(lockstep, "cluster", "snapshot", node.addresses["admin"])
    listed = max(glob.glob("data/snap-*.snp"))
    ask(node, "SetToll", cents=9)
    node.stop()
    os.truncate(listed, 100)
    with serve(cards, "data") as node:
        node.wait_log("differs from this node's own hash log")
        assert total(node) == told


@causes
def test_a_killed_standalone_node(reads_clock, work):
    node, told = run_standalone(reads_clock)
    node.kill()
    preview, confirmed, upgrade = steps("A standalone node")
    serve_fails(1, ["own hash log", shlex.join(preview)], cards, "data")
    fails(2, ["executable of its application"], lockstep, *preview[1:])
    fails(4, ["only release 1 can replay"], cards_fixed, *preview[1:])
    fails(5, ["recover unfence"], *upgrade)
    before = contents("data")
    assert run_json(*preview, status=1)["outcome"] == "unconfirmed" and contents("data") == before
    now = listed_total(confirm(preview, confirmed, "data"))
    assert now != told and len(journal_records(lockstep, "data", "--type", "break")) == 1
    (bundle,) = glob.glob("data/bundle-*")
    run(cards, "verify", "--replay", "--data", bundle, status=1)
    run(*upgrade)
    check_standalone("data", now, has_break=True)
    releases = install_releases(cards, work)["node.releases"]
    verified = capture(cards_fixed, "verify", "--replay", "--data", "data", "--releases", releases, status=5)
    assert "the history has a break" in verified.stderr and "OK" in verified.stdout.partition("== release 2")[2]
    assert "confirmed in a break" in verified.stdout

    # A replay from the backup's snapshot has an empty cache, as the confirmed one had.
    verified = run_json(cards_fixed, "verify", "backup", "--releases", releases, status=5 if reads_clock else 0)
    assert len(verified["breaks"]) == 1


@causes
def test_a_restore(reads_clock):
    node, told = run_standalone(reads_clock)
    node.kill()
    preview, confirmed, upgrade = steps("A restore", data="restored")
    now = listed_total(confirm(preview, confirmed, "data"))
    assert now != told
    run(*upgrade)
    check_standalone("restored", now, has_break=True, location="new-backup")


class Incident:
    """A cluster with a filled cache and a continuous backup."""

    def __init__(self, cluster):
        self.cluster = cluster
        cluster.admin_to_bind = lambda i: cluster.network.address(i, 9000)
        cluster.start(0, 1, 2)
        cluster.wait_healthy()
        self.admins = cluster.admins()
        self.first_leader = cluster.leader()
        self.followers = [i for i in range(3) if i != self.first_leader]
        fill_cache(self.leader(), cluster.nodes)
        self.backup = BackupRun(lockstep, cluster.admins(), "backup")

    def leader(self):
        return self.cluster.nodes[self.cluster.leader()]

    def steps(self, heading):
        """Adds the addresses before the other flags, as in the commands that the tools suggest."""
        commands = steps(heading)
        for command in commands:
            at = next((i for i, word in enumerate(command) if word.startswith("--")), len(command))
            command[at:at] = ["--admin", *self.admins]
        return commands

    def drive(self, reads_clock=False, fences=()):
        told = ask(self.leader(), "Drive", reads_clock=reads_clock)
        self.wait_fenced(*fences)  # These members replace journal files while they restart.
        for i in self.cluster.running():
            wait_hashes_saved(self.cluster.nodes[i], self.cluster.data(i))
        return told

    def crash(self, *hosts):
        for i in hosts:
            self.cluster.kill(i)
        self.cluster.start(*hosts)

    def wait_fenced(self, *hosts):
        nodes = self.cluster.nodes
        self.cluster.wait("the members are fenced", lambda: all("fenced" in nodes[i].try_status() for i in hosts))

    def repair(self, expected, has_break=False):
        status, upgrade, unfence = self.steps("Some members are fenced")
        fails(5, [shlex.join(unfence)], *status)
        assert total(self.leader()) == expected
        assert shlex.join(unfence) in run(*upgrade, "--max-pause", "60")  # A loaded machine needs the time.
        assert "has the state that clients saw" in run(*unfence)
        self.check_repaired(expected, has_break)

    def check_repaired(self, expected, has_break=False):
        cluster = self.cluster
        assert self.drive(reads_clock=True) == expected + 9
        cluster.wait_healthy()
        for node in cluster.nodes:
            assert node.status()["release"] == 2 and ("last_break" in node.status()) == has_break
        check_backup(self.backup, cluster.data(0), expected + 9, has_break)
        self.crash(0, 1, 2)
        cluster.wait_healthy()
        assert total(self.leader()) == expected + 9


@pytest.fixture
def incident(new_cluster, work):
    running = Incident(new_cluster(cards, install_releases(cards, work), start=False))
    yield running
    running.cluster.stop_and_verify(replay=False)


@pytest.mark.parametrize("count", [1, 2], ids=["one", "majority"])
def test_followers_cannot_replay_the_cache(incident, count):
    told = incident.drive()
    for i in incident.followers[:count]:
        incident.crash(i)
        log = incident.cluster.nodes[i].log_text()
        assert "diverged from its own hash log" in log and "from the majority" not in log, log
    incident.repair(told)


def test_one_member_reads_another_clock_value(incident):
    """The third member is down, so the leader keeps serving."""
    cluster, (fenced, down) = incident.cluster, incident.followers
    cluster.stop(down)
    told = incident.drive(reads_clock=True, fences=[fenced])
    assert total(incident.leader()) == told
    status, upgrade, unfence = incident.steps("Some members are fenced")
    fails(5, ["fix it", shlex.join(unfence)], *status)
    run(*upgrade, "--without-members", str(down + 1), "--max-pause", "60")
    run(*unfence[:4], incident.admins[incident.first_leader])
    fails(5, ["has not answered"], *unfence)
    cluster.start(down)
    # It gets a snapshot, or else it replays the clock read and is fenced.
    cluster.wait("the third member runs the fix", lambda: cluster.nodes[down].try_status().get("release") == 2)
    run(*unfence)
    incident.check_repaired(told)


@causes
def test_all_members_keep_what_the_leader_answered(incident, reads_clock):
    """With the cache, a rolling restart makes the two followers agree on another total than the acknowledged one."""
    for i in incident.followers:
        incident.cluster.restart(i, {})
        incident.cluster.wait_healthy()
    told = incident.drive(reads_clock, fences=range(3))
    (unfence,) = incident.steps("All members are fenced")
    fails(5, [shlex.join(unfence)], *incident.steps("Some members are fenced")[1])
    other = run(*unfence, "--source", str(incident.followers[0] + 1), status=1)
    assert listed_total(other, "told") == told != listed_total(other)
    bundles = [wait_bundle(incident.cluster, i) for i in (incident.first_leader, incident.followers[0])]
    fails(1, ["road.hpp:", ".total", f"A: {told}"], cards, "replay", "bisect", *bundles)
    incident.crash(0, 1, 2)
    if not reads_clock:
        fails(1, ["choose a state"], *unfence)
        unfence += ["--source", str(incident.first_leader + 1)]
        fails(1, [shlex.join([*unfence, "--confirm"])], *unfence)  # A replay contradicts the leader.
        unfence += ["--confirm"]
    assert f"node {incident.first_leader + 1} has the state that clients saw" in run(*unfence)
    assert total(incident.leader()) == told
    incident.repair(ask(incident.leader(), "Drive", reads_clock=reads_clock))


@pytest.mark.parametrize("still_serves", [False, True], ids=["fenced", "serving"])
def test_the_leader_differs_from_the_others(incident, still_serves):
    """Only the leader has the old cache. It keeps serving if a follower is down when they diverge."""
    cluster, followers = incident.cluster, incident.followers
    for i in followers:
        cluster.restart(i, {})
        cluster.wait_healthy()
    if still_serves:
        cluster.stop(followers[1])
    told = incident.drive(fences=followers[:1] if still_serves else range(3))

    preview, chosen, unfence = incident.steps("The leader differs from the others")
    chosen[chosen.index("--source") + 1] = str(followers[0] + 1)
    for options in [], ["--confirm"]:
        output = capture(*preview, *options, status=1)
        assert f"a replay supports node {followers[0] + 1}" in output.stdout and shlex.join(chosen) in output.stderr
    right = listed_total(output.stdout)
    assert right == told + 4 and (still_serves or listed_total(output.stdout, "told") == told)
    assert run_json(*preview, status=1)["dispute"]["supported_side"] == 1

    fails(1, ["--confirm"], *chosen[:-1])
    run(*chosen)
    assert total(incident.leader()) == right
    run(*unfence)
    if still_serves:
        cluster.start(followers[1])
    cluster.wait_healthy()
    assert total(incident.leader()) == right


def test_a_restore_from_a_stopped_member_keeps_the_state(incident):
    told = incident.drive()
    incident.cluster.stop(incident.followers[0])
    assert "break" not in run(cards, "restore", incident.cluster.data(incident.followers[0]), "--data", "restored")
    with serve(cards, "restored") as node:
        assert total(node) == told


def test_a_rolling_restart_keeps_the_state(incident):
    told = incident.drive()
    for i in range(3):
        incident.cluster.restart(i, {})
        incident.cluster.wait_healthy()
    assert total(incident.leader()) == told


@causes
def test_all_members_have_lost_the_state(incident, reads_clock):
    cluster = incident.cluster
    told = incident.drive(reads_clock, fences=range(3) if reads_clock else ())
    if reads_clock:  # The leader saves its state when it is fenced, and its disk then loses those files.
        data = cluster.data(incident.first_leader)
        for path in max(glob.glob(f"{data}/snap-*")), *glob.glob(f"{data}/objects-*"):
            os.remove(path)
    incident.crash(0, 1, 2)
    preview, confirmed = incident.steps("The state that clients saw is lost")
    assert "the other members have fetched its state" in confirm(preview, confirmed, cluster.data(0))
    cluster.wait_healthy()
    assert glob.glob(f"{cluster.data(cluster.leader())}/bundle-*")
    now = total(incident.leader())
    assert now != told
    run(*incident.steps("Some members are fenced")[1], "--max-pause", "60")
    incident.check_repaired(now, has_break=True)
    cluster.program = cards_fixed
    cluster.add_voter(3, 4)
    cluster.wait("the new member knows the break", lambda: "last_break" in cluster.nodes[3].try_status())
