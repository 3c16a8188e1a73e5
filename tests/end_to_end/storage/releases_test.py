# SPDX-License-Identifier: Apache-2.0
"""Upgrades of a stopped node, recovery across releases, and the commands that read an upgraded directory."""

import glob
import json
import os
import re
import shutil
import tempfile
from pathlib import Path

import pytest

from cluster import write_config
from node import Node, run
from programs import ledgers, lockstep
from support import (
    fails,
    flip_bit,
    journal_records,
    load,
    node_settings,
    patched_build,
    run_json,
    serve,
    serve_fails,
    without_executables,
)

first, second, third = ledgers
installed = ("--releases", os.path.dirname(first))
account = "ledger.Branch/0.accounts[0]"


def served_balance(program, data, *arguments, deposit=False, **options):
    """Starts a node, optionally deposits 100 cents, and stops the node."""
    with serve(program, data, *arguments, **options) as node:
        if deposit:
            load(node, 1)
        reply = run_json(first, "query", "ledger.Branch/0", "ledger.GetBalance", "--connect", node.addresses["listen"])
        node.stop()
    return reply["body"]["amount"]


def fails_to_start(program, data, *phrases):
    serve_fails(4, phrases, program, data)


def snapshots(data):
    return sorted(glob.glob(data + "/*.snp"))


def copy_of_history(work, history, with_snapshots=True):
    shutil.rmtree(work + "/copy", ignore_errors=True)
    return shutil.copytree(history, work + "/copy", ignore=None if with_snapshots else shutil.ignore_patterns("*.snp"))


def isolated(work, history):
    """Returns a copy of the third program, and one of the history. Neither leads to another executable."""
    Path(work, "alone").unlink(missing_ok=True)  # A child of an earlier command may still be exiting.
    return shutil.copy(third, work + "/alone"), without_executables(history)


def rebuild(work, program, *replacements):
    """Returns a copy of the program with another build ID."""
    return patched_build(
        program, re.search(r"Build ID: (\w{12})", run("readelf", "-n", program))[1], work + "/rebuilt", *replacements
    )


def records(history, kind):
    return journal_records(lockstep, history, "--type", kind)


@pytest.fixture(scope="module")
def history(module_work):
    """A data directory that has run all three releases, with one deposit in each."""
    history = module_work + "/history"
    with serve(first, history) as node:
        load(node, 1)
    fails(5, ["did not shut down cleanly", "SIGTERM"], second, "upgrade", "--data", history)
    assert served_balance(first, history) == 100
    fails_to_start(second, history, "rejected was added", f"{second} upgrade --data {history}")
    rehearsal = run_json(second, "upgrade", "--data", history, "--dry-run")
    assert run_json(second, "upgrade", "--data", history) == rehearsal | {"outcome": "upgraded"}
    fails_to_start(
        first,
        history,
        "executable of release 2",
        "to roll back, build the old handlers with `.release = 3`",
        "reverses each hook",
    )
    assert served_balance(second, history, deposit=True) == 200
    assert "release 2 to release 3" in run(third, "upgrade", "--data", history)
    run(third, "verify", "--replay", "--data", history, *installed)
    assert served_balance(first, history, *installed, deposit=True) == 300
    return history


def test_repeated_upgrade_changes_nothing(history):
    assert run_json(third, "upgrade", "--data", history)["outcome"] == "unchanged"
    assert "needs no upgrade: it already matches this program (release 3)" in run(third, "upgrade", "--data", history)


def test_verify_across_releases(work, history):
    for data in (history, copy_of_history(work, history, with_snapshots=False)):
        result = run_json(third, "verify", "--replay", "--data", data, *installed, "--jobs", "2")
        assert (result["verdict"], result["handlers"], result["from_batch"]) == ("equal", 3, 0), result
        assert [each["migration_verified"] for each in result["releases"]] == [False, True, True]
    assert run_json(third, "verify", "--replay", "--data", history)["verdict"] == "equal"

    alone, bare = isolated(work, data)
    assert len(run_json(alone, "verify", "--replay", "--data", bare, status=5)["not_run"]) == 3
    alone, bare = isolated(work, history)
    to_second, to_third = (record["seq"] for record in records(history, "activate"))
    result = run_json(alone, "verify", "--replay", "--data", bare, status=5)
    assert (result["verdict"], result["equal_up_to_batch"], result["handlers"]) == ("incomplete", 0, 1), result
    assert [(gap["first_seq"], gap["last_seq"]) for gap in result["not_run"]] == [
        (1, to_second - 1),
        (to_second, to_third - 1),
    ]
    run(alone, "verify", "--replay", "--data", bare, "--from", str(to_third))


