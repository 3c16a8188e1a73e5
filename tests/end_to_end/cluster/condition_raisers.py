# SPDX-License-Identifier: Apache-2.0
"""One function for each row of the table of conditions. It opens the Site, raises the condition on the subject, has the
reports checked, and follows the remedy. conditions_test.py then requires a healthy site."""

import json
import os
import re
import resource
import shutil
from pathlib import Path

import pytest

from condition_reports import expect, expect_cleared, names_in
from condition_site import Sender

from cluster import peer_port
from far_member import Relay
from host_faults import Cgroup, fill, small_disk, stop_and_corrupt, stopped_thread
from node import Process, capture, run
from poison_node import poison_probe
from support import flip_bit, serve, set_clock

members = "leader", "follower", "learner"
all_roles = "standalone", *members
raisers = {}  # The function and the roles, by the name of the condition.

# A handler can block, while the node's other threads keep running.
blocking_handlers = {"threads.layout": "dedicated", "threads.handler_timeout_ms": 0}
fast_link = 1 << 40


def raiser(*roles):
    def register(function):
        raisers[function.__name__] = function, roles or all_roles
        return function

    return register


def told(advice, words):
    """Requires a remedy that is no command."""
    assert any(words in sentence for sentence in advice), f"no remedy says '{words}': {advice}"


def has(site, name):
    return name in names_in(site.node.try_status())


def select_subject_with(site, name):
    """Waits until any node has the condition, and makes it the subject."""

    def hosts():
        return [i for i in site.hosts if name in names_in(site.nodes[i].try_status())]

    site.subject = site.wait(f"a node has {name}", hosts)[0]


def strike_host(site):
    """Starts the request in which the faults of a host take effect."""
    return site.send("patient", 1, "poison.Strike", how="host")


def fault(site, where, how):
    """Starts a request to the actor in poison/faulty.hpp."""
    return site.send("faulty", 1, "poison.Fault", where=where, how=how)


def grow_state(site):
    """Makes the state larger than a journal segment."""
    for key in range(1, 11):
        site.strike("fill", key)


def take_snapshot(site, i):
    run(site.tool, "cluster", "snapshot", "--admin", site.admin(i))


def kill_all(site, hosts):
    for i in hosts:
        site.kill(i)


def cut_power(site, hosts):
    """Kills nodes of durability `write`, and deletes the files in /dev/shm by which they tell a crash from a power loss.
    The page cache survives, so no write is really lost."""
    maps = "".join(Path(f"/proc/{site.nodes[i].process.pid}/maps").read_text() for i in hosts)
    kill_all(site, hosts)
    for witness in set(re.findall(r"/dev/shm/\S+", maps)):
        os.unlink(witness)


def on_small_disk(site):
    """Puts the subject's directory on its own file system, and returns the mount point."""
    disk = site.cleanup.enter_context(small_disk(200))
    site.directories[site.subject] = f"{disk}/data"
    return disk


def behind_relay(site):
    """Puts the subject behind a link whose bandwidth the caller can change."""
    relay = Relay(site.subject, fast_link)
    for i in range(4):
        site.overrides[i] |= relay.listen(i, site.network.address(i, peer_port + i + 1))
    return relay


def replace_subject(site, advice):
    old, new = site.subject, max(site.hosts) + 1
    site.start_new_node(new)
    site.follow(advice, "cluster add", ID=new + 1, HOST_PORT=site.peers[new])
    site.follow(advice, "cluster remove")
    if old in site.learners:
        site.learners.add(new)
    site.retire(old)
    site.subject = new


# Conditions that need an operator.


@raiser()
def unreachable(site):
    site.open()
    site.kill(site.subject)
    told(expect(site, "unreachable"), "check that it runs")
    site.start(site.subject)


