# SPDX-License-Identifier: Apache-2.0
"""Runs `journal cut`, `dump`, `verify` and `repair` on the directories of real nodes."""

import glob
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

import journal_reader
from journal_reader import batch_block, mark_block, schema_block, seal_block
from node import Process, capture, run, timeout_s
from programs import bank, lockstep
from support import contents, flip_bit, journal_records, load, run_json, serve, serve_fails

header_bytes = 256
session_open, session_close, checkpoint = 3, 4, 11  # Record kinds.
idle_checkpoints_only = {"genesis.checkpoint_interval": 1 << 30}


def info(directory, status=0):
    return run_json(lockstep, "info", directory, status=status)


def first_segment(data):
    return min(glob.glob(data + "/seg-*.jnl"))


def blocks(path):
    return list(journal_reader.blocks(Path(path).read_bytes()))


def load_until_marked(node, data, requests):
    """Sends requests, then waits until the node has nothing more to write: the end of the sessions, a checkpoint, and
    the MARK block that records the last batch as durable. The node must run with idle_checkpoints_only."""

    def is_marked():
        try:
            found = blocks(first_segment(data))
        except AssertionError:  # The node is writing a block.
            return False
        kinds = [
            record["kind"]
            for block in found
            if block.kind == batch_block
            for record in journal_reader.records(block.payload)
        ]
        return (
            found[-1].kind == mark_block
            and kinds[-1] == checkpoint
            and kinds.count(session_open) == kinds.count(session_close)
        )

    load(node, requests)
    node.wait("the sessions are closed and the journal ends with a MARK block", is_marked)


@pytest.fixture(scope="module")
def data(module_work):
    """A data directory with two segments. A restart closes the first segment and begins a second."""
    for requests in 2600, 500:
        with serve(bank, module_work + "/data") as node:
            load(node, requests)
            node.stop()
    return module_work + "/data"


@pytest.mark.usefixtures("idle_checkpoints")
def test_follow_live(work):
    data = work + "/data"
    with serve(bank, data, settings=idle_checkpoints_only) as node:
        load_until_marked(node, data, 2000)
        before = info(data)["last_seq"]
        for stop in (signal.SIGINT, signal.SIGTERM):
            command = [lockstep, "journal", "dump", "--follow", data, "--last", "5", "--json"]
            follower = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            first = [json.loads(follower.stdout.readline()) for _ in range(5)]
            assert [line["seq"] for line in first] == list(range(before - 4, before + 1)), (before, first)
            load_until_marked(node, data, 300)
            wanted = info(data)["last_seq"]
            seqs = [json.loads(follower.stdout.readline())["seq"] for _ in range(wanted - before)]
            assert seqs == list(range(before + 1, wanted + 1)), seqs[:5]
            follower.send_signal(stop)
            out, errors = follower.communicate(timeout=timeout_s)
            assert follower.returncode == 0 and out == "" and errors == "", (follower.returncode, out, errors)
            before = wanted
        run(lockstep, "verify", "--files", data)
        node.stop()


def compare_with_python_reader(data):
    batches = list(journal_reader.read(data))
    report = info(data)
    assert (batches[-1][0], batches[-1][1]) == (report["last_batch"], report["chain"]), (batches[-1][:2], report)
    lines = journal_records(lockstep, data)
    records = [(index, record["seq"], record["time_ns"]) for index, _, content in batches for record in content]
    assert records == [(line["batch"], line["seq"], line["time_ns"]) for line in lines]


def test_python_reader_agrees(data):
    compare_with_python_reader(data)


def test_python_reader_agrees_on_groups(work):
    with serve(bank, work + "/data", "--durability", "none") as node:
        load(node, 2000, "--connections", "1", "--depth", "1")
        node.stop()
    segment = Path(work, "data", "seg-0000000000000001.jnl").read_bytes()
    assert any(block.kind == journal_reader.group_block for block in journal_reader.blocks(segment))
    compare_with_python_reader(work + "/data")