def test_trace_and_blame_across_releases(work, history):
    deposits = [record["seq"] for record in records(history, "ledger.Deposit") if record["body"]["amount"] == 100]
    for data in (history, copy_of_history(work, history, with_snapshots=False)):
        assert len(run_json(third, "replay", "blame", account, "--data", data, *installed)["invocations"]) == 3
        assert len(run_json(third, "replay", "trace", "start..end", "--data", data, *installed)["trees"]) == 3
        assert "micros" in run(first, "replay", "trace", str(deposits[2]), "--data", data, *installed)
    migrations = run_json(third, "replay", "blame", account, "--data", history, *installed)["migrations"]
    assert [each["value_text"] for each in migrations] == ["{cents: 100}", "{micros: 2000000}"], migrations
    assert run_json(third, "replay", "blame", account + ".cents", "--data", history, *installed)["value_text"] == "200"

    alone, bare = isolated(work, history)
    result = run_json(alone, "replay", "blame", account, "--data", bare, status=5)
    assert result["verification"]["verdict"] == "incomplete"
    fails(5, ["of release 1 did not run"], alone, "replay", "trace", str(deposits[0]), "--data", bare)


def test_a_trace_repeats_a_migration_only_if_it_meets_damage(work, history):
    data = copy_of_history(work, history)
    deposit = [record["seq"] for record in records(history, "ledger.Deposit") if record["body"]["amount"] == 100][-1]
    for snapshot in map(Path, snapshots(data)):
        balance = (2_000_000).to_bytes(8, "little")
        snapshot.write_bytes(snapshot.read_bytes().replace(balance, bytes(8)))
    trace = third, "replay", "trace", str(deposit), "--data", data, *installed
    fails(0, ["the state of ledger.Branch/0", "no intact snapshot", "2000000 -> 3000000"], *trace)


def test_a_query_finds_the_timers_in_a_migrated_snapshot():
    with serve(first, "data") as node:
        load(node, 1)
        run(*node.client_command("send", "ledger.Branch/1", "ledger.StartTimer", '{"period_ms": 600000}'))
        node.stop()
    run(second, "upgrade", "--data", "data")
    for actor_type, rows in ("ledger.Branch", ["1,timer"]), ("ledger.Other", []):
        query = f"select actor, kind from lockstep_timers where actor_type = '{actor_type}'"
        assert run(lockstep, "state", "sql", query, "--data", "data").splitlines()[1:] == rows


def test_a_profile_covers_each_release(history):
    profile = run_json(third, "replay", "profile", "--data", history, *installed)
    handlers = sorted((each["release"], each["message"], each["invocations"]) for each in profile["handlers"])
    assert handlers == [(release, "ledger.Deposit", 1) for release in (1, 2, 3)], profile
    assert profile["verification"]["verdict"] == "equal" and not profile["not_run"], profile


def test_an_export_spans_releases(history):
    to_third = records(history, "activate")[1]["seq"]
    export = third, "state", "export", "--requests", "--data", history
    assert re.findall(r'"reply":\{"amount": (\d+)', run(*export)) == ["100", "200", "300"]
    assert run(*export, "--from", str(to_third + 1)).count("ledger.Deposit") == 1

    run(third, "replay", "trace", "start..end", "--data", history, "--perfetto", "trace.json")
    events = json.loads(Path("trace.json").read_text())["traceEvents"]
    assert [each["name"] for each in events if each["ph"] == "X"] == ["ledger.Deposit"] * 3


def test_other_commands(work, history):
    early = str(records(history, "ledger.Deposit")[0]["seq"] - 1)
    assert "3000000" in run(third, "state", "show", account, "--data", history)
    run(first, "state", "show", "--data", history, "--at", early)
    fails(0, ["ledger-1 replays release 1"], third, "state", "show", "--data", history, "--at", early)
    alone, bare = isolated(work, history)
    for command in ("state", "show"), ("replay", "gdb"):
        fails(5, ["cannot replay release 1", "NAME-1"], alone, *command, "--data", bare, "--at", early)

    to_second, to_third = (record["seq"] for record in records(history, "activate"))
    diff = second, "replay", "diff", "--data", history, "--with", second
    fails(0, ["same results"], *diff, "--from", str(to_second + 1), "--to", str(to_third - 1))
    assert run_json(*diff, status=1)["verdict"] == "diverged"  # Release 2 adds a field to the results of release 1.

    run(third, "manifest", "--diff", history)
    copy = copy_of_history(work, history)
    for command in (
        ("verify", "--files"),
        ("recover", "journal"),
        ("cluster", "compare", history),
        ("state", "diff", history),
        ("replay", "bisect", history),
    ):
        run(third, *command, copy)
    run(lockstep, "journal", "cut", history, "1..end", "-o", work + "/whole")
    run(third, "verify", "--replay", "--data", work + "/whole", *installed)
    run(lockstep, "journal", "cut", history, "-1..end", "-o", work + "/backup")
    run(third, "verify", "--replay", "--data", work + "/backup")
    assert served_balance(third, work + "/backup") == 300
    run(lockstep, "restore", snapshots(history)[-2], "--data", work + "/restored")
    assert served_balance(third, work + "/restored") == 200


