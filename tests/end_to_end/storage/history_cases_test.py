# SPDX-License-Identifier: Apache-2.0
"""Histories that a replay cannot reproduce completely, and the executables that a history knows. any_copy_test.py covers
the histories that it can reproduce."""

import hashlib
import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from backups import BackupRun, back_up, end_of
from chronicle import actor, install, send, seqs_by_amount
from cluster import write_config
from node import Node, capture, run
from programs import lockstep
from support import fails, node_settings, run_json, serve, wait_idle_checkpoint

total_path = f"{actor}.total"


@pytest.fixture(autouse=True)
def early_checkpoints(work):
    os.environ["LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS"] = "20"


def start(program, host_value=0, **settings):
    Path("host").write_text(str(host_value))
    config = write_config("node.toml", node_settings, settings)  # A restart reads it again.
    return Node(program, "data", "--config", config, env={"CHRONICLE_HOST": "host"})


def add(node, amount, **flags):
    """Each request gets a recorded hash of its own."""
    told = send(node.process.args[0], node.addresses["listen"], amount, **flags)
    wait_idle_checkpoint(node)
    return told


def snapshot(node):
    run(lockstep, "cluster", "snapshot", node.addresses["admin"])


def serve_once(program, *amounts):
    with start(program) as node:
        for amount in amounts:
            add(node, amount)
        node.stop()


def blamed(program, data, *options, status):
    result = run_json(program, "replay", "blame", total_path, "--data", data, *options, status=status)
    return [int(each["message"]["fields"]["amount"]) for each in result["invocations"]], result["verification"]


def outcomes(program, data, status):
    query = "state", "sql", "--requests", "select outcome from requests order by seq", "--data", data
    return run(program, *query, status=status).split()[1:]


def suggestion(pattern, *command, status):
    done = capture(*command, status=status)
    return shlex.split(re.search(pattern + r": (.*)", done.stdout + done.stderr)[1])


def diverge(release):
    """One release adds 1, then 2 with a value of its host, takes a snapshot, and adds 3. The next one adds 4."""
    first, second = install("releases", release), install("releases", release + 1)
    with start(first, host_value=70) as node:
        backup = BackupRun(lockstep, [node.addresses["admin"]], "backup")
        add(node, 1)
        assert add(node, 2, reads_host=True) == 73
        snapshot(node)
        backup.wait_log("stored the snapshot")
        add(node, 3)
        backup.wait_for_seq(end_of(lockstep, "data")["seq"])
        backup.stop()
        node.stop()
    run(second, "upgrade", "--data", "data")
    with start(second) as node:
        add(node, 4)
        back_up(node)
        node.stop()
    return first, second


@pytest.mark.parametrize("data", ["data", "backup"])
def test_a_divergence_does_not_hide_the_later_history(data):
    first, second = diverge(1)
    seq = seqs_by_amount("data")[2]
    amounts, verification = blamed(second, data, status=1)
    assert amounts == [1, 3, 4] and verification["verdict"] == "diverged"
    (gap,) = verification["left_out"]
    assert gap["first_seq"] <= seq <= gap["last_seq"]

    assert blamed(second, data, "--last", "1", status=0)[0] == [4]
    assert blamed(second, data, "--last", "2", status=0)[0] == [3, 4]
    assert blamed(second, data, "--last", "3", status=1)[0] == [1, 3, 4]
    for program in first, second:
        assert outcomes(program, data, status=1) == ["reply", "unknown", "reply", "reply"]
        export = program, "state", "export", "--requests", "--data", data
        hints = re.findall("that build, run: (.*)", capture(*export, status=1).stderr)
        assert hints and all("DIFFERS" in run(*shlex.split(hint), status=1) for hint in hints)
    assert "apart from what was left out, 2 changes" in run(
        second, "replay", "blame", total_path, "--data", data, status=1
    )

    traced = run(second, "replay", "trace", "start..end", "--data", data, status=1)
    assert re.findall(r'"total": (\d+)', traced) == ["1", "76", "80"]

    verified = run(second, "verify", "--replay", data, status=1)
    assert "== release 2" in verified and "OK" not in verified.splitlines()[-1]
    assert f"{total_path} is 73 in the node's snapshot, but 3 in the replay" in verified
    run(*suggestion("only the later part", second, "verify", "--replay", data, status=1))