@raiser()
def files_gone(site):
    site.open()
    os.rename(site.data(site.subject), "deleted")  # The node cannot create files during the deletion.
    shutil.rmtree("deleted", ignore_errors=True)
    advice = expect(site, "files_gone", rejects=site.role == "standalone")
    if site.role != "standalone":
        return replace_subject(site, advice)

    saved = json.loads(site.follow(advice, "cluster snapshot", "--json"))
    site.kill(0)
    site.follow(advice, "restore FILE", FILE=saved["file"])
    site.start(0)


@raiser()
def failed(site):
    """A failed node exits at once, so a blocked handler delays the exit."""
    site.open(blocking_handlers)
    with site.host_fault("read-only-journal", "blocks"):
        strike_host(site)
        ballast = site.send_ballast()
        told(expect(site, "failed"), "start the node again")
    assert site.wait_exit(site.subject).process.returncode != 0
    site.start(site.subject)
    ballast.finish()


@raiser()
def hung(site):
    site.open({"threads.layout": "dedicated"})
    with stopped_thread(site.node, "perimeter"):
        told(expect(site, "hung"), "restart the node")
        site.node.process.kill()
    site.wait_exit(site.subject)
    site.start(site.subject)


@raiser(*members)
def fenced(site):
    site.open()
    with site.host_fault("differs"):
        strike_host(site)
        advice = expect(site, "fenced")
    site.follow(advice, "recover unfence")


@raiser()
def halted(site):
    """The handler crashes on every host if the subject has led, and otherwise only on the subject's host."""
    site.open({"node.on_crash": "halt"})
    if site.role in ("standalone", "leader"):
        fault(site, "request", "wild")
        select_subject_with(site, "halted")
        site.follow(expect(site, "halted", besides=["no_leader"], rejects=True), "recover skip")
        return site.follow(expect(site, "banned"), "recover unban")

    with site.host_fault("crashes"):
        strike_host(site)
        advice = expect(site, "halted")
    site.stop(site.subject)
    site.follow(advice, "recover unfence --data")
    site.start(site.subject)


@raiser()
def disk_full(site):
    disk = on_small_disk(site)
    site.open({"snapshots.every_bytes": 0})
    fill(f"{disk}/unrelated")
    ballast = site.send_ballast()
    if site.role != "standalone":  # The peers would accept any amount.
        site.wait("the disk is full", lambda: has(site, "disk_full"))
        ballast.finish()
    told(expect(site, "disk_full", rejects=site.role == "standalone"), "delete unrelated files")
    os.unlink(f"{disk}/unrelated")
    ballast.finish()


