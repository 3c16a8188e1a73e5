# SPDX-License-Identifier: Apache-2.0
"""Tracks acknowledged writes to the key-value store, and checks that they survive a crash."""

import contextlib
import threading

from node import Redis

pipeline = 16


class Writer(threading.Thread):
    """Sets NAME:0, NAME:1, ... until the connection fails, and counts the acknowledged writes."""

    def __init__(self, port, name):
        super().__init__(name=name, daemon=True)
        self.redis, self.acknowledged = Redis(port), 0

    def run(self):
        with contextlib.suppress(OSError):
            while True:
                first = self.acknowledged
                self.redis.send(
                    b"".join(Redis.encode("SET", f"{self.name}:{i}", i) for i in range(first, first + pipeline))
                )
                for _ in range(pipeline):
                    if self.redis.read() != "OK":
                        return
                    self.acknowledged += 1


def start_writers(node, prefix, writes):
    """Starts two writers. Returns them, still running, once each has `writes` acknowledged writes."""
    writers = [Writer(node.port("resp"), f"{prefix}-{i}") for i in range(2)]
    for writer in writers:
        writer.start()
    node.wait("the writes are acknowledged", lambda: all(writer.acknowledged >= writes for writer in writers))
    return writers


def check(port, counts):
    """Requires the first counts[name] keys of each writer to be present."""
    redis = Redis(port)
    for name, count in counts.items():
        for first in range(0, count, 500):
            keys = range(first, min(first + 500, count))
            for i, value in zip(keys, redis.ask("MGET", *(f"{name}:{i}" for i in keys))):
                assert value == str(i).encode(), f"acknowledged {name}:{i} is {value!r} after the restart"
