# SPDX-License-Identifier: Apache-2.0
"""Runs the C++, Python and TypeScript clients together through leaders that die or hang, with TLS and a token.

Each client gets the address of one member. It deposits 1 repeatedly into its own account, and prints every event of the
branch. It stays at most 8 deposits ahead of the lowest balance that it has seen, so that no subscriber falls far enough
behind to miss events.
A deposit into account 0 stops the clients. Each client checks that its replies are the balances 1, 2, 3 and so on."""

import os
import sys

from client_packages import TypeScriptPackage, python_env
from node import Process, run
from programs import bank, bank_client, root
from support import run_json


def start_cluster(work, new_cluster, authority):
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ed25519",
        "-nodes",
        "-subj",
        "/CN=node",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        f"{work}/node.key",
        "-out",
        authority,
    )
    os.environ["LOCKSTEP_TOKEN"] = run(bank, "credentials", "add", f"{work}/credentials", "--principal", "7").strip()
    settings = {
        "cluster.election_ms": 300,
        "clients.credentials": f"{work}/credentials",
        "clients.certificate": authority,
        "clients.certificate_key": f"{work}/node.key",
    }
    cluster = new_cluster(bank, settings, start=False)
    for i in range(3):
        cluster.overrides[i] = {"http.listen": cluster.network.address(i, 8080)}
    cluster.start(0, 1, 2)
    cluster.wait_converged()
    return cluster


def start_clients(cluster, authority, script):
    urls = [f"https://{cluster.network.address(i, 8080)}" for i in range(3)]
    commands = [
        (bank_client, "scenario", str(cluster.port(0)), "16"),
        (sys.executable, f"{root}/tests/end_to_end/bank_clients/scenario_client.py", urls[1], "32"),
        ("node", script, urls[2], "48"),
    ]
    env = python_env | {"NODE_EXTRA_CA_CERTS": authority}
    return [Process(*command, authority, env=env) for command in commands]


def wait_for_progress(cluster, clients):
    def events():
        for client in clients:
            client.check_running()
        return [client.output().count("\n") for client in clients]

    goal = max(events()) + 100
    cluster.wait("every client makes progress", lambda: min(events()) >= goal)


def ask(cluster, authority, command, message, fields):
    return run_json(
        bank, command, "bank.Branch/0", message, fields, "--connect", cluster.address(0), "--tls-ca", authority
    )["body"]


def test_clients_survive_failovers(work, new_cluster, rounds):
    authority = f"{work}/node.pem"
    script = TypeScriptPackage(work).compile("scenario", bank)
    cluster = start_cluster(work, new_cluster, authority)
    clients = start_clients(cluster, authority, script)
    for _ in range(rounds):
        wait_for_progress(cluster, clients)
        leader = cluster.leader()
        cluster.kill(leader)
        wait_for_progress(cluster, clients)
        cluster.start(leader)
    cluster.pause(leader := cluster.leader())
    wait_for_progress(cluster, clients)
    cluster.resume(leader)
    ask(cluster, authority, "send", "bank.Deposit", '{"account": 0, "amount": 1}')

    outputs = {client.finish() for client in clients}
    assert len(outputs) == 1, "the clients saw different events"
    events = [line.split() for line in outputs.pop().splitlines()]
    deposits = len(events) // 3
    for account in ("16", "32", "48"):
        assert [int(balance) for _, owner, balance in events if owner == account] == list(range(1, deposits + 1))
        assert ask(cluster, authority, "query", "bank.GetBalance", f'{{"account": {account}}}')["amount"] == deposits
    print(f"each client made {deposits} deposits and saw {len(events)} events")
