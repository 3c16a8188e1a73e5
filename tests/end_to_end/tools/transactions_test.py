# SPDX-License-Identifier: Apache-2.0
"""Uses each tool on a program with transactions (market/market.cpp), and ends sessions in a cluster."""

import json
from signal import SIGCONT, SIGFPE, SIGKILL, SIGSTOP

import pytest

from backups import back_up
from cards_cluster import start, wait_bundle
from cluster import write_config
from gdb_test import check as check_gdb
from node import Node, Process, capture, run, wait_until
from programs import bank, lockstep, market, root, wallets
from support import fails, journal_records, node_settings, run_json, serve

source = (root / "tests/programs/market/market.cpp").read_text()


def line(label):
    return source[: source.index(f"// line: {label}")].count("\n") + 1


def pay(address, payer, payee, cents, fault="", status=0):
    done = capture(
        market,
        "send",
        f"market.Player/{payer}",
        "market.Pay",
        json.dumps({"to": payee, "cents": cents, "fault": fault}),
        "--connect",
        address,
        status=status,
    )
    return done.stdout + done.stderr


def look(address, player):
    reply = run_json(market, "query", f"market.Player/{player}", "market.Look", "--connect", address)
    return {"sessions": 0, "departures": 0} | reply["body"]


def seqs(data):
    return [str(record["seq"]) for record in journal_records(market, data, "--type", "Pay")]


@pytest.fixture(scope="module")
def data(module_work):
    with serve(market, module_work + "/data") as node:
        address = node.addresses["listen"]
        pay(address, "ann", "bob", 100)
        assert '"bob"' in pay(address, "ann", "bob", 200, "refuse", status=None)
        assert "null_pointer" in pay(address, "ann", "cid", 300, "null", status=None)
        pay(address, "bob", "ann", 1050)
        assert look(address, "bob") == {"cents": 50, "richest": "ann", "sessions": 0, "departures": 0}
        node.stop()
    return module_work + "/data"


def test_trace_shows_the_participants(data):
    paid, refused, trapped, _ = seqs(data)

    def invocations(seq):
        return run_json(market, "replay", "trace", seq, "--data", data)["trees"][0]["invocations"]

    payer, payee = invocations(paid)
    assert (payee["kind"], payee["parent"], payee["created"]) == ("invoked", payer["id"], True)
    for each, new in (payer, 900), (payee, 1100):
        assert any(
            change["path"].endswith("cents") and change["after_text"] == str(new) for change in each["changes"]
        ), each
    for seq, kind in (refused, "refused"), (trapped, "null_pointer"):
        assert [(each["trap"]["kind"], each["changes"]) for each in invocations(seq)] == [(kind, [])] * 2
    assert "cid" not in run(market, "state", "show", "--data", data)
    run(market, "verify", "--replay", "--data", data, "--matrix")


def test_blame_names_the_line_in_a_participant(data):
    output = run(market, "replay", "blame", "market.Player/ann.cents", "--lines", "--data", data)
    assert "market.Credit" in output and f"market.cpp:{line('credit')}" in output, output
    report = run_json(market, "replay", "blame", "market.Player/ann.cents", "--lines", "--data", data)
    stores = [store for each in report["invocations"] for store in each.get("stores", [])]
    assert any(store["file"].endswith("market.cpp") and store["line"] == line("credit") for store in stores), report


def test_gdb_steps_through_a_participant(data):
    check_gdb(
        market,
        ["--data", data, "--at", seqs(data)[0]],
        "market::Player::on",
        (f"break market.cpp:{line('credit')}", "Breakpoint"),
        ("continue", "market::Player::on"),
        ("backtrace", "market::Player::on ...market::Player::on "),
    )


def test_checked_mode_names_the_line_in_a_participant():
    with serve(market, "data") as node:
        for fault in "", "untracked":
            pay(node.addresses["listen"], "ann", "bob", 1, fault)
        node.process.kill()
        node.finish(status=-SIGKILL)
    fails(
        1,
        ["market.Player/bob", "credits[0]", f"market.cpp:{line('untracked')}"],
        market,
        "verify",
        "--replay",
        "--checked",
        "--data",
        "data",
    )


