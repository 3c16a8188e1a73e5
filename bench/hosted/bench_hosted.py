# SPDX-License-Identifier: Apache-2.0
# builds: bench/hosted/venue-1 bench/hosted/venue-2
"""Measures the pauses of the hosted book of examples/venue, as a client of a standalone node sees them. The node has
durability write, so that no time includes a sync."""

import contextlib
import http.client
import itertools
import json
import os
import statistics
import time

import node
from goals import Run
from servers import fatal

node.timeout_s = 600


def milliseconds(action):
    began = time.perf_counter()
    action()
    return 1000 * (time.perf_counter() - began)


class Venue:
    def __init__(self, build, work):
        os.makedirs(f"{work}/releases")
        for release in 1, 2:
            os.symlink(os.path.abspath(f"{build}/bench/hosted/venue-{release}"), f"{work}/releases/venue-{release}")
        self.work, self.program = work, f"{work}/releases/venue-1"
        self.ids = itertools.count(1, 10_000_000)
        self.start()

    def start(self):
        environment = {"LOCKSTEP_NODE_DURABILITY": "write", "LOCKSTEP_NODE_RELEASES": f"{self.work}/releases"}
        self.server = node.Node(self.program, f"{self.work}/data", "--http", "127.0.0.1:0", env=environment)
        self.connect()

    def close(self):
        self.server.kill()

    def connect(self):
        self.link = http.client.HTTPConnection(self.server.addresses["http"])

    def ask(self, message, is_refused=False, **fields):
        self.link.request("POST", f"/v1/Book/1/{message}", json.dumps(fields).encode())
        response = self.link.getresponse()
        body = response.read().decode()
        if ("not filled" not in body) if is_refused else response.status != 200:
            fatal(f"{message} got an unexpected reply: {body}")

    def load(self, requests, *variables):
        command = self.server.client_command("bench", "--count", str(requests), "--connections", "1")
        node.run("env", f"FIRST_ID={next(self.ids)}", *variables, *command, "--depth", "512")
        self.connect()

    def change(self):
        self.load(2, "CANCELS=1")

    def saves(self):
        return self.server.metrics()['lockstep_hosted_saves_total{type="venue.Book"}']

    def save_ms(self):
        self.change()
        return milliseconds(lambda: self.ask("Close"))

    def undo_ms(self):
        """The order fills ten others before it is refused. Each repetition would pay for the rebuild of the one before."""
        for _ in range(10):
            self.ask("Add", id=next(self.ids), account="maker", sell=True, price=10_000, quantity=1)
        order = {"id": next(self.ids), "account": "taker", "price": 10_000, "quantity": 11, "fill_or_kill": True}
        times = [milliseconds(lambda: self.ask("Add", is_refused=True, **order)) for _ in range(200)]
        self.ask("Add", **order | {"quantity": 10})
        return statistics.median(times)

    def restart_ms(self):
        self.change()
        return milliseconds(self.server.stop) + milliseconds(self.start) + milliseconds(lambda: self.ask("Top"))

    def upgrade(self):
        """A client keeps trading, so that each save has work. Also returns its longest wait."""
        self.change()
        command = self.program, "upgrade", "2", "--admin", self.server.addresses["admin"], "--max-pause", "60", "--json"
        waits = []
        with node.Process(*command) as upgrade:
            while upgrade.running():
                waits.append(milliseconds(lambda: self.ask("Add", id=next(self.ids), account="a", price=1, quantity=1)))
                time.sleep(0.01)
            return json.loads(upgrade.finish()), max(waits)


def measure(run, work, orders):
    def median(sample):
        return statistics.median(sample() for _ in range(run.options.rounds))

    with contextlib.closing(Venue(run.options.build, work)) as venue:
        venue.load(orders)
        results = {"Save (ms)": median(venue.save_ms), "Undone order (ms)": median(venue.undo_ms)}
        saves = venue.saves()
        venue.load(2_000_000, "CANCELS=1")
        results["Saves in a million further orders and their cancellations"] = venue.saves() - saves
        results["Stop and start, until the first reply (ms)"] = median(venue.restart_ms)

        upgrade, longest_wait = venue.upgrade()
        return results | {
            "Upgrade: predicted save in the trial (ms)": upgrade["expected_save_ms"],
            "Upgrade: longest save in the trial (ms)": max(upgrade["save_ms"]),
            "Upgrade: predicted pause (ms)": upgrade["expected_pause_ms"],
            "Upgrade: reported pause (ms)": upgrade["pause_ms"],
            "Upgrade: longest wait of a client (ms)": longest_wait,
        }


def pauses(run, work):
    """A save, an undone order, a restart and an upgrade, with 10,000 and with a million resting orders."""
    small, large = (measure(run, f"{work}/{orders}", orders) for orders in (10_000, 1_000_000))
    rows = [(name, f"{small[name]:.4g}", f"{large[name]:.4g}") for name in small]
    run.report.table("pauses", ("Resting orders", "10,000", "1,000,000"), rows)
    run.compare("an undone order", " µs", 1000 * large["Undone order (ms)"], "limit", 1000, at_most=1)


if __name__ == "__main__":
    Run("hosted", __doc__, [pauses]).execute()
