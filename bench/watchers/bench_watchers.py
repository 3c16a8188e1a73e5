# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Connects many WebSockets to one bank node with durability fsync. Each watches the total of the same branch, in JSON. The
node, the watchers and the writer share this host's CPUs."""

import json
import resource
import socket
import statistics
import struct
import time

import node
import raw_session as raw
from goals import Run
from servers import fatal, native_load

node.timeout_s = 600
SO_TIMESTAMPNS = 35


def connect_watcher(port, interval_ms):
    """A WebSocket library would take more time than the node. One message with a mask of zeros needs none."""
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
    connection.sendall(raw.upgrade_request("websocket"))
    if not (response := connection.recv(4096)).startswith(b"HTTP/1.1 101"):
        fatal(f"the node did not open a WebSocket: {response.decode()}")
    message = raw.hello_frame("") + raw.watch_frame("/v1/Branch/0/GetTotal", 1, interval_ms)
    connection.sendall(raw.websocket_frame(raw.binary, message))
    return connection


def await_total(connection, total):
    """Returns the time from the journal's timestamp of a total until the kernel received it, in milliseconds. A heartbeat
    that arrives before the result is read would replace the second time, so the result is then None."""
    result = b'"amount":"%d"' % total
    data = b""
    while result not in data:
        more, control, _, _ = connection.recvmsg(1 << 16, 64)
        if not more:
            fatal("the node closed a watcher's connection")
        data += more
    if not data.endswith(b"}}"):
        return None
    seconds, nanoseconds = struct.unpack("qq", control[0][2])
    (stamp_ns,) = struct.unpack_from("<q", data, data.rindex(b'{"type"') - 16)
    return (seconds * 10**9 + nanoseconds - stamp_ns) / 1e6


def resident_bytes(server):
    with open(f"/proc/{server.process.pid}/statm") as file:
        return int(file.read().split()[1]) * resource.getpagesize()


def watchers(run, work):
    """The node's memory for each watcher, the delay of a result, and a writer's latency with and without watchers."""
    bank, count = run.example("bank"), run.options.watchers
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files < count + 1000:
        fatal(f"{count} watchers need `ulimit -Hn` of at least {count + 1000}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    environment = {"LOCKSTEP_LIMITS_MAX_CONNECTIONS": str(count + 100)}
    with node.Node(bank, f"{work}/data", "--http", "127.0.0.1:0", env=environment) as server:
        address = server.addresses["listen"]

        def ask(command, message, fields="{}"):
            return json.loads(node.run(bank, command, "bank.Branch/0", message, fields, "--connect", address, "--json"))

        def total():
            return ask("query", "bank.GetTotal")["body"]["amount"]

        def writer():
            return native_load(bank, address, 5000, "--connections", 1, "--depth", 4096, "--rate", 1000)

        def delay():
            # Idle watchers get a heartbeat each second. Two results in a row keep those away from the second.
            for _ in range(2):
                time.sleep(0.15)
                expected = total() + 1
                ask("send", "bank.Deposit", '{"account": 0, "amount": 1}')
                delays = [await_total(connection, expected) for connection in connections]
            return max((each for each in delays if each is not None), default=None)

        alone, watched, delays, memory = [], [], [], None
        writer()
        for _ in range(run.options.rounds):
            alone.append(writer())
            before = resident_bytes(server)
            connections = [connect_watcher(server.port("http"), 100) for _ in range(count)]
            expected = total()
            for connection in connections:
                await_total(connection, expected)
            delays.append(delay())
            watched.append(writer())
            memory = memory or (resident_bytes(server) - before) / count  # Later rounds reuse the memory.
            for connection in connections:
                connection.close()
            server.wait("the watchers are gone", lambda: server.metrics()["lockstep_subscriptions"] == 0)

    def median(samples, field):
        return round(statistics.median(getattr(sample, field) for sample in samples))

    rows = [
        ("Delay from a request's timestamp to the last watcher (ms)", round(statistics.median(filter(None, delays)))),
        ("Writer's p50 without watchers (µs)", median(alone, "p50")),
        ("Writer's p50 with watchers (µs)", median(watched, "p50")),
        ("Writer's p99 without watchers (µs)", median(alone, "p99")),
        ("Writer's p99 with watchers (µs)", median(watched, "p99")),
    ]
    run.report.table("latency", (f"{count:,} watchers", "Median"), rows)
    run.compare("memory of a watcher", " bytes", memory, "limit", 64 << 10, at_most=1)


def add_options(parser):
    parser.add_argument("--watchers", type=int, default=10_000, help="number of connections (default: 10000)")


if __name__ == "__main__":
    Run("watchers", __doc__, [watchers], add_options).execute()
