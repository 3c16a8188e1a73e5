# SPDX-License-Identifier: Apache-2.0
"""The examples follow the advice of SECURITY.md about users with signed tokens."""

import http.client
import json
import socket

import pytest

from node import run, timeout_s
from programs import accounts, bank, ledger_example, matching_engine, outbox, regions, tpcc, venue, wallets
from raw_session import RawSession, frame, request
from support import serve
from tokens import Issuer, first_user, require_signed_tokens

alice, bob = first_user + 16, first_user + 32


class Example:
    """A node on which the anonymous client is the operator."""

    def __init__(self, program):
        require_signed_tokens(program)
        issuer = Issuer("issuer")
        self._tokens = {user: issuer.token(user - first_user) for user in (alice, bob)}
        flags = "--http", "127.0.0.1:0", "--token-principal-claim", "sub", "--allow-anonymous"
        self.node = serve(program, "data", *issuer.flags, *flags)

    def status(self, user, path, method="POST", **fields):
        connection = http.client.HTTPConnection(self.node.addresses["http"], timeout=timeout_s)
        headers = {"Authorization": "Bearer " + self._tokens[user]} if user else {}
        connection.request(method, path, json.dumps(fields) if fields else None, headers)
        return connection.getresponse().status


@pytest.mark.parametrize(
    "program", [accounts, ledger_example, outbox, regions, tpcc, venue, wallets], ids=lambda path: path.split("/")[-1]
)
def test_a_user_can_do_nothing_with_the_actors_of_others(program):
    example, document = Example(program), json.loads(run(program, "manifest", "--openapi"))

    def smallest(schema):
        if "$ref" in schema:
            return smallest(document["components"]["schemas"][schema["$ref"].split("/")[-1]])
        if schema["type"] == "object":
            return {name: smallest(schema["properties"][name]) for name in schema.get("required", [])}
        return [] if schema["type"] == "array" else "1"

    for template, methods in document["paths"].items():
        if "GroupLink" in template:
            continue
        path = template.replace("{key}", "1" if "Warehouse" in template else "0")
        if "/streams/" in path:
            assert example.status(alice, path, "GET") == 403, path
        elif "post" in methods:
            fields = smallest(methods["post"]["requestBody"]["content"]["application/json"]["schema"])
            assert example.status(alice, path, **fields) == 403, path


def test_a_user_pays_from_its_own_wallet_into_an_existing_one():
    status = Example(wallets).status
    assert status(None, f"/v1/Wallet/{alice}/Deposit", cents=5) == 200
    assert status(alice, f"/v1/Wallet/{alice}/Deposit", cents=5) == 403
    assert status(alice, f"/v1/Wallet/{alice}/Pay", to=bob, cents=0) == 409
    assert status(None, f"/v1/Wallet/{bob}/Deposit", cents=0) == 200
    assert [status(user, f"/v1/Wallet/{alice}/Pay", to=bob, cents=1) for user in (alice, bob)] == [200, 403]
    assert [status(user, f"/v1/Wallet/{alice}/GetBalance") for user in (alice, bob)] == [200, 403]


def test_a_user_creates_no_order_book():
    status = Example(matching_engine).status
    assert status(None, f"/v1/Account/{bob}/DepositCash", amount=5) == 200
    for user, quantity in (alice, 0), (bob, 1):
        assert status(user, f"/v1/Account/{user}/PlaceOrder", symbol="NEW", price=1, quantity=quantity) == 409
    assert status(None, "/v1/OrderBook/NEW/GetDepth") == 404
    assert status(None, "/v1/OrderBook/NEW/SetTrading") == 200
    assert status(bob, f"/v1/Account/{bob}/PlaceOrder", symbol="NEW", price=1, quantity=1) == 200


def test_a_user_cannot_fill_a_branch():
    example = Example(bank)
    assert example.status(bob, "/v1/Branch/0/Deposit", account=alice, amount=1) == 200  # Alice owns it.
    operator = RawSession(socket.create_connection(("127.0.0.1", example.node.port("listen")), timeout_s))
    operator.sign_in("", (0, 0))
    deposit = b'/v1/Branch/0/Deposit\n{"account": %d, "amount": 1}'
    for first in range(1, 10_000, 500):
        operator.send(b"".join(frame(request, deposit % (16 * i), i) for i in range(first, first + 500)))
        assert all(b"Balance" in operator.receive()[1] for _ in range(500))
    for user, account, status in (
        (alice, 0, 409),
        (alice, 16, 200),
        (alice, alice, 200),
        (bob, bob, 200),
        (None, 0, 200),
    ):
        assert example.status(user, "/v1/Branch/0/Deposit", account=account, amount=1) == status
