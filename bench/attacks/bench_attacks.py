# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Attacks the leader and a forwarding follower of three bank members. Connections without a token go to every port, and
floods of input go to the HTTPS port, first without a token and then with one. The members have the default election_ms,
mutual TLS, and the settings that SECURITY.md asks for. Meanwhile, a service sends 1,000 requests per second to the same
member, new clients connect, and probes check its health. All share one address and this host's CPUs, so the attacker has
a lower priority. Each case runs once."""

import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from goals import Run
from hostile import Flood
from node import Process
from servers import fatal
from strangers import GuardedCluster, Strangers, ports
from tokens import Issuer

requests_per_second = 1000
strangers_per_port = 5000
roles = "leader", "follower"
columns = (
    "Attack",
    "Member",
    "Port",
    "Token",
    "Longest poll (ms)",
    "Polls over 10 ms",
    "Elections",
    "Requests/s",
    "p99 (ms)",
    "Failed new clients",
    "Failed probes",
    "Attack (MB)",
    "Connections",
)
rows = []


class Target:
    """A cluster and its well-behaved client."""

    def __init__(self, bank, work):
        self.issuer = Issuer(work)
        settings = {
            "http.origins": "https://shop.example",
            "clients.rate_limit": 50,
            "clients.rate_limit_exempt": "1",
            "limits.max_frame_bytes": 4096,
        }
        self.cluster = GuardedCluster(bank, work, settings | self.issuer.settings)
        self._client_environment = {"LOCKSTEP_TOKEN": self.cluster.token, "LOCKSTEP_TLS_CA": f"{work}/node.pem"}

    def start_client(self, i, seconds):
        load = f"--connections 1 --depth 1024 --rate {requests_per_second} --count {requests_per_second * seconds}"
        command = self.cluster.program, "bench", "--connect", self.cluster.address(i), "--tls", "--json", *load.split()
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


def measure(run, target, role, port="", kind="none", token=""):
    cluster = target.cluster
    i = cluster.host_of(role)
    with target.start_client(i, 3) as client:  # The metric of the longest poll forgets the previous case meanwhile.
        client.process.wait()

    flood = None
    if kind in Strangers.kinds:
        flood = cluster.strangers(i, port, kind, strangers_per_port)
    elif kind in Flood.kinds:
        flood = Flood(cluster.nodes[i].port(port), kind, token)

    term, long_polls, longest_s = target.term(), sum(target.metric("lockstep_long_polls_total")), 0
    rounds, failed_clients, failed_probes = 0, 0, []
    with ThreadPoolExecutor() as pool, target.start_client(i, run.options.seconds) as client:
        finished = pool.submit(attack, flood, client) if flood else pool.submit(client.process.wait)
        while not finished.done():
            time.sleep(0.7)
            rounds += 1
            with cluster.connect(i) as newcomer:
                failed_clients += not newcomer.deposit()
            failed_probes += cluster.failed_probes(i, seconds=1)  # The default timeout of a kubelet.
            longest_s = max(longest_s, *target.metric("lockstep_longest_poll_cpu_seconds"))
        finished.result()

    name = kind.replace("_", " ")
    for failure in failed_probes:
        print(f"    {failure}", file=sys.stderr)
    if not client.output():
        fatal(f"the client failed during the attack '{name}':\n{client.log_text()}")
    figures = json.loads(client.output())
    if client.process.returncode != 0:
        print(f"    the client did not get all replies: {client.log_text()}", file=sys.stderr)
    rows.append(
        (
            name,
            role,
            port,
            "yes" if token else "no",
            round(longest_s * 1e3, 1),
            round(sum(target.metric("lockstep_long_polls_total")) - long_polls),
            target.term() - term,
            round(figures["rate"]) if client.process.returncode == 0 else "failed",
            round(figures["latency_ns"]["p99"] / 1e6, 1),
            f"{failed_clients} of {rounds}",
            f"{len(failed_probes)} of {6 * rounds}",
            *((round(flood.sent_bytes / 1e6, 1), flood.opened) if flood else (0, 0)),
        )
    )
    case = f"{name}, {role}, {port or 'no'} port{', token' if token else ''}"
    run.compare(f"longest poll, {case}", " µs", longest_s * 1e6, "limit", 10_000, at_most=1)


def workload_of(kind):
    def workload(run, work):
        target = Target(run.example("bank"), work)
        with target.cluster:
            target.cluster.leader()
            if not rows:
                for role in roles:
                    measure(run, target, role)

            tokens = "", target.issuer.token("mallory", expires_in=86400)
            cases = [(port, "") for port in ports] if kind in Strangers.kinds else [("http", each) for each in tokens]
            for role in roles:
                for port, token in cases:
                    measure(run, target, role, port, kind, token)

    attacker = Strangers if kind in Strangers.kinds else Flood
    workload.__name__, workload.__doc__ = kind, getattr(attacker, kind).__doc__
    return workload


def add_options(parser):
    parser.add_argument("--seconds", type=int, default=20, help="duration of each attack (default: 20)")


if __name__ == "__main__":
    benchmark = Run("attacks", __doc__, map(workload_of, Strangers.kinds + Flood.kinds), add_options)
    benchmark.execute()
    benchmark.report.table("clients", columns, rows)
