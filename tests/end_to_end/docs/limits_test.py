# SPDX-License-Identifier: Apache-2.0
"""Tests that configured limits can be reached, and that docs/reference/limits.md matches the code.
LOCKSTEP_SEEDS sets the number of random configurations."""

import json
import os
import random
import re
import select
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from cluster import write_config
from node import Process, Redis, capture, run, timeout_s
from programs import echo, root
from support import serve, with_resp

large_value = random.Random(1).randbytes(4 << 20).hex().encode()
large_bytes = len(large_value) + 32
large = {"genesis.message_bytes": large_bytes}


@pytest.fixture(scope="module")
def keys():
    """{key: (default, lowest, highest)} for every integer key, as the program reports them."""
    found = {}
    for section, body in re.findall(r"(?ms)^\[(\w+)\]\n(.*?)(?:\n\n|\Z)", run(echo, "serve", "--dump-config", "--all")):
        for name, default in re.findall(r"(?m)^(\w+) = (-?\d+)", body):
            key = f"{section}.{name}"
            bounds = re.search(r"from (-?\d+) to (\d+)", validate({key: "text"}).stderr)
            found[key] = int(default), int(bounds[1]), int(bounds[2])
    return found


def validate(settings):
    with tempfile.NamedTemporaryFile(suffix=".toml") as config:
        return capture(echo, "serve", "--dump-config", "--config", write_config(config.name, settings))


def send(port, size):
    return int(run(echo, "send", str(port), str(size)))


def peek(node, data=b""):
    command = [echo, "query", "echo/0", "echo.Peek", "-", "--connect", node.addresses["listen"], "--stale"]
    printed = subprocess.check_output(command, input=b'{"data": "%s"}' % data, timeout=timeout_s)
    return json.loads(printed.split(b" ", 1)[1])["data"].encode()


def proxy(listener, port, reply_bytes):
    """Forwards one connection, and closes it after `reply_bytes` from the node."""
    with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as server:
        while reply_bytes > 0:
            source = select.select([client, server], [], [], timeout_s)[0][0]
            if not (data := source.recv(1 << 20)):
                return
            (server if source is client else client).sendall(data)
            reply_bytes -= len(data) if source is server else 0


def test_one_setting_allows_large_messages(work):
    data = work + "/large"
    with serve(echo, data, *with_resp, "--executors", "3", settings=large) as node:
        # The first connection ends during the reply, so the client retries and must get the cached reply.
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            Process(echo, "send", str(listener.getsockname()[1]), str(large_bytes)) as client,
        ):
            listener.settimeout(timeout_s)
            proxy(listener, node.port("listen"), 1000)
            proxy(listener, node.port("listen"), 1 << 30)
            assert client.finish() == "1\n"
        redis = Redis(node.port("resp"))
        redis.send(Redis.encode("RELAY", 0, large_value) * 3)
        assert all(redis.read() == large_value for _ in range(3))
        assert "larger than" in str(redis.ask("RELAY", 0, large_value + b"x" * 32))
        assert redis.ask("RELAY", -1, large_value) == "OK"
        assert peek(node, large_value[:200_000]) == large_value[:200_000]
        node.wait("the timer fires", lambda: peek(node) == large_value)
    with serve(echo, data) as node:  # The message size limit is not configured here, so it must come from the journal.
        assert send(node.port("listen"), large_bytes) == 6
        node.stop()
    run(echo, "verify", "--replay", "--data", data, "--executors", "2")


def test_cluster_replicates_large_messages(new_cluster):
    with new_cluster(echo, large) as cluster:
        first = cluster.leader()
        assert send(cluster.port(first), large_bytes) == 1
        cluster.kill(first)
        assert send(cluster.port(cluster.leader()), large_bytes) == 2
        cluster.start(first)
        cluster.wait_converged()
        cluster.stop()
        run(echo, "verify", "--replay", "--data", cluster.data(first))


def test_one_setting_allows_large_fan_out(work):
    with serve(
        echo, work + "/fan", *with_resp, "--executors", "2", settings={"genesis.handler_effects": 100_000}
    ) as node:
        redis = Redis(node.port("resp"))
        assert redis.ask("FANOUT", 100_000) == b"done"
        assert "too_many_effects" in str(redis.ask("FANOUT", 100_001))