def test_diff_accepts_the_next_release(work):
    with serve(first, "data") as node:
        load(node, 5)
        node.stop()
    report = run_json(first, "replay", "diff", "--data", "data", "--with", second, status=1)
    assert report["next_release"] and report["differing_results"] == {"added": 5}, "only the added field may differ"


def test_lost_snapshots(work, history):
    data = copy_of_history(work, history)
    flip_bit(snapshots(data)[-1], 5000)
    assert served_balance(third, data) == 300
    data = copy_of_history(work, history, with_snapshots=False)
    fails_to_start(third, data, "needs release 1")
    fails_to_start(first, data, "needs release 2")
    assert served_balance(third, data, *installed) == 300


def test_activation_snapshots_are_kept(work, history):
    data = copy_of_history(work, history)
    with serve(third, data, settings={"snapshots.history_bytes": 0}) as node:
        for _ in range(2):
            run(third, "cluster", "snapshot", node.addresses["admin"])
    assert [int(path[-20:-4], 16) for path in snapshots(data)[:-2]] == [
        record["batch"] for record in records(history, "activate")
    ]


def test_same_manifest(work, history):
    data = copy_of_history(work, history)
    rebuilt = rebuild(work, third)
    assert "only the code changed" in run(rebuilt, "upgrade", "--data", data)
    fails_to_start(third, data, "release 4 has replaced this build")
    raised = {"genesis.message_bytes": 1 << 20}
    write_config(work + "/raised.toml", raised)
    assert run_json(third, "upgrade", "--data", data, "--config", work + "/raised.toml")["to"] == 5
    assert served_balance(third, data, settings=raised) == 300
    verify = third, "verify", "--replay", "--data", data, *installed
    run(*verify)
    os.remove(rebuilt)
    assert [gap["release"] for gap in run_json(*verify, status=5)["not_run"]] == [4]


def test_data_number_ahead_of_declared_number(work):
    data, releases = work + "/ahead", tempfile.mkdtemp(dir=work)
    assert served_balance(second, data, deposit=True) == 100
    rebuilt = rebuild(work, second)
    assert "needs From<2> and `.release = 3`" in run(rebuilt, "upgrade", "--data", data)
    with Node(rebuilt, data, "--releases", releases) as node:
        upgrade = (third, "upgrade", "--admin", node.addresses["admin"], "--max-pause", "100")
        os.symlink(os.path.abspath(third), releases + "/ledger-3")
        fails(2, ["ledger-3 is another build", "run `upgrade 4`"], *upgrade, "3")
        fails(5, ["release 2 is not installed", "release 3 is still running"], *upgrade, "2")
        os.rename(releases + "/ledger-3", releases + "/ledger-4")
        assert [run_json(*upgrade, "4")["outcome"] for _ in range(2)] == ["upgraded", "unchanged"]
        node.stop()
    rebuilt = rebuild(work, third)
    assert "only the code changed" in run(rebuilt, "upgrade", "--data", data)
    assert served_balance(rebuilt, data) == 100
    os.symlink(os.path.abspath(second), releases + "/ledger-5")
    serve_fails(4, ["ledger-5 is installed under the wrong number"], second, data, "--releases", releases)


def test_check_before_shipping(work, history):
    manifest = work + "/manifest"
    run(second, "manifest", "--out", manifest)
    run(second, "manifest", "--diff", manifest)
    plan = run_json(third, "upgrade", "--check", manifest)
    assert plan["migrated_actors"] == ["ledger.Branch"] and not plan["tried_migration"], plan
    fails(
        4,
        ["counters.rejected would be lost", "no longer send the query ledger.GetRejected"],
        first,
        "upgrade",
        "--check",
        manifest,
    )
    assert run_json(third, "upgrade", "--check", snapshots(history)[-1])["tried_migration"]
    os.truncate(manifest, os.path.getsize(manifest) - len("release\t2\n"))
    fails(4, ["no release number"], third, "upgrade", "--check", manifest)


