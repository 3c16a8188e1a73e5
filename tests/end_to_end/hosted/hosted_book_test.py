# SPDX-License-Identifier: Apache-2.0
"""Compares the hosted order book with a model of its rules."""

import collections
import dataclasses
import random

import pytest
from lockstep import Client, RequestFailed

from life_cycle import run_life_cycle
from node import run, timeout_s
from programs import hosted, venue
from support import serve


@dataclasses.dataclass
class Order:
    id: int
    account: str
    sell: bool
    price: int
    quantity: int
    other: int

    def rank(self):
        return self.sell, self.price if self.sell else -self.price


class Model:
    def __init__(self):
        self.orders, self.volume = {}, 0  # Oldest first.
        self.ties = collections.Counter()  # By release, the fills for which the two releases choose different orders.

    def add(self, taker, release):
        limit = not taker.sell, -taker.price if taker.sell else taker.price
        while taker.quantity:
            makers = [each for each in self.orders.values() if each.sell != taker.sell and each.rank() <= limit]
            if not makers:
                return self.rest(taker)
            oldest, newest = min(makers, key=Order.rank), min(reversed(makers), key=Order.rank)
            self.ties[release] += oldest is not newest
            maker = oldest if release == 1 else newest
            quantity = min(taker.quantity, maker.quantity)
            taker.quantity -= quantity
            maker.quantity -= quantity
            self.volume += quantity
            self.cancel(maker.other)
            if not maker.quantity:
                self.cancel(maker.id)

    def rest(self, order):
        if order.other in self.orders and not self.orders[order.other].other:
            self.orders[order.other].other = order.id
        else:
            order.other = 0
        self.orders[order.id] = order

    def cancel(self, id):
        if (order := self.orders.pop(id, None)) and order.other:
            self.orders[order.other].other = 0

    def cancel_all(self, account):
        for id in [order.id for order in self.orders.values() if order.account == account]:
            self.cancel(id)

    def listing(self):
        orders = sorted(self.orders.values(), key=Order.rank)
        return {
            "ids": [str(each.id) for each in orders],
            "open": [each.quantity for each in orders],
            "volume": str(self.volume),
        }


class Trader:
    """Sends the same random requests to the book and to its model."""

    def __init__(self):
        self.model, self.random, self.last_id = Model(), random.Random(1), 0

    def add(self, send, release):
        self.last_id += 1
        draw = self.random.randrange
        sell = draw(2) == 0
        distance = -2 if draw(4) == 0 else 1 + draw(2)
        other = self.last_id - 1 if draw(5) == 0 else 0
        order = Order(self.last_id, f"a{draw(8)}", sell, 100 + (distance if sell else -distance), 1 + draw(9), other)
        send("venue.Add", **dataclasses.asdict(order))
        self.model.add(order, release)

    def exercise(self, client, release):
        def send(message, **fields):
            client.request("hosted.Book", 1, message, fields)

        def compare():
            assert client.query("hosted.Book", 1, "hosted.ListOrders").body == self.model.listing()

        if self.last_id:
            compare()
        # The number of changes is odd, so each event meets some that are not saved.
        for _ in range(39):
            self.add(send, release)
        id, account = self.random.choice(list(self.model.orders)), f"a{self.random.randrange(8)}"
        send("venue.Cancel", id=id)
        self.model.cancel(id)
        send("venue.CancelAll", account=account)
        self.model.cancel_all(account)
        for message, trap in ("hosted.AddThenRefuse", None), ("hosted.AddThenTrap", "exception"):
            with pytest.raises(RequestFailed) as failure:
                send(message, id=10**6, price=200)
            assert failure.value.trap == trap if trap else failure.value.code == "refused"
            compare()


def test_book_lives_through_the_events_of_a_cluster(work):
    trader = Trader()
    run_life_cycle(work, hosted, trader.exercise)
    assert min(trader.model.ties[1], trader.model.ties[2]) > 10


def test_example_checks_requests_and_publishes_events():
    node = serve(venue, "data", "--http", "127.0.0.1:0")
    with Client("http://" + node.addresses["http"], timeout=timeout_s) as client:

        def send(message, **fields):
            try:
                client.request("venue.Book", 1, "venue." + message, fields)
            except RequestFailed as failure:
                return failure.refusal["body"]["why"]

        order = {"account": "a" * 18, "price": 100, "quantity": 5}
        assert [send("Add", id=id, other=1, **order) for id in (0, 1, 1, 2)] == ["invalid", None, "duplicate", None]
        assert send("Add", id=3, **order | {"account": "a" * 19}) == "account name too long"
        assert send("Add", id=3, account="b", sell=True, price=99, quantity=2) is None
        assert send("Cancel", id=2) == "unknown"
        assert client.query("venue.Book", 1, "venue.Top").body["bid_quantity"] == "3"
        assert send("CancelAll", account=order["account"]) is None
        feed = client.subscribe("venue.Book", 1, "feed", start="oldest")
        fill = {"taker": "3", "maker": "1", "price": "100", "quantity": 2}
        assert [next(feed).body for _ in range(3)] == [fill, {"id": "2"}, {"id": "1"}]
    node.stop()
    run(venue, "verify", "--invariants", "--data", "data")


def test_example_settles_an_order_that_sweeps_ten_thousand_others():
    """The first sweep is one share too large, so undo() restores all orders. The node is killed during the second."""
    count = 10_000
    node = serve(venue, "data", "--http", "127.0.0.1:0", settings={"node.durability": "write"})
    with Client("http://" + node.addresses["http"], timeout=timeout_s) as client:
        for id in range(1, count + 1):
            order = {"id": id, "account": f"m{id % 2000}", "sell": True, "price": 100 + id % 2, "quantity": 1}
            client.request("venue.Book", 1, "venue.Add", order)
        client.request("venue.Book", 1, "venue.Close", {})
        sweep = {"id": count + 1, "account": "taker", "price": 101, "fill_or_kill": True}
        with pytest.raises(RequestFailed, match="refused"):
            client.request("venue.Book", 1, "venue.Add", sweep | {"quantity": count + 1})
        assert client.query("venue.Book", 1, "venue.Top").body["orders"] == str(count)
        assert node.metrics()['lockstep_hosted_rebuilds_total{type="venue.Book"}'] == 0
        client.request("venue.Book", 1, "venue.Add", sweep | {"quantity": count})
        node.kill()

    node = serve(venue, "data", "--http", "127.0.0.1:0")
    with Client("http://" + node.addresses["http"], timeout=timeout_s) as client:

        def position(account):
            body = client.query("venue.Account", account, "venue.Look").body
            return int(body["shares"]), int(body["cash"])

        node.wait("all fills are settled", lambda: position("taker") == (count, -1_005_000))
        assert [position(f"m{i}") for i in range(2000)] == [(-5, 500), (-5, 505)] * 1000
    node.stop()
    run(venue, "verify", "--replay", "--checked", "--data", "data")
