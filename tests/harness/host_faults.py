# SPDX-License-Identifier: Apache-2.0
"""Faults of a node's host: little memory, a full or corrupt disk, and a stopped thread. A test is skipped if this host
does not permit the fault."""

import contextlib
import ctypes
import os
import tempfile
from pathlib import Path

import pytest

from node import capture, run, wait_until
from support import private_mounts, thread_named

ptrace = ctypes.CDLL(None).ptrace
ptrace_seize, ptrace_interrupt, ptrace_detach, wait_for_threads = 0x4206, 0x4207, 17, 0x40000000


class Cgroup:
    """A new memory cgroup below that of this process."""

    def __init__(self):
        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        self.is_v2 = "memory" not in own
        parent = Path("/sys/fs/cgroup" + (own[""] if self.is_v2 else "/memory" + own["memory"]))
        if (
            not os.access(parent, os.W_OK)
            or self.is_v2
            and "memory" not in (parent / "cgroup.subtree_control").read_text()
        ):
            pytest.skip("cannot create a memory cgroup; ./dev test --vm runs this test")
        self.path = Path(tempfile.mkdtemp(prefix="lockstep-", dir=parent))
        self.launcher = ("sh", "-c", f'echo $$ >{self.path}/cgroup.procs && exec "$@"', "sh")
        if self.is_v2:
            (self.path / "memory.oom.group").write_text("1")

    def limit(self, mib):
        (self.path / ("memory.max" if self.is_v2 else "memory.limit_in_bytes")).write_text(f"{mib}M")

    def remove(self):
        """Waits for the children of a killed node, which end after it."""
        wait_until("the cgroup is empty", lambda: not (self.path / "cgroup.procs").read_text())
        self.path.rmdir()


@contextlib.contextmanager
def small_disk(megabytes):
    private_mounts()
    with tempfile.TemporaryDirectory() as mount:
        if capture("mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "lockstep-test", mount).returncode != 0:
            pytest.skip("cannot mount a tmpfs")
        try:
            yield mount
        finally:
            run("umount", mount)


def fill(path):
    with open(path, "wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 16))


def stop_and_corrupt(cluster, i):
    cluster.stop(i)
    with min(Path(cluster.data(i)).glob("seg-*.jnl")).open("r+b") as segment:
        segment.seek(8192)
        segment.write(bytes(1 << 20))


@contextlib.contextmanager
def stopped_thread(node, name):
    """Stops one thread of the node. The node may be sent SIGKILL meanwhile."""
    thread = thread_named(node, name)
    assert thread, f"the node has no thread named {name}"
    if ptrace(ptrace_seize, thread, None, None) != 0:
        pytest.skip("ptrace is not permitted")

    try:
        ptrace(ptrace_interrupt, thread, None, None)
        os.waitpid(thread, wait_for_threads)
        yield
    finally:
        if ptrace(ptrace_detach, thread, None, None) != 0:
            os.waitpid(thread, wait_for_threads)  # The tracer must reap a killed thread.
