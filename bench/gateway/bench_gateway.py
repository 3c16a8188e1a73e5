# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Measures what HTTP, TLS and stalled subscribers cost a bank node with default settings. Takes about two minutes."""

import contextlib
import functools
import re
import resource
import socket
from pathlib import Path

from goals import Run
from node import Node, wait_until
from servers import CONNECTIONS, fatal, native_load, run_load

REQUESTS = 1_500_000
SUBSCRIBERS = 1000


def http(run, work):
    """HTTP and JSON under wrk, compared with the native protocol; neither is pipelined"""
    bank = run.example("bank")
    with Node(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        def native():
            return native_load(bank, node.addresses["listen"], 200_000, "--connections", CONNECTIONS, "--depth", 1).rate

        def wrk():
            report = run_load(["wrk", "-t1", f"-c{CONNECTIONS}", "-d3s", "-s", str(Path(__file__).with_name("bank.lua")),
                               f"http://127.0.0.1:{node.port('http')}"])
            if "Non-2xx" in report or "Socket errors" in report:
                fatal(f"some HTTP requests failed:\n{report}")
            return float(re.search(r"Requests/sec:\s*([\d.]+)", report)[1])

        ours, reference = run.alternate([wrk, native], key=float)
    run.compare("HTTP, 50 connections", "/s", ours, "Native", reference, at_least=0.5)


def tls(run, work):
    """The native protocol with and without TLS, 1,024 requests in flight"""
    bank, certificate, key = run.example("bank"), f"{work}/node.crt", f"{work}/node.key"
    run_load(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=bench",
              "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate])
    with Node(bank, f"{work}/tls", "--tls-cert", certificate, "--tls-key", key) as secure, Node(bank, f"{work}/plain") as plain:
        ours, reference = run.alternate([
            functools.partial(native_load, bank, secure.addresses["listen"], REQUESTS, "--tls-ca", certificate),
            functools.partial(native_load, bank, plain.addresses["listen"], REQUESTS)])
    run.compare("TLS, pipelined", "/s", ours.rate, "Plaintext", reference.rate, at_least=0.8)


def stalled_subscriber(port, branch):
    connection = socket.create_connection(("127.0.0.1", port), timeout=30)
    connection.sendall(b"GET /v1/Branch/%d/streams/postings HTTP/1.1\r\nHost: 127.0.0.1:%d\r\n\r\n" % (branch, port))
    if not (response := connection.recv(4096)).startswith(b"HTTP/1.1 200"):
        fatal(f"the node rejected a subscription: {response}")
    return connection


def resident_mib(node):
    return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


def subscribers(run, work):
    """Writers with 1,000 subscribers that do not read, and with none"""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    bank = run.example("bank")
    with Node(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        write = functools.partial(native_load, bank, node.addresses["listen"])
        memory_mib = {}

        def sample(count):
            # Each sample has its own subscribers, because the node closes a connection that stalls for 30 s.
            with contextlib.ExitStack() as stack:
                for index in range(count):
                    stack.enter_context(stalled_subscriber(node.port("http"), index % 16))
                sent = None  # A subscriber stalls only once its socket buffers are full.
                while sent != (sent := node.metrics()["lockstep_stream_events_sent_total"]):
                    write(100_000)
                wait_until("the earlier subscriptions end", lambda: node.metrics()["lockstep_subscriptions"] <= count)
                result = write(REQUESTS)
                if node.metrics()["lockstep_subscriptions"] != count:
                    fatal("the node closed some subscriptions during the measurement")
                memory_mib.setdefault(count, resident_mib(node))
                return result

        reference, ours = run.alternate([functools.partial(sample, 0), functools.partial(sample, SUBSCRIBERS)])
    run.compare("Writers with 1,000 stalled subscribers", "/s", ours.rate, "No subscribers", reference.rate, at_least=0.95)
    print(f"node memory: {memory_mib[0]:.0f} MiB without subscribers, {memory_mib[SUBSCRIBERS]:.0f} MiB with them")


Run("gateway", __doc__, [http, tls, subscribers]).execute()
