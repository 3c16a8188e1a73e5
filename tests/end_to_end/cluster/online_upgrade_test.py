# SPDX-License-Identifier: Apache-2.0
"""Upgrades running nodes under load, with failing migrations and kill -9 at each step."""

import contextlib
import json
import os
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ledger_cluster import Ledger, OldClient
from node import Node, Process, Redis, capture, run
from programs import ledgers, profiler
from support import fails, patched_build, run_json, with_resp

programs = os.path.dirname(ledgers[0])


@contextlib.contextmanager
def loaded_cluster():
    """Runs a cluster under client load. On exit, checks that each request ran once and that the members have the same
    valid history."""
    with tempfile.TemporaryDirectory() as work, Ledger(programs, work, start=False) as cluster:
        cluster.env = {i: {"LEDGER_FAULTS": f"{work}/fault{i}", "LEDGER_CRASHES": "1"} for i in range(3)}
        cluster.overrides.update({i: {"threads.perimeters": 2} for i in range(3)})
        cluster.install(2)
        cluster.start(0, 1, 2)
        with OldClient(programs, cluster.ports) as client:
            client.wait_rounds()
            yield cluster, client
            client.wait_rounds()
            client.finish()
        cluster.wait_converged()
        cluster.stop_and_verify(replay=False)
        run(*cluster.verify_command(0))


@contextlib.contextmanager
def fault(cluster, host, name):
    """Enables a fault of ledger/ledger.cpp on one member. Yields a function that waits until it has occurred."""
    path = Path(f"{cluster.work}/fault{host}-{name}")
    path.touch()
    yield lambda: cluster.wait(f"the fault {name} occurs", path.read_text)
    path.unlink()


def wait_release(cluster, release):
    cluster.wait(
        f"all members run release {release}",
        lambda: all(cluster.nodes[i].try_status().get("release") == release for i in cluster.running()),
    )


@pytest.fixture(autouse=True)
def patient_ledger(monkeypatch):
    monkeypatch.setenv("LEDGER_PATIENT", "1")


def test_failures_leave_the_old_release():
    with loaded_cluster() as (cluster, client):
        fails(5, ["release 3 is not installed", "release 1 is still running"], *cluster.upgrade_command(3))
        plan = run_json(*cluster.upgrade_command(2, "--dry-run"))
        assert plan["outcome"] == "rehearsed" and "rejected" in plan["plan"] and plan["expected_pause_ms"] > 0, plan
        with fault(cluster, 1, "crash-migration"):
            fails(5, ["the migration failed on node 2", "crashed"], *cluster.upgrade_command(2))
        with fault(cluster, 1, "hang-rehearsal"):
            fails(5, ["trial migration within --timeout-ms"], *cluster.upgrade_command(2, "--timeout-ms", "1000"))
        with fault(cluster, 1, "hang-migration") as reached, Process(*cluster.upgrade_command(2)) as command:
            reached()
            assert cluster.query(4, "ledger.GetTotal")["requests"] > 0, "queries must run while writes are paused"
            fails(2, ["another upgrade is in progress"], *cluster.upgrade_command(2))
            command.process.send_signal(signal.SIGINT)
            command.finish(5)
        client.wait_rounds()
        wait_release(cluster, 1)

        cluster.stop(2)
        fails(5, ["--without-members 3"], *cluster.upgrade_command(2))
        for i in (0, 1):
            with open(cluster.config(i), "a") as config:
                config.write(f"genesis.message_bytes = {2 << 20}\n")
            if i == 0:
                rejected = capture(*cluster.upgrade_command(2, "--without-members", "3"), status=5)
                assert "different [genesis] settings" in rejected.stderr and "pausing" not in rejected.stdout, rejected
        cluster.overrides[2] = {"genesis.message_bytes": 2 << 20}
        with fault(cluster, 1, "hang-migration") as reached:
            command = Process(*cluster.upgrade_command(2, "--without-members", "3"))
            reached()
            # Delete the executable. The members must still switch to the copy that they opened for the trial migration.
            os.unlink(f"{cluster.releases}/ledger-2")
        command.finish()
        cluster.install(2)
        cluster.start(2)
        wait_release(cluster, 2)
        assert run_json(*cluster.upgrade_command(2))["outcome"] == "unchanged"
        obstacles = ["counters.rejected was added", "message ledger.GetRejected was added", "to roll back"]
        fails(5, obstacles, *cluster.upgrade_command(1))


