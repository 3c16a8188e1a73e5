# SPDX-License-Identifier: Apache-2.0
"""Runs nodes and commands as child processes, for the end-to-end tests, the demo and the benchmarks."""

import atexit
import contextlib
import http.client
import json
import os
import socket
import subprocess
import tempfile
import time
from pathlib import Path

# This timeout only detects hangs. It must be long enough for a heavily loaded machine.
timeout_s = int(os.environ.get("TEST_TIMEOUT_S", "120"))
_reservations = []


def free_ports(count):
    """Reserves loopback ports until this process exits, so that a server can restart on the same port.

    The kernel never assigns a bound port to another socket. A server that sets SO_REUSEADDR can still bind it
    explicitly, because the reserving socket does not listen."""
    for _ in range(count):
        reservation = socket.socket()
        reservation.bind(("127.0.0.1", 0))
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        _reservations.append(reservation)
    return [reservation.getsockname()[1] for reservation in _reservations[-count:]]


def wait_until(description, condition, details=lambda: "", seconds=timeout_s, max_interval_s=0.1):
    """Polls `condition` until it returns a true value, and returns that value."""
    started = time.monotonic()
    while not (result := condition()):
        elapsed = time.monotonic() - started
        assert elapsed < seconds, f"timed out after {seconds} s waiting until {description}\n{details()}"
        time.sleep(min(max_interval_s, 0.005 + elapsed / 10))
    return result


def capture(*command, status=None):
    """Runs a command and returns its CompletedProcess. Checks the exit status if one is given."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s)
    assert status in (None, done.returncode), (
        f"{' '.join(command)}: exit status {done.returncode}, expected {status}\n{done.stdout}\n{done.stderr}"
    )
    return done


def run(*command, status=0):
    """Runs a command, checks its exit status and returns its stdout."""
    return capture(*command, status=status).stdout


def _contents(file):
    # The child shares the file offset, so reading must not move it.
    return os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0).decode(errors="replace")


class Process:
    """A background process. Its output goes to temporary files, so it never blocks on a pipe.
    Leaving the `with` block kills it."""

    on_start = staticmethod(
        lambda process: None
    )  # tests/conftest.py replaces this, to kill each process and show its log.

    def __init__(self, *command, env=None):
        self.name = os.path.basename(command[0])
        self._stdout, self._stderr = tempfile.TemporaryFile("a+"), tempfile.TemporaryFile("a+")
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=self._stdout, stderr=self._stderr, env=os.environ | (env or {})
        )
        self.on_start(self)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def output(self):
        return _contents(self._stdout)

    def log_text(self):
        return _contents(self._stderr)

    def running(self):
        return self.process.poll() is None

    def check_running(self):
        assert self.running(), f"{self.name} exited early with status {self.process.returncode}:\n{self.log_text()}"

    def wait(self, description, condition):
        """Like wait_until, but fails at once if the process exits without meeting the condition."""
        wait_until(description, lambda: not self.running() or condition(), self.log_text, max_interval_s=0.005)
        if not self.running() and not condition():
            self.check_running()

    def wait_log(self, text):
        """Waits until stderr contains `text`, and returns all of it. A node writes its log asynchronously."""
        self.wait(f"{self.name} logs '{text}'", lambda: text in self.log_text())
        return self.log_text()

    def finish(self, status=0):
        """Closes stdin, waits for the given exit status and returns stdout."""
        self.process.stdin.close()
        wait_until(f"{self.name} exits", lambda: not self.running(), self.log_text)
        assert self.process.returncode == status, (
            f"{self.name} exited with status {self.process.returncode}, expected {status}:\n{self.log_text()}"
        )
        return self.output()

    def stop(self):
        """Sends SIGTERM and requires a clean exit."""
        self.process.terminate()
        self.finish()

    def kill(self):
        self.process.kill()
        self.process.wait()


class Node(Process):
    """Runs `program serve` on the directory `data`, by default on ephemeral loopback ports.
    `namespace()` returns a context manager that enters the node's network namespace.
    `launcher` is a command, such as prlimit, that executes the program."""

    def __init__(
        self,
        program,
        data,
        *arguments,
        listen="127.0.0.1:0",
        admin="127.0.0.1:0",
        env=None,
        wait=True,
        namespace=contextlib.nullcontext,
        launcher=(),
    ):
        self._token_file = os.path.join(os.fsdecode(data), "admin.token")
        self.addresses = None  # Set once the node is ready.
        self._namespace, self._ready_file = namespace, tempfile.mktemp(prefix="lockstep-ready-")
        # A node that is killed while it starts leaves its ready file, or the temporary file that precedes it.
        for suffix in "", ".tmp":
            atexit.register(Path(self._ready_file + suffix).unlink, missing_ok=True)
        with namespace():
            super().__init__(
                *launcher,
                program,
                "serve",
                "--data",
                data,
                "--listen",
                listen,
                "--admin",
                admin,
                "--ready-file",
                self._ready_file,
                *arguments,
                env=env,
            )
        if wait:
            self.wait_ready()

    def ready(self):
        if self.addresses is None and os.path.exists(self._ready_file):
            with open(self._ready_file) as file:
                self.addresses = json.load(file)
            os.unlink(self._ready_file)
        return self.addresses is not None

    def wait_ready(self):
        try:
            self.wait("the node is ready", self.ready)
        except BaseException:
            self.kill()
            raise

    def port(self, name):
        return int(self.addresses[name].rsplit(":", 1)[1])

    def client_command(self, *arguments):
        """Returns a command of the node's program that connects to this node. The node must have no launcher."""
        return self.process.args[0], *arguments, "--connect", self.addresses["listen"]

    def post(self, path, status=200):
        return self.get(path, status, method="POST")

    def get(self, path, status=200, method="GET"):
        """Returns the body of an admin HTTP endpoint. Presents the local token if the node asks for it."""
        connection = http.client.HTTPConnection(self.addresses["admin"], timeout=timeout_s)
        with self._namespace(), contextlib.closing(connection):
            connection.request(method, path)
            response = connection.getresponse()
            if response.status == 401:
                with response, open(self._token_file) as token:
                    connection.request(method, path, headers={"Authorization": "Bearer " + token.read()})
                response = connection.getresponse()
            body = response.read().decode()
        if response.status != status:
            raise http.client.HTTPException(f"{method} {path} returned {response.status}, expected {status}: {body}")
        return body

    def status(self):
        return json.loads(self.get("/status"))

    def try_status(self):
        """Returns the status, or {} while the admin endpoint is unavailable."""
        try:
            return self.status() if self.ready() else {}
        except (OSError, http.client.HTTPException):
            return {}

    def metrics(self):
        """Returns the Prometheus samples, keyed by name and labels."""
        samples = (line.rsplit(" ", 1) for line in self.get("/metrics").splitlines() if not line.startswith("#"))
        return {name: float(value) for name, value in samples}


