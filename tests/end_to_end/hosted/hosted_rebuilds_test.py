# SPDX-License-Identifier: Apache-2.0
"""Rebuilds of a hosted object that are slow, that crash or that differ (tests/programs/hosted/cache.hpp)."""

import json
import os
import re
import signal
from pathlib import Path

import pytest

from node import Process, capture, run, wait_until
from programs import hosted, lockstep
from support import fails, journal_records, run_json, serve, serve_fails

program, fixed = hosted


@pytest.fixture(autouse=True)
def early_checkpoints(work):
    os.environ["LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS"] = "50"


def command(node, message, key=1, **fields):
    verb = "send" if message in ("Grow", "Stop", "Insist") else "query"
    return node.client_command(verb, f"hosted.Cache/{key}", f"hosted.{message}", json.dumps(fields))


def ask(node, message, key=1, **fields):
    return int(re.search(r'"kib": *"?(\d+)', run(*command(node, message, key, **fields)))[1])


def undo_a_change(node, key=1):
    run(*command(node, "Grow", key, kib=1, refuses=True), status=None)


def scan(node, key, how):
    return node.client_command("query", "hosted.Cache/1", "hosted.Scan", json.dumps({"key": key, "how": how}))


def counter(node, name):
    return node.metrics()[f'lockstep_hosted_{name}_total{{type="hosted.Cache"}}']


def first_seq(data):
    return journal_records(lockstep, data, "--type", "hosted.Grow")[0]["seq"]


def difference(data):
    return f"hosted.Cache/1.memory differs from the original run: the change hosted::Grow of seq {first_seq(data)} gave"


def test_a_rebuild_is_counted_and_has_no_time_limit():
    os.environ["HOSTED_FAULT"] = "slow_rebuild"
    settings = {"threads.handler_timeout_ms": 300, "threads.query_timeout_ms": 300, "threads.executors": 2}
    with serve(program, "data", settings=settings) as node:
        ask(node, "Grow", kib=5)
        for key in (1, 2, 3, 4):  # The query runs on both executors.
            if key != 1:
                ask(node, "Grow", key, kib=5)
            undo_a_change(node)
            assert ask(node, "SumSizes", key, other=1) == 10
        undo_a_change(node)
        for ban in re.findall(r"lockstep recover unban ([\d.]+)", json.dumps(node.status())):
            run(lockstep, "recover", "unban", ban, "--admin", node.addresses["admin"])
        assert ask(node, "Grow", kib=1) == 6
        assert counter(node, "rebuilds") == 5 and counter(node, "loads") == 0
        node.stop()
        warnings = re.findall(r"hosted.Cache/1.memory .* hosted.Grow \(rebuild (\d).*before you call", node.log_text())
        assert warnings == ["1", "2", "4"] and "slow handler" not in node.log_text()


def test_a_client_that_keeps_causing_slow_rebuilds_is_banned():
    os.environ["HOSTED_FAULT"] = "slow_rebuild"
    with serve(program, "data") as node:
        ask(node, "Grow", kib=5)
        for _ in range(30):
            if "banned" in capture(*command(node, "Grow", kib=1, refuses=True), status=None).stderr:
                break
        node.wait_log("keeps causing rebuilds")
        assert ask(node, "GetSize") == 5


def test_a_call_that_keeps_causing_slow_rebuilds_is_banned():
    os.environ["HOSTED_FAULT"] = "slow_rebuild"
    with serve(program, "data") as node:
        ask(node, "Grow", kib=5)
        run(*command(node, "Insist", 2))
        node.wait("the calls are rejected", lambda: node.metrics()['lockstep_traps_total{kind="skipped"}'] > 10)

        ban = wait_until("the ban is listed", lambda: node.status()["bans"], node.log_text)[0]
        assert ban["cause"] == "rebuilds" and "rebuilds" in ban["description"] and "crash" not in ban["description"]
        assert ask(node, "Grow", kib=1) == 6  # The ban spares the clients.


@pytest.mark.parametrize("how", ["Loop", "Throw", "Assert", "Abort", "Crash"])
def test_an_object_is_not_used_after_a_query_has_failed_in_it(how):
    with serve(program, "data", settings={"threads.query_timeout_ms": 100, "threads.executors": 2}) as node:
        for key in 1, 2, 3:
            ask(node, "Grow", key, kib=5)
            assert capture(*scan(node, key, how), status=None).returncode != 0
            assert ask(node, "Grow", key, kib=1) == 6
        node.wait_log("a query that used it trapped or timed out")


def test_a_lock_that_an_interrupted_object_holds_ends_the_process():
    with serve(program, "data", settings={"threads.query_timeout_ms": 100}) as node:
        ask(node, "Grow", kib=5)
        run(*scan(node, 1, "Lock"), status=None)
        with Process(*command(node, "Grow", kib=1)):
            node.finish(-signal.SIGABRT)
        assert "probably on a lock" in node.log_text()
    with serve(program, "data") as node:
        assert ask(node, "GetSize") == 6


def test_a_crash_in_a_rebuild_skips_no_handler():
    os.environ["HOSTED_FAULT"] = "crashing_rebuild"
    with serve(program, "data") as node:
        ask(node, "Grow", kib=5)
        undo_a_change(node)
        with Process(*command(node, "Grow", kib=2)):
            node.finish(-signal.SIGABRT)
    serve_fails(-signal.SIGABRT, ["whose rebuild crashed the program"], program, "data")
    with serve(program, "data") as node:
        node.wait_log("Only an operator can skip it")
        node.stop()
    del os.environ["HOSTED_FAULT"]
    run(program, "recover", "unfence", "--data", "data")
    with serve(program, "data") as node:
        assert ask(node, "GetSize") == 7


