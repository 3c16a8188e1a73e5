# SPDX-License-Identifier: Apache-2.0
"""Simulates power cuts under load by shutting down a loop-mounted ext4 without flushing its log. The node must exit with an
error, and every acknowledged write must survive. Requires root and a loop device."""

import fcntl
import os
import struct

import pytest

from acknowledged import check, start_writers
from node import capture, run, timeout_s, wait_until
from programs import kv
from support import private_mounts, serve, with_resp

ext4_shutdown = 0x8004587D  # EXT4_IOC_SHUTDOWN, _IOR('X', 125, __u32)
without_log_flush = 2


class Disk:
    """An ext4 file system in an image file."""

    def __init__(self, work):
        self.image, self.mount_point = work + "/image", work + "/mount"
        os.mkdir(self.mount_point)
        with open(self.image, "wb") as file:
            file.truncate(768 << 20)
        run("mkfs.ext4", "-q", "-F", self.image)

    def mount(self):
        return capture("mount", "-o", "loop", self.image, self.mount_point).returncode == 0

    def cut(self):
        directory = os.open(self.mount_point, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, ext4_shutdown, struct.pack("I", without_log_flush))
        finally:
            os.close(directory)

    def unmount(self):
        wait_until("the file system is unmounted", lambda: capture("umount", self.mount_point).returncode == 0)


def test_acknowledged_writes_survive(work, rounds):
    if os.geteuid() != 0:
        pytest.skip("loop mounts require root")
    private_mounts()
    disk = Disk(work)
    acknowledged = {}
    for cycle in range(rounds):
        if not disk.mount():
            assert cycle == 0, "cannot mount the file system after a power cut"
            pytest.skip("cannot mount a loop device")
        try:
            with serve(kv, disk.mount_point + "/data", *with_resp) as node:
                check(node.port("resp"), acknowledged)
                writers = start_writers(node, f"cycle{cycle}", 300 + 97 * (cycle % 7))
                # Only writes acknowledged before the cut are required to survive.
                acknowledged.update((writer.name, writer.acknowledged) for writer in writers)
                disk.cut()
                status = node.process.wait(timeout=timeout_s)
                for writer in writers:
                    writer.join()
                assert status != 0 and "error" in node.log_text(), f"exit {status}:\n{node.log_text()}"
        finally:
            disk.unmount()
    assert disk.mount()
    try:
        data = disk.mount_point + "/data"
        with serve(kv, data, *with_resp) as node:
            check(node.port("resp"), acknowledged)
            node.stop()
        run(kv, "verify", "--replay", "--data", data, "--executors", "2")
    finally:
        disk.unmount()
    print(sum(acknowledged.values()), "acknowledged writes survived", rounds, "power cuts")
