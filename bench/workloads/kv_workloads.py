# SPDX-License-Identifier: Apache-2.0
"""Workloads of the kv example. redis-benchmark sends 64-byte values over 50 connections."""

import contextlib
import functools
import re
import signal
import subprocess
import tempfile

from servers import LockstepServer, RedisServer, fatal, run_load

# The Redis configuration that corresponds to each durability setting.
REDIS = {
    "none": ("Redis, no AOF", "--appendonly", "no"),
    "fsync": ("Redis, always", "--appendonly", "yes", "--appendfsync", "always"),
}

# A profile sample counts as state hashing if its call stack contains one of these functions.
HASHING = re.compile(r"ArenaHash::|ShardMemory::|Scrubber::|Executor::checkpoint")


@contextlib.contextmanager
def filled(server, keys):
    try:
        server.fill(keys)
        server.pause()
        yield server
        server.check()
    finally:
        server.kill()


@contextlib.contextmanager
def both_servers(run, work, durability, keys):
    with (
        tempfile.TemporaryDirectory(dir=work) as data,
        filled(LockstepServer(run.example("kv"), f"{data}/kv", durability), keys) as ours,
        filled(RedisServer(data, *REDIS[durability][1:]), keys) as theirs,
    ):
        yield ours, theirs


def measure(run, servers, test, pipeline):
    def sample(server):
        result = server.measure(test, pipeline, 1_000_000 if pipeline > 1 else 150_000)
        server.pause()
        return result

    return run.alternate([functools.partial(sample, server) for server in servers])


def kv(run, work):
    """SET and GET over 100,000 keys, compared with Redis"""
    curves = {}
    for durability, pipelined_goal, unpipelined_goal in ("none", 1.2, 1.0), ("fsync", 1.8, 1.3):
        redis = REDIS[durability][0]
        with both_servers(run, work, durability, 100_000) as servers:
            for pipeline, goal in (16, pipelined_goal), (1, unpipelined_goal):
                ours, theirs = measure(run, servers, "set", pipeline)
                run.compare(
                    f"kv SET, {durability}, pipeline {pipeline}", "/s", ours.rate, redis, theirs.rate, at_least=goal
                )
            run.compare(f"kv SET, {durability}, pipeline 1, p99", " µs", ours.p99, redis, theirs.p99, at_most=1.0)
            curves |= {f"lockstep, {durability}": ours.distribution, redis: theirs.distribution}
            if durability == "fsync":
                ours, theirs = measure(run, servers, "get", 16)
                run.compare("kv GET, fsync, pipeline 16", "/s", ours.rate, redis, theirs.rate, at_least=1.0)
    run.report.percentiles("kv", "kv SET, 50 connections, no pipelining", curves)


def kv_large(run, work):
    """SET over 5 million keys, compared with Redis"""
    for durability, goal in ("none", 1.2), ("fsync", 1.8):
        with both_servers(run, work, durability, 5_000_000) as servers:
            ours, theirs = measure(run, servers, "set", 16)
            run.compare(
                f"kv SET, {durability}, pipeline 16, 5 million keys",
                "/s",
                ours.rate,
                REDIS[durability][0],
                theirs.rate,
                at_least=goal,
            )


def hashing(run, work):
    """The share of CPU time that hashes state, under random writes over 1 million keys (uses perf)"""
    with filled(LockstepServer(run.example("kv"), f"{work}/kv", "fsync"), 1_000_000) as server:
        with subprocess.Popen(
            ["perf", "record", "-q", "-g", "-o", f"{work}/perf", "-p", str(server.process.pid)]
        ) as perf:
            try:
                server.measure("set", 16, 3_000_000)
                if perf.poll() is not None:
                    fatal(
                        "perf cannot profile the node; run as root, or set the sysctl kernel.perf_event_paranoid to 1"
                    )
            finally:
                perf.send_signal(signal.SIGINT)
    stacks = run_load(["perf", "script", "--no-inline", "-F", "ip,sym", "-i", f"{work}/perf"]).split("\n\n")
    samples = sum(bool(HASHING.search(stack)) for stack in stacks)
    if samples == 0:
        fatal(f"the profile contains no function that matches {HASHING.pattern}; update HASHING in {__file__}")
    run.compare("State hashing, 1 million keys", " samples", samples, "Whole node", len(stacks), at_most=0.05)


def growth(run, work):
    """The slowest request while a HashMap grows to 8 million keys"""
    with filled(LockstepServer(run.example("kv"), f"{work}/kv", "fsync"), 100_000) as server:
        server.keys = 2_000_000_000  # Nearly every request adds a key.
        slowest = [server.measure("set", 16, 1_000_000).max for _ in range(8)]
    # If growing the map paused for a time proportional to its size, the ratio would be 8.
    run.compare(
        "Slowest request, growing to 8 million keys", " µs", max(slowest), "First million", slowest[0], at_most=2.0
    )
    run.report.lines(
        "growth",
        "Slowest SET while the store grows",
        "million keys",
        "microseconds",
        {"lockstep": list(enumerate(slowest, 1))},
    )


ALL = [kv, kv_large, hashing, growth]
