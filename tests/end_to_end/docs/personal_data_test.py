# SPDX-License-Identifier: Apache-2.0
"""Checks where a deleted value remains, as docs/guides/personal-data.md states it, and runs that guide's commands."""

import os
import re
from pathlib import Path

from node import Redis, run
from programs import kv, lockstep, root
from support import forget_boot, serve, set_clock, with_resp
from transcript import COMMAND, check_output, shell_output

VALUE = "ann@example.org"


def run_block(block):
    for command, expected in COMMAND.findall(block):
        assert check_output(command, expected, shell_output(command))


def take_snapshot(node):
    return Path(run(lockstep, "cluster", "snapshot", node.addresses["admin"]).strip())


def has_value(path):
    try:
        return VALUE.encode() in path.read_bytes()
    except FileNotFoundError:  # The node has removed the file.
        return False


def test_guide():
    os.environ["PATH"] = f"{os.path.dirname(kv)}:{os.environ['PATH']}"
    delete, restore = re.findall(r"(?s)```console\n(.*?)```", (root / "docs/guides/personal-data.md").read_text())
    with serve(kv, "data", settings={"snapshots.every_replay_ms": 0}) as node:
        os.environ["KV"] = node.addresses["listen"]
        run_block(delete)
        node.stop()
    run_block(restore)


def test_snapshots_remove_a_deleted_value_after_journal_hours():
    settings = {"snapshots.journal_hours": 1, "snapshots.every_replay_ms": 0, "snapshots.on_shutdown": False}
    with serve(kv, "data", *with_resp, settings=settings) as node:
        redis = Redis(node.port("resp"))
        segment = Path("data/seg-0000000000000001.jnl")
        assert redis.ask("SET", "user:7", VALUE) == "OK"
        old_snapshot = take_snapshot(node)
        assert redis.ask("DEL", "user:7") == 1
        for _ in range(40):  # Fills the first segment.
            assert redis.ask("SET", "filler", "x" * 500_000) == "OK"
        for _ in range(3):
            assert VALUE.encode() not in take_snapshot(node).read_bytes()
        assert has_value(segment) and has_value(old_snapshot)
        node.stop()

    forget_boot("data")  # Within one boot, the node would distrust the jump of its clock.
    with serve(kv, "data", settings=settings, env=set_clock(os.getcwd(), "+2h")) as node:
        assert has_value(segment)
        take_snapshot(node)
        node.wait("the node removes the first segment", lambda: not segment.exists())
        take_snapshot(node)
        assert [path for path in Path("data").iterdir() if has_value(path)] == []