def kill_at(cluster, release, step, kills_all):
    """Kills the leader or all members when the upgrade reaches `step`, which is the name of a fault or a line of the
    leader's log. Returns the outcome."""
    cluster.wait(
        "all members are connected",
        lambda: all(member.get("connected", True) for member in cluster.status(cluster.leader())["members"]),
    )
    leader = cluster.leader()
    node, victims = cluster.nodes[leader], [0, 1, 2] if kills_all else [leader]
    with fault(cluster, leader, step) as reached:
        command = Process(*cluster.upgrade_command(release, "--json"))
        if step.startswith("hang"):
            reached()
        else:
            node.wait_log(step.format(release))
        for i in victims:
            cluster.nodes[i].process.kill()
        for i in victims:
            cluster.wait_exit(i)
    with command:
        cluster.start(*victims)
        cluster.wait("the command ends", lambda: not command.running())
        return json.loads(command.output())["outcome"]


def kill_at_each_step(kills_all):
    for early, *late in (
        ("hang-rehearsal", "activating release {}", "switching to release {}"),
        ("hang-migration", "hang-start", "release {} is serving"),
    ):
        with loaded_cluster() as (cluster, client):
            cluster.install(3)
            assert kill_at(cluster, 2, early, kills_all) == "abandoned"
            wait_release(cluster, 1)
            for release, step in enumerate(late, 2):
                if kill_at(cluster, release, step, kills_all) != "upgraded":
                    assert step.startswith("activating"), f"the upgrade must be final at: {step}"
                    run(*cluster.upgrade_command(release))
                wait_release(cluster, release)
                client.wait_rounds()


def test_kill_the_leader():
    kill_at_each_step(kills_all=False)


def test_kill_all_members():
    kill_at_each_step(kills_all=True)


def upgrade_under_redis_load(port, command):
    """Redis clients never retry here, so a closed connection or a refused connect fails the test."""
    transaction = Redis(port)
    assert (transaction.ask("MULTI"), transaction.ask("PING")) == ("OK", "QUEUED")

    def deposit(account, depth, reconnects):
        redis, balance = Redis(port), 0
        while upgrade.running():
            redis = Redis(port) if reconnects else redis
            redis.send(Redis.encode("DEPOSIT", account, 1) * depth)
            for balance in range(balance + 1, balance + depth + 1):
                assert (reply := redis.read()) == balance, reply

    with ThreadPoolExecutor() as pool, Process(*command) as upgrade:
        list(pool.map(deposit, (1, 2, 3), (1, 500, 1), (False, False, True)))
        upgrade.finish()
    assert transaction.ask("EXEC") == ["PONG"]


def test_standalone_node_keeps_its_connections():
    for options in (("--io", "auto"), ("--io", "epoll", "--perimeters", "2")):
        with (
            tempfile.TemporaryDirectory() as data,
            Node(
                f"{programs}/ledger-1", data, "--releases", programs, *options, *with_resp, "--ipc", data + "/ipc.sock"
            ) as node,
            OldClient(programs, [node.port("listen")]) as client,
        ):
            upgrade_under_redis_load(
                node.port("resp"),
                [f"{programs}/ledger-1", "upgrade", "2", "--max-pause", "100", "--admin", node.addresses["admin"]],
            )
            client.wait_rounds()
            client.finish()
            assert node.status()["release"] == 2
            run(
                f"{programs}/ledger-2",
                "query",
                "ledger.Branch/4",
                "ledger.GetTotal",
                "--connect",
                f"ipc:{data}/ipc.sock",
            )
            node.stop()


