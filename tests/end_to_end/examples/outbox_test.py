# SPDX-License-Identifier: Apache-2.0
"""Kills the worker of the outbox example at each step, and requires one charge for each order."""

import itertools
import signal
import sys
import threading

import lockstep
import pytest

from example_workers import run_guide, start_worker
from programs import outbox, root
from support import serve

sys.path.append(f"{root}/examples/outbox")
from payment_service import PaymentService


class FaultyService(PaymentService):
    after_next_charge = None

    def charge(self, key, charge):
        result = super().charge(key, charge)
        fault, self.after_next_charge = self.after_next_charge, None
        if fault:
            fault()
        return result

    def handle_error(self, *_):
        """Ignores the connections that this test breaks."""

    def count(self, order):
        return [result["order"] for result in list(self.results.values())].count(str(order))


class Shop:
    """The payment service and a client of the node."""

    def __init__(self, node):
        self.url = f"http://127.0.0.1:{node.port('http')}"
        self.client, self.service, self.order_numbers = lockstep.Client(self.url), FaultyService(0), itertools.count(1)
        threading.Thread(target=self.service.serve_forever, daemon=True).start()

    def start_worker(self, kill_at_line=None):
        service = f"http://127.0.0.1:{self.service.server_port}"
        return start_worker("outbox/worker.py", self.url, service, kill_at_line=kill_at_line)

    def request(self, message, **fields):
        return self.client.request("shop.Payments", 0, message, fields).body

    def pay(self, amount=10):
        return int(self.request("shop.Pay", order=next(self.order_numbers), amount=amount)["order"])

    def status(self, order):
        return self.client.query("shop.Payments", 0, "shop.GetPayment", {"order": order}).body["status"]

    def finish(self, order, expected="Paid"):
        with self.start_worker() as worker:
            worker.wait("the order is settled", lambda: self.status(order) != "Pending")
        assert (self.service.count(order), self.status(order)) == (1, expected), self.service.results


@pytest.fixture
def shop(work):
    return Shop(serve(outbox, f"{work}/data", "--http", "127.0.0.1:0"))


def test_worker_killed_before_each_line(shop):
    states = []
    while (1, "Paid") not in states:
        order = shop.pay()
        shop.start_worker(kill_at_line=len(states) + 1).finish(-signal.SIGKILL)
        states.append((shop.service.count(order), shop.status(order)))
        shop.finish(order)
    assert (0, "Pending") in states and (1, "Pending") in states, states


def test_worker_killed_while_the_service_charges(shop):
    with shop.start_worker() as worker:
        shop.service.after_next_charge = worker.process.kill
        order = shop.pay()
        worker.finish(-signal.SIGKILL)
    shop.finish(order)


def test_service_fails_after_charging(shop):
    def fail():
        raise ConnectionError

    shop.service.after_next_charge = fail
    shop.finish(shop.pay())


def test_two_workers(shop):
    with shop.start_worker():
        orders = [shop.pay() for _ in range(20)]
        shop.finish(shop.pay(5000), "Declined")
    assert {(shop.service.count(order), shop.status(order)) for order in orders} == {(1, "Paid")}


def test_results_repeat_and_arrive_out_of_order(shop):
    first, second = shop.pay(), shop.pay()
    for approved in (True, False):
        assert shop.request("shop.Settle", order=second, approved=approved)["status"] == "Paid"
    with shop.client.subscribe("shop.Payments", 0, "charges", start="oldest") as charges:
        assert next(charges).body["order"] == str(first)


def test_an_invalid_payment_is_refused(shop):
    with pytest.raises(lockstep.RequestFailed) as failure:
        shop.pay(0)
    assert failure.value.refusal["body"] == {"reason": "BadAmount"}


def test_guide():
    run_guide("outbox", outbox)
