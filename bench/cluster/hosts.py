# SPDX-License-Identifier: Apache-2.0
"""Starts agent.py on a host, over SSH or as a local process, and calls it. An error ends the benchmark."""

import base64
import collections
import contextlib
import json
import math
import platform
import shlex
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from servers import fatal, kill

# Runs the source on the first line of stdin.
BOOTSTRAP = "import json; exec(json.loads(input()))"
COMMAND_NOT_FOUND = 127
MIN_FREE_BYTES = 1 << 30

Finished = collections.namedtuple("Finished", "status output log")


def agent_command(destination, ssh, timeout_s):
    arguments = ["-I", "-B", "-c", BOOTSTRAP, str(timeout_s)]
    if destination is None:
        return [sys.executable, *arguments]

    settings = {
        "BatchMode": "yes",
        "ConnectTimeout": math.ceil(timeout_s),
        "ServerAliveInterval": math.ceil(timeout_s / 3),
        "ServerAliveCountMax": 2,
        "ControlPath": "none",  # A shared connection would ignore these timeouts.
    }
    flags = [f"-o{key}={value}" for key, value in settings.items()]
    return [*shlex.split(ssh), "-T", *flags, "--", destination, shlex.join(["exec", "python3", *arguments])]


class Host:
    """One agent. `destination` is an argument of ssh, or None for this machine. Leaving the `with` block cleans up."""

    def __init__(self, destination, options):
        self.name = destination or "localhost"
        self.facts = None  # Set by prepare().
        self.can_call = True  # False after a call that was interrupted, or that lost the connection.
        self._options = options
        self._timeout_s = options.timeout_ms / 1000
        self._errors = tempfile.TemporaryFile("a+", errors="replace")
        self._input_lock = threading.Lock()
        self._closing = threading.Event()

        command = agent_command(destination, options.ssh, self._timeout_s)
        try:
            # In its own session, ssh survives Ctrl-C, and can confirm that the agent has cleaned up.
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._errors, start_new_session=True
            )
        except OSError as error:
            fatal(f"cannot run {command[0]}: {error.strerror}; install it, or name another command with --ssh")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._closing.set()
        with self._input_lock:
            try:
                self._process.communicate(timeout=2 * self._timeout_s)
            except subprocess.TimeoutExpired:
                kill(self._process)

        if self.facts and self._process.returncode != 0:
            print(
                f"bench: {self.name} did not confirm the removal of {self.facts['directory']}; "
                f"a running host cleans up by itself within {self._timeout_s:g} s",
                file=sys.stderr,
            )

    def prepare(self):
        """Starts the agent, and lets it create its directory."""
        self._send(json.dumps(Path(__file__).with_name("agent.py").read_text()))
        if b"agent ready\n" not in self._process.stdout:  # Skips the output of login scripts.
            lacks_python = self._process.wait() == COMMAND_NOT_FOUND
            login = f"check that `{self._options.ssh} {self.name}` logs in without a prompt"
            fatal(f"cannot start on {self.name}: {self._last_error()}; {'install python3' if lacks_python else login}")

        threading.Thread(target=self._send_heartbeats, daemon=True).start()
        self.facts = self.call("prepare", self._options.data)

    def check_disk(self):
        place = f"{self.name}: {self._options.data}"
        file_system = self.facts["file_system"]
        if file_system in ("tmpfs", "ramfs"):
            fatal(f"{place} is on {file_system}, where a sync does nothing; choose a directory on a disk with --data")
        if self.facts["free_bytes"] < MIN_FREE_BYTES:
            fatal(f"{place} has less than {MIN_FREE_BYTES >> 30} GiB free; choose another directory with --data")

    def install(self, bank):
        """Copies the program to the host, and checks that it runs there."""
        if self.facts["architecture"] != platform.machine():
            fatal(
                f"{self.name} has the architecture {self.facts['architecture']}, but the program is built for "
                f"{platform.machine()}; run the benchmark from a machine with the architecture of the hosts"
            )
        if self.facts["is_noexec"]:
            fatal(f"{self.name}: {self._options.data} is mounted with noexec; choose another directory with --data")

        self.write("bank", Path(bank).read_bytes(), 0o700)
        # ldd names all missing libraries, whereas the loader stops at the first.
        done = self.run("sh", "-c", "./bank --version || { ldd ./bank | grep '=> not found' >&2; false; }")
        if done.status != 0:
            fatal(
                f"the program does not run on {self.name}; install its shared libraries there, or run the benchmark "
                f"from a machine with the same distribution:\n{done.log.rstrip()}"
            )

    def call(self, method, *arguments):
        """Calls a method of agent.Agent."""
        self.can_call = False
        self._send(json.dumps([method, *arguments]))
        line = self._process.stdout.readline()
        if not line.endswith(b"\n"):
            fatal(f"lost the connection to {self.name}: {self._last_error()}; check that host, and run again")

        self.can_call = True
        reply = json.loads(line)
        if "error" in reply:
            fatal(f"{self.name}: {reply['error']}")
        return reply["result"]

    def write(self, name, content, mode=0o600):
        self.call("write", name, base64.b64encode(content).decode(), mode)

    def start(self, name, *command, variables=None):
        self.call("start", name, list(map(str, command)), variables or {})

    def finish(self, name):
        return Finished(*self.call("finish", name))

    def run(self, *command, variables=None):
        self.start("command", *command, variables=variables)
        return self.finish("command")

    def _send(self, line):
        # The next read reports a closed connection.
        with self._input_lock, contextlib.suppress(BrokenPipeError):
            if not self._closing.is_set():
                self._process.stdin.write(line.encode() + b"\n")
                self._process.stdin.flush()

    def _send_heartbeats(self):
        while not self._closing.wait(self._timeout_s / 10):
            self._send("")

    def _last_error(self):
        status = self._process.wait()
        self._errors.seek(0)
        lines = self._errors.read().strip().splitlines()
        return lines[-1].rstrip(".") if lines else f"exit status {status}"
