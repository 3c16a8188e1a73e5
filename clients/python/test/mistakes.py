# SPDX-License-Identifier: Apache-2.0
"""This file is checked but never run. `mypy --strict` fails if a line that ignores an error does not have that error."""

from decimal import Decimal

import canvas_api
import lockstep
import matching_engine_api as api

with lockstep.Client("http://127.0.0.1:8080") as client:
    client.reqest  # type: ignore[attr-defined]
    account, shelf = api.Account(client, 1), canvas_api.ShelfActor(client, "a")

api.DepositCash(amuont=Decimal(1))  # type: ignore[call-arg]
api.DepositCash(amount=1.25)  # type: ignore[arg-type]
api.DepositShares(quantity=1)  # type: ignore[call-arg]
api.PlaceOrder(symbol="A", order="1")  # type: ignore[arg-type]
api.PlaceOrder(symbol="A", side="Buy")  # type: ignore[arg-type]
canvas_api.Figure(shape=canvas_api.Options())  # type: ignore[arg-type]
canvas_api.Lists(names="one")  # type: ignore[arg-type]
canvas_api.catalog_Item(from_="", image="text")  # type: ignore[arg-type]
canvas_api.catalog_Item(from_="", state=canvas_api.catalog_old_State.Sold)  # type: ignore[arg-type]

api.Account(client, "1")  # type: ignore[arg-type]
canvas_api.ShelfActor(client, 1)  # type: ignore[arg-type]
account.request(api.NewOrder())  # type: ignore[call-overload]
account.request(api.Settle())  # type: ignore[call-overload]
account.request(api.GetHoldings())  # type: ignore[call-overload]
account.query(api.DepositCash())  # type: ignore[call-overload]
shelf.subscribe("news")  # type: ignore[arg-type]
account.watch(api.DepositCash())  # type: ignore[call-overload]
next(account.watch(api.GetHoldings())).body.reports  # type: ignore[attr-defined]
api.AsyncAccount(client, 1)  # type: ignore[arg-type]
api.AsyncAccount(lockstep.AsyncClient(""), 1).query(api.GetHoldings())  # type: ignore[unused-coroutine]

holdings = account.request(api.DepositCash(amount=Decimal(1))).body
holdings.reports  # type: ignore[attr-defined]
holdings.available + 0.5  # type: ignore[operator]
holdings.positions[0].symbol.upper()  # type: ignore[union-attr]

try:
    account.request(api.CancelOrder())
except lockstep.Refused as refused:
    refused.body.reason  # type: ignore[attr-defined]
    if isinstance(refused.body, api.Rejected):
        refused.body.reason == "NotFunded"  # type: ignore[comparison-overlap]

for item in shelf.subscribe("items"):
    item.body  # type: ignore[union-attr]
    if item.kind == "event":
        item.body.memo  # type: ignore[attr-defined]
