# SPDX-License-Identifier: Apache-2.0
"""Puts one member of a cluster behind a slow link."""

import asyncio
import collections
import contextlib
import threading
import time

from node import free_ports

hello_bytes, node_offset = 160, 48  # The first frame from a dialer, and the place of its node ID (peer_frames.hpp).


class Relay:
    """Forwards the peer connections to each member, and shapes those of the far member."""

    def __init__(self, far, bytes_per_s, one_way_s=0):
        self.far, self.one_way_s = far, one_way_s
        self.bytes_to_far = collections.Counter()  # By the sender's host.
        self.bytes_per_s = bytes_per_s
        self.cut_host = None  # This host cannot talk to the far member.
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def listen(self, host, address):
        """Accepts the connections to a host's peer address. Returns the settings that the host needs."""
        (port,) = free_ports(1)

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
        return {"cluster.listen": f"127.0.0.1:{port}"}

    async def copy(self, reader, writer, source, target):
        packets = asyncio.Queue()

        async def deliver():
            while packet := await packets.get():
                await asyncio.sleep(packet[0] - time.monotonic())
                if not writer.is_closing():
                    writer.write(packet[1])
            writer.close()

        delivery, free_at = asyncio.create_task(deliver()), 0
        delay_s, read_at = 0, time.monotonic()
        with contextlib.suppress(OSError):
            while data := await reader.read(16384):
                if {source, target} == {self.far, self.cut_host}:
                    break

                # The delay rises gradually, so that neither a handshake nor a keepalive times out.
                delay_s = min(self.one_way_s, delay_s + (time.monotonic() - read_at) / 2)
                read_at = time.monotonic()

                self.bytes_to_far[source] += len(data) if target == self.far else 0
                if self.far in (source, target):
                    free_at = max(free_at, time.monotonic()) + len(data) / self.bytes_per_s
                    await asyncio.sleep(max(0, free_at - 0.01 - time.monotonic()))
                packets.put_nowait((free_at + delay_s if free_at else 0, data))
        packets.put_nowait(None)
        await delivery