def test_default_limits_need_little_address_space(work):
    with serve(echo, work + "/small", "--executors", "2") as node:
        assert send(node.port("listen"), 1 << 20) == 1
        proc = Path(f"/proc/{node.process.pid}")
        is_sanitized = b"__sanitizer" in Path(echo).read_bytes() or "san.so" in (proc / "maps").read_text()
        peak_kib = int(re.search(r"VmPeak:\s*(\d+)", (proc / "status").read_text())[1])
        assert is_sanitized or peak_kib < 3 << 20, peak_kib


def random_settings(keys, seed):
    """Sets every integer key. Seed 0 takes the lowest values, and seed 1 the highest that a small host can afford."""
    affordable = {
        "threads.executors": 4,
        "threads.perimeters": 3,
        "threads.spin_us": 100,
        "batches.buffers": 16,
        "journal.segment_bytes": 32 << 20,
        "limits.max_connections": 10_000,
        "cluster.node": 0,
        "threads.sqpoll_cpu": -1,
    }
    rng, settings = random.Random(seed), {}
    for key, (default, lowest, highest) in keys.items():
        highest = affordable.get(key, highest)
        if key.endswith(("timeout_ms", "expiry_ms")):  # Short timeouts would make the test depend on timing.
            lowest = 60_000
        between = min(highest, max(lowest, int(2 ** rng.uniform(0, highest.bit_length()))))
        value = (
            (lowest, highest)[seed] if seed < 2 else rng.choice([lowest, highest, default, between, between & -4096])
        )
        if validate(settings | {key: value}).returncode == 0:
            settings[key] = value
    for key, values in {
        "node.durability": ["fsync", "write", "none"],
        "node.io": ["auto", "epoll"],
        "threads.layout": ["auto", "shared", "dedicated"],
        "threads.pin": [False, True],
    }.items():
        if validate(changed := settings | {key: rng.choice(values)}).returncode == 0:
            settings = changed
    return settings


def test_every_valid_configuration_runs(work, keys):
    seeds = range(int(os.environ.get("LOCKSTEP_SEEDS", 4)))
    fixed = [{}, {"limits.max_frame_bytes": 524288}]
    for settings in fixed + [random_settings(keys, seed) for seed in seeds]:
        print(settings, flush=True)
        size = settings.get("genesis.message_bytes", keys["genesis.message_bytes"][0])
        size = min(size, settings.get("limits.max_frame_bytes") or size) // 4 * 4
        with serve(echo, work + "/random", settings=settings | {"clients.rate_limit_exempt": "0"}) as node:
            assert send(node.port("listen"), size) == 1
            node.stop()
        shutil.rmtree(work + "/random")


def number(text):
    if text == "derived":
        return 0
    digits, _, unit = text.replace(",", "").partition(" ")
    return int(digits) << 10 * ["", "KiB", "MiB", "GiB", "TiB"].index(unit)


def test_reference_page_matches_the_code(keys):
    page = (root / "docs/reference/limits.md").read_text()
    rows = re.findall(r"(?m)^\| `\[(\w+)\] (\w+)` \| (.+?) \| (.+?) to (.+?) \|", page)
    documented = {f"{section}.{name}": tuple(map(number, values)) for section, name, *values in rows}
    required = {key for key in keys if key.startswith(("genesis.", "limits.")) or key.endswith("timeout_ms")}
    for key in (required | documented.keys()) - {"genesis.seed"}:
        assert documented.get(key) == keys[key], f"{key}: the page has {documented.get(key)}, the program {keys[key]}"
    fixed = re.findall(r"\| \[([^]]+)\]\(\.\./\.\./(\S+)\) <!-- (\w+) --> \|", page)
    assert len(fixed) == page.count("<!--") > 0
    for value, path, name in fixed:
        initialiser = re.search(rf"\b{name} = (.+?);", (root / path).read_text())[1]
        base, shift, *_ = map(int, re.findall(r"\b\d+", initialiser.replace("'", "")) + ["0"])
        assert number(value) == base << shift, f"{name}: the page has {value}, {path} has {initialiser}"
