# SPDX-License-Identifier: Apache-2.0
"""Disk faults for cluster_rounds.py: a full disk, a corrupt segment and a lost disk."""

import os
import shutil
import subprocess

from journal_reader import batch_block, blocks, stored_offset
from rounds.faults import Fault, Kill
from support import run_json

max_bytes = 4 << 30


class ResizableDisk:
    """A tmpfs for one member's data directory."""

    def __init__(self, directory):
        self.directory = directory
        os.makedirs(directory)
        assert self._mount(f"size={max_bytes}"), f"cannot mount a tmpfs at {directory}"

    def fill(self):
        """Shrinks the file system to its contents. Retries because concurrent writes can make the remount fail."""
        for _ in range(100):
            disk = os.statvfs(self.directory)
            if self._mount(f"remount,size={(disk.f_blocks - disk.f_bfree + 16) * disk.f_frsize}"):
                return
        raise AssertionError(f"cannot shrink the file system at {self.directory}")

    def free(self):
        assert self._mount(f"remount,size={max_bytes}")

    def keep(self):
        """Copies the contents out of the mount for debugging."""
        self.free()
        shutil.copytree(self.directory, self.directory + ".kept")

    def unmount(self):
        subprocess.run(["umount", self.directory], check=True)

    def _mount(self, options):
        # Name a source, because otherwise mount(8) repeats the existing options, which a user namespace rejects.
        return (
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", options, "lockstep-rounds", self.directory], stderr=subprocess.DEVNULL
            ).returncode
            == 0
        )


class FullDisk(Fault):
    """Fills the ResizableDisk, then frees it. If the disk is the leader's, clients are paused meanwhile."""

    weight, hold_seconds, needs_namespaces = 4, (0.5, 2.0), True
    host = 2

    def begin(self):
        self.member = self.host
        self.test.disk.fill()
        # Keep writing, because the member reports a full disk only after it has used up its preallocated segments.
        self.cluster.wait(
            "the member reports a full disk",
            lambda: self.cluster.status(self.member)["disk_full"] or self.test.load.write_filler(2 << 20),
        )
        self.may_stall = self.cluster.leader() == self.member
        return f"fill the disk of {self.name()}"

    def end(self):
        self.test.disk.free()


class Corrupt(Kill):
    """Overwrites part of a finished segment while the member is down. The member must repair it from its peers."""

    weight, hold_seconds = 4, (0.0, 0.5)

    def begin(self):
        super().begin()
        # Restart the member to get a finished (sealed) segment: each startup seals the previous one.
        if not self.sealed_segments():
            self.cluster.start(self.member)
            self.cluster.kill(self.member)
        file = self.random.choice(self.sealed_segments())
        path = f"{self.cluster.data(self.member)}/{file}"
        with open(path, "r+b") as segment:
            content = segment.read()
            found = list(blocks(content))
            # Leave the segment's final SEAL block intact, because it proves that the corrupted batches were durable.
            end = stored_offset(content, found[-1].offset)
            offset = stored_offset(
                content, self.random.choice([block.offset for block in found if block.kind == batch_block])
            )
            if offset < end // 4096 * 4096:  # In a packed segment, also keep the header of that block's page.
                end -= end % 4096
            size = min(self.random.choice((512, 4096, 20000)), end - offset)
            segment.seek(offset)
            segment.write(self.random.randbytes(size))
        return f"corrupt {self.name()} ({file}, {size} bytes at {offset})"

    def sealed_segments(self):
        info = run_json(self.cluster.tool, "info", self.cluster.data(self.member))
        return [segment["file"] for segment in info["segments"] if segment["sealed"] and segment["batches"]]

    def settle(self):
        super().settle()
        self.cluster.wait_log("repairing from peers", self.member)


class Replace(Kill):
    """Erases a member's disk. A new node on the same host is added and promoted, then the old member is removed."""

    weight, hold_seconds = 4, (0.0, 0.5)

    def begin(self):
        super().begin()
        for entry in os.scandir(self.cluster.data(self.member)):
            os.unlink(entry)
        return f"replace {self.name()}"

    def end(self):
        old_id = self.cluster.ids[self.member]
        self.cluster.add_voter(self.member, max(self.cluster.ids.values()) + 1)
        self.cluster.change("remove", old_id)


kinds = {"full": FullDisk, "corrupt": Corrupt, "replace": Replace}
