#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the C++, Python and TypeScript clients together through 20 leader kills, with TLS and a token.

usage: client_scenario_test.py BANK SCENARIO_CLIENT

Each client gets the address of one member. It deposits 1 repeatedly into its own account, and prints every event of the
branch. It stays at most 8 deposits ahead of the lowest balance that it has seen, so that no subscriber falls far enough
behind to miss events.
A deposit into account 0 stops the clients. Each client checks that its replies are the balances 1, 2, 3 and so on."""

import contextlib
import os
import sys
import tempfile

from client_packages import TypeScriptPackage, python_env, root
from cluster import Cluster
from node import Process, run
from support import node_settings, run_json

bank, cpp_client = sys.argv[1:]


def start_cluster():
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=node", "-addext",
        "subjectAltName=IP:127.0.0.1", "-keyout", f"{work}/node.key", "-out", authority)
    os.environ["LOCKSTEP_TOKEN"] = run(bank, "credentials", "add", f"{work}/credentials", "--principal", "7").strip()
    settings = node_settings | {"cluster.election_ms": 300, "clients.credentials": f"{work}/credentials",
                                "clients.certificate": authority, "clients.certificate_key": f"{work}/node.key"}
    cluster = stack.enter_context(Cluster(bank, work, settings, start=False))
    for i in range(3):
        cluster.overrides[i] = {"http.listen": cluster.network.address(i, 8080)}
    cluster.start(0, 1, 2)
    cluster.wait_converged()
    return cluster


def start_clients():
    urls = [f"https://{cluster.network.address(i, 8080)}" for i in range(3)]
    commands = [(cpp_client, "scenario", str(cluster.port(0)), "16"),
                (sys.executable, f"{root}/tests/end_to_end/bank_clients/scenario_client.py", urls[1], "32"),
                ("node", script, urls[2], "48")]
    env = python_env | {"NODE_EXTRA_CA_CERTS": authority}
    return [stack.enter_context(Process(*command, authority, env=env)) for command in commands]


def wait_for_progress():
    def events():
        for client in clients:
            client.check_running()
        return [client.output().count("\n") for client in clients]

    goal = max(events()) + 100
    cluster.wait("every client makes progress", lambda: min(events()) >= goal)


def ask(command, message, fields):
    return run_json(bank, command, "bank.Branch/0", message, fields, "--connect", cluster.address(0), "--tls-ca",
                    authority, "--timeout-ms", "100000")["body"]


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    authority = f"{work}/node.pem"
    script = TypeScriptPackage(work).compile("scenario", bank)
    cluster = start_cluster()
    clients = start_clients()
    for _ in range(20):
        wait_for_progress()
        leader = cluster.leader()
        cluster.kill(leader)
        wait_for_progress()
        cluster.start(leader)
    ask("send", "bank.Deposit", '{"account": 0, "amount": 1}')

    outputs = {client.finish() for client in clients}
    assert len(outputs) == 1, "the clients saw different events"
    events = [line.split() for line in outputs.pop().splitlines()]
    deposits = len(events) // 3
    for account in ("16", "32", "48"):
        assert [int(balance) for _, owner, balance in events if owner == account] == list(range(1, deposits + 1))
        assert ask("query", "bank.GetBalance", f'{{"account": {account}}}')["amount"] == deposits
    print(f"each client made {deposits} deposits and saw {len(events)} events")
