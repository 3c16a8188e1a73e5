# SPDX-License-Identifier: Apache-2.0
"""Typed calls to the program `canvas`. tests/end_to_end/clients/typed_python_test.py checks this file with mypy, and runs it.

usage: calls.py URL"""

import asyncio
import decimal
import math
import sys
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import assert_type

import canvas_api as api
import lockstep


def check_every_kind_of_field(canvas: api.Canvas) -> None:
    point = api.Point(x=-3, y=-(2**63))
    drawing = api.Drawing(
        options=api.Options(color=api.Color.Red, limit=2**63 - 1),
        figure=api.Figure(shape=api.Label(text="ä\udcff"), parts=[api.Circle(radius=1), point, None, "caption"]),
        lists=api.Lists(circles=[api.Circle()], names=["", "€"], points=[point], flags=[True], colors=[api.Color.Blue]),
        numbers=api.Numbers(
            floats=[0.5],
            precise=0.1,
            large=2**64 - 1,
            style={api.Style.Bold, api.Style.Hidden},
            matrix=api.Matrix(cells=[1, 2], corners=[point]),
        ),
        envelope=api.Envelope(inner=api.Drawing(figure=api.Figure(), numbers=api.Numbers()), extra={"a": [1, None]}),
    )
    assert canvas.request(drawing).body == drawing
    search = api.Search(text="a", bytes=b"\0\xff", near=point)
    reply = canvas.query(search, stale=True)
    assert_type(reply.body, lockstep.Message | None)
    assert (reply.body, reply.seq) == (search, None)
    assert canvas.request(api.Index()).body is None


def check_names_and_decimals(shelf: api.ShelfActor) -> None:
    item = api.catalog_Item(
        from_="here",
        id_=2**64 - 1,
        bytes=b"\1",
        image=b"\2",
        price=Decimal("92233720368547758.07"),
        weight=1.5,
        list=[Decimal("1.2500"), Decimal("1E+3"), Decimal("-0.000")],
        rate=Decimal("1E-8"),
        state=api.catalog_State.None_,
        old_item=api.catalog_old_Item(code=4),
        change=api.Note(text="new"),
        change_type="After",
        listed=datetime(1969, 12, 31, 23, 59, 58, 250, timezone(timedelta(hours=-5))),
        delays=[timedelta(), timedelta(microseconds=-1), timedelta(days=3, seconds=5.25)],
    )
    with shelf.subscribe("items", start="1-1-1") as items:
        assert next(items).kind == "reset"
        with decimal.localcontext(prec=3):
            reply = shelf.request(item)
        assert_type(reply.body, api.catalog_Item)
        assert reply.body == item and str(reply.body.price) == "92233720368547758.07"
        event = next(items)
        assert event.kind == "event" and assert_type(event.body, api.catalog_Item) == item
    plain = shelf.request(api.catalog_Item(from_="")).body
    assert (plain.lambda_, plain.state, plain.weight) == (-1, api.catalog_State.Listed, math.inf)
    assert (plain.rate, plain.list, plain.change, plain.old_state) == (None, None, None, api.catalog_old_State.Sold)
    assert shelf.request(api.catalog_old_Item()).body is None
    assert shelf.query(api.Shelf()).body.code == 7


def failure(shelf: api.ShelfActor, price: str) -> lockstep.RequestFailed:
    try:
        shelf.request(api.catalog_Item(from_="", price=Decimal(price)))
    except lockstep.RequestFailed as error:
        return error
    raise AssertionError(f"the price {price} was accepted")


def check_errors(shelf: api.ShelfActor) -> None:
    refused = failure(shelf, "-1")
    assert isinstance(refused, lockstep.Refused) and refused.seq is not None
    assert refused.body == api.TooCheap(least=Decimal("0.01"))
    for price in "0.001", "NaN", "1E+999999999", "1.000000000000000000000000000000000001":
        invalid = failure(shelf, price)
        assert (invalid.code, invalid.field, invalid.seq) == ("invalid_field", "price", None)


def check_watch(shelf: api.ShelfActor) -> None:
    with shelf.watch(api.Shelf(), interval=0.02) as replies:
        assert assert_type(next(replies).body, api.catalog_old_Item).code == 7


async def check_asyncio(url: str) -> None:
    async with lockstep.AsyncClient(url) as client:
        shelf, item = api.AsyncShelfActor(client, "b"), api.catalog_Item(from_="here")
        async with await shelf.subscribe("items") as items:
            assert assert_type((await shelf.request(item)).body, api.catalog_Item).from_ == "here"
            event = await anext(items)
            assert event.kind == "event" and assert_type(event.body, api.catalog_Item).from_ == "here"
        async with await shelf.watch(api.Shelf()) as replies:
            async for reply in replies:
                assert assert_type(reply.body, api.catalog_old_Item) == (await shelf.query(api.Shelf())).body
                break
        try:
            await shelf.request(api.catalog_Item(from_="", price=Decimal(-1)))
        except lockstep.Refused as refused:
            assert isinstance(refused.body, api.TooCheap)
        else:
            raise AssertionError("a negative price was accepted")


with lockstep.Client(sys.argv[1]) as client:
    check_every_kind_of_field(api.Canvas(client, 1))
    check_names_and_decimals(api.ShelfActor(client, "a/b ü"))
    check_errors(api.ShelfActor(client, "a"))
    check_watch(api.ShelfActor(client, "a/b ü"))
asyncio.run(check_asyncio(sys.argv[1]))
