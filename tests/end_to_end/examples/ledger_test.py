# SPDX-License-Identifier: Apache-2.0
"""Runs the example `ledger`."""

import contextlib
import http.client
import json
import signal
import sqlite3

import pytest

from example_workers import start_worker, stream_worker
from host_faults import Cgroup
from node import Process, run, timeout_s, wait_until
from programs import ledger_example, ledger_model
from support import load, serve

BANK, ALICE, BOB, DOLLARS = 1, 2, 2 + 2**64, 4
USER_DATA = [str(word) for word in range(8)]


def wide(number):
    return {"high": str(number >> 64), "low": str(number % 2**64)}


def account(number, overdraft="Forbidden", currency=978):
    return {"id": wide(number), "currency": currency, "overdraft": overdraft, "user_data": USER_DATA}


def transfer(number, debit, credit, amount):
    ids = {"id": wide(number), "debit": wide(debit), "credit": wide(credit)}
    return ids | {"amount": str(amount), "currency": 978, "user_data": USER_DATA}


def execute(statement):
    """Runs a statement on the reader's database, and returns its rows."""
    with contextlib.closing(sqlite3.connect("history.db")) as database, database:
        return database.execute(statement).fetchall()


def stored_transfers():
    return {number: json.loads(posted)["transfer"] for number, posted in execute("SELECT id, posted FROM transfers")}


class Ledger:
    def __init__(self, **options):
        self._options = options
        self.start()

    def start(self):
        self.node = serve(ledger_example, "data", "--http", "127.0.0.1:0", **self._options)

    def start_reader(self, kill_at_line=None):
        url = f"http://{self.node.addresses['http']}"
        return start_worker("ledger/reader.py", url, "history.db", kill_at_line=kill_at_line)

    def ask(self, message, status=200, **fields):
        connection = http.client.HTTPConnection(self.node.addresses["http"], timeout=timeout_s)
        connection.request("POST", f"/v1/Ledger/0/{message}", json.dumps(fields, separators=(",", ":")))
        response = connection.getresponse()
        body = json.load(response)
        assert response.status == status, body
        return body["body"] if status == 200 else body

    def post(self, *transfers):
        return self.ask("Post", transfers=transfers)["statuses"]

    def balance(self, number):
        return self.ask("GetBalance", account=wide(number))

    def counts(self):
        """Returns the numbers of transfers in memory and of evicted transfers."""
        counts = self.ask("GetCounts")
        return int(counts["transfers"]), int(counts["evicted"])


@pytest.fixture
def ledger():
    ledger = Ledger()
    accounts = [account(BANK, "Allowed"), account(ALICE), account(BOB), account(DOLLARS, currency=840)]
    assert ledger.ask("Open", accounts=accounts)["statuses"] == ["Ok"] * 4
    return ledger


def test_each_transfer_of_a_batch_succeeds_or_fails_alone(ledger):
    cases = [
        (transfer(1, BANK, ALICE, 100), "Ok"),
        (transfer(2, ALICE, BOB, 101), "InsufficientFunds"),
        (transfer(3, ALICE, 99, 1), "UnknownAccount"),
        (transfer(4, 99, ALICE, 1), "UnknownAccount"),
        (transfer(5, ALICE, ALICE, 1), "Invalid"),
        (transfer(6, ALICE, BOB, 0), "Invalid"),
        (transfer(7, ALICE, DOLLARS, 1), "WrongCurrency"),
        (transfer(8, DOLLARS, ALICE, 1), "WrongCurrency"),
        (transfer(2, ALICE, BOB, 100), "Ok"),
    ]
    assert ledger.post(*(each for each, _ in cases)) == [status for _, status in cases]
    assert ledger.balance(ALICE) == {"debits": wide(100), "credits": wide(100)}
    assert ledger.ask("GetTransfer", id=wide(2))["transfer"] == transfer(2, ALICE, BOB, 100)
    assert "NotFound" in str(ledger.ask("GetTransfer", 409, id=wide(3)))
    assert "NotFound" in str(ledger.ask("GetBalance", 409, account=wide(99)))
    ledger.node.stop()
    run(ledger_example, "verify", "--invariants", "--data", "data")


def test_a_repeated_id_changes_nothing_even_after_a_crash(ledger):
    batch = transfer(1, BANK, ALICE, 5), transfer(1 + 2**64, ALICE, BOB, 5)
    assert ledger.post(*batch, *batch) == ["Ok", "Ok", "RepeatedId", "RepeatedId"]
    ledger.node.kill()
    ledger = Ledger()
    assert ledger.post(*batch) == ["RepeatedId"] * 2
    assert ledger.ask("Open", accounts=[account(BOB, "Allowed")])["statuses"] == ["RepeatedId"]
    assert ledger.balance(BOB) == {"debits": wide(0), "credits": wide(5)}


def test_extreme_amounts_and_batch_sizes(ledger):
    largest = 2**64 - 1
    batch = [transfer(number, BANK, ALICE, largest) for number in range(4097)]
    assert "BatchTooLarge" in str(ledger.ask("Post", 409, transfers=batch))
    assert "BatchTooLarge" in str(ledger.ask("Open", 409, accounts=[account(9)] * 4097))
    assert ledger.post() == []
    assert ledger.post(*batch[1:]) == ["Ok"] * 4096
    assert ledger.balance(ALICE)["credits"] == wide(4096 * largest)