def test_bisect_names_the_line_in_a_participant(new_cluster):
    cluster = new_cluster(market, start=False)
    leader = start(cluster, [{}, {}, {"SALT": "3"}])
    for fault in "", "salt", "":
        pay(leader.addresses["listen"], "ann", "bob", 10, fault)
    cluster.request_checkpoint()
    bundles = [wait_bundle(cluster, i) for i in (0, 2)]
    cluster.end()
    report = run_json(market, "replay", "bisect", *bundles, status=1)
    (difference,) = report["differences"]
    assert (difference["name"], difference["a"], difference["b"]) == ("market.Player/bob.cents", "1020", "1023"), report
    assert [store["line"] for store in difference["stores"]] == [line("credit")], report


def test_a_crash_in_a_participant_skips_the_whole_transaction():
    with serve(market, "data") as node:
        pay(node.addresses["listen"], "ann", "bob", 1)
        fields = '{"to": "bob", "cents": 5, "fault": "crash"}'
        with Process(*node.client_command("send", "market.Player/ann", "market.Pay", fields)):
            node.finish(status=-SIGFPE)
        assert "market.Pay" in node.log_text()
    with Node(market, "data", "--config", write_config("node.toml", node_settings), wait=False) as node:
        node.finish(status=-SIGFPE)
    with serve(market, "data") as node:
        node.wait("the node serves", lambda: node.try_status().get("ready"))
        assert [look(node.addresses["listen"], each)["cents"] for each in ("ann", "bob")] == [999, 1001]
        node.stop()
    run(market, "verify", "--replay", "--data", "data")


def test_restore_without_a_transaction(data):
    with serve(market, data) as node:
        back_up(node, data)
        node.stop()
    left_out, *changed = run_json(market, "restore", "backup", "--without", seqs(data)[0], "--data", "restored")[
        "differences"
    ]
    assert changed[-1]["now"]["reply"]["type"] == "market.Refused", changed
    assert "market.Player/" not in run(market, "state", "show", "--data", "restored")


def test_a_program_with_transactions_has_one_executor(data):
    phrases = ["cannot use 2 executors", "Transaction"]
    fails(2, phrases, market, "serve", "--data", "data", "--listen", "127.0.0.1:0", "--executors", "2")
    fails(2, phrases, market, "verify", "--replay", "--data", data, "--executors", "2")


def test_an_actor_learns_once_that_its_client_has_gone(new_cluster):
    with new_cluster(market) as cluster:
        nodes = [cluster.address(i) for i in range(3)]
        ports = [node.rpartition(":")[2] for node in nodes]

        def presence(player):
            done = capture(
                market, "query", f"market.Player/{player}", "market.Look", "--json", "--connect", ",".join(nodes)
            )
            body = json.loads(done.stdout)["body"] if done.returncode == 0 else {}
            return body.get("sessions", 0), body.get("departures", 0)

        with Process(market, "stay", "ann", *ports) as ann, Process(market, "stay", "bob", *ports) as bob:
            wait_until("both have entered", lambda: presence("ann") == presence("bob") == (1, 0))
            run(lockstep, "cluster", "snapshot", cluster.admins()[cluster.leader()])
            cluster.kill(leader := cluster.leader())
            ann.process.send_signal(SIGSTOP)
            wait_until("the session of ann has expired", lambda: presence("ann") == (0, 1))
            ann.process.send_signal(SIGCONT)
            ann.finish(status=3)
            cluster.start(leader)
            cluster.wait_converged()
            assert presence("bob") == (1, 0)
            bob.process.kill()
            cluster.kill(leader := cluster.leader())
            wait_until("the session of bob has expired", lambda: presence("bob") == (0, 1))
        cluster.start(leader)
        cluster.wait_converged()
        assert presence("ann") == presence("bob") == (0, 1)
        cluster.stop_and_verify(max_executors=1)


def test_a_client_that_is_cut_off_doubts_its_session():
    with serve(market, "data") as node, Process(market, "stay", "ann", str(node.port("listen"))) as ann:
        node.wait("ann has sent a heartbeat", lambda: node.metrics()["lockstep_session_records_total"] >= 2)
        node.process.send_signal(SIGSTOP)
        ann.finish(status=3)
        node.process.send_signal(SIGCONT)


def test_the_bank_benchmarks_transactions():
    bench = bank, "bench", "--workload", "transactions"
    with serve(bank, "branches") as node:
        fails(5, ["wallets.Wallet"], *bench, "--count", "9", "--connect", node.addresses["listen"])
    with serve(wallets, "data") as node:
        report = run_json(*bench, "--count", "40000", "--connect", node.addresses["listen"])
        assert (report["replied"], report["trapped"]) == (40000, 0), report
        node.stop()
    total = run_json(wallets, "state", "sql", "select sum(cents) from Wallet", "--data", "data")
    assert list(total.values()) == [20_000_000]
