# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Attacks the leader of three bank members through its HTTPS port, first without a token and then with one. The members
have the default election_ms, and the settings that SECURITY.md asks for. Meanwhile, a service sends 1,000 requests per
second over TLS. All share this host's CPUs, so the attacker has a lower priority. Each case runs once."""

import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster
from goals import Run
from hostile import Flood
from node import Process
from servers import fatal
from support import for_loopback, run_json, write_certificate
from tokens import Issuer

requests_per_second = 1000
columns = (
    "Attack",
    "Token",
    "Longest poll (ms)",
    "Polls over 10 ms",
    "Elections",
    "Requests/s",
    "p99 (ms)",
    "Attack (MB)",
    "Reconnects",
)
rows = []


class Target:
    """A cluster and its well-behaved client."""

    def __init__(self, bank, work):
        self.issuer = Issuer(work)
        write_certificate(f"{work}/node", "node", *for_loopback)
        token = run_json(bank, "credentials", "add", f"{work}/credentials", "--principal", "1")["token"]
        self._client_environment = {"LOCKSTEP_TOKEN": token, "LOCKSTEP_TLS_CA": f"{work}/node.pem"}
        settings = {
            "http.listen": "127.0.0.1:0",
            "http.origins": "https://shop.example",
            "clients.credentials": f"{work}/credentials",
            "clients.certificate": f"{work}/node.pem",
            "clients.certificate_key": f"{work}/node.key",
            "clients.rate_limit": 50,
            "clients.rate_limit_exempt": "1",
            "limits.max_frame_bytes": 4096,
        }
        self.cluster = Cluster(bank, work, settings | self.issuer.settings)

    def start_client(self, seconds):
        members = ",".join(map(self.cluster.address, range(3)))
        load = f"--connections 1 --depth 1024 --rate {requests_per_second} --count {requests_per_second * seconds}"
        command = self.cluster.program, "bench", "--connect", members, "--tls", "--json", *load.split()
        return Process(*command, env=self._client_environment)

    def term(self):
        return max(int(self.cluster.status(i)["term"]) for i in range(3))

    def metric(self, name):
        return [node.metrics()[name] for node in self.cluster.nodes]


def attack(flood, client):
    os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), 5)
    with flood:
        while client.running():
            flood.step()


def measure(run, target, kind=None, token=""):
    with target.start_client(3) as client:  # The metric of the longest poll forgets the previous case meanwhile.
        client.process.wait()
    flood = kind and Flood(target.cluster.nodes[target.cluster.leader()].port("http"), kind, token)
    term, long_polls, longest_s = target.term(), sum(target.metric("lockstep_long_polls_total")), 0
    with ThreadPoolExecutor() as pool, target.start_client(run.options.seconds) as client:
        finished = pool.submit(attack, flood, client) if flood else pool.submit(client.process.wait)
        while not finished.done():
            time.sleep(0.7)
            longest_s = max(longest_s, *target.metric("lockstep_longest_poll_cpu_seconds"))
        finished.result()
    name = (kind or "none").replace("_", " ")
    if not client.output():
        fatal(f"the client failed during the attack '{name}':\n{client.log_text()}")
    figures = json.loads(client.output())
    if client.process.returncode != 0:
        print(f"    the client did not get all replies: {client.log_text()}", file=sys.stderr)
    rows.append(
        (
            name,
            "yes" if token else "no",
            round(longest_s * 1e3, 1),
            round(sum(target.metric("lockstep_long_polls_total")) - long_polls),
            target.term() - term,
            round(figures["rate"]) if client.process.returncode == 0 else "failed",
            round(figures["latency_ns"]["p99"] / 1e6, 1),
            *((round(flood.sent_bytes / 1e6, 1), flood.ended_connections) if flood else (0, 0)),
        )
    )
    run.compare(f"longest poll, {name}{', token' if token else ''}", " µs", longest_s * 1e6, "limit", 10_000, at_most=1)


def workload_of(kind):
    def workload(run, work):
        target = Target(run.example("bank"), work)
        with target.cluster:
            target.cluster.leader()
            if not rows:
                measure(run, target)
            for token in "", target.issuer.token("mallory", expires_in=86400):
                measure(run, target, kind, token)

    workload.__name__, workload.__doc__ = kind, getattr(Flood, kind).__doc__
    return workload


def add_options(parser):
    parser.add_argument("--seconds", type=int, default=60, help="duration of each attack (default: 60)")


if __name__ == "__main__":
    benchmark = Run("attacks", __doc__, map(workload_of, Flood.kinds), add_options)
    benchmark.execute()
    benchmark.report.table("clients", columns, rows)