@pytest.mark.parametrize("user", ["Grow", "GetSize", "startup"])
def test_a_standalone_node_stops_until_a_break_is_confirmed(user):
    os.environ["HOSTED_FAULT"] = "wrong_rebuild"
    with serve(program, "data") as node:
        ask(node, "Grow", kib=5)
        if user == "startup":
            run(lockstep, "cluster", "snapshot", node.addresses["admin"])
        else:
            undo_a_change(node)
            with Process(*command(node, user)) as client:
                node.finish(1)
                assert "kib" not in client.output()
            assert difference("data") in node.log_text()
    serve_fails(1, [difference("data"), "recover unfence"], program, "data")
    if user == "Grow":
        fails(1, [difference("data")], program, "verify", "--replay", "--data", "data")
    unfence = [program, "recover", "unfence", "--data", "data"]
    fails(1, [f"seq {first_seq('data')} hosted.Cache/1"], *unfence)
    run(*unfence, "--confirm")
    with serve(program, "data") as node:
        assert ask(node, "GetSize") == 1005 and counter(node, "loads") == 1
        node.stop()
    run(fixed, "upgrade", "--data", "data")
    with serve(fixed, "data") as node:
        assert ask(node, "Grow", kib=1) == 1006


@pytest.fixture
def cluster(new_cluster):
    os.environ["HOSTED_FAULT"] = "wrong_rebuild"
    members = new_cluster(program, start=False)
    members.admin_to_bind = lambda i: members.network.address(i, 9000)
    members.start(0, 1, 2)
    members.wait_healthy()
    ask(leader(members), "Grow", kib=5)
    yield members
    members.wait_healthy()
    members.stop_and_verify(replay=False)


def leader(cluster):
    return cluster.nodes[cluster.leader()]


def wait_fenced(cluster, *hosts):
    cluster.wait("the members are fenced", lambda: all("fenced" in cluster.nodes[i].try_status() for i in hosts))
    for i in hosts:
        assert "hosted.Cache/1.memory differs" in run(lockstep, "recover", "--data", cluster.data(i), status=5)


def test_a_fenced_member_returns_with_the_leaders_object(cluster):
    follower = (cluster.leader() + 1) % 3
    cluster.wait_converged()
    run(lockstep, "cluster", "snapshot", cluster.nodes[follower].addresses["admin"])
    cluster.kill(follower)
    cluster.start(follower)
    wait_fenced(cluster, follower)
    paths = cluster.data(cluster.leader()), cluster.data(follower)
    fails(1, ["On B", difference(paths[0])], program, "replay", "bisect", *paths)
    assert "the next start stays fenced" in run(lockstep, "recover", "--data", paths[1], status=5)
    marker = Path(paths[1], "diverged")  # As version 0.6.0 writes it after a difference in the first replay.
    marker.write_text("fenced at batch 9; cause replay; next wait\nthe rebuild of the hosted object A differs\n")
    fails(1, ["On B", "the hosted object A differs"], program, "replay", "bisect", *paths)
    marker.unlink()
    assert ask(leader(cluster), "Grow", kib=1) == 6
    assert "has the state that clients saw" in run(lockstep, "recover", "unfence", "--admin", *cluster.admins())
    assert ask(leader(cluster), "Grow", kib=1) == 7


def test_a_rolling_restart_keeps_the_object_and_reports_the_rebuild(cluster):
    cluster.wait_converged()
    for i in range(3):
        cluster.restart(i, {})
        cluster.wait_healthy()
    assert "memory.kib is 5, but 1005 after a rebuild" in cluster.nodes[0].log_text()
    assert ask(leader(cluster), "GetSize") == 5
    cluster.wait("a snapshot replaces the kept objects", lambda: not list(Path(cluster.data(0)).glob("objects-*")))


def test_all_members_differ_after_a_refusal(cluster):
    undo_a_change(leader(cluster))
    with Process(*command(leader(cluster), "Grow", kib=0)) as client:
        wait_fenced(cluster, 0, 1, 2)
        assert "kib" not in client.output()
    unfence = [lockstep, "recover", "unfence", "--admin", *cluster.admins()]
    assert run_json(*unfence, status=1)["outcome"] == "unconfirmed"
    run(*unfence, "--confirm")
    assert ask(leader(cluster), "GetSize") == 1005
    run(*unfence)
    assert ask(leader(cluster), "Grow", kib=1) == 1006


def test_a_stopped_actor_returns_the_memory_of_its_object():
    with serve(program, "data") as node:
        process = Path(f"/proc/{node.process.pid}")
        if re.search(rb"__[at]san_init", Path(program).read_bytes()):
            pytest.skip("a sanitizer's allocator keeps freed memory")

        def resident_kib():
            return int(re.search(r"RssAnon:\s*(\d+)", (process / "status").read_text())[1])

        ask(node, "Grow", 1, kib=100_000)
        ask(node, "Grow", 2, kib=1_000)  # This object keeps the end of the heap in use.
        before = resident_kib()
        assert node.metrics()["lockstep_hosted_objects"] == 2
        assert node.metrics()["lockstep_memory_used_bytes"] > 100_000 * 1024
        run(*command(node, "Stop"))
        node.wait("the memory is free", lambda: resident_kib() < before - 80_000)
        assert node.metrics()["lockstep_hosted_objects"] == 1
