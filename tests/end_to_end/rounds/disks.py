# SPDX-License-Identifier: Apache-2.0
"""What happens to a member's disk: it is full for a while, some of it changes while the member is down, or all of it is
lost. The first needs a file system of the member's own: a tmpfs, in the mount namespace that the test has to itself."""

import json
import os
import shutil
import subprocess
import time

from journal_reader import blocks
from node import run
from rounds.faults import Fault

largest_bytes = 4 << 30


class SmallDisk:
    """The data directory of one member on a file system that can be made as small as what is in it."""

    def __init__(self, directory):
        self.directory = directory
        os.makedirs(directory)
        assert self._mount(f"size={largest_bytes}"), f"no tmpfs could be mounted at {directory}"

    def fill(self):
        """It is written to meanwhile, and cannot be made smaller than what is in it."""
        for _ in range(100):
            disk = os.statvfs(self.directory)
            if self._mount(f"remount,size={(disk.f_blocks - disk.f_bfree + 16) * disk.f_frsize}"):
                return
        raise AssertionError(f"the file system at {self.directory} cannot be made smaller")

    def free(self):
        assert self._mount(f"remount,size={largest_bytes}")

    def keep(self):
        """Its content, where it stays when the mount is gone."""
        self.free()
        shutil.copytree(self.directory, self.directory + ".kept")

    def end(self):
        subprocess.run(["umount", self.directory], check=True)

    def _mount(self, options):
        # Source and directory both: of a directory alone, mount(8) would hand on options that a user namespace refuses.
        return subprocess.run(["mount", "-t", "tmpfs", "-o", options, "lockstep-rounds", self.directory],
                              stderr=subprocess.DEVNULL).returncode == 0


class Full(Fault):
    """The disk of the member that has one of its own is full, and free again. The others go on; where it is the leader's,
    clients are held back, and nothing need be acknowledged."""
    hold_seconds = (0.5, 2.0)
    disk_member = 3

    def begin(self):
        self.member = self.disk_member
        self.blind = self.members.leader() == self.member
        self.scene.disk.fill()
        # What it has preallocated is used up first.
        deadline = time.monotonic() + 120
        while not self.lacks_space():
            assert time.monotonic() < deadline, f"member {self.member} does not notice that its disk is full"
            self.scene.load.pump(2 << 20)
        return f"full disk of {self.member}"

    def lacks_space(self):
        status = self.members.status(self.member)
        assert status is not None, f"member {self.member}, whose disk is full, does not tell its status"
        return status["disk_full"]

    def end(self):
        self.scene.disk.free()


class Damage(Fault):
    """Some KiB of a sealed segment are overwritten while the member is down: it has the batches from the others again."""
    hold_seconds = (0.0, 0.5)

    def begin(self):
        self.silenced = (self.member,)
        self.members.kill(self.member)
        if not self.sealed():  # a start seals what was written before it
            self.members.start(self.member)
            self.members.kill(self.member)
        file = self.source.choice(self.sealed())
        path = f"{self.members.data(self.member)}/{file}"
        with open(path, "r+b") as segment:
            batches = [header for kind, header, payload in blocks(segment.read()) if kind == 1]
            at = int.from_bytes(self.source.choice(batches)[64:72], "little")
            # Not the seal behind them: it shows that what is damaged was acknowledged.
            size = min(self.source.choice((512, 4096, 20000)), os.path.getsize(path) - 4096 - at)
            segment.seek(at)
            segment.write(self.source.randbytes(size))
        return f"damage of {self.member} ({file}, {size} bytes at {at})"

    def sealed(self):
        told = json.loads(run(self.scene.tool, "journal", "info", self.members.data(self.member), "--json"))
        return [segment["file"] for segment in told["segments"] if segment["sealed"] and segment["batches"]]

    def end(self):
        self.logged = self.members.log_end(self.member)
        self.members.launch(self.member)

    def settle(self):
        self.members.await_ready(self.member)
        said = self.members.log_since(self.member, self.logged)
        assert "it is mended from the other members" in said, f"member {self.member} started with a damaged journal: {said}"


class Replace(Fault):
    """All that is on a member's disk is lost: another takes its place, which is sent the history, is made a voter when it has
    caught up, and then the lost one is removed."""
    hold_seconds = (0.0, 0.5)

    def begin(self):
        self.silenced = (self.member,)
        self.members.kill(self.member)
        data = self.members.data(self.member)
        for name in os.listdir(data):
            os.unlink(f"{data}/{name}")
        return f"replacement of {self.member}"

    def end(self):
        lost, new = self.members.node[self.member], max(self.members.node.values()) + 1
        self.members.node[self.member] = new
        self.members.write_settings(self.member, "join = true")
        self.members.start(self.member)
        self.members.change("add", str(new), self.members.peer_address(self.member))
        self.members.change("promote", str(new))
        self.members.change("remove", str(lost))
