# SPDX-License-Identifier: Apache-2.0
"""Kills the key-value store under load while it takes snapshots. Every acknowledged write must survive, and the journal
must replay to the recorded hashes."""

import glob
import random

from acknowledged import check, start_writers
from node import Process, run
from programs import kv
from support import redis_benchmark, serve, with_resp


def test_acknowledged_writes_survive(work, rounds):
    data, settings = work + "/data", {"snapshots.every_bytes": 1 << 20}
    acknowledged, latest = {}, {}
    random.seed(7)
    for number in range(rounds):
        with serve(kv, data, *with_resp, settings=settings) as node:
            port = node.port("resp")
            check(port, latest)  # Earlier rounds are checked again at the end.
            with Process(*redis_benchmark(port, 2_000_000)):
                writers = start_writers(node, f"round{number}", 200 + random.randrange(800))
                if number == rounds - 1:
                    node.wait("a snapshot exists", lambda: glob.glob(data + "/snap-*.snp"))
                node.kill()
            for writer in writers:
                writer.join()
            latest = {writer.name: writer.acknowledged for writer in writers}
            acknowledged.update(latest)
    with serve(kv, data, *with_resp, settings=settings) as node:
        check(node.port("resp"), acknowledged)
        node.stop()
    assert glob.glob(data + "/snap-*.snp"), "recovery removed all snapshots"
    run(kv, "verify", "--replay", "--data", data, "--executors", "2")
    print(sum(acknowledged.values()), "acknowledged writes survived", rounds, "kills")
