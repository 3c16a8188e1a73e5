# SPDX-License-Identifier: Apache-2.0
"""Upgrades a running cluster from an earlier version of lockstep, while the clients of that version use it.

TEST_EARLIER_CHECKOUT is the absolute path of a built checkout of that version. See docs/reference/compatibility.md."""

import http.client
import json
import os
import re
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from backups import BackupRun, end_of
from client_scenario_test import Programs, Scenario, freeze_leader, kill_leader, run_scenario, upgrade
from node import Process, capture, run, timeout_s
from programs import bank_second, cards_fixed, lockstep
from support import journal_records, load, run_json, serve

checkout = os.environ.get("TEST_EARLIER_CHECKOUT")
pytestmark = pytest.mark.skipif(not checkout, reason="TEST_EARLIER_CHECKOUT does not name an earlier version")
earlier_bank = f"{checkout}/build/main/examples/bank/bank"
account = 1_600_000  # It is in branch 0, and `bench` does not use it.
releases = "--releases", "releases"


def find(pattern):
    """Returns a path in the checkout. The folder of the test programs differs between versions."""
    path = next(Path(checkout).glob(pattern), None)
    assert path, f"{checkout} has no {pattern}; run `./dev test client_scenario` there"
    return str(path)


def deposit(connection, number):
    """Deposits 1 with an idempotency key. Returns the new balance, or None if this member does not lead."""
    body = json.dumps({"account": account, "amount": 1})
    connection.request("POST", "/v1/Branch/0/Deposit", body, {"Idempotency-Key": f"deposit-{number}"})
    response = connection.getresponse()
    reply = response.read()
    assert response.status in (200, 307, 503, 504), reply
    return int(json.loads(reply)["body"]["amount"]) if response.status == 200 else None


class Depositor:
    """Deposits over plain HTTP during a `with` block, and requires the balances 1, 2, 3 and so on."""

    def __init__(self, cluster):
        self.balance = self.lost_connections = 0
        self._cluster, self._stopping = cluster, threading.Event()
        self._connections = [
            http.client.HTTPConnection(node.addresses["http"], timeout=timeout_s) for node in cluster.nodes
        ]

    def __enter__(self):
        self._result = ThreadPoolExecutor(1).submit(self._run)
        return self

    def __exit__(self, *_):
        self._stopping.set()
        self._result.result()

    def _run(self):
        while not self._stopping.wait(0.02):
            assert self._deposit(self.balance + 1) == self.balance + 1
            self.balance += 1
            repeated = self.balance // 2 + 1
            assert self._deposit(repeated) == repeated

    def _deposit(self, number):
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            try:
                if balance := deposit(self._connections[0], number):
                    return balance
            except (OSError, http.client.HTTPException):
                self.lost_connections += 1
                self._connections[0].close()
            self._connections = self._connections[1:] + self._connections[:1]
            time.sleep(0.05)
        raise AssertionError(f"no member answered deposit {number}")

    def wait_for_progress(self):
        goal = self.balance + 20
        self._cluster.wait("the deposits continue", lambda: self._result.done() or self.balance >= goal)
        if self._result.done():
            self._result.result()


def start_earlier_cluster(new_cluster, work, threads):
    """Starts three members with a snapshot and later batches."""
    os.mkdir("releases")
    shutil.copy(earlier_bank, "releases/bank-1")
    shutil.copy(bank_second, "releases/bank-2")
    settings = {
        "node.releases": f"{work}/releases",
        "cluster.election_ms": 3000,
        "threads.executors": threads,
        "threads.perimeters": threads,
        "genesis.idempotency_window_ms": 3_600_000,
    }
    cluster = new_cluster(f"{work}/releases/bank-1", settings, start=False)
    cluster.admin_to_bind = lambda i: cluster.network.address(i, 7171)
    cluster.start_with_http(8080)
    leader = cluster.leader()
    load(cluster.nodes[leader], 50_000, count_flag="--requests")
    run(lockstep, "cluster", "snapshot", cluster.admin(leader))
    load(cluster.nodes[leader], 5000, count_flag="--requests")
    # The earlier version may be unable to read later snapshots, so each further start begins in this version.
    cluster.program = f"{work}/releases/bank-2"
    cluster.wait_healthy()
    return cluster


def run_upgrade(cluster, *options):
    report = run_json(lockstep, "upgrade", "2", "--admin", ",".join(cluster.admins()), "--max-pause", "100", *options)
    return report["outcome"]


def verify_both_releases(cluster):
    cluster.wait_healthy()
    cluster.stop_and_verify(replay=False)
    for i in range(3):
        run(bank_second, "verify", "--replay", "--data", cluster.data(i), *releases, "--executors", str(i + 1))


def restored_balance(data):
    with serve(bank_second, data) as node:
        query = node.client_command("query", "bank.Branch/0", "bank.GetBalance", json.dumps({"account": account}))
        return run_json(*query)["body"]["amount"]


