# SPDX-License-Identifier: Apache-2.0
"""Runs on each host, and owns the benchmark's processes and files there. hosts.py sends this source over SSH, so it may
import only the standard library.

Each line of stdin is a call of a method of Agent, in JSON. Each call gets one line on stdout. An empty line is a
heartbeat. The agent kills its processes and removes its directory when stdin closes or is silent, and on a signal."""

import base64
import contextlib
import ctypes
import errno
import hmac
import json
import mmap
import os
import platform
import queue
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

STOP_SIGNALS = signal.SIGALRM, signal.SIGHUP, signal.SIGINT, signal.SIGTERM
PR_SET_PDEATHSIG = 1
MIB = 1 << 20
PING_BYTES = 128
SYNC_BYTES = 4096
PROBE_FILE_BYTES = 16 * MIB

prctl = ctypes.CDLL(None).prctl


class Failure(Exception):
    """An error whose text is meant for the user."""


def repeat(operation, seconds):
    """Calls operation(0), operation(1) and so on for `seconds`. Returns the sorted durations in microseconds."""
    times_us = []
    deadline = time.perf_counter() + seconds
    while not times_us or time.perf_counter() < deadline:
        started = time.perf_counter()
        operation(len(times_us))
        times_us.append((time.perf_counter() - started) * 1e6)
    return sorted(times_us)