@raiser()
def memory_full(site):
    if "TEST_COVERAGE" in os.environ:
        pytest.skip("with line counters, the console's command needs more memory than a full node can spare")

    cgroup = Cgroup()
    site.cleanup.callback(cgroup.remove)
    site.launchers[site.subject] = cgroup.launcher
    cgroup.limit(400)
    site.open()
    grow_state(site)

    def lower_limit():
        metrics = site.node.metrics()
        spare_bytes = metrics["lockstep_memory_write_limit_bytes"] - metrics["lockstep_memory_used_bytes"]
        cgroup.limit(int(metrics["lockstep_memory_limit_bytes"] - max(spare_bytes, 0)) // 2**20 - 1)
        return spare_bytes < -(2 << 20)

    site.wait("the node is beyond its write limit", lower_limit)
    told(expect(site, "memory_full"), "raise its memory limit")
    cgroup.limit(400)


@raiser()
def stalled(site):
    site.open(blocking_handlers)
    with site.host_fault("blocks"):
        strike_host(site)
        told(expect(site, "stalled"), "check the disk and the CPU")


@raiser("learner")
def not_a_member(site):
    """The subject is a new node, which has no role yet."""
    site.open(adds_learner=False)
    site.start_new_node(3)
    site.follow(expect(site, "not_a_member", rejects=True), "cluster add", HOST_PORT=site.peers[3])
    site.learners.clear()


@raiser("standalone", "leader")
def lost_writes(site):
    """Only the member that resumes the cluster reports the loss."""
    site.open({"node.durability": "write"})
    cut_power(site, site.hosts)
    site.start(*site.hosts)
    select_subject_with(site, "lost_writes")
    told(expect(site, "lost_writes"), "restart that node")
    site.restart_subject()


@raiser()
def corrupt_journal(site):
    """A member's repair waits, because the other voters are down."""
    site.open()
    site.send_ballast(mib=20).finish()
    site.wait_executed()
    site.stop(site.subject)
    kill_all(site, site.other_voters())
    site.overrides[site.subject]["snapshots.journal_bytes"] = 0
    segment = min(Path(site.data(site.subject)).glob("seg-*.jnl"))
    flip_bit(segment, 2_000_000)
    site.start(site.subject)
    advice = expect(site, "corrupt_journal", besides=["no_leader"])

    verified = capture(*site.printed_command(advice, "verify --files"))
    assert segment.name in verified.stdout + verified.stderr, verified
    if site.role != "standalone":
        told(advice, "once another member leads")
        return site.start(*site.other_voters())

    told(advice, "let the node prune it")
    site.wait("the segment is pruned", lambda: take_snapshot(site, 0) or not segment.exists())


@raiser()
def wrong_clock(site):
    site.env[site.subject] |= set_clock(site.work, "+0")
    site.open()
    set_clock(site.work, "+365d")
    told(expect(site, "wrong_clock"), "correct the time service")
    set_clock(site.work, "+0")


@raiser()
def hash_log_failed(site):
    site.open()
    with site.host_fault("read-only-hash-log"):
        site.strike("host")
        told(expect(site, "hash_log_failed"), "restart the node")
    site.restart_subject()


@raiser()
def log_failed(site):
    site.overrides[site.subject]["log.actor_file"] = f"{site.work}/actors.log"
    site.open()
    with site.host_fault("read-only-actor-log"):
        site.strike("host")
        told(expect(site, "log_failed"), "restart the node")
    site.restart_subject()


@raiser()
def snapshot_failed(site):
    site.open()
    grow_state(site)
    limit = site.node.process.pid, resource.RLIMIT_FSIZE
    before = resource.prlimit(*limit, (17 << 20, resource.RLIM_INFINITY))
    capture(site.tool, "cluster", "snapshot", "--admin", site.admin(site.subject))
    advice = expect(site, "snapshot_failed")
    resource.prlimit(*limit, before)
    site.follow(advice, "cluster snapshot")


@raiser()
def stale_credentials(site):
    file = Path(site.work, "credentials")
    run(site.tool, "credentials", "add", str(file), "--principal", "9")
    valid = file.read_text()
    site.overrides[site.subject] |= {"clients.credentials": str(file), "clients.allow_anonymous": True}
    site.open()
    file.write_text("an invalid line\n")
    told(expect(site, "stale_credentials"), "correct the file")
    file.write_text(valid)


@raiser()
def suspended_query(site):
    site.open()
    fault(site, "request", "none").finish()

    def leak():
        poison_probe(site.node, "leak")
        return has(site, "suspended_query")

    site.wait("the leak is detected", leak)
    told(expect(site, "suspended_query"), "restart the node")
    site.restart_subject()


# Conditions that end by themselves. Most are brief, so their functions also hold them.


def flip_bit_in_memory(site):
    """Flips a bit in an actor that nobody uses. Take a snapshot first: the scrubber checks only hashed pages."""
    site.read(site.subject, "patient/1", "poison.Probe", how="flip")


def check_bit_is_restored(site):
    for i in site.hosts:
        assert int(site.read(i, "patient/1", "poison.Probe", how="none")["value"]) == 1


@raiser()
def corrupt_memory(site):
    """The rebuild waits, because no other member serves and the disk has no room for a copy of the state."""
    disk = on_small_disk(site)
    site.open()
    site.strike("fill")
    take_snapshot(site, site.subject)
    kill_all(site, site.other_voters())
    fill(f"{disk}/unrelated")
    flip_bit_in_memory(site)
    expect(site, "corrupt_memory", besides=["disk_full"], rejects=True)

    os.unlink(f"{disk}/unrelated")
    site.start(*site.other_voters())
    expect_cleared(site, "corrupt_memory")
    check_bit_is_restored(site)
    site.restart_subject()  # This clears `memory_fault`.


@raiser()
def stopping(site):
    """A blocked handler delays the stop."""
    site.open(blocking_handlers)
    with site.host_fault("blocks"):
        strike_host(site)
        site.wait("the handler blocks", lambda: has(site, "stalled"))
        site.node.process.terminate()
        expect(site, "stopping", besides=["stalled"])
    assert site.wait_exit(site.subject).process.returncode == 0
    site.start(site.subject)


@raiser(*members)
def awaiting_verdict(site):
    """The subject crashes in its replay. No verdict can commit, because the other voters are down."""
    site.open({"snapshots.on_shutdown": False})
    site.strike("host")
    site.stop(site.subject)
    kill_all(site, site.other_voters())
    with site.host_fault("crashes"):
        site.launch(site.subject)
        expect(site, "awaiting_verdict", besides=["no_leader"])
    site.start(*site.other_voters())
    site.node.wait_ready()


@raiser()
def replaying(site):
    """A blocked handler delays the replay."""
    site.open(blocking_handlers | {"snapshots.on_shutdown": False})
    site.strike("host")
    site.stop(site.subject)
    with site.host_fault("blocks"):
        site.launch(site.subject)
        expect(site, "replaying")
    site.node.wait_ready()


@raiser(*members)
def repairing(site):
    """The repair waits, because the other voters are down."""
    site.open()
    stop_and_corrupt(site, site.subject)
    kill_all(site, site.other_voters())
    site.launch(site.subject)
    expect(site, "repairing")
    site.start(*site.other_voters())
    site.node.wait_ready()


@raiser(*members)
def recovering(site):
    """The subject has lost power. It cannot catch up, because the other voters are down."""
    site.open({"node.durability": "write"})
    cut_power(site, [site.subject])
    kill_all(site, site.other_voters())
    site.start(site.subject)
    expect(site, "recovering", rejects=True)
    site.start(*site.other_voters())


@raiser("follower", "learner")
def fetching_snapshot(site):
    """The peers prune the batches that the subject lacks. A slow link then delays the snapshot."""
    relay = behind_relay(site)
    site.open({"snapshots.journal_bytes": 0})
    site.stop(site.subject)
    grow_state(site)
    site.send_ballast(mib=20).finish()
    for i in site.other_voters():
        take_snapshot(site, i)
        take_snapshot(site, i)
        site.restart(i, site.overrides[i])

    relay.bytes_per_s = 100_000
    site.start(site.subject)
    expect(site, "fetching_snapshot")
    relay.bytes_per_s = fast_link


@raiser(*members)
def no_leader(site):
    site.open()
    kill_all(site, site.other_voters())
    expect(site, "no_leader", rejects=True)
    site.start(*site.other_voters())


@raiser("follower", "learner")
def behind(site):
    """A long link delays the batches and their acknowledgements. A member can be behind only while there are writes."""
    relay = behind_relay(site)
    site.open()
    relay.one_way_s = 1.5
    writes = Sender(site, ("patient", 1, "poison.Strike", {"how": "none"}))
    expect(site, "behind")
    relay.one_way_s = 0
    writes.finish()


# Conditions with which the node serves.


@raiser()
def untracked_write(site):
    site.open()
    site.strike("fill")
    for i in site.hosts:
        take_snapshot(site, i)
    site.send("patient", 1, "poison.Strike", how="untracked").finish()
    advice = expect(site, "untracked_write")

    site.send("patient", 2, "poison.Strike", how="none").finish()
    take_snapshot(site, site.subject)
    site.upgrade(advice)


@raiser()
def stopped_link(site):
    """The other group returns with an old copy of its directory, which lacks a call."""
    token = Path(site.write_key("token", run(site.tool, "credentials", "add", "credentials", "--principal", "9")))
    access = {"clients.credentials": f"{site.work}/credentials", "clients.allow_anonymous": True}
    site.open(access)
    other_address = site.network.address("eu", 0)
    own_addresses = ",".join(map(site.address, site.hosts))
    link = site.tool, "cluster", "link", f"us={own_addresses}", f"eu={other_address}", "--token-file", str(token)

    def start_other(data):
        return serve(site.program, data, settings=access, listen=other_address)

    def is_settled():
        return int(site.read(site.subject, "regions.Branch/2", "regions.GetTotal")["completed"]) == 1

    other = start_other("eu")
    Process(*link).wait_log("all groups are linked")
    other.stop()
    shutil.copytree("eu", "old-eu")
    other = start_other("eu")
    site.send("regions.Branch", 2, "regions.Deposit", account=2, cents=5).finish()
    site.send("regions.Branch", 2, "regions.Transfer", region="eu", to=3, cents=5, **{"from": 2}).finish()
    site.wait("the call is answered", is_settled)

    other.stop()
    start_other("old-eu")
    told(expect(site, "stopped_link"), "with --resume")
    run(*link, "--resume", "--confirm")


@raiser()
def stuck(site):
    site.open()
    fault(site, "answered", "assert")
    site.follow(expect(site, "stuck"), "--discard")


@raiser()
def lost_messages(site):
    site.open()
    fault(site, "message", "assert")
    advice = expect(site, "lost_messages")
    site.follow(advice, "recover dismiss")


@raiser()
def wide_ban(site):
    """The timers of three actors crash."""
    site.open()
    for key in 1, 2, 3:
        site.send("faulty", key, "poison.Fault", where="timer", how="wild")
        site.wait("the timer is skipped", lambda: len(site.node.try_status().get("skips", [])) == key)

    advice = expect(site, "wide_ban", besides=["banned", "skipped", "stuck"])
    told(advice, "ship a build that fixes the handler")
    site.upgrade()
    for _ in range(3):
        site.follow(expect(site, "stuck"), "--discard")


@raiser()
def skipped(site):
    site.open()
    fault(site, "request", "wild")
    told(expect(site, "skipped"), "ship a build that fixes the handler")
    site.upgrade()


@raiser()
def banned(site):
    site.open()
    fault(site, "request", "wild")
    site.follow(expect(site, "banned", besides=["skipped"]), "recover unban")
    expect_cleared(site, "banned")
    site.upgrade()  # This clears `skipped`.


def raise_memory_fault(site):
    """Opens the site, and returns the advice of `recover`."""
    site.open()
    site.strike("fill")
    take_snapshot(site, site.subject)
    flip_bit_in_memory(site)
    return expect(site, "memory_fault")


@raiser()
def memory_fault(site):
    told(raise_memory_fault(site), "restart the node")
    check_bit_is_restored(site)
    site.restart_subject()


@raiser()
def replay_differs(site):
    """A damaged snapshot forces a replay, in which the host differs. The node has also saved its state at its stop."""
    site.open()
    take_snapshot(site, site.subject)
    snapshot = max(Path(site.data(site.subject)).glob("snap-*.snp"))
    site.strike("host")
    site.stop(site.subject)
    os.truncate(snapshot, 100)
    with site.host_fault("differs"):
        site.start(site.subject)
    told(expect(site, "replay_differs"), "upgrade")
    site.upgrade()


@raiser()
def save_failed(site):
    site.open()
    site.strike("spoil")
    told(expect(site, "save_failed"), "upgrade")
    site.strike("clean")  # An upgrade must save the object.
    site.upgrade()


@raiser(*members)
def disconnected(site):
    relay = behind_relay(site)
    site.open()
    relay.cut_host = next(i for i in site.other_voters() if i != site.leader())
    told(expect(site, "disconnected"), "check the network")
    relay.cut_host = None


@raiser("learner")
def learner(site):
    site.open()
    site.follow(expect(site, "learner"), "cluster ")
    site.learners.clear()