def test_single_requests_are_packed(work):
    data, requests = work + "/packed", 1000
    # Start twice to get two segments. A corrupt SEAL block, which ends a segment, is repairable only if another segment
    # follows.
    for _ in range(2):
        with serve(bank, data) as node:
            load(node, requests // 2, "--connections", "1", "--depth", "1")
            node.stop()
    assert sum(map(os.path.getsize, glob.glob(data + "/seg-*"))) < 1000 * requests
    compare_with_python_reader(data)
    run(bank, "verify", "--replay", "--data", data)
    dump_and_repair_corruption(data, work + "/packed-copies")


def test_cut_and_replay(work, data):
    last = info(data)["last_seq"]
    whole = run_json(bank, "verify", "--replay", "--data", data)
    before = contents(data)
    out = work + "/whole"
    cut = run_json(lockstep, "journal", "cut", data, "-o", out)
    assert cut["first_seq"] == 1 and cut["last_seq"] == last, cut
    replayed = run_json(bank, "verify", "--replay", "--data", out)
    assert (replayed["root"], replayed["chain"]) == (whole["root"], whole["chain"]), (replayed, whole)
    for end, noted in ((last + 1, False), (last + 2, True)):
        command = [lockstep, "journal", "cut", data, f"1..{end}", "-o", f"{work}/to-{end}", "--json"]
        done = capture(*command, status=0)
        assert json.loads(done.stdout)["last_seq"] == last, done.stdout
        assert (f"ends at seq {last}, so only part of the range 1..{end}" in done.stderr) == noted, done.stderr

    part = work + "/part"
    # The range includes seq 1,024, the first checkpoint. A copy without a checkpoint has no hash to verify.
    cut = run_json(lockstep, "journal", "cut", data, "1..1100", "-o", part)
    assert 1099 <= cut["last_seq"] < last, cut
    assert run_json(bank, "verify", "--replay", "--data", part)["seq"] == cut["last_seq"]
    with serve(bank, part) as node:  # A node can serve the copy.
        load(node, 100)
        node.stop()
    run(bank, "verify", "--replay", "--data", part)

    assert run_json(lockstep, "journal", "cut", data, "500..600", "-o", work + "/no-snapshot")["first_seq"] == 1
    run(lockstep, "journal", "cut", data, "-o", part, status=2)
    assert contents(data) == before, "journal cut modified its source"


def test_cut_after_snapshot(work):
    data, out = work + "/long", work + "/late"
    with serve(bank, data) as node:
        load(node, 3000)
        request = Process(lockstep, "cluster", "snapshot", node.addresses["admin"])
        while request.running():  # A snapshot is taken at a checkpoint, so send requests until the node reaches one.
            load(node, 500)
        request.finish()
        load(node, 3000)
        load(node, 100)  # Ensures that the range below ends before the last batch.
        node.stop()
    last = info(data)["last_seq"]
    cut = run_json(lockstep, "journal", "cut", data, f"{last - 1500}..{last - 500}", "-o", out)
    assert cut["snapshot"] and 1 < cut["first_seq"] <= last - 1500 and last - 501 <= cut["last_seq"] < last, cut
    assert info(out)["first_batch"] == cut["snapshot"] + 1
    run(bank, "verify", "--replay", "--data", out)
    compare_with_python_reader(out)
    with serve(bank, out) as node:
        load(node, 100)
        node.stop()


def dump_and_repair_corruption(data, work):
    corrupt = work + "/corrupt"
    shutil.copytree(data, corrupt)
    segment = first_segment(corrupt)
    batches = [block for block in blocks(segment) if block.kind == batch_block]
    middle = batches[len(batches) // 2]
    flip_bit(segment, middle.offset + header_bytes + 40)
    before = contents(corrupt)
    whole = run(lockstep, "journal", "dump", data, "--json").splitlines()
    remaining = run(lockstep, "journal", "dump", corrupt, "--json", status=3).splitlines()
    lost = sum(json.loads(line)["batch"] == middle.index for line in whole)
    assert lost > 0 and len(remaining) == len(whole) - lost, (len(remaining), len(whole), lost)
    report = run_json(lockstep, "verify", "--files", corrupt, status=3)
    assert report["findings"][0]["batch"] == middle.index, report["findings"]
    rejected = run_json(lockstep, "recover", "journal", corrupt, status=3)
    assert rejected["missing"][0]["first_batch"] == middle.index, rejected
    assert contents(corrupt) == before, "a failed repair modified the directory"

    repairable = work + "/repairable"
    shutil.copytree(data, repairable)
    segment = first_segment(repairable)
    seal = next(block.offset for block in blocks(segment) if block.kind == seal_block)
    flip_bit(segment, seal + header_bytes)
    run(lockstep, "verify", "--files", repairable, status=3)
    assert "rebuilt from its valid blocks" in run(lockstep, "recover", "journal", repairable)
    assert os.path.exists(segment + ".bad")
    assert "nothing to repair" in run(lockstep, "recover", "journal", repairable)
    run(bank, "verify", "--replay", "--data", repairable)


def test_dump_and_repair_corruption(work, data):
    dump_and_repair_corruption(data, work)


@pytest.mark.parametrize("other_copy", ["snapshot", "next segment"])
def test_repair_only_manifest_of_journal(work, other_copy):
    data = work + "/manifest"
    with serve(bank, data) as node:
        load(node, 300)
        node.stop()
    if other_copy == "next segment":
        for snapshot in glob.glob(data + "/snap-*"):
            os.remove(snapshot)
    segment = first_segment(data)
    manifest = next(block.offset for block in blocks(segment) if block.kind == schema_block)
    flip_bit(segment, manifest + header_bytes)
    assert "rebuilt from its valid blocks" in run(lockstep, "recover", "journal", data)
    if other_copy == "next segment":
        with serve(bank, data) as node:
            node.stop()
    assert "bank.Deposit" in run(lockstep, "journal", "dump", data)
    run(lockstep, "journal", "cut", data, "1..end", "--out", work + "/copy")
    run(bank, "verify", "--replay", "--data", work + "/copy")


def test_repair_segment_headers(work):
    data = work + "/headers"
    for files in (2, 4):  # Each run uses one segment. The second run also leaves two preallocated segments.
        with serve(bank, data) as node:
            load(node, 300)
            node.wait("segments are preallocated", lambda: len(glob.glob(data + "/seg-*.jnl")) >= files)
            node.kill()
    last = info(data)["last_batch"]
    segments = [segment for segment in info(data)["segments"] if not segment["preallocated"]]
    preallocated = [segment for segment in info(data)["segments"] if segment["preallocated"]]
    assert len(segments) == 2 and preallocated, info(data)

    for segment in segments:
        path = data + "/" + segment["file"]
        original = open(path, "rb").read()
        flip_bit(path, 68)
        corrupt = open(path, "rb").read()
        report = run_json(lockstep, "verify", "--files", data, status=3)
        assert [finding["file"] for finding in report["findings"]] == [path], report["findings"]
        assert report["last_batch"] == last, report
        serve_fails(3, [path], bank, data)
        assert "header restored" in run(lockstep, "recover", "journal", data)
        assert open(path, "rb").read() == original and open(path + ".bad", "rb").read() == corrupt
        run(lockstep, "verify", "--files", data)

    flip_bit(data + "/" + preallocated[0]["file"], 68)
    os.remove(data + "/" + preallocated[-1]["file"])
    assert "preallocated and never used" in run(lockstep, "verify", "--files", data)
    assert "nothing to repair" in run(lockstep, "recover", "journal", data)
    with serve(bank, data) as node:
        load(node, 100)
        node.stop()
    assert info(data)["last_batch"] > last
    run(bank, "verify", "--replay", "--data", data)


@pytest.mark.usefixtures("idle_checkpoints")
def test_accept_tail(work):
    data = work + "/tail"
    with serve(bank, data, settings=idle_checkpoints_only) as node:
        load_until_marked(node, data, 200)
        run(lockstep, "recover", "journal", data, status=7)  # The node holds the directory lock.
        node.kill()
    segment = first_segment(data)
    # Corrupt the last block. No later block shows whether it was durable, so only the operator may decide to drop it.
    last = blocks(segment)[-1]
    assert last.kind == mark_block, last
    flip_bit(segment, last.offset + 100)
    serve_fails(3, ["--accept-tail"], bank, data)
    assert "--accept-tail" in run(lockstep, "recover", "journal", data, status=3)
    assert "truncated" in run(lockstep, "recover", "journal", data, "--accept-tail")
    assert os.path.exists(segment + ".bad")
    with serve(bank, data, settings=idle_checkpoints_only) as node:
        load(node, 100)
        node.stop()
    run(bank, "verify", "--replay", "--data", data)
