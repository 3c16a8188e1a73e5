# SPDX-License-Identifier: Apache-2.0
"""Checks each path on which new code gets hosted objects. Release 2 would fill another order than release 1 has."""

import json
import os
import signal

import pytest
from lockstep import Client

from cluster import write_config
from node import Node, Process, capture, run, timeout_s
from programs import hosted, lockstep
from support import (
    any_ports,
    fails,
    journal_records,
    node_settings,
    patched_build,
    run_json,
    send_request,
    serve,
    serve_fails,
)

first, second = hosted[:2]
unsaved = "cannot migrate hosted.Book/1.engine: the hosted object has"


def start(program=first):
    return serve(program, "data", "--http", "127.0.0.1:0")


def start_with_releases():
    os.mkdir("releases")
    for program in first, second:
        os.symlink(program, "releases/" + os.path.basename(program))
    write_config("node.toml", node_settings, {"node.releases": os.path.abspath("releases")})
    return Node(first, "data", "--config", "node.toml", "--http", "127.0.0.1:0")


def connect(node):
    return Client("http://" + node.addresses["http"], timeout=timeout_s)


def trade(node, key=1, price=100):
    """Makes three changes, which are too few for a save. Release 1 leaves order 2, and release 2 leaves order 1."""
    with connect(node) as client:
        for id in 1, 2, 3:
            order = {"id": id, "account": "a", "sell": id == 3, "price": price, "quantity": 1}
            client.request("hosted.Book", key, "venue.Add", order)


def cancel(node, id):
    with connect(node) as client:
        client.request("hosted.Book", 1, "venue.Cancel", {"id": id})


def orders(node, key=1):
    with connect(node) as client:
        return client.query("hosted.Book", key, "hosted.ListOrders").body["ids"]


def snapshot(node, *options):
    return run_json(lockstep, "cluster", "snapshot", node.addresses["admin"], *options)["file"]


def upgrade_command(node, release):
    return lockstep, "upgrade", str(release), "--admin", node.addresses["admin"], "--max-pause", "100"


def test_stopped_upgrade_after_a_crash_and_its_rollback():
    node = start()
    for key in range(1, 9):
        trade(node, key)
    snapshot(node)
    node.kill()
    fails(4, ["3 unsaved changes", "start and stop the old release"], second, "upgrade", "--data", "data")
    start().stop()
    run(first, "verify", "--replay", "--matrix", "--data", "data")
    run(second, "upgrade", "--data", "data")
    node = start(second)
    assert [orders(node, key) for key in range(1, 9)] == [["2"]] * 8
    trade(node, 9)
    node.stop()
    run(first, "upgrade", "--data", "data")
    node = start()
    assert orders(node, 9) == ["1"]
    node.stop()


def test_a_lazy_replay_saves_the_actors_that_it_has_not_loaded():
    node = start()
    trade(node, 1)
    snapshot(node)
    trade(node, 2)
    snapshot(node, "--save-objects")
    node.stop()
    seq = journal_records(first, "data", "--type", "venue.Add")[-1]["seq"]
    profile = run_json(first, "replay", "profile", "--data", "data", "--from", str(seq))
    assert profile["verification"]["verdict"] == "equal", profile


def test_check_needs_a_saved_snapshot_and_compact_saves():
    with start() as node:
        trade(node)
        fails(4, [unsaved, "--save-objects"], second, "upgrade", "--check", snapshot(node))
        run(second, "upgrade", "--check", snapshot(node, "--save-objects"))
        trade(node, 2)
        run(lockstep, "cluster", "compact", "hosted.Book/2", "--admin", node.addresses["admin"])
        run(second, "upgrade", "--check", snapshot(node))


