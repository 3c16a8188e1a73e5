# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo exchange. Runs the matching engine on three members, two bots, and the web server of the trading
page in examples/matching_engine/web. Compares the members' hashes when it is stopped.
usage: exchange.py BUILD"""

import contextlib
import http.client
import itertools
import json
import os
import random
import re
import secrets
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from demo import LocalCluster, bold, heading, lockstep, root, run_demo

page_directory = root / "examples/matching_engine/web"
content_types = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".mjs": "text/javascript"}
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


class WebServer(ThreadingHTTPServer):
    """Stands in for an application's web server and identity provider. Orders and market data do not pass through it."""

    def __init__(self, build):
        super().__init__(("127.0.0.1", 0), WebHandler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.origin = f"http://{self.host}"
        self.cookie_name = f"visitor{self.server_port}"  # All ports of a host share their cookies.
        self.files = {f"/{path.name}": path for path in page_directory.iterdir()} | {"/": page_directory / "index.html"}
        for path in Path(build, "tests/programs/typescript/dist").glob("*.js"):
            self.files[f"/client/{path.name}"] = path
        self._users, self._lock = {}, threading.Lock()  # The user's number for each cookie.

    def start(self, cluster, operator):
        self._cluster, self._operator = cluster, operator
        self.member_urls = [f"http://{address}" for address in cluster.addresses("http")]
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def handle_error(self, request, address):
        if not isinstance(sys.exc_info()[1], ConnectionError):  # A tab may close during a request.
            super().handle_error(request, address)

    def sign_in(self, cookie):
        """Returns the visitor's cookie and a new token. A new visitor gets an account with play money."""
        with self._lock:
            is_new = cookie not in self._users
            if is_new:
                cookie = secrets.token_hex(16)
                self._users[cookie] = len(self._users) + 1
        command = [self._cluster.program, "dev", "token", str(self._users[cookie]), "--data", self._cluster.data]
        issued = json.loads(subprocess.check_output([*command, "--json"]))
        if is_new:
            fund(self._operator, issued["principal"], cash=100_000, shares=1000)
        return cookie, {"token": issued["token"], "account": str(issued["principal"]), "members": self.member_urls}

    def members(self):
        return [self._member(node, address) for node, address in enumerate(self._cluster.addresses("admin"), 1)]

    @staticmethod
    def _member(node, address):
        try:
            with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
                connection.request("GET", "/status")
                status = json.load(connection.getresponse())["cluster"]
            return {"node": node, "role": status["role"], "batch": status["applied_batch"]}
        except (OSError, http.client.HTTPException, ValueError, KeyError):
            return {"node": node, "role": "down"}

    def kill_leader(self):
        """Returns the killed member, or None unless all members are up and one leads. `dev` restarts the member."""
        with self._lock:
            roles = [member["role"] for member in self.members()]
            if sorted(roles) != ["follower", "follower", "leader"]:
                return None
            node = roles.index("leader") + 1
            pid = json.loads((self._cluster.data / f"node{node}.json").read_text())["pid"]
            print(f"$ kill -9 {pid}  # node {node}, the leader")
            os.kill(pid, signal.SIGKILL)
            return {"node": node}


class WebHandler(BaseHTTPRequestHandler):
    """Any web page can make a browser send requests to a loopback port. So each action is a POST that must have this
    server's Origin, which also defeats DNS rebinding. Other pages cannot put this one in a frame."""

    timeout = 30

    def do_GET(self):
        path = self.server.files.get(self.path)
        if self.headers["Host"] != self.server.host:
            self.respond(403, f"open {self.server.origin}/")
        elif path is None:
            self.respond(404, "no such file")
        else:
            self.respond(200, path.read_text(encoding="utf-8"), content_types[path.suffix])

    def do_POST(self):
        if self.headers["Origin"] != self.server.origin:
            self.respond(403, f"only the page at {self.server.origin}/ may send this request")
        elif self.path == "/sign-in":
            found = re.search(rf"\b{self.server.cookie_name}=(\w+)", self.headers.get("Cookie", ""))
            cookie, answer = self.server.sign_in(found and found[1])
            self.respond(200, json.dumps(answer), "application/json", cookie)
        elif self.path == "/members":
            self.respond(200, json.dumps(self.server.members()), "application/json")
        elif self.path != "/kill-leader":
            self.respond(404, "no such action")
        elif killed := self.server.kill_leader():
            self.respond(200, json.dumps(killed), "application/json")
        else:
            self.respond(409, "The cluster is still recovering. Try again in a moment.")

    def respond(self, status, text, content_type="text/plain", cookie=None):
        members = " ".join(f"{url} {url.replace('http', 'ws')}" for url in self.server.member_urls)
        policy = f"default-src 'self'; connect-src 'self' {members}; img-src data:; frame-ancestors 'none'"
        self.send_response(status)
        self.send_header("Content-Type", f"{content_type}; charset=utf-8")
        self.send_header("Content-Security-Policy", policy)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        if cookie:
            self.send_header("Set-Cookie", f"{self.server.cookie_name}={cookie}; HttpOnly; SameSite=Strict")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


def trade_until_stopped(cluster, server, operator):
    bots, stop = Bots(operator), threading.Event()
    bots.step()  # Creates the book, which the page watches.
    server.start(cluster, operator)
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


def compare(cluster):
    heading("3. Compare the members")
    cluster.wait_caught_up()
    cluster.show("snapshot", "take", cluster.addresses("admin")[0])
    cluster.wait_caught_up()
    cluster.show("hash", "compare", *cluster.addresses("admin"))


def main():
    build = os.path.abspath(sys.argv[1])
    with WebServer(build) as server, tempfile.TemporaryDirectory() as directory:
        heading("1. Start three members of the matching engine")
        # The bots and the web server are operators, so they have a credential instead of a signed token.
        add = [f"{build}/examples/matching_engine/matching_engine", "credentials", "add", f"{directory}/credentials"]
        token = subprocess.run([*add, f"--principal={operator_principal}"], capture_output=True, text=True, check=True)
        os.environ.update(
            LOCKSTEP_HTTP_ORIGINS=server.origin,
            LOCKSTEP_CLIENTS_CREDENTIALS=f"{directory}/credentials",
            LOCKSTEP_LIMITS_MAX_FRAME_BYTES="16384",
            LOCKSTEP_CLIENTS_RATE_LIMIT="50",
            LOCKSTEP_CLIENTS_RATE_LIMIT_EXEMPT=str(operator_principal),
        )
        cluster = LocalCluster(build, "matching_engine", "--sign-in", free_ports=True)
        try:
            cluster.wait_ready()
            print(cluster.summary.partition("\nget a token")[0])
            urls = [f"http://{address}" for address in cluster.addresses("http")]
            with lockstep.Client(urls, token=token.stdout.strip(), timeout=120) as operator:
                trade_until_stopped(cluster, server, operator)
            compare(cluster)
        except BaseException:
            cluster.stop()
            raise
        assert cluster.stop() == 0, cluster.read_until("while stopping")
    heading("Success: all three members reached the same state.")
    print("To connect a page to your own actors, follow docs/guides/browsers.md.")


if __name__ == "__main__":
    run_demo(main)