def test_untrusted_executables(work, history):
    data, releases = copy_of_history(work, history), Path(work, "outer/releases")
    releases.mkdir(parents=True)
    executable = Path(shutil.copy(third, releases))
    for path in executable, releases, releases.parent:
        path.chmod(0o777)
        serve_fails(2, ["all users can write", str(path)], first, data, "--releases", str(releases))
        path.chmod(0o755)
    if os.geteuid() == 0:
        releases.parent.chmod(0o1777)
        os.chown(releases, 65534, -1)
        serve_fails(2, ["another user has created"], first, data, "--releases", str(releases))
        releases.parent.chmod(0o755)
    assert served_balance(first, data, "--releases", str(releases)) == 300
    if os.geteuid() != 0:
        pytest.skip("the check of another user's directory needs root")


def test_faulty_hooks(work):
    data, hook = work + "/faulty", Path(work, "hook")
    faults = {
        "pid": ["not deterministic", account + ".micros: ", " in one run, ", "no other actor differs"],
        "exit": ["cannot migrate ledger.Branch/0", "call to exit()"],
        "crash": ["cannot migrate ledger.Branch/0", "segmentation fault", "misbehave"],
    }
    write_config(work + "/faulty.toml", node_settings)
    with Node(second, data, "--config", work + "/faulty.toml", *installed, env={"LEDGER_HOOK": str(hook)}) as node:
        load(node, 1)
        rehearse = (third, "upgrade", "3", "--admin", node.addresses["admin"], "--dry-run", "--max-pause", "1")
        for fault, phrases in faults.items():
            hook.write_text(fault)
            fails(5, phrases, *rehearse)
            assert not any(phrase in node.get("/status") for phrase in phrases)
            node.wait_log(phrases[0])
        hook.write_text("slow")
        # Only an actor that keeps changing is migrated in the pause.
        run(*node.client_command("send", "ledger.Branch/0", "ledger.StartTimer", '{"period_ms": 20}'))
        pause_ms, suggested_s = re.search(r"pause: (\d+) ms, which needs --max-pause (\d+)", run(*rehearse)).groups()
        assert int(suggested_s) * 1000 > int(pause_ms) > 2000
        node.stop()
    env, check = ("env", f"LEDGER_HOOK={hook}"), ("--check", snapshots(data)[-1])
    for fault, phrases in faults.items():
        hook.write_text(fault)
        for form in (check, ("--data", data, "--dry-run"), ("--data", data)):
            fails(4, phrases, *env, third, "upgrade", *form)
    hook.write_text("clock")
    fails(4, faults["pid"], *env, third, "upgrade", *check)
    hook.write_text("hang")
    fails(
        4,
        ["ledger.Branch/0", "ran for more than"],
        *env,
        "LOCKSTEP_THREADS_HANDLER_TIMEOUT_MS=100",
        third,
        "upgrade",
        *check,
    )
    hook.write_text("_exit")
    fails(5, ["exited with status 0 before it finished the migration\n"], *env, third, "upgrade", "--data", data)
    assert served_balance(second, data) == 100


def test_verify_names_the_value_that_a_migration_does_not_reproduce(work, history):
    Path("hook").write_text("pid")
    verify = "env", f"LEDGER_HOOK={work}/hook", third, "verify", "--replay", "--data", history
    fails(1, ["DIVERGED", account + ".micros is 2000000 in the node's snapshot"], *verify)


def test_state_across_releases(work, history):
    deposits = [str(record["seq"]) for record in records(history, "ledger.Deposit")]
    assert "= 100" in run(
        third, "state", "show", account + ".cents", "--at", deposits[0], "--data", history, *installed
    )
    hints = re.findall(r"next: (.*)", run(third, "replay", "blame", "ledger.Branch/9", "--data", history, *installed))
    assert len({run(*hint.split()) for hint in hints}) == 3, hints
    before = str(records(history, "activate")[0]["seq"] - 1)
    fails(
        1,
        ["cents: 100 -> none", "counters.rejected: none -> 0"],
        third,
        "state",
        "diff",
        before,
        "end",
        "--data",
        history,
        *installed,
    )

    data, releases = copy_of_history(work, history), tempfile.mkdtemp(dir=work)
    os.symlink(os.path.abspath(third), releases + "/ledger-3")
    renamed = rebuild(work, third, (b"\t\0\0\0period_ms\0", b"\t\0\0\0period_MS\0"))
    upgrade = run_json(renamed, "upgrade", "--data", data)
    assert upgrade["changes"] and served_balance(renamed, data, deposit=True) == 400
    across_upgrade = "state", "diff", str(upgrade["seq"] - 1), "end"
    fails(1, ["micros: 3000000 -> 4000000"], renamed, *across_upgrade, "--data", data, "--releases", releases)


def test_cluster_member(new_cluster):
    with new_cluster(first, start=False) as cluster:
        cluster.start(0)
        cluster.stop(0)
        fails(2, ["belongs to member 1", "upgrade --admin"], second, "upgrade", "--data", cluster.data(0))
