# SPDX-License-Identifier: Apache-2.0
"""The host names and disks of the soak. Both need a private mount namespace."""

import contextlib
import os
from pathlib import Path

from cluster import Loopback
from node import capture, run, wait_until


class NamedHosts(Loopback):
    """Maps the names db1 to db3 to loopback addresses, through a private /etc/hosts."""

    def __init__(self, work):
        super().__init__()
        self._file, self._subnets = Path(work, "hosts"), [100] * 3
        self._file.touch()
        self._write()
        run("mount", "--bind", str(self._file), "/etc/hosts")

    def address(self, host, port):
        return super().address(host, port).replace("127.0.0.1", f"db{host + 1}")

    def move(self, host):
        self._subnets[host] = 100 + (self._subnets[host] + 1) % 100
        self._write()

    def _write(self):
        with self._file.open("r+") as file:  # Overwrite in place, so that readers never see a truncated file.
            file.write(
                "127.0.0.1 localhost\n"
                + "".join(f"127.0.{subnet}.{i} db{i}\n" for i, subnet in enumerate(self._subnets, 1))
            )


@contextlib.contextmanager
def volume(directory, size):
    """Mounts a newly formatted ext4 volume of `size` bytes."""
    image = directory + ".image"
    os.mkdir(directory)
    run("truncate", "--size", str(size), image)
    run("mkfs.ext4", "-q", "-m", "0", "-b", "4096", image)
    run("mount", "-o", "loop,noinit_itable", image, directory)
    try:
        # With buffered I/O, each journal sync would also flush a whole snapshot from the image's page cache.
        capture("losetup", "--direct-io=on", run("findmnt", "-no", "SOURCE", directory).strip())
        yield
    finally:
        wait_until("the volume is unmounted", lambda: capture("umount", directory).returncode == 0)
        os.unlink(image)