class ExactlyOnceClient(Process):
    """Runs `bank_client exactly-once`. finish() fails unless every request executed exactly once."""

    def __init__(self, program, ports, requests):
        super().__init__(program, "exactly-once", ",".join(map(str, ports)), str(requests))

    def wait_sent(self, requests):
        self.wait(f"{requests} requests are sent", lambda: max(map(int, self.output().split()), default=0) >= requests)


class Redis:
    """A minimal RESP client. Error replies are returned as RuntimeError objects, not raised."""

    null = "(RESP3 null)"

    def __init__(self, port, host="127.0.0.1", timeout=timeout_s):
        self.socket = socket.create_connection((host, port), timeout=timeout)
        self.file = self.socket.makefile("rb")

    def close(self):
        self.file.close()
        self.socket.close()

    @staticmethod
    def encode(*words):
        parts = [b"*%d\r\n" % len(words)]
        for word in words:
            data = word if isinstance(word, bytes) else str(word).encode()
            parts.append(b"$%d\r\n%s\r\n" % (len(data), data))
        return b"".join(parts)

    def send(self, data):
        self.socket.sendall(data)

    def read(self):
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the node closed the connection")
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest.decode()
        if kind == b"-":
            return RuntimeError(rest.decode())
        if kind == b":":
            return int(rest)
        if kind == b"$":
            if rest == b"-1":
                return None
            data = self.file.read(int(rest) + 2)
            if len(data) != int(rest) + 2:
                raise ConnectionError("the node closed the connection")
            return data[:-2]
        if kind == b"*":
            return [self.read() for _ in range(int(rest))]
        if kind == b"%":
            return {self.read(): self.read() for _ in range(int(rest))}
        if kind == b"_":
            return Redis.null
        raise AssertionError(f"not RESP: {line!r}")

    def ask(self, *words):
        self.send(self.encode(*words))
        return self.read()
