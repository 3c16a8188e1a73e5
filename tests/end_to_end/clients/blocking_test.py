# SPDX-License-Identifier: Apache-2.0
"""An operator blocks a user on all members and protocols, and the block lasts until the operator ends it."""

import json
import os
from pathlib import Path

import lockstep
import pytest

from node import Node, Redis, run, timeout_s
from programs import bank, kv, ledgers
from support import fails, journal_records, run_json, serve, with_resp
from token_connections import Native, connect_http, get, unauthenticated
from tokens import Issuer, require_signed_tokens


@pytest.fixture
def issuer(work):
    require_signed_tokens(bank)
    return Issuer("issuer")


def change(verb, principal, *admins):
    return run_json(bank, "credentials", verb, str(principal), "--admin", *admins)


def blocked(*admins):
    return [int(each) for each in run_json(bank, "credentials", "blocked", "--admin", *admins)["principals"]]


def is_blocked(node, token):
    connection = Native(node.port("listen"), token)
    return connection.error == unauthenticated and "blocked" in connection.text


def test_a_block_reaches_all_members_and_survives_a_failover(issuer, new_cluster):
    alice, bob = issuer.token("alice"), issuer.token("bob")
    with new_cluster(bank, issuer.settings | {"http.listen": "127.0.0.1:0"}) as cluster:
        cluster.wait_healthy()
        admins, away = cluster.admins(), (cluster.leader() + 1) % 3
        principal = int(run(bank, "credentials", "principal", "--subject", "alice", "--admin", *admins))

        assert change("unblock", 7, admins[away])["pending"] == []  # A follower's address leads to the leader.
        cluster.kill(away)
        nodes = [cluster.nodes[i] for i in cluster.running()]
        own, others = [connect_http(node) for node in nodes], [connect_http(node) for node in nodes]
        for connections, token in ((own, alice), (others, bob)):
            assert all("error" not in json.load(get(each, token)) for each in connections)

        assert change("block", principal, *admins)["pending"] == [admins[away]]
        assert all(is_blocked(node, issuer.token("alice")) for node in nodes)
        assert all(each.sock.recv(1) == b"" for each in own)
        assert all(get(each, bob).status == 200 for each in others)

        cluster.start(away)
        cluster.kill_and_restart_leader()
        cluster.wait_healthy()
        cluster.wait_converged()
        for i in range(3):
            assert is_blocked(cluster.nodes[i], alice) and blocked(cluster.admin(i)) == [principal]
            assert cluster.nodes[i].metrics()["lockstep_principals_blocked"] == 1
        assert change("unblock", principal, *cluster.admins())["pending"] == []
        assert all(get(connect_http(cluster.nodes[i]), alice).status == 200 for i in range(3))
        change("block", 7, *cluster.admins())
        cluster.stop_and_verify()
        cluster.start(0)
        command = (bank, "credentials", "block", "7", "--timeout-ms", "200", "--admin", cluster.admin(0))
        fails(5, ["cannot confirm that principal 7 is blocked"], *command)


def test_a_block_ends_live_queries_and_streams(issuer):
    alice = issuer.token("alice")
    flags = (*issuer.flags, "--http", "127.0.0.1:0", "--perimeters", "2", "--threads", "dedicated")
    with serve(bank, "data", *flags) as node:
        session = Native(node.port("listen"), alice)
        stream = get(connect_http(node), alice, "/v1/bank.Branch/3/streams/postings")
        assert stream.status == 200
        with lockstep.Client("http://" + node.addresses["http"], token=lambda: alice, timeout=timeout_s) as client:
            client.request("bank.Branch", 3, "bank.Deposit", {"account": 19, "amount": 5})
            results = iter(client.watch("bank.Branch", 3, "bank.GetTotal", {}))
            next(results)
            change("block", session.principal, node.addresses["admin"])
            with pytest.raises(lockstep.RequestFailed, match="blocked"):
                next(results)
        assert session.wait_closed() == unauthenticated and "blocked" in session.text
        stream.fp.read()  # Returns when the node closes the connection.
        response = get(connect_http(node), alice)
        assert response.status == 401 and "blocked" in json.load(response)["error"]["message"]
        change("unblock", session.principal, node.addresses["admin"])
        assert Native(node.port("listen"), alice, session.session).session == session.session
        node.stop()
    records = journal_records(bank, "data", "--type", "block")
    assert {record["type"] for record in records} == {"block", "unblock"}
    assert str(session.principal) in run(bank, "journal", "dump", "data", "--type", "unblock")


def test_a_block_survives_a_restart_and_a_restore(issuer):
    alice = issuer.token("alice")
    with serve(kv, "data", *issuer.flags, "--executors", "1") as node:
        admin, principal = node.addresses["admin"], Native(node.port("listen"), alice).principal
        fails(2, ["at least 1"], kv, "credentials", "block", "0", "--admin", admin)
        change("block", principal, admin)
        run(kv, "cluster", "snapshot", admin)
        node.kill()
    run(kv, "restore", str(max(Path("data").glob("*.snp"))), "--data", "restored")
    for data in ("data", "restored"):
        with serve(kv, data, *issuer.flags) as node:
            assert is_blocked(node, alice)
            assert run(kv, "credentials", "blocked", "--admin", node.addresses["admin"]) == f"{principal}\n"


def test_a_block_survives_an_upgrade_and_closes_an_inherited_connection(issuer):
    with Node(ledgers[0], "data", "--releases", os.path.dirname(ledgers[0]), *issuer.flags, *with_resp) as node:
        admin, alice, bob = node.addresses["admin"], issuer.token("alice"), issuer.token("bob")
        inherited = Redis(node.port("resp"))
        assert inherited.ask("AUTH", bob) == "OK"
        change("block", Native(node.port("listen"), alice).principal, admin)
        run(ledgers[0], "upgrade", "2", "--max-pause", "100", "--admin", admin)
        assert "WRONGPASS an operator has blocked" in str(Redis(node.port("resp")).ask("AUTH", alice))
        assert inherited.ask("PING") == "PONG"
        change("block", Native(node.port("listen"), bob).principal, admin)
        assert inherited.file.read() == b""
