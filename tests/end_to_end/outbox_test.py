#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Kills the worker of the outbox example at each step, and requires one charge for each order.

usage: outbox_test.py OUTBOX"""

import itertools
import signal
import sys
import tempfile
import threading

from client_packages import lockstep, python_env, root
from node import Process
from support import run_cases, serve

sys.path.append(f"{root}/examples/outbox")
from payment_service import PaymentService

# Runs the worker, and kills it before the Nth line that it executes in the two functions that process a charge.
launcher = """
import os, runpy, sys
lines_left = int(sys.argv.pop())
def trace(frame, event, _):
    global lines_left
    if frame.f_code.co_name in ("work", "call_service"):
        lines_left -= event == "line"
        if lines_left == 0:
            os.kill(os.getpid(), 9)
        return trace
sys.settrace(trace)
runpy.run_path(sys.argv.pop(), run_name="__main__")
"""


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


def start_worker(kill_at_line=-1):
    return Process(sys.executable, "-c", launcher, url, f"http://127.0.0.1:{service.server_port}",
                   f"{root}/examples/outbox/worker.py", str(kill_at_line), env=python_env)


def request(message, **fields):
    return client.request("shop.Payments", 0, message, fields).body


def pay(amount=10):
    return int(request("shop.Pay", order=next(order_numbers), amount=amount)["order"])


def status(order):
    return client.query("shop.Payments", 0, "shop.GetPayment", {"order": order}).body["status"]


def finish(order, expected="Paid"):
    with start_worker() as worker:
        worker.wait("the order is settled", lambda: status(order) != "Pending")
    assert (service.count(order), status(order)) == (1, expected), service.results


def worker_killed_before_each_line():
    states = []
    while (1, "Paid") not in states:
        order = pay()
        start_worker(kill_at_line=len(states) + 1).finish(-signal.SIGKILL)
        states.append((service.count(order), status(order)))
        finish(order)
    assert (0, "Pending") in states and (1, "Pending") in states, states


def worker_killed_while_the_service_charges():
    with start_worker() as worker:
        service.after_next_charge = worker.process.kill
        order = pay()
        worker.finish(-signal.SIGKILL)
    finish(order)


def service_fails_after_charging():
    def fail():
        raise ConnectionError

    service.after_next_charge = fail
    finish(pay())


def two_workers():
    with start_worker():
        orders = [pay() for _ in range(20)]
        finish(pay(5000), "Declined")
    assert {(service.count(order), status(order)) for order in orders} == {(1, "Paid")}


def results_repeat_and_arrive_out_of_order():
    first, second = pay(), pay()
    for approved in (True, False):
        assert request("shop.Settle", order=second, approved=approved)["status"] == "Paid"
    with client.subscribe("shop.Payments", 0, "charges", start="oldest") as charges:
        assert next(charges).body["order"] == str(first)


with tempfile.TemporaryDirectory() as work, serve(sys.argv[1], f"{work}/data", "--http", "127.0.0.1:0") as node:
    url = f"http://127.0.0.1:{node.port('http')}"
    client, service, order_numbers = lockstep.Client(url), FaultyService(0), itertools.count(1)
    threading.Thread(target=service.serve_forever, daemon=True).start()
    run_cases(worker_killed_before_each_line, worker_killed_while_the_service_charges, service_fails_after_charging,
              two_workers, results_repeat_and_arrive_out_of_order)
