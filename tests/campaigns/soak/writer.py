# SPDX-License-Identifier: Apache-2.0
"""The well-behaved client of the soak."""

import contextlib
import hashlib
import random
import select
import threading
import time

from cluster import resp_port
from node import Redis, timeout_s

election_s = 0.15  # The default of [cluster] election_ms.
value_bytes, keys_per_write = 1000, 64


def value_of(key):
    return hashlib.sha1(key.encode()).digest() * (value_bytes // 20)


class Client:
    """Sends idempotent commands to the leader. If a reply takes an election timeout, it also tries the other members."""

    def __init__(self, network):
        self._addresses = [network.address(i, resp_port).split(":") for i in range(3)]
        self._leader = {}  # The member that answered last, and its connection.
        self.errors = 0  # The error replies and lost connections of that member.

    def ask(self, *words):
        command, started, pending = Redis.encode(*words), time.monotonic(), {}
        for i, redis in self._leader.items():
            self._send(pending, i, command, redis)
        retry_at = started + (election_s if pending else 0)
        while time.monotonic() < started + timeout_s:
            if time.monotonic() >= retry_at:
                for i in set(range(3)) - set(pending):
                    self._send(pending, i, command)
                retry_at = time.monotonic() + election_s / 3
            poll = select.poll()
            for redis in pending.values():
                poll.register(redis.socket, select.POLLIN)
            ready = dict(poll.poll(10))
            for i in [i for i, redis in pending.items() if redis.socket.fileno() in ready]:
                redis = pending.pop(i)
                with contextlib.suppress(OSError):
                    if not isinstance(reply := redis.read(), RuntimeError):
                        self._leader = {i: redis}
                        return reply
                self.errors += self._leader.get(i) is redis
        raise AssertionError(f"no member answered {words[0]} within {timeout_s} s")

    def _send(self, pending, i, command, redis=None):
        host, port = self._addresses[i]
        with contextlib.suppress(OSError):
            redis = redis or Redis(int(port), host, timeout=2 * election_s)
            redis.send(command)
            pending[i] = redis

    def store(self, keys, *more):
        assert self.ask("MSET", *(word for key in keys for word in (key, value_of(key))), *more) == "OK"

    def check(self, prefix, numbers, expected):
        """Requires each key prefix:number to have the value expected(key)."""
        for first in range(0, len(numbers), 250):
            keys = [f"{prefix}:{number}" for number in numbers[first : first + 250]]
            lost = [key for key, value in zip(keys, self.ask("MGET", *keys), strict=True) if value != expected(key)]
            assert not lost, f"acknowledged writes were lost: {lost}"


class Writer:
    """Rewrites random keys in a thread until the `with` block ends. Write n also creates the key receipt:n."""

    def __init__(self, network, keys, seed):
        self.acknowledged, self.pause_s, self.client = 0, 0.02, Client(network)
        self._waits, self._stop = [], threading.Event()
        self._thread = threading.Thread(target=self._run, args=(self.client, keys, random.Random(seed)), daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join(5)

    def take_longest_wait(self):
        """Waits for the current write, and returns the longest wait in seconds since the previous call."""
        before = self.acknowledged
        while self.acknowledged == before:
            assert self._thread.is_alive(), "the writer failed"
            time.sleep(0.05)
        return max(self._waits.pop(0) for _ in range(len(self._waits)))

    def _run(self, client, keys, rng):
        while not self._stop.wait(self.pause_s):
            started, receipt = time.monotonic(), f"receipt:{self.acknowledged}"
            client.store([f"key:{rng.randrange(keys)}" for _ in range(keys_per_write)], receipt, receipt)
            self._waits.append(time.monotonic() - started)
            self.acknowledged += 1