def test_a_rollback_hides_nothing():
    first, _ = diverge(2)
    run(first, "upgrade", "--data", "data")
    serve_once(first, 5)
    seqs = seqs_by_amount("data")

    run(first, "replay", "gdb", "--at", str(seqs[1]), "--data", "data", "--gdb", "true")
    run(first, "journal", "cut", "data", str(seqs[1]), "--new-snapshot", "--out", "cut")
    matrix = suggestion("that build, run", first, "replay", "trace", str(seqs[2]), "--data", "data", status=1)
    assert re.search(r"(?m)^  node .* DIFFERS", run(*matrix, status=1))
    diff = run_json(first, "replay", "diff", "--with", first, "--to", str(seqs[1]), "--data", "data")
    assert diff["invocations"] > 0 and diff["to"]["seq"] < seqs[2]
    diff = run_json(first, "replay", "diff", "--with", first, "--data", "data", status=1)
    assert diff["verification"]["verdict"] == "diverged"


def test_a_restore_crosses_a_divergence_that_an_upgrade_has_fixed():
    """The backup has no state of release 2 before a later snapshot, and none of release 1 that leads there."""
    first, _ = install("releases", 1), install("releases", 2)
    with start(first, host_value=70, **{"node.releases": os.path.abspath("releases")}) as node:
        add(node, 1)
        add(node, 9000)
        add(node, 2, reads_host=True)
        run(lockstep, "upgrade", "2", "--max-pause", "100", "--admin", node.addresses["admin"])
        add(node, 4)
        back_up(node)

    restore = first, "restore", "backup", "--data", "restored", "--without", str(seqs_by_amount("data")[9000])
    fails(1, ["--confirm"], *restore)
    listed = run(*restore, "--confirm")
    assert re.findall(r"told  (.*)\n  now   .*(?:total|left_out)", listed) == [
        'chronicle.Total {"total": 9001}',
        "(unknown)",
        "(unknown)",
    ]
    assert "replays to the recorded hashes" not in listed
    assert " = 7\n" in run(first, "state", "show", total_path, "--data", "restored")


@pytest.mark.parametrize("confirmed_value", [0, 50])
def test_no_tool_presents_a_result_of_a_break_as_told(confirmed_value):
    """The client is told 73. The confirmed state has another total, which a replay reproduces only if it is 3."""
    program = install("releases", 1)
    with start(program, host_value=70) as node:
        add(node, 1)
        add(node, 2, reads_host=True)
        node.wait("the hash is stored", lambda: capture(program, "verify", "--replay", "data").returncode == 1)
        back_up(node)
    Path("host").write_text(str(confirmed_value))
    run("env", "CHRONICLE_HOST=host", program, "recover", "unfence", "--data", "data", "--confirm")
    with start(program) as node:
        add(node, 3)
        back_up(node)
        node.stop()

    seqs, status = seqs_by_amount("data"), 5 if confirmed_value else 0
    at, one = str(seqs[2]), ("--from", str(seqs[2]), "--to", str(seqs[2]))
    run(lockstep, "journal", "cut", "data", f"1..{seqs[2] + 1}", "--out", "cut")
    note = ["the history has a break", "no record of what they were told"]
    for data in "data", "cut":
        for command in ("replay", "trace", at), ("replay", "blame", total_path, *one), ("state", "show", "--at", at):
            assert all(phrase in capture(program, *command, "--data", data).stderr for phrase in note), command

    query = "state", "sql", "--requests", "select told from requests order by seq", "--data", "data", "--json"
    assert [json.loads(line)["told"] for line in run(program, *query, status=status).splitlines()] == [
        None,
        "unknown",
        None,
    ]
    for data in "data", "backup":
        assert blamed(program, data, status=status)[0] == ([1, 3] if confirmed_value else [1, 2, 3])

    for command in ("replay", "profile"), ("replay", "diff", "--with", program), ("verify", "--invariants"):
        done = capture(program, *command, "--data", "data", "--json", status=status)
        result = json.loads(done.stdout)
        assert ("left_out" in result["verification"]) == (status != 0) and "DIVERGED" not in done.stderr, command
        assert status == 0 or result.get("verdict") not in ("equal", "holds"), command
    verified = run(program, "verify", "data", status=status)
    assert ("OK" in verified, "were left out" in verified) == (status == 0, status != 0)

    listed = run(program, "restore", "data", "--data", "restored", "--without", str(seqs[1]), "--confirm")
    assert re.search(rf"seq {at} .*\n  told  \(unknown, because it is in a break\)", listed), listed


