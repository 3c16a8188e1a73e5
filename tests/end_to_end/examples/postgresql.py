# SPDX-License-Identifier: Apache-2.0
"""Runs a private server from Debian's PostgreSQL package."""

import contextlib
import importlib.util
import os
import pwd
import signal
from pathlib import Path

import pytest

from node import Process, run, wait_until


def children_of(pid):
    children = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if b"\nPPid:\t%d\n" % pid in (process / "status").read_bytes():
                children.append(int(process.name))
    return children


class PostgreSQL:
    """Keeps its data and its only socket in `directory`, which must be empty."""

    def __init__(self, directory):
        installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
        if not installed or not importlib.util.find_spec("psycopg2"):
            pytest.skip("PostgreSQL or psycopg2 is missing; ./dev test --campaigns installs them")
        self.url = f"postgresql:///postgres?host={directory}&port=5432&user=test"
        self._directory = directory
        self._programs = installed[-1].parent
        self._launcher = ["env", "--ignore-environment", "--chdir", directory]
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(directory, user.pw_uid, user.pw_gid)
            self._launcher += ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        run(*self._command("initdb"), "--username=test", "--auth=trust", "--encoding=UTF8", "--no-sync")

    def _command(self, program):
        return [*self._launcher, f"{self._programs}/{program}", "-D", self._directory]

    def start(self):
        self._server = Process(
            *self._command("postgres"),
            "--listen_addresses=",
            f"--unix_socket_directories={self._directory}",
            "--shared_buffers=16MB",
            "--dynamic_shared_memory_type=mmap",
            "--fsync=off",
            # With these settings, a kill loses the recent commits of a client that does not ask for durable ones.
            "--synchronous_commit=off",
            "--wal_writer_delay=10s",
        )
        self._server.wait_log("ready to accept connections")

    def stop(self):
        self._server.process.send_signal(signal.SIGINT)
        self._server.finish()

    def kill(self):
        """Sends SIGKILL to each process of the server. They are not in one process group."""
        pid = self._server.process.pid
        os.kill(pid, signal.SIGSTOP)
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT)
        for child in children_of(pid):
            os.kill(child, signal.SIGKILL)
            wait_until("the process is a zombie", lambda: "State:\tZ" in Path(f"/proc/{child}/status").read_text())
        self._server.kill()
