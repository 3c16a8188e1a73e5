# SPDX-License-Identifier: Apache-2.0
"""Runs the example `ledger`."""

import http.client
import json

import pytest

from node import run, timeout_s
from programs import ledger_example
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


class Ledger:
    def __init__(self):
        self.node = serve(ledger_example, "data", "--http", "127.0.0.1:0")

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
    assert ledger.ask("GetCounts") == {"accounts": "100000", "transfers": str(3 * 1041)}
    ledger.node.stop()
    run(ledger_example, "verify", "--replay", "--checked", "--data", "data")