def test_diff_tries_a_skipped_request_in_the_other_build():
    program, fixed = install("releases", 1), install("fixed", 1, fixed=True)
    os.environ["LOCKSTEP_NODE_RESTART_AFTER_CRASH"] = "true"
    with start(program) as node:
        add(node, 1)
        assert send(program, node.addresses["listen"], 2, crashes=True) is None
        add(node, 3)
        node.stop()

    diff = program, "replay", "diff", "--data", "data", "--with"
    fails(1, ["it also fails in the other build", "segmentation fault"], *diff, program)
    fails(1, ["the other build runs it", 'chronicle.Total {"total": 1}'], *diff, fixed)
    assert [each["outcome"] for each in run_json(*diff, fixed, status=1)["skips"]] == ["runs"]
    run(*diff, fixed, "--to", str(seqs_by_amount("data")[1]))


def upgraded_history():
    """Returns the executables, which are in different directories."""
    first, second = install("old", 1), install("new", 2)
    serve_once(first, 1)
    run(second, "upgrade", "--data", "data")
    serve_once(second, 2)
    return first, second


def test_only_the_directory_that_a_node_wrote_vouches_for_its_paths():
    first, second = upgraded_history()
    assert blamed(second, "data", status=0)[0] == blamed(lockstep, "data", status=0)[0] == [1, 2]
    os.rename("data", "moved")
    assert blamed(second, "moved", status=0)[0] == [1, 2]

    shutil.copytree("moved", "copy")
    digest = hashlib.sha256(Path(first).read_bytes()).hexdigest()
    amounts, verification = blamed(second, "copy", status=5)
    assert amounts == [2] and f"--trust {digest}" in verification["reason"]
    assert blamed(second, "copy", "--trust", digest, status=0)[0] == [1, 2]

    # Neither a cut nor a node turns such a path into a local one.
    run(second, "journal", "cut", "copy", "start..end", "--out", "cut")
    with serve(second, "copy") as node:
        node.stop()
    for data in "cut", "copy":
        assert "its executable is missing" in blamed(second, data, status=5)[1]["reason"]


def test_a_changed_path_is_not_trusted():
    first, second = upgraded_history()
    planted = shutil.copy(first, "data/planted-1")
    file = Path("data/history.json")
    file.write_text(file.read_text().replace(first, os.path.abspath(planted)))
    assert "came with the data" in blamed(second, "data", status=5)[1]["reason"]

    file.write_text("[" * 100_000)
    fails(3, ["history.json is corrupt"], second, "replay", "blame", total_path, "--data", "data")


def test_a_recorded_executable_keeps_the_check_of_its_owner():
    first, second = upgraded_history()
    os.chmod(first, 0o777)
    assert "all users can write to it" in blamed(second, "data", status=5)[1]["reason"]

    shutil.copy(install("other", 1, fixed=True), first)
    assert "its executable is missing" in blamed(second, "data", status=5)[1]["reason"]
    assert blamed(second, "data", "--releases", "old", status=0)[0] == [1, 2]


def test_a_backup_alone_restores_and_replays():
    first, second = upgraded_history()
    with start(second) as node:
        back_up(node)
    digests = ",".join(hashlib.sha256(Path(each).read_bytes()).hexdigest() for each in (first, second))
    for directory in "old", "new", "data":
        shutil.rmtree(directory)

    fails(5, ["came with the data"], lockstep, "restore", "backup", "--data", "restored")
    assert not os.path.exists("restored")
    assert "installs no executable" in run(lockstep, "restore", "backup", "--data", "restored", "--trust", digests)
    assert " = 3\n" in run(lockstep, "state", "show", total_path, "--data", "restored")
    assert run_json(lockstep, "verify", "backup", "--trust", digests)["verdict"] == "equal"

    stored = min(Path("backup").glob("executable-*"))
    stored.write_bytes(stored.read_bytes()[:-1] + b"x")
    fails(3, ["DAMAGED", stored.name], lockstep, "verify", "--files", "backup")
    assert "is damaged" in blamed(lockstep, "backup", "--trust", digests, status=5)[1]["reason"]
