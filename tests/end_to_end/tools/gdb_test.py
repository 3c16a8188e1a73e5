# SPDX-License-Identifier: Apache-2.0
"""Scripted runs of `replay gdb`, with unoptimised and optimised handlers."""

import re
import shutil
from pathlib import Path
from signal import SIGSEGV

import pytest

from gdb_script import check
from node import Redis, run
from programs import inspected as builds, poison, root
from support import fails, flip_bit, serve, with_resp, without_executables

source = (root / "tests/programs/inspected/inspected.cpp").read_text()
long_key = "longer than twelve bytes"


def store(label):
    line = source[: source.index(f"// store: {label}")].count("\n") + 1
    return f"stored by inspected::Store::on at ...inspected.cpp:{line}\n"


@pytest.fixture(scope="module")
def data(module_work):
    data = module_work + "/a path with spaces"
    with serve(builds[0], data, *with_resp) as node:
        redis = Redis(node.port("resp"))
        redis.ask("PUT", "a", 2)
        redis.ask("PUT", long_key, 1)
        run(builds[0], "cluster", "snapshot", node.addresses["admin"])
        redis.ask("PUT", "b", 100_000)
        redis.ask("PUT", "b", 200_000)
        redis.ask("ERASE", "a")
        node.stop()
    return data


@pytest.mark.parametrize("program", builds, ids=["O0", "O3"])
def test_navigate_and_print(program, data):
    check(
        program,
        ["--data", data],
        'store/1 request inspected.Put {"key": "a"...Store::on...inspected.cpp',
        ("print last", "= none"),
        ("lockstep previous", 'no earlier handler..."key": "a"'),
        ("lockstep next 2", '"value": 100000'),
        ("print values", f'Map of size 2 = {{["a"] = 2, ["{long_key}"] = 1}}'),
        ("print runs", "HashMap of size 2 = {[1] = lockstep::Vector of size 1 = {0}, [2] = ...{0, 0}}"),
        ("print keys", f'Ring of size 2 = {{"a", "{long_key}"}}'),
        ("print items", "Pool of size 2 = {[0] = {value = 2, sign = inspected::Sign::positive}, [1] = {value = 1"),
        ("print *this", "total = 3, price = 1.50, last = {value = 1, ...parity = {1, 1}"),
        ('lockstep watch values["b"]', f"none -> 100000\n{store('put')}"),
        ("lockstep state values", '"b": 100000'),  # The entry is in the arena's overflow.
        ("lockstep previous", long_key),  # The previous handler call ran before the snapshot was taken.
        ("lockstep goto end", "inspected.Erase...Store::on...inspected.cpp"),
        ("print m", '= inspected.Erase {"key": "a"}'),
        ("lockstep next", "the journal of this release ends...inspected.Erase"),
        ("lockstep goto 999999", "available positions"),
        ("lockstep state sum", "total, price"),
    )


@pytest.mark.parametrize("program", builds, ids=["O0", "O3"])
def test_watch(program, data):
    check(
        program,
        ["--data", data, "--watch", "store/1.total"],
        store("total"),
        ("lockstep watch", f"store/1.total: 2 -> 3\n{store('total')}"),
        ('lockstep watch values["b"]', "none -> 100000"),
        # The watch must still work after the arena has moved in memory.
        ("lockstep watch", f"100000 -> 200000\n{store('put')}"),
        ("lockstep watch", "does not change again"),
        ("lockstep next", "inspected.Erase"),
        ("lockstep watch values", f'values["a"]: 2 -> none\n{store("erase")}'),
    )


def test_watch_and_navigate_across_a_compaction(work):
    with serve(builds[0], "data", *with_resp) as node:
        redis = Redis(node.port("resp"))
        redis.ask("PUT", "a", 1000)
        redis.ask("PUT", "b", 1)
        redis.ask("ERASE", "a")
        run(builds[0], "cluster", "compact", "store/1", "--admin", node.addresses["admin"])
        redis.ask("PUT", "c", 3)
        redis.ask("PUT", "b", 2)
        node.stop()
    check(
        builds[0],
        ["--data", "data", "--watch", 'store/1.values["b"]'],
        store("put"),
        ("lockstep watch", "none -> 1"),
        ("lockstep watch", f"1 -> 2\n{store('put')}"),
        ("lockstep previous", '"key": "c"'),
        ("print values", 'Map of size 1 = {["b"] = 1}'),
    )


def test_debug_skipped_crash(work):
    data = work + "/a crash"
    with serve(poison, data, *with_resp) as node:
        redis = Redis(node.port("resp"))
        redis.send(Redis.encode("FAULT", "answered", "wild"))
        node.finish(status=-SIGSEGV)
    invocation = re.search(r"invocation (\S+) .* crashed", node.log_text())[1]
    run(poison, "serve", "--data", data, "--listen", "127.0.0.1:0", status=-SIGSEGV)
    run(poison, "recover", "skip", invocation, "--data", data)
    check(
        poison,
        ["--data", data, "--at", invocation],
        "poison::Faulty::answered",
        ("continue", "SIGSEGV...poison::misbehave"),
        ("lockstep state", "{beats: 0, skipped_calls: 0}"),
        ("lockstep previous", "faulty/2...poison.Work"),
        (f"lockstep goto {invocation}0", "no handler runs"),
    )


def test_report_errors(work, data):
    stripped = work + "/stripped"
    command = ("replay", "gdb", "--data", data)
    fails(7, ["apt install gdb"], builds[0], *command, "--gdb", "/nonexistent")
    fails(7, ["Python support"], builds[0], *command, "--gdb", "false")
    fails(2, ["total, price"], builds[0], *command, "--watch", "store/1.sum")
    fails(4, ["adder"], poison, "replay", "gdb", "--data", without_executables(data))
    run("strip", "--strip-debug", "-o", stripped, builds[0])
    fails(5, ["no debug information"], stripped, *command)


def test_a_damaged_snapshot_is_avoided(data):
    snapshot = min(Path(shutil.copytree(data, "damaged")).glob("snap-*.snp"))
    flip_bit(snapshot, snapshot.read_bytes().index(long_key.encode()))
    check(
        builds[0],
        ["--data", "damaged", "--at", "end"],
        f"skipped: ...{snapshot.name}...inspected.Erase",
        ("print values", f'["{long_key}"] = 1'),
    )