def median_and_p99(times_us):
    return times_us[len(times_us) // 2], times_us[len(times_us) * 99 // 100]


def family_of(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def bind(address, port):
    bound = socket.socket(family_of(address))
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    bound.bind((address, port))
    return bound


def accept_with_secret(listener, secret):
    """Returns the first connection that presents `secret`, and closes the listener."""
    with listener:
        while True:
            peer, _ = listener.accept()
            peer.settimeout(5)
            with contextlib.suppress(OSError):
                if hmac.compare_digest(peer.recv(len(secret)), secret):
                    peer.settimeout(None)
                    return peer
            peer.close()


def answer_probe(listener, secret):
    """Echoes messages of zeros. After any other message, discards the input until it ends."""
    with accept_with_secret(listener, secret) as peer:
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        ping = bytes(PING_BYTES)
        while peer.recv(PING_BYTES, socket.MSG_WAITALL) == ping:
            peer.sendall(ping)

        buffer = bytearray(MIB)
        while peer.recv_into(buffer):
            pass


class Agent:
    """File names are relative to the directory that prepare() creates."""

    def __init__(self, timeout_s):
        self._timeout_s = timeout_s
        self._directory = None
        self._processes = {}
        self._reservations = []

    def prepare(self, parent):
        """Creates a private directory in `parent`, and describes the host."""
        try:
            self._directory = tempfile.mkdtemp(prefix="lockstep-bench-", dir=Path(parent).expanduser().resolve())
        except OSError as error:
            raise Failure(f"cannot write to {parent}: {error.strerror}; choose a writable directory with --data")
        os.chdir(self._directory)

        connection = os.environ.get("SSH_CONNECTION", "").split()
        return {
            "ssh_address": connection[2] if connection else None,
            "architecture": platform.machine(),
            "kernel": platform.release(),
            "cpus": len(os.sched_getaffinity(0)),
            "memory_gib": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30),
            "directory": self._directory,
            "file_system": subprocess.check_output(["df", "--output=fstype", "."], text=True).split()[-1],
            "free_bytes": shutil.disk_usage(".").free,
            "is_noexec": bool(os.statvfs(".").f_flag & os.ST_NOEXEC),
        }

    def reserve(self, address, port):
        """Keeps the kernel from assigning the port to another socket, and returns its number."""
        try:
            self._reservations.append(bind(address, port))
        except OSError as error:
            is_foreign = error.errno == errno.EADDRNOTAVAIL
            remedy = "name an address of that host as HOST=ADDRESS" if is_foreign else "choose other ports with --port"
            raise Failure(f"cannot listen on {address} port {port}: {error.strerror}; {remedy}")
        return self._reservations[-1].getsockname()[1]

    def write(self, name, encoded, mode):
        Path(name).write_bytes(base64.b64decode(encoded))
        os.chmod(name, mode)

    def read(self, name):
        return Path(name).read_text(errors="replace")

    def start(self, name, command, variables):
        """Starts a process whose output goes to NAME.out and NAME.log. It ignores the host's own lockstep settings."""
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("LOCKSTEP_")}
        with open(f"{name}.out", "w") as output, open(f"{name}.log", "w") as log:
            self._processes[name] = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=log,
                env={**inherited, **variables, "TMPDIR": self._directory},
                start_new_session=True,
                preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
            )

    def poll(self, name):
        return self._processes[name].poll()

    def finish(self, name):
        status = self._processes[name].wait()
        return status, self.read(f"{name}.out"), self.read(f"{name}.log")

    def kill(self, name):
        process = self._processes[name]
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def measure_disk(self, seconds):
        """Overwrites a file with O_DIRECT and fdatasync. Returns p50 and p99 of small writes, and MB/s of large ones."""
        buffer = memoryview(mmap.mmap(-1, MIB))  # O_DIRECT needs aligned memory.
        buffer[:] = os.urandom(MIB)
        try:
            file = os.open("probe", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
        except OSError as error:
            raise Failure(
                f"cannot use O_DIRECT in {self._directory}: {error.strerror}; choose another disk with --data"
            )

        def write(index, size):
            os.pwrite(file, buffer[:size], index * size % PROBE_FILE_BYTES)
            os.fdatasync(file)

        for index in range(PROBE_FILE_BYTES // MIB):
            write(index, MIB)

        small_us = repeat(lambda index: write(index, SYNC_BYTES), seconds)
        large_us = repeat(lambda index: write(index, MIB), seconds)

        os.close(file)
        os.unlink("probe")
        return (*median_and_p99(small_us), len(large_us) * MIB / sum(large_us))

    def listen_for_probe(self, address, port, secret):
        listener = bind(address, port)
        listener.listen()
        threading.Thread(target=answer_probe, args=(listener, secret.encode()), daemon=True).start()

    def measure_network(self, address, port, secret, seconds):
        """Returns p50 and p99 of a TCP round trip, and MB/s of one connection."""
        try:
            peer = socket.create_connection((address, port), self._timeout_s)
        except OSError as error:
            raise Failure(
                f"cannot connect to {address} port {port}: {error}; "
                "choose ports that the firewall admits with --port, or another network with HOST=ADDRESS"
            )

        def ping(_):
            peer.sendall(bytes(PING_BYTES))
            if len(replies.read(PING_BYTES)) != PING_BYTES:
                raise Failure(f"{address} port {port} closed the connection of the probe; check that host")

        with peer, peer.makefile("rb") as replies:
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer.sendall(secret.encode())
            trips_us = repeat(ping, seconds)

            block = os.urandom(MIB)
            started = time.perf_counter()
            blocks = len(repeat(lambda _: peer.sendall(block), seconds))
            peer.shutdown(socket.SHUT_WR)
            replies.read()  # The peer closes the connection when it has received everything.
            return (*median_and_p99(trips_us), blocks * MIB / 1e6 / (time.perf_counter() - started))

    def clean_up(self):
        for name in self._processes:
            self.kill(name)
        if self._directory:
            shutil.rmtree(self._directory)


def read_calls(calls, timeout_s):
    """Queues the lines of stdin. Interrupts the main thread when stdin closes or is silent."""
    pending = bytearray()
    with contextlib.suppress(OSError):
        for chunk in iter(lambda: os.read(0, MIB), b""):
            signal.setitimer(signal.ITIMER_REAL, timeout_s)
            pending += chunk
            if b"\n" in chunk:
                *lines, pending = pending.split(b"\n")
                for line in filter(None, lines):
                    calls.put(line)

    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)


def ignore_stop_signals():
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def stop(*_):
    ignore_stop_signals()
    sys.exit()


def main(timeout_s):
    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    signal.setitimer(signal.ITIMER_REAL, timeout_s)

    agent = Agent(timeout_s)
    calls = queue.SimpleQueue()
    threading.Thread(target=read_calls, args=(calls, timeout_s), daemon=True).start()
    print("\nagent ready", flush=True)

    try:
        while True:
            method, *arguments = json.loads(calls.get())
            try:
                reply = {"result": getattr(agent, method)(*arguments)}
            except Failure as error:
                reply = {"error": str(error)}
            except OSError as error:
                reply = {"error": f"the step {method} failed: {error}"}
            print(json.dumps(reply), flush=True)
    finally:
        ignore_stop_signals()
        agent.clean_up()


if __name__ == "__main__":
    main(float(sys.argv[1]))