def test_client_libraries_keep_their_sessions_and_subscriptions(work, new_cluster):
    programs = Programs(
        bank=earlier_bank,
        cpp_driver=find("build/main/tests/*/bank_clients/bank_client"),
        c_driver=find("build/main/tests/*/bank_clients/scenario_client"),
        python_driver=find("tests/*/bank_clients/scenario_client.py"),
        python_path=find("clients/python"),
        typescript=Path(find("build/main/tests/*/typescript")),
    )
    scenario = Scenario(work, new_cluster, programs)
    scenario.cluster.program = bank_second
    run_scenario(scenario, [upgrade, kill_leader, freeze_leader])


@pytest.mark.usefixtures("idle_checkpoints")  # After the restart, the backup waits for a confirmed checkpoint.
@pytest.mark.parametrize("threads", [1, 2])
def test_requests_events_and_history_survive(work, new_cluster, threads):
    cluster = start_earlier_cluster(new_cluster, work, threads)
    members = ",".join(map(cluster.address, range(3)))
    subscribe = "subscribe", "bank.Branch/0", "postings", "--from", "oldest", "--json", "--connect", members
    subscriber = Process(earlier_bank, *subscribe)
    backup = BackupRun(lockstep, cluster.admins(), "backup")
    with Depositor(cluster) as depositor:
        depositor.wait_for_progress()
        assert run_upgrade(cluster, "--dry-run") == "rehearsed"
        assert run_upgrade(cluster) == "upgraded"
        depositor.wait_for_progress()
        assert depositor.lost_connections == 0
        load(cluster.nodes[cluster.leader()], 5000, count_flag="--requests")
        cluster.kill_and_restart_leader()
        depositor.wait_for_progress()
        cluster.stop()
        cluster.start(0, 1, 2)
        depositor.wait_for_progress()

    def posted_balances():
        events = [json.loads(line)["body"] for line in subscriber.output().split("\n")[:-1]]
        return [event["balance"] for event in events if event["account"] == account]

    subscriber.wait("the subscriber has the last deposit", lambda: depositor.balance in posted_balances())
    assert posted_balances() == list(range(1, depositor.balance + 1))

    cluster.wait_converged()
    backup.wait_for_seq(end_of(lockstep, cluster.data(0))["seq"])
    backup.stop()
    verify_both_releases(cluster)
    run(bank_second, "backup", "verify", "backup", *releases)
    run(bank_second, "restore", "backup", "--data", "restored", *releases)
    assert restored_balance("restored") == depositor.balance


def test_earlier_backup_continues_and_restores_before_the_upgrade(work, new_cluster):
    cluster = start_earlier_cluster(new_cluster, work, 1)
    backup = BackupRun(earlier_bank, cluster.admins(), "backup", command=("backup", "run", "--to"), tool=lockstep)
    with Depositor(cluster) as depositor:
        depositor.wait_for_progress()
    cluster.wait_converged()
    last_seq = end_of(lockstep, cluster.data(0))["seq"]
    backup.wait_for_seq(last_seq)
    backup.stop()

    backup = BackupRun(lockstep, cluster.admins(), "backup")
    assert run_upgrade(cluster) == "upgraded"
    load(cluster.nodes[cluster.leader()], 5000, count_flag="--requests")
    cluster.wait_converged()
    backup.wait_for_seq(end_of(lockstep, cluster.data(0))["seq"])
    backup.stop()
    run(bank_second, "backup", "verify", "backup", *releases)
    run(bank_second, "restore", "backup", "--before", str(last_seq + 1), "--data", "restored", *releases)
    run(bank_second, "upgrade", "--data", "restored")
    assert restored_balance("restored") == depositor.balance


def test_earlier_executable_recovers_members_that_crash_before_their_first_snapshot(work, new_cluster):
    cluster = start_earlier_cluster(new_cluster, work, 1)
    cluster.kill_and_restart_leader()  # This version passes the data on to the earlier one.
    cluster.wait_healthy()
    with Depositor(cluster) as depositor:
        depositor.wait_for_progress()
        assert run_upgrade(cluster) == "upgraded"
        depositor.wait_for_progress()
        cluster.end()
        for i in range(3):
            max(Path(cluster.data(i)).glob("snap-*.snp")).unlink()
        cluster.start(0, 1, 2)
        for node in cluster.nodes:
            node.wait_log("needs release 1")
        depositor.wait_for_progress()
    verify_both_releases(cluster)