def test_every_transfer_of_bench_succeeds_and_replays_in_checked_mode():
    ledger = Ledger()
    load(ledger.node, 100, "--workload", "open")
    for size in 1, 16, 1024:
        load(ledger.node, 3, "--workload", f"batch-{size}")
    assert ledger.ask("GetCounts") == {"accounts": "100000", "transfers": str(3 * 1041), "evicted": "0"}
    ledger.node.stop()
    run(ledger_example, "verify", "--replay", "--checked", "--data", "data")


def test_a_transfer_is_evicted_only_once_it_is_released(ledger):
    assert "EmptyWindow" in str(ledger.ask("SetWindow", 409, transfers=0))
    ledger.ask("SetWindow", transfers=2)
    batch = [transfer(number, BANK, ALICE, 1) for number in (40, 0, 20, 2**128 - 1)]
    assert ledger.post(*batch) == ["Ok"] * 4
    assert ledger.post(*batch) == ["RepeatedId"] * 4

    end = stream_worker.Position.parse(ledger.ask("GetRange")["end"])
    for unknown in "", end._replace(number=3), end._replace(time_ns=1):
        assert "UnknownPosition" in str(ledger.ask("Release", 409, position=str(unknown)))
    assert ledger.counts() == (4, 0)

    for _ in range(2):
        ledger.ask("Release", position=str(end))
        assert ledger.counts() == (2, 2)
    assert ledger.post(*batch) == ["RepeatedId", "TooOld", "TooOld", "RepeatedId"]
    assert ledger.post(transfer(19, BANK, ALICE, 1), transfer(21, BANK, ALICE, 1)) == ["TooOld", "Ok"]
    assert "TooOld" in str(ledger.ask("GetTransfer", 409, id=wide(20)))
    assert "NotFound" in str(ledger.ask("GetTransfer", 409, id=wide(22)))
    assert ledger.balance(ALICE)["credits"] == wide(5)

    ledger.node.stop()
    run(ledger_example, "verify", "--invariants", "--data", "data")


def test_a_smaller_window_takes_effect_as_the_reader_stores_the_transfers():
    ledger = Ledger()
    load(ledger.node, 100, "--workload", "open")
    load(ledger.node, 10, "--workload", "batch-1024")
    end = ledger.ask("SetWindow", transfers=240)["end"]
    assert stream_worker.Position.parse(end).number == 4096

    load(ledger.node, 1, "--workload", "batch-16")
    assert "BatchTooLarge" in str(ledger.ask("Release", 409, position=ledger.ask("GetRange")["end"]))

    with ledger.start_reader() as reader:
        reader.wait("only the window remains", lambda: ledger.counts() == (240, 10_016))
    assert len(stored_transfers()) == 10_016


def test_a_killed_reader_stores_each_transfer_once(ledger):
    ledger.ask("SetWindow", transfers=1)
    batch = [transfer(2**64 + number, BANK, ALICE, 1) for number in range(4)]
    ledger.post(*batch)

    for line, stored in (1, 0), (2, 3):
        ledger.start_reader(kill_at_line=line).finish(-signal.SIGKILL)
        assert (len(stored_transfers()), ledger.counts()) == (stored, (4, 0))

    with ledger.start_reader() as reader:
        reader.wait("the transfers are evicted", lambda: ledger.counts() == (1, 3))
    assert stored_transfers() == {str(2**64 + number): batch[number] for number in range(3)}


@pytest.mark.parametrize(
    "damage, error",
    [
        ("DELETE FROM transfers", "lacks events 1 to 1"),
        ("INSERT INTO transfers VALUES (2, '99', '{}')", "events 2 to 2 differ"),
    ],
)
def test_the_reader_releases_nothing_with_another_history_in_its_database(ledger, damage, error):
    ledger.ask("SetWindow", transfers=1)
    ledger.post(transfer(1, BANK, ALICE, 1), transfer(2, BANK, ALICE, 1))
    with ledger.start_reader() as reader:
        reader.wait("a transfer is evicted", lambda: ledger.counts() == (1, 1))

    execute(damage)
    ledger.post(transfer(3, BANK, ALICE, 1))
    reader = ledger.start_reader()
    reader.finish(1)
    assert error in reader.log_text()
    assert ledger.counts() == (2, 1)


def compare_with_model(ledger, transfers, window):
    """Posts the transfers, and compares the ledger with a model after a crash."""
    load_accounts = "bench", "--connect", ledger.node.addresses["listen"], "--workload", "open", "--count", "100"
    run(ledger_example, *load_accounts)
    sizes = str(transfers), str(window)
    client = Process(ledger_model, "post", str(ledger.node.port("listen")), *sizes)
    wait_until("the transfers are posted", lambda: not (client.running() and ledger.node.running()), seconds=1500)
    ledger.node.check_running()
    client.finish()

    ledger.node.kill()
    ledger.start()
    run(ledger_model, "check", str(ledger.node.port("listen")), *sizes)


def test_the_ledger_matches_a_model():
    ledger = Ledger()
    ledger.ask("SetWindow", transfers=10_000)
    compare_with_model(ledger, 300_000, 10_000)


def test_30_million_transfers_fit_in_1_gib():
    cgroup = Cgroup()
    cgroup.limit(1024)
    # The default would retain the whole journal, which has 4 GB.
    ledger = Ledger(launcher=cgroup.launcher, settings={"snapshots.journal_bytes": 1 << 30})
    try:
        assert ledger.node.metrics()["lockstep_memory_limit_bytes"] == 1 << 30
        compare_with_model(ledger, 30_000_000, 1_000_000)
    finally:
        ledger.node.kill()
        cgroup.remove()
