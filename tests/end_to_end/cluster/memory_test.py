# SPDX-License-Identifier: Apache-2.0
"""Runs each member of a cluster under a real cgroup limit. No member may be killed. tests/vm runs this file on cgroup v2,
where memory.oom.group makes the kernel kill a node together with its children."""

import contextlib
import http.client
import json
import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from host_faults import Cgroup
from node import Process, Redis, run, timeout_s
from programs import ledgers, lockstep
from support import fails, run_json


@pytest.fixture
def faulty_hook(work):
    """Makes the migration read the file `hook` for each account. List this fixture before `cluster`."""
    os.environ["LEDGER_HOOK"] = f"{work}/hook"


@pytest.fixture
def cluster(work, new_cluster):
    """Three members of release 2 with 400 MiB each. Release 3 is installed."""
    cgroups = [Cgroup() for _ in range(3)]
    os.mkdir("releases")
    shutil.copy(ledgers[2], "releases")
    settings = {"node.releases": f"{work}/releases", "http.listen": "127.0.0.1:0"}
    settings["threads.handler_timeout_ms"] = 600_000  # An emulated guest on a busy host can exceed the default.
    with new_cluster(ledgers[1], settings, resp=True, start=False) as members:
        members.cgroups = cgroups
        for i, cgroup in enumerate(cgroups):
            cgroup.limit(400)
            members.launchers[i] = cgroup.launcher
        members.start(0, 1, 2)
        yield members
    for cgroup in cgroups:
        cgroup.path.rmdir()


def fill(cluster, is_enough):
    """Adds accounts until `is_enough` holds."""
    load = None

    def has_filled():
        nonlocal load
        if load is None or not load.running():
            load = Process(
                cluster.program,
                "bench",
                "--connect",
                cluster.address(cluster.leader()),
                "--count",
                "1000000",
                "--connections",
                "2",
                "--depth",
                "8",
                env={"LEDGER_FILL": "1000"},
            )
        started = time.monotonic()
        # The admin port closes a connection that is slow, as on a busy emulated CPU.
        with contextlib.suppress(ConnectionError):
            if is_enough():
                return True
        time.sleep(4 * (time.monotonic() - started))  # There, polling would also take most of the nodes' CPU time.
        return False

    cluster.wait("the state has grown", has_filled, seconds=1200)
    load.kill()
    cluster.wait_converged()


def dry_run(cluster):
    options = "--dry-run", "--timeout-ms", str(1000 * timeout_s)
    return lockstep, "upgrade", "3", *options, "--admin", ",".join(cluster.admins())


def test_neither_a_dry_run_nor_growing_state_kills_a_member(cluster):
    def state_mib():
        return sum(value for name, value in cluster.nodes[0].metrics().items() if "arena_used_bytes" in name) / 2**20

    for mib in 120, 180:  # Three copies of the first size would fit, if a node needed no other memory.
        fill(cluster, lambda: state_mib() > mib)
        fails(5, ["the upgrade needs", "of 400 MiB"], *dry_run(cluster))
    assert cluster.nodes[0].metrics()["lockstep_memory_limit_bytes"] == 400 << 20

    # Only a follower runs out of memory.
    small = (cluster.leader() + 1) % 3
    for i in {0, 1, 2} - {small}:
        cluster.cgroups[i].limit(600)
    fill(cluster, lambda: cluster.nodes[small].try_status().get("memory_full"))
    log = cluster.nodes[small].wait_log("memory is full")
    assert log.index("memory is running low") < log.index("memory is full")

    # The member can still take a snapshot and restart, and it outlives a replay in its cgroup.
    run(lockstep, "cluster", "snapshot", cluster.admin(small))
    cluster.kill(small)
    cluster.start(small)
    cluster.wait_converged()
    cgroup, node = cluster.cgroups[small], cluster.nodes[small]
    replay = (cluster.program, "verify", "--replay", "--from", "end", "--data", cluster.data(small))
    run(*cgroup.launcher, *replay, status=7 if cgroup.is_v2 else -signal.SIGKILL)
    # The restart has freed some memory.
    cgroup.limit(int(node.metrics()["lockstep_memory_used_bytes"] / 2**20) + 50)
    cluster.wait("the memory is full again", lambda: node.status()["memory_full"])
    cluster.wait_healthy()
    fails(5, ["memory is full"], lockstep, "cluster", "status", "--strict", "--admin", *cluster.admins())

    leader = cluster.nodes[cluster.leader()]
    connect = ("--connect", leader.addresses["listen"])
    deposit = (cluster.program, "send", "ledger.Branch/1", "ledger.Deposit", '{"account": 1, "amount": 5}', *connect)
    assert "memory is full" in str(Redis(leader.port("resp")).ask("DEPOSIT", 1, 5))
    web = http.client.HTTPConnection(leader.addresses["http"])
    web.request("POST", "/v1/Branch/1/Deposit", '{"account": 1, "amount": 5}')
    response = web.getresponse()
    assert response.status == 503 and b"memory is full" in response.read()

    def rejections():
        return sum(value for name, value in leader.metrics().items() if name.startswith("lockstep_rejections_total"))

    rejected_before = rejections()
    client = Process(*deposit, "--json")
    client.wait("the client has retried", lambda: rejections() >= rejected_before + 3)
    assert (
        int(
            run_json(cluster.program, "query", "ledger.Branch/1", "ledger.GetTotal", "{}", *connect)["body"]["accounts"]
        )
        > 0
    )

    cgroup.limit(600)
    assert int(json.loads(client.finish())["body"]["amount"]) == 5
    cluster.check_running()


def test_a_greedy_migration_ends_alone(faulty_hook, cluster):
    assert Redis(cluster.nodes[cluster.leader()].port("resp")).ask("DEPOSIT", 1, 5) == 5
    Path("hook").write_text("greedy")
    fails(5, ["the trial migration failed"], *dry_run(cluster))
    cluster.check_running()
    Path("hook").unlink()
    run(*dry_run(cluster))
