# SPDX-License-Identifier: Apache-2.0
"""A start divides the shards among the executors by their measured load."""

import collections
import json
import socket
import struct
from pathlib import Path

import pytest

from hostile import name_id
from node import run, timeout_s
from programs import echo
from raw_session import RawSession
from support import serve, wait_idle_checkpoint

shards = 64
loads_offset = 8320


def shard_of(key):
    square = ((key + name_id("echo")) * 0x9E3779B97F4A7C15 % 2**64) ** 2
    return (square % 2**64 ^ square >> 64) * shards >> 64


# Sixteen actors in different shards. `shard % executors` would give all of them to one of four executors.
busy_keys = [next(key for key in range(1000, 9999) if shard_of(key) == shard) for shard in range(0, shards, 4)]


def relay(node, keys, hops=0):
    with socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s) as connection:
        client = RawSession(connection)
        assert client.sign_in("", (0, 0)) is None
        for key in keys:
            client.ask(f"/v1/echo/{key}/Relay", json.dumps({"hops": hops, "data": "x"}).encode())


def messages(node):
    return [count for name, count in node.metrics().items() if name.startswith("lockstep_executor_messages_total")]


def saved_loads(data):
    return struct.unpack(f"<{shards}Q", Path(data, "crashmarkers").read_bytes()[loads_offset:])


def has_equal_loads(data):
    busy = saved_loads(data)[::4]
    return min(busy) == max(busy) > 0


@pytest.mark.parametrize("end", ["stop", "kill", "kill after a snapshot", "stop without loads"])
def test_restart_balances_equally_busy_actors(work, idle_checkpoints, end):
    data = work + "/data"
    for executors in 1, 2, 4, 8:
        with serve(echo, data, "--executors", str(executors)) as node:
            relay(node, busy_keys * 5)
            assert messages(node) == [5 * 16 / executors] * executors
            if executors == 4:
                node.wait_log("the busiest of 4 executors has 25% of the earlier handlers")
            if end == "kill after a snapshot":
                node.post("/snapshot")
                node.wait_log("saved snapshot")
            if end.startswith("stop"):
                node.stop()
            else:
                wait_idle_checkpoint(node)
                node.wait("equal loads are saved", lambda: has_equal_loads(data))
        if end == "stop without loads":  # As in the data of version 0.4.0.
            with open(data + "/crashmarkers", "r+b") as file:
                file.truncate(loads_offset)
    run(echo, "verify", "--replay", "--data", data, "--executors", "3")


def test_load_includes_actor_messages_and_timers(work):
    data = work + "/data"
    with serve(echo, data, "--executors", "2") as node:
        relay(node, [100], hops=3)  # Passes through the actors 3, 2 and 1.
        relay(node, [200], hops=-1)  # Sets a timer.
        node.wait("the timer fires", lambda: sum(messages(node)) == 6)
        node.stop()
    expected = collections.Counter(map(shard_of, [100, 3, 2, 1, 200, 200]))
    assert saved_loads(data) == tuple(expected[shard] for shard in range(shards))