def test_member_that_missed_the_upgrade_returns_or_is_replaced(work, new_cluster):
    cluster = start_earlier_cluster(new_cluster, work, 1)
    missing = (cluster.leader() + 1) % 3
    missing_id = cluster.ids[missing]
    protocols = {run_json(program, "--version")["peer_protocol"] for program in (earlier_bank, bank_second)}
    with Depositor(cluster) as depositor:
        depositor.wait_for_progress()
        cluster.kill(missing)
        assert run_upgrade(cluster, "--without-members", str(missing_id)) == "upgraded"
        depositor.wait_for_progress()
        cluster.start(missing)
        if len(protocols) > 1:
            cluster.wait_log("peer uses protocol version", missing)
            cluster.stop(missing)
            shutil.rmtree(cluster.data(missing))
            cluster.add_voter(missing, 4)
            cluster.change("remove", missing_id)
        depositor.wait_for_progress()
    verify_both_releases(cluster)


def last_hashed_seq(data):
    listed = json.loads(capture(lockstep, "cluster", "compare", "--last=1", data, "--json").stdout)
    return max((each["seq"] for each in listed["checkpoints"]), default=0)


def drive(cluster, message="Drive", **fields):
    """Sends a request to cards/road.hpp, and waits until each member that executes has hashed it. Returns the reply."""
    send = cluster.nodes[cluster.leader()].client_command(
        "send", "cards.Road/1", f"cards.{message}", json.dumps(fields)
    )
    output = run(*send)

    seq = journal_records(lockstep, cluster.data(cluster.leader()), "--type", f"cards.{message}")[-1]["seq"]
    for i in cluster.running():
        is_fenced = "fenced" in cluster.nodes[i].status()
        cluster.wait("it is hashed", lambda: is_fenced or last_hashed_seq(cluster.data(i)) >= seq)
    return output


def lose_state(cluster, hosts):
    """Kills members whose replay then differs, because only their processes had a cached toll."""
    for i in hosts:
        cluster.kill(i)
    cluster.start(*hosts)
    cluster.wait("they are fenced", lambda: all("fenced" in cluster.nodes[i].try_status() for i in hosts))


def outdate_cache(cluster, cents):
    drive(cluster)
    drive(cluster, "SetToll", cents=cents)
    for i in range(3):
        run(lockstep, "cluster", "snapshot", cluster.admin(i))
    return drive(cluster)


@pytest.mark.usefixtures("idle_checkpoints")
def test_a_skip_a_break_and_a_fenced_member_survive_the_upgrade(work, new_cluster):
    earlier = f"{work}/releases/cards-1"
    os.mkdir("releases")
    shutil.copy(find("build/main/tests/programs/cards/cards"), earlier)
    shutil.copy(cards_fixed, "releases/cards-2")
    settings = {"node.releases": f"{work}/releases", "cluster.election_ms": 1000, "snapshots.on_shutdown": False}
    cluster = new_cluster(earlier, settings, start=False)
    cluster.admin_to_bind = lambda i: cluster.network.address(i, 7171)
    cluster.start(0, 1, 2)
    admins = "--admin", *cluster.admins()

    drive(cluster, "SetToll", cents=5)
    outdate_cache(cluster, 9)
    lose_state(cluster, range(3))
    run(earlier, "recover", "unfence", *admins, "--confirm")
    run(earlier, "recover", "unfence", *admins)
    cluster.wait_healthy()

    drive(cluster, "SetToll", cents=1000)
    seq = str(journal_records(lockstep, cluster.data(0), "--type", "cards.SetToll")[-1]["seq"])
    cluster.stop()
    invocation = re.search(r"\b\d+\.\d+\.\d+\b", run(earlier, "replay", "trace", seq, "--data", cluster.data(0)))[0]
    for i in range(3):
        run(earlier, "recover", "skip", invocation, "--data", cluster.data(i), "--confirm")
    cluster.start(0, 1, 2)
    cluster.wait_healthy()

    total = int(re.search(r'"value": *"?(\d+)', outdate_cache(cluster, 20))[1])
    assert total < 1000
    fenced = (cluster.leader() + 1) % 3
    lose_state(cluster, [fenced])
    assert Path(cluster.data(fenced), "diverged").exists()

    cluster.program = f"{work}/releases/cards-2"
    assert run_upgrade(cluster) == "upgraded"
    cluster.wait("the fence has lasted", lambda: {"fenced", "release"} <= cluster.nodes[fenced].try_status().keys())
    assert "--confirm" not in run(lockstep, "recover", "unfence", *admins)
    assert str(total + 20) in drive(cluster)

    cluster.wait_healthy()
    cluster.end()
    cluster.start(0, 1, 2)
    assert str(total + 40) in drive(cluster)
    assert all("last_break" in node.status() for node in cluster.nodes)

    # The old release is nondeterministic only after its last snapshot.
    cluster.stop_and_verify(replay=False)
    data = cluster.data((fenced + 1) % 3)
    (skip,) = journal_records(lockstep, data, "--type", "skip")
    replay = cards_fixed, "verify", "--replay", "--data", data, *releases
    assert run_json(*replay, "--to", str(skip["seq"]))["verdict"] == "equal"
    assert run_json(*replay, "--from", "end")["verdict"] == "equal"
