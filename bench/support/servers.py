# SPDX-License-Identifier: Apache-2.0
"""Runs the compared servers as child processes on loopback, each with its own data directory.

`measure(test, pipeline, requests)` returns a Sample. `check()` exits if acknowledged writes are missing.
"""

import collections
import json
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time

from node import Node, Redis, free_ports

CONNECTIONS = 50
VALUE_BYTES = 64
LOAD_TIMEOUT_S = 120

# Latencies are in microseconds. `distribution` is a list of (microseconds, quantile, cumulative count).
Sample = collections.namedtuple("Sample", "requests rate p50 p99 max distribution")


def fatal(message):
    raise SystemExit(f"bench: {message}")


def exit_on_signals():
    """Turns SIGINT, SIGTERM and SIGHUP into SystemExit, so that the servers are stopped and their data is removed."""
    signals = signal.SIGINT, signal.SIGTERM, signal.SIGHUP

    def handle(number, _frame):
        for each in signals:
            signal.signal(each, signal.SIG_IGN)
        sys.exit(128 + number)

    for each in signals:
        signal.signal(each, handle)


def await_port(process, port, what):
    for _ in range(400):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        if process.poll() is not None:
            break
        time.sleep(0.05)
    fatal(f"{what} did not start on port {port} (exit status {process.poll()})")


def start(command, port):
    """Starts a server with its output discarded, and waits until it listens."""
    try:
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    except FileNotFoundError:
        fatal(f"{command[0]} is not installed; ./dev bench installs it")
    try:
        await_port(process, port, command[0])
    except BaseException:
        kill(process)
        raise
    return process


def kill(process):
    process.kill()
    process.wait()


class Server:
    """The base class. A server is suspended with SIGSTOP while another is measured."""

    process = None

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def kill(self):
        kill(self.process)

    def measure(self, test, pipeline, requests):
        self.resume()
        return self.load(test, pipeline, requests)


def run_load(command):
    try:
        done = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, timeout=LOAD_TIMEOUT_S
        )
    except subprocess.TimeoutExpired:
        fatal(f"{' '.join(command)} timed out after {LOAD_TIMEOUT_S} s")
    if done.returncode != 0:
        fatal(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def load_sample(figures, hgrm, hgrm_units_per_us=1):
    """Converts the JSON report and the text of the histogram file of lockstep's load generator."""
    rows = [line.split() for line in hgrm.splitlines() if line.strip() and line[0] != "#"][1:]
    curve = [(float(row[0]) / hgrm_units_per_us, float(row[1]), int(row[2])) for row in rows]
    latencies = (figures["latency_ns"][name] / 1000 for name in ("p50", "p99", "max"))
    return Sample(figures["requests"], figures["rate"], *latencies, curve)


def native_load(program, address, requests, *arguments):
    """Runs `program bench`, which fails unless every request gets a reply."""
    with tempfile.NamedTemporaryFile("r") as hgrm:
        # A baseline of version 0.5 knows only the old name of --count.
        command = [program, "bench", "--connect", address, "--requests", str(requests)]
        report = run_load([*command, "--json", "--hgrm", hgrm.name, *map(str, arguments)])
        return load_sample(json.loads(report), hgrm.read(), hgrm_units_per_us=1000)


class RespServer(Server):
    """A server measured with redis-benchmark, which chooses uniformly among `keys` keys."""

    keys = 100_000

    def __init__(self, process, port):
        self.process, self.port = process, port

    def load(self, test, pipeline, requests):
        traffic = "-t", test, "-n", str(requests), "-P", str(pipeline), "-c", str(CONNECTIONS)
        data_set = "-r", str(self.keys), "-d", str(VALUE_BYTES)
        text = run_load(["redis-benchmark", "-p", str(self.port), *traffic, *data_set]).replace("\r", "\n")
        rate = re.search(r"throughput summary: ([\d.]+) requests per second", text)
        lines = re.findall(r"^([\d.]+)% <= ([\d.]+) milliseconds \(cumulative count (\d+)\)", text, re.M)
        summary = re.search(r"avg +min +p50 +p95 +p99 +max\n(.+)", text)
        if not rate or not lines or not summary:
            fatal(f"redis-benchmark against port {self.port} printed no results:\n{text}")
        # The report lists the distribution twice: by percentile and by latency.
        curve = sorted((float(ms) * 1000, float(percent) / 100, int(count)) for percent, ms, count in lines)
        if curve[-1][2] != requests:
            fatal(f"port {self.port} replied to {curve[-1][2]} of {requests} requests")
        _, _, p50, _, p99, slowest = (float(ms) * 1000 for ms in summary[1].split())
        return Sample(requests, float(rate[1]), p50, p99, slowest, curve)

    def fill(self, keys):
        """Creates every key that redis-benchmark can choose."""
        self.resume()
        self.keys = keys
        command = Redis.encode("SET", "key:" + "0" * 12, "x" * VALUE_BYTES).replace(b"0" * 12, b"%012d")
        with subprocess.Popen(
            ["redis-cli", "-p", str(self.port), "--pipe"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as pipe:
            pipe.stdin.writelines(command % key for key in range(keys))
            summary = pipe.communicate()[0].decode()
        if f"errors: 0, replies: {keys}" not in summary:
            fatal(f"port {self.port} did not store {keys} keys: {summary}")

    def check(self):
        """Samples 100 keys. At least half must exist, all with a value of the right size."""
        self.resume()
        connection = Redis(self.port)
        values = [connection.ask("GET", f"key:{key:012}") for key in range(0, 100_000, 1000)]
        connection.socket.close()
        if values.count(None) > 50 or any(len(value) != VALUE_BYTES for value in values if value is not None):
            fatal(f"port {self.port} has missing or incorrect values: {values[:10]}...")


class RedisServer(RespServer):
    def __init__(self, work, *arguments):
        port = free_ports(1)[0]
        address = "--port", str(port), "--bind", "127.0.0.1"
        process = start(["redis-server", *address, "--save", "", "--dir", work, "--daemonize", "no", *arguments], port)
        super().__init__(process, port)


class LockstepServer(RespServer):
    def __init__(self, kv, work, durability):
        self.node = Node(kv, work, "--resp", "127.0.0.1:0", "--durability", durability)
        super().__init__(self.node.process, self.node.port("resp"))
