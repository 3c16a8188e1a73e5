# SPDX-License-Identifier: Apache-2.0
"""The faults of the soak. Each function injects one fault into a healthy cluster.

A function removes its fault before it returns, except that corrupt snapshots and bans can last into later rounds.
"""

import contextlib
import glob
import http.client
import json
import os
import shutil
import time
from pathlib import Path

from node import Redis, capture, run, timeout_s, wait_until
from support import flip_bit, reload, set_clock


def others(member):
    return [i for i in range(3) if i != member]


def take_snapshot(cluster, member):
    run(cluster.tool, "cluster", "snapshot", cluster.admin(member), "--timeout-ms", "110000")


@contextlib.contextmanager
def special_leader(soak, *launcher):
    """Restarts a follower through `launcher` and makes it the leader. Afterwards, restarts it normally."""
    cluster, member = soak.cluster, soak.follower()
    cluster.launchers[member] = launcher
    cluster.restart(member, {})
    soak.settle()
    cluster.change("transfer", cluster.ids[member])
    yield member
    del cluster.launchers[member]
    cluster.restart(member, {})


def kill_leader(soak):
    soak.cluster.kill(leader := soak.cluster.leader())
    soak.hold()
    soak.cluster.start(leader)


def frozen_disk(soak):
    cluster, leader = soak.cluster, soak.cluster.leader()
    try:
        run("fsfreeze", "--freeze", cluster.data(leader))
        cluster.leader(among=others(leader))
        cluster.wait(
            "`cluster status` reports the fault",
            lambda: (
                capture(cluster.tool, "cluster", "status", "--strict", "--admin", *cluster.admins()).returncode != 0
            ),
        )
        soak.hold()
    finally:
        capture("fsfreeze", "--unfreeze", cluster.data(leader))


def unread_log(soak):
    os.mkfifo(path := f"{soak.cluster.work}/pipe")
    with open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as pipe:
        while pipe.write(b"\n" * 8):
            pass
        with special_leader(soak, "sh", "-c", f'exec "$0" "$@" 2>{path}'):
            soak.hold()
    os.unlink(path)


def wiped_voter(soak):
    soak.cluster.kill(member := soak.follower())
    for entry in Path(soak.cluster.data(member)).iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    soak.cluster.start(member)


def clock_jump(soak):
    cluster = soak.cluster
    with special_leader(
        soak, "env", *(f"{name}={value}" for name, value in set_clock(cluster.work, "+0").items())
    ) as member:
        set_clock(cluster.work, soak.random.choice(("+365d", "-365d")))
        cluster.wait_log("cluster time", member)
        soak.hold()
        set_clock(cluster.work, "+0")


def new_address(soak):
    soak.cluster.stop(leader := soak.cluster.leader())
    soak.cluster.network.move(leader)
    soak.cluster.start(leader)


def host_limits(soak):
    with special_leader(
        soak, "prlimit", "--nofile=1024", "--memlock=65536", "taskset", "-c", str(max(os.sched_getaffinity(0)))
    ):
        soak.hold()


def sighup(soak):
    for node in soak.cluster.nodes:
        reload(node)


def foreign_requests(soak):
    """Sends the cross-origin requests that a malicious web page could send. If the FLUSHDB in their body ran, the next
    check of the data fails."""
    addresses = soak.cluster.nodes[soak.cluster.leader()].addresses
    for port in "admin", "resp":
        with contextlib.suppress(OSError, http.client.HTTPException):
            connection = http.client.HTTPConnection(addresses[port], timeout=10)
            connection.request(
                "POST", "/cluster/remove?node=3&below_three=1", "FLUSHDB\r\n", {"Origin": "http://other.example"}
            )
            assert connection.getresponse().status >= 400


def snapshot_under_load(soak):
    pause_s, soak.writer.pause_s = soak.writer.pause_s, 0
    take_snapshot(soak.cluster, soak.cluster.leader())
    take_snapshot(soak.cluster, soak.follower())
    soak.writer.pause_s = pause_s


