# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo exchange. Runs the matching engine on three members, two bots, and the web server of the trading
page in examples/matching_engine/web. Compares the members' hashes when it is stopped.
usage: exchange.py BUILD"""

import itertools
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from demo import bold, heading, lockstep, run_demo
from web_demo import WebServer, members_for

Account, symbol = "matching.Account", "ACME"
operator_principal = 1


def fund(operator, account, cash, shares):
    operator.request(Account, account, "matching.DepositCash", {"amount": str(cash)})
    operator.request(Account, account, "matching.DepositShares", {"symbol": symbol, "quantity": shares})


class Bots:
    """A market maker that quotes around a wandering fair price, and a taker that trades with the best quotes.
    Prices are in ticks of 0.05."""

    maker, taker = 1, 2
    initial_price, levels = 2000, 12

    def __init__(self, operator):
        self._operator, self._order_ids = operator, itertools.count(1)
        self._fair, self._trend = self.initial_price, 0
        for account in (self.maker, self.taker):
            fund(operator, account, cash=10**11, shares=10**9)

    def _place(self, account, side, ticks, quantity, kind="Limit"):
        order = {"order": next(self._order_ids), "side": side, "price": f"{ticks / 20:.2f}", "quantity": quantity}
        self._operator.request(Account, account, "matching.PlaceOrder", order | {"symbol": symbol, "kind": kind})

    def _quote(self):
        middle = round(self._fair)
        wanted = {("Buy", middle - level) for level in range(1, self.levels + 1)}
        wanted |= {("Sell", middle + level) for level in range(self.levels)}
        for order in self._operator.query(Account, self.maker, "matching.ListOrders").body["orders"]:
            quote = order["side"], round(float(order["price"]) * 20)
            if quote in wanted and random.random() > 0.03:
                wanted.remove(quote)
                continue
            try:
                self._operator.request(Account, self.maker, "matching.CancelOrder", {"order": order["order"]})
            except lockstep.RequestFailed as error:
                if error.code != "refused":  # A refusal means that a visitor has just filled the order.
                    raise
        for side, ticks in wanted:
            self._place(self.maker, side, ticks, random.randint(20, 120 + 25 * abs(ticks - middle)))

    def step(self):
        self._trend = 0.85 * self._trend + random.gauss(0, 0.2) + (self.initial_price - self._fair) / 2000
        self._fair += self._trend
        self._quote()
        side, limit = ("Buy", 3) if random.random() < 0.5 + self._trend / 2 else ("Sell", -3)
        quantity = 1 + int(random.expovariate(1 / 60))
        self._place(self.taker, side, round(self._fair) + limit, quantity, "ImmediateOrCancel")

    def run(self, stop):
        """The first steps do not pause, so that the chart has a history."""
        for number in itertools.count():
            if stop.wait(0 if number < 300 else random.uniform(0.1, 0.5)):
                return
            self.step()


def trade_until_stopped(cluster, server, operator):
    bots, stop = Bots(operator), threading.Event()
    bots.step()  # Creates the book, which the page watches.
    server.start(cluster, lambda principal: fund(operator, principal, cash=100_000, shares=1000))
    with ThreadPoolExecutor(1) as pool:
        trading = pool.submit(bots.run, stop)
        try:
            heading("2. Trade")
            print(f"Open {bold(server.origin + '/')} and try this:")
            print("* Place an order. It appears in the book, and trades when the bots reach its price.")
            print("* Kill the leader, and keep ordering. Each order waits for the new leader, and runs once.")
            print("* Open a second tab, and close the first. The orders of the first tab are cancelled.")
            print("* Open a private window. It gets another account, so you can trade with yourself.")
            print("Press Ctrl-C to stop.")
            while not trading.done():
                time.sleep(0.2)
        except SystemExit:  # run_demo() raises it for a signal.
            pass
        finally:
            stop.set()
            server.shutdown()
    trading.result()


def main():
    build = os.path.abspath(sys.argv[1])
    with WebServer(build, "matching_engine") as server, tempfile.TemporaryDirectory() as directory:
        heading("1. Start three members of the matching engine")
        # The bots and the web server are operators, so they have a credential instead of a signed token.
        add = [f"{build}/examples/matching_engine/matching_engine", "credentials", "add", f"{directory}/credentials"]
        token = subprocess.run([*add, f"--principal={operator_principal}"], capture_output=True, text=True, check=True)
        os.environ.update(
            LOCKSTEP_CLIENTS_CREDENTIALS=f"{directory}/credentials",
            LOCKSTEP_CLIENTS_RATE_LIMIT="50",
            LOCKSTEP_CLIENTS_RATE_LIMIT_EXEMPT=str(operator_principal),
        )
        with members_for(server, build, "matching_engine") as cluster:
            urls = [f"http://{address}" for address in cluster.addresses("http")]
            with lockstep.Client(urls, token=token.stdout.strip(), timeout=120) as operator:
                trade_until_stopped(cluster, server, operator)
    print("To connect a page to your own actors, follow docs/guides/browsers.md.")


if __name__ == "__main__":
    run_demo(main)