def test_a_failed_save_cancels_a_live_upgrade(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "cannot_save")
    with start_with_releases() as node:
        trade(node, price=13)
        trade(node, 2)
        fails(5, [unsaved, "release 1 is still running"], *upgrade_command(node, 2))
        assert "an unlucky price" in node.log_text()
        cancel(node, 2)
        run(*upgrade_command(node, 2))
        assert orders(node, 2) == ["2"]
        trade(node, 3)
        run(*upgrade_command(node, 1))
        assert orders(node, 3) == ["1"]
        node.stop()
    run(first, "verify", "--replay", "--data", "data", "--releases", "releases")


def test_an_upgrade_predicts_and_reports_its_saves_and_constructions(monkeypatch):
    """Each takes at least 300 ms, on any machine."""
    monkeypatch.setenv("HOSTED_FAULT", "slow_save")
    with start_with_releases() as node:
        send_request(node, "hosted.Cache/1", "hosted.Grow", {"kib": 1})
        trial = run_json(*upgrade_command(node, 2), "--dry-run")
        assert len(trial["save_ms"]) == 1 and trial["save_ms"][0] >= 590 and trial["expected_pause_ms"] >= 290, trial
        result = run_json(*upgrade_command(node, 2))
        assert result["expected_save_ms"] >= 590 and result["pause_ms"] >= 290, result
        assert node.metrics()["lockstep_hosted_objects"] == 1


def test_a_constructor_that_throws_cancels_the_upgrade(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "cannot_load")
    error = ["hosted.Book/1.engine: the new release cannot construct the hosted object: an unknown order"]
    with start_with_releases() as node:
        trade(node)
        fails(5, error, *upgrade_command(node, 2), "--dry-run")
        node.stop()
    fails(4, error, second, "upgrade", "--data", "data", "--dry-run")


def test_one_skip_covers_all_saves_that_crash(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "cannot_save")
    node = start()
    for key in 1, 2, 3:
        trade(node, key, price=666)
    node.process.terminate()
    node.finish(-signal.SIGSEGV)
    assert "save of the hosted objects of hosted.Book/" in node.log_text()
    capture(first, "serve", "--data", "data", *any_ports, status=-signal.SIGSEGV)
    with start() as node:
        assert "fix save() or the constructor" in node.log_text()
        trade(node, 4)
        assert [orders(node, key) for key in (1, 4)] == [["2"], ["2"]]
        snapshot(node)
    run(first, "verify", "--replay", "--data", "data")


def test_a_new_build_must_repeat_the_unsaved_changes(monkeypatch):
    with start() as node:
        trade(node)
        snapshot(node)
        rebuilt = patched_build(first, run_json(first, "--version")["build"], "./rebuilt")
    monkeypatch.setenv("HOSTED_FAULT", "newest_first")
    serve_fails(1, ["this build computes", "hosted.Book/1.engine", "another result"], rebuilt, "data")
    monkeypatch.delenv("HOSTED_FAULT")
    with start(rebuilt) as node:
        assert orders(node) == ["2"]


def test_a_new_build_can_fix_a_save(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "cannot_save")
    with start() as node:
        trade(node, price=13)
        fails(4, [unsaved], second, "upgrade", "--check", snapshot(node, "--save-objects"))
        fixed = patched_build(first, run_json(first, "--version")["build"], "./fixed")
    monkeypatch.delenv("HOSTED_FAULT")
    start(fixed).stop()
    run(second, "upgrade", "--data", "data")


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_shadow_of_the_next_release_starts_from_saved_objects(has_snapshot):
    with start() as node:
        trade(node)
        if has_snapshot:
            snapshot(node)
        command = first, "replay", "diff", "--with", second, "--follow", "--admin", node.addresses["admin"], "--json"
        with Process(*command) as shadow:
            shadow.wait_log("comparing the batches after")
            cancel(node, 2)
            shadow.process.terminate()
            # Without a snapshot, both releases run the trade itself.
            summary = json.loads(shadow.finish(0 if has_snapshot else 1).splitlines()[-1])
        assert summary["invocations"] == (1 if has_snapshot else 4)
