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
from node import Node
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
    """Writers on a node with 1,000 subscribers that do not read, and on a node with none"""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    bank = run.example("bank")
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(Node(bank, f"{work}/{name}", "--http", "127.0.0.1:0")) for name in ("with", "without")]
        for index in range(SUBSCRIBERS):
            stack.enter_context(stalled_subscriber(nodes[0].port("http"), index % 16))
        cases = [functools.partial(native_load, bank, node.addresses["listen"], REQUESTS) for node in nodes]
        for case in cases * 2:
            case()  # A subscriber stalls only once its socket buffers are full.
        before_mib = resident_mib(nodes[0])
        ours, reference = run.alternate(cases)
        if (remaining := nodes[0].metrics()["lockstep_subscriptions"]) != SUBSCRIBERS:
            fatal(f"only {remaining:.0f} of {SUBSCRIBERS} subscriptions lasted until the end; use fewer --rounds")
        run.compare("Writers with 1,000 stalled subscribers", "/s", ours.rate, "No subscribers", reference.rate, at_least=0.95)
        run.compare("Node memory after those writes", " MiB", resident_mib(nodes[0]), "Before", before_mib, at_most=1.1)


Run("gateway", __doc__, [http, tls, subscribers]).execute()