def test_the_pause_migrates_only_what_changed_since_the_trial():
    with Node(ledgers[0], "data", "--releases", programs, *with_resp, env={"LEDGER_FAULTS": "fault"}) as node:
        redis = Redis(node.port("resp"))
        for account in range(16):
            redis.ask("DEPOSIT", account, 1)
        hang = Path("fault-hang-rehearsal")
        hang.touch()
        with start_upgrade(node) as upgrade:
            node.wait("the trial has its snapshot", hang.read_text)
            max(Path("data").glob("snap-*.snp")).rename("pruned.snp")  # The trial must not need the file's name.
            for account in range(3):
                redis.ask("DEPOSIT", account, 1)
            hang.unlink()
            upgrade.finish()
        for work in "16 actors before", "3 actors before", "0 actors in":
            assert f"migrated {work} the pause" in node.wait_log("release 2 is serving")
        assert [redis.ask("DEPOSIT", account, 0) for account in range(16)] == [2] * 3 + [1] * 13
        node.stop()


def test_hot_fix_then_upgrade():
    os.environ["LOCKSTEP_NODE_ON_CRASH"] = "halt"
    with loaded_cluster() as (cluster, client):
        build = cluster.status(0)["build"]
        # A third member may or may not learn that the request was committed. Without one, the other two both halt.
        absent = (cluster.leader() + 1) % 3
        cluster.stop(absent)
        cluster.overrides[absent]["cluster.upgrade"] = True  # Its log may end in batches that it has not applied.
        redis = cluster.redis()
        redis.send(Redis.encode("DEPOSIT", 1, -666))
        halted = cluster.wait_halted()
        cluster.stop()
        fixed = patched_build(cluster.program, build, f"{cluster.work}/fixed", (b"LEDGER_CRASHES", b"LEDGER_REPAIRS"))
        run(fixed, "verify", "--replay", "--data", cluster.data(halted[0]))
        os.replace(fixed, cluster.program)
        cluster.start(0, 1, 2)
        client.wait_rounds()
        upgrade_under_redis_load(cluster.nodes[cluster.leader()].port("resp"), cluster.upgrade_command(2))


def profiled_node(source):
    preload = "env", f"LD_PRELOAD={profiler}", f"PROFILER_SOURCE={source}", "ASAN_OPTIONS=verify_asan_link_order=0"
    env = {"LEDGER_FAULTS": "fault", "LOCKSTEP_JOURNAL_SEGMENT_BYTES": str(16 << 20)}
    return Node(ledgers[0], "data", "--releases", programs, launcher=("setsid", *preload), env=env)


def start_upgrade(node):
    return Process(ledgers[0], "upgrade", "2", "--max-pause", "100", "--admin", node.addresses["admin"])


@pytest.mark.parametrize("source", ["prof", "virtual", "real", "descriptor", "pending"])
def test_a_profiler_continues_in_the_new_executable(source):
    def is_sampled():
        os.write(node.process.stdin.fileno(), b".")
        return "sampled ledger-2" in node.log_text()

    with profiled_node(source) as node, start_upgrade(node) as upgrade:
        node.wait("the upgrade switches or fails", lambda: is_sampled() or not upgrade.running())
        upgrade.finish()
        node.wait("the new executable is sampled", is_sampled)
        node.stop()
    with profiled_node(source) as node:
        node.wait("the executable that the data needs is sampled", is_sampled)
        node.stop()


def test_sigterm_during_the_switch_stops_a_node_with_a_profiler():
    with profiled_node("real") as node:
        hang = Path("fault-hang-start")
        hang.touch()
        with start_upgrade(node):
            node.wait("the new executable starts", hang.read_text)
            node.process.terminate()
            hang.unlink()
            node.finish()
