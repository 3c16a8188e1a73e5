# SPDX-License-Identifier: Apache-2.0
"""Takes snapshots of a running node, then lists, verifies and restores them. Restored directories must serve and replay."""

import glob
import json
import os

from node import Process, Redis, run
from programs import kv, lockstep
from support import flip_bit, run_json, serve, with_resp

pipeline = 10
keys = [f"key:{i}" for i in range(500)]
settings = {
    "snapshots.every_bytes": 0,
    "snapshots.on_shutdown": False,
    "genesis.checkpoint_interval": 64,
    "genesis.shards": 8,
}


def load(redis, first, count):
    for start in range(first, first + count, pipeline):
        redis.send(
            b"".join(
                Redis.encode("SET", keys[i % len(keys)], f"value {i} " + "x" * (i % 300))
                for i in range(start, start + pipeline)
            )
        )
        assert [redis.read() for _ in range(pipeline)] == ["OK"] * pipeline


def take(node):
    """Takes a snapshot under load."""
    request = Process(lockstep, "cluster", "snapshot", node.addresses["admin"], "--json")
    redis, i = Redis(node.port("resp")), 0
    while request.running():
        load(redis, i, 50)
        i += 50
    return json.loads(request.finish())


def check(directory, expected=None):
    """Serves the directory. With `expected`, it must have all writes."""
    with serve(kv, directory, *with_resp, settings=settings) as node:
        redis = Redis(node.port("resp"))
        if expected:
            assert redis.ask("MGET", *keys) == expected
            assert redis.ask("GET", "last") == b"word"
        redis.send(b"".join(Redis.encode("SET", f"after:{i}", i) for i in range(100)))  # Not part of `expected`.
        assert [redis.read() for _ in range(100)] == ["OK"] * 100
        node.stop()


def test_take_verify_and_restore(work):
    data = os.path.join(work, "data")
    with serve(kv, data, *with_resp, settings=settings) as node:
        redis = Redis(node.port("resp"))
        load(redis, 0, 300)
        first = take(node)
        load(redis, 300, 300)
        second = take(node)
        load(redis, 600, 300)
        redis.ask("SET", "last", "word")
        expected = redis.ask("MGET", *keys)
        node.kill()
    assert second["batch"] > first["batch"]

    listed = run_json(lockstep, "info", "--quick", data)
    assert [found["batch"] for found in listed["snapshots"]][:2] == [second["batch"], first["batch"]], listed
    run(lockstep, "verify", "--files", data)
    run(lockstep, "verify", "--files", second["file"])

    replayed = run_json(kv, "verify", "--replay", "--data", data)
    assert replayed["from_batch"] == 0
    check(data, expected)

    # Restore only a snapshot.
    snapshot_only = os.path.join(work, "snapshot_only")
    restored = run_json(lockstep, "restore", first["file"], "--data", snapshot_only)
    recorded = run_json(lockstep, "cluster", "compare", "--last=1", "--batch", str(first["batch"]), data)[
        "checkpoints"
    ][0]
    assert (restored["data"], restored["batch"]) == (snapshot_only, first["batch"]), restored
    assert all(restored[name] == recorded["hashes"][0][name] for name in ("root", "chain")), (restored, recorded)
    run(lockstep, "restore", first["file"], "--data", snapshot_only, status=2)
    compared = run_json(lockstep, "cluster", "compare", data, snapshot_only)
    assert compared["verdict"] == "equal" and compared["batch"] == first["batch"], compared
    check(snapshot_only)
    check(snapshot_only)
    replayed = run_json(kv, "verify", "--replay", "--data", snapshot_only)
    assert replayed["from_batch"] == first["batch"] and replayed["verdict"] == "equal", replayed
    # In a journal without its first batches, "start" is the oldest snapshot.
    run(lockstep, "journal", "cut", snapshot_only, "start..end", "-o", "cut")
    cut = run_json(kv, "verify", "--replay", "--data", "cut")
    assert all(cut[name] == replayed[name] for name in ("from_batch", "seq", "root")), (cut, replayed)

    # Restore a snapshot and the journal after it.
    with_journal = os.path.join(work, "with_journal")
    run(lockstep, "restore", second["file"], "--data", with_journal, "--journal", data)
    compared = run_json(lockstep, "cluster", "compare", data, with_journal)
    assert compared["verdict"] == "equal" and compared["batch"] > second["batch"], compared
    check(with_journal, expected)
    reports = [run_json(kv, "verify", "--replay", "--data", d) for d in (data, with_journal)]
    assert reports[0]["verdict"] == reports[1]["verdict"] == "equal", reports

    # The snapshot of an idle node covers its whole journal.
    with serve(kv, snapshot_only, *with_resp, settings=settings) as node:
        last = run_json(lockstep, "cluster", "snapshot", node.addresses["admin"])
        info = run_json(lockstep, "info", snapshot_only)
        assert last["batch"] == info["last_batch"], (last, info)
        node.stop()

    # `verify --files` detects a corrupt snapshot. Startup falls back to an older one, or to the journal.
    flip_bit(second["file"], 4096 + 600)
    run(lockstep, "verify", "--files", data, status=3)
    check(data, expected)
    for path in glob.glob(os.path.join(data, "snap-*.snp")):
        os.unlink(path)
    check(data, expected)
    assert run_json(lockstep, "info", "--quick", data)["snapshots"] == []
