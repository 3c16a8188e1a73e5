# SPDX-License-Identifier: Apache-2.0
"""Member 3 is 80 ms from the others, behind a link of limited bandwidth. It must receive the log once, report when it
falls behind, and complete the quorum after the near follower is killed."""

import asyncio
import collections
import contextlib
import threading
import time

from cluster import resp_port
from node import Redis, capture, free_ports
from programs import kv, lockstep

far, one_way_s, bytes_per_s = 2, 0.04, 2_000_000
hello_bytes, node_offset = 160, 48  # The first frame from a dialer, and the place of its node ID (peer_frames.hpp).


class Relay:
    """Forwards the peer connections to each member, and shapes those of the far member."""

    def __init__(self):
        self.bytes_to_far = collections.Counter()  # By the sender's host.
        self.bytes_per_s = bytes_per_s
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def listen(self, host, address, port):
        async def accept(reader, writer):
            with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
                hello = await reader.readexactly(hello_bytes)
                dialer = hello[node_offset] - 1
                from_host, to_host = await asyncio.open_connection("127.0.0.1", port)
                to_host.write(hello)
                await asyncio.gather(
                    self.copy(reader, to_host, dialer, host), self.copy(from_host, writer, host, dialer)
                )

        server = asyncio.start_server(accept, *address.split(":"), reuse_address=True)
        asyncio.run_coroutine_threadsafe(server, self.loop).result()

    async def copy(self, reader, writer, source, target):
        packets = asyncio.Queue()

        async def deliver():
            while packet := await packets.get():
                await asyncio.sleep(packet[0] - time.monotonic())
                if not writer.is_closing():
                    writer.write(packet[1])
            writer.close()

        delivery, free_at = asyncio.create_task(deliver()), 0
        with contextlib.suppress(OSError):
            while data := await reader.read(16384):
                self.bytes_to_far[source] += len(data) if target == far else 0
                if far in (source, target):
                    free_at = max(free_at, time.monotonic()) + len(data) / self.bytes_per_s
                    await asyncio.sleep(max(0, free_at - 0.01 - time.monotonic()))
                packets.put_nowait((free_at + one_way_s if free_at else 0, data))
        packets.put_nowait(None)
        await delivery


def write(cluster, count, value):
    with contextlib.closing(Redis(int(cluster.network.address(cluster.leader(), resp_port).split(":")[1]))) as redis:
        for i in range(count):
            redis.ask("SET", f"key{i % 100}", value)


def strict_status(cluster):
    return capture(lockstep, "cluster", "status", "--strict", "--admin", *cluster.admins())


def test_far_follower(new_cluster):
    relay = Relay()
    cluster = new_cluster(kv, {"cluster.election_ms": 2000}, resp=True, start=False)
    for host, port in enumerate(free_ports(3)):
        relay.listen(host, cluster.peers[host], port)
        cluster.overrides[host] = {"cluster.listen": f"127.0.0.1:{port}"}
    cluster.start(0, 1, 2)
    if cluster.leader() == far:
        cluster.change("transfer", 1)
        cluster.wait("a near member leads", lambda: cluster.leader() != far)
    leader = cluster.leader()
    cluster.wait_healthy()

    # One batch for each write, which is many batches for each round trip.
    before, writes, value = relay.bytes_to_far[leader], 2000, "v" * 4000
    write(cluster, writes, value)
    cluster.wait_converged()
    sent = relay.bytes_to_far[leader] - before
    assert writes * len(value) < sent < 1.3 * writes * len(value), sent

    relay.bytes_per_s = 100_000
    write(cluster, writes, value)
    cluster.wait("the status names the far member", lambda: "too far behind" in strict_status(cluster).stdout)
    assert strict_status(cluster).returncode == 5
    relay.bytes_per_s = bytes_per_s
    cluster.wait_healthy()

    cluster.kill(1 - leader)
    write(cluster, 10, value)
    cluster.wait_converged()
    cluster.stop_and_verify()