def corrupt_snapshots(soak):
    """Corrupts every snapshot of two members, one of which restarts."""
    cluster, member = soak.cluster, soak.follower()
    take_snapshot(cluster, member)
    cluster.kill(member)
    for i in member, others(member)[0]:
        for path in glob.glob(cluster.data(i) + "/snap-*.snp"):
            with contextlib.suppress(FileNotFoundError):
                flip_bit(path, os.path.getsize(path) // 2 + soak.rounds)
    cluster.start(member)


def full_disk(soak):
    """Leaves a follower too little space for a journal segment, until it prunes its journal or reports a full disk."""
    cluster, member = soak.cluster, soak.follower()
    data = cluster.data(member)
    cluster.wait(
        "the disk is filled",
        lambda: (
            capture(
                "fallocate", "-l", str(max(1, shutil.disk_usage(data).free - (32 << 20))), data + "/filler"
            ).returncode
            == 0
        ),
    )
    oldest = min(glob.glob(data + "/seg-*.jnl"))
    cluster.wait("the member reacts", lambda: not os.path.exists(oldest) or soak.status(member).get("disk_full"))
    soak.hold()
    os.unlink(data + "/filler")


def edge_commands(soak):
    """A transaction with an invalid command must write nothing. A key with a long lifetime must not delay the expiry of
    a key with a short one."""
    host, port = soak.cluster.nodes[soak.cluster.leader()].addresses["resp"].split(":")
    with contextlib.suppress(OSError):
        redis = Redis(int(port), host)
        if redis.ask("MULTI") == "OK":
            for command in ("SET", "aborted", 1), ("NO-SUCH-COMMAND",), ("EXEC",):
                redis.ask(*command)
    soak.client.ask("SET", "brief", 1, "PX", 100)
    time.sleep(1)
    assert soak.client.ask("MGET", "aborted", "brief") == [None, None]


def send_fault(cluster, member, fields):
    """Returns the HTTP error of a request to the actor in poison/faulty.hpp, or None."""
    with contextlib.closing(
        http.client.HTTPConnection(cluster.nodes[member].addresses["http"], timeout=timeout_s)
    ) as connection:
        connection.request("POST", "/v1/faulty/1/Fault", json.dumps(fields))
        return json.load(connection.getresponse()).get("error")


def wait_unbanned(cluster):
    """Waits until the ban that crashing_request() has caused ends, which takes at most an hour. Returns the leader."""
    harmless = {"where": "request", "how": "none"}
    cluster.wait("the ban ends", lambda: not send_fault(cluster, cluster.leader(), harmless), seconds=3600 + timeout_s)
    return cluster.leader()


def careless_client(soak):
    """For a minute, sends a request per second that dereferences null, fails an assertion or aborts."""
    cluster, leader = soak.cluster, wait_unbanned(soak.cluster)
    errors = soak.writer.client.errors
    for fields, trap in 15 * (
        ({}, "null_pointer"),
        ({"where": "request", "how": "null"}, "null_pointer"),
        ({"where": "request", "how": "assert"}, "assertion"),
        ({"where": "request", "how": "abort"}, "aborted"),
    ):
        error = send_fault(cluster, leader, fields)
        assert error.get("trap") == trap, error
        time.sleep(1)
    cluster.check_running()
    assert soak.writer.client.errors == errors, "the writer got an error"


def stuck_call(soak):
    cluster, leader = soak.cluster, wait_unbanned(soak.cluster)
    send_fault(cluster, leader, {"where": "answered", "how": "assert"})
    (call,) = cluster.wait(
        "the call is stuck", lambda: json.loads(cluster.nodes[leader].get("/status?details=yes")).get("stuck_calls")
    )["first"]
    soak.hold()
    run(cluster.tool, "recover", "resolve", call["id"], "--abandon", "--admin", *cluster.admins())


def crashing_request(soak):
    """Restarts the members, as a supervisor would, until they have banned the request.
    A restart can reveal the corruption of an earlier round. That member cannot vote, so an operator confirms the skip."""
    cluster = soak.cluster

    def is_skipped_by_operator():
        statuses = [node.try_status() for node in cluster.nodes]
        halted = [i for i, status in enumerate(statuses) if "halted" in status]
        starting = [node for node in cluster.nodes if not node.ready()]
        if len(halted) < 2 or not any("repair is waiting for a leader" in node.log_text() for node in starting):
            return False
        invocation = statuses[halted[0]]["halted"]["invocation"]
        return (
            capture(
                cluster.tool, "recover", "skip", invocation, "--admin", cluster.admin(halted[0]), "--confirm"
            ).returncode
            == 0
        )

    def is_rejected():
        cluster.restart_exited()
        for i in cluster.running():
            with contextlib.suppress(OSError, http.client.HTTPException):
                if soak.status(i).get("accepts_requests"):
                    return send_fault(cluster, i, {"where": "request", "how": "wild"})["code"] == "quarantined"

    wait_until("the request is skipped", lambda: is_rejected() or is_skipped_by_operator(), cluster.logs)
    cluster.wait("all members run", lambda: all(node.ready() for node in cluster.nodes))


def hung_leader(soak):
    soak.cluster.pause(leader := soak.cluster.leader())
    soak.hold()
    soak.cluster.resume(leader)


kinds = {
    fault.__name__: fault
    for fault in (
        kill_leader,
        frozen_disk,
        unread_log,
        wiped_voter,
        clock_jump,
        new_address,
        host_limits,
        sighup,
        foreign_requests,
        snapshot_under_load,
        corrupt_snapshots,
        full_disk,
        edge_commands,
        careless_client,
        stuck_call,
        crashing_request,
        hung_leader,
    )
}
