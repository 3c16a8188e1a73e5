# SPDX-License-Identifier: Apache-2.0
"""Drives the page of ./dev demo exchange, and that of docs/guides/browsers.md, in Chromium."""

import json
import os
import re
import signal
import sys
from pathlib import Path

import lockstep
import pytest

from browser import Browser
from client_packages import PageServer, TypeScriptPackage
from node import Process, free_ports, run, timeout_s
from programs import bank, build, matching_engine, root
from support import Dev
from tokens import require_signed_tokens

# Places 40 orders, and kills the leader after the tenth. That is less than the rate limit allows at once.
# The price is far below the bots' quotes, so no order trades. The sizes are 1, 2, 3 and so on.
order_through_failover = """
const [done, form] = [arguments[0], document.getElementById("ticket")];
let size = 0;
const timer = setInterval(() => {
  [form.price.value, form.quantity.value] = [1, ++size];
  form.querySelector("button.Buy").click();
  if (size === 10) document.getElementById("kill").click();
  if (size < 40) return;
  clearInterval(timer);
  done(size);
}, 20);
"""


@pytest.fixture(autouse=True)
def package(work):
    require_signed_tokens(matching_engine)
    os.environ.update(LOCKSTEP_CLUSTER_ELECTION_MS="1000", LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20))
    return TypeScriptPackage(work)


def check_web_server(url):
    def status(*arguments):
        return run("curl", "-so", "/dev/null", "-w", "%{http_code}", *arguments)

    for action in ("sign-in", "members", "kill-leader"):
        assert status("-XPOST", "-H", "Origin: http://evil.example", f"{url}/{action}") == "403"
        assert status("-XPOST", f"{url}/{action}") == "403"
        assert status(f"{url}/{action}") == "404"
    assert status("-H", "Host: evil.example", url) == "403"
    assert status("--path-as-is", f"{url}/../meson.build") == "404"


def check_stranger(url, account):
    visitor = json.loads(run("curl", "-fsS", "-XPOST", "-H", f"Origin: {url}", f"{url}/sign-in"))
    for token, error in ((visitor["token"], "does not admit this client"), (None, "unauthenticated")):
        with lockstep.Client(visitor["members"], token=token, timeout=timeout_s) as client:
            with pytest.raises(lockstep.RequestFailed) as failure:
                client.query("matching.Account", account, "matching.ListOrders")
            assert error in str(failure.value.refusal or failure.value)


def test_orders_survive_the_leader_and_end_with_their_tab(work):
    command = sys.executable, "-B", f"{root}/demos/exchange.py", str(build)
    with Process(*command) as demo, Browser(work) as browser:
        demo.wait("the demo prints its URL", lambda: "Ctrl-C" in demo.output())
        url = re.search(r"Open (http://[\d.:]+)/", demo.output())[1]
        check_web_server(url)
        browser.open(url)
        for selector in ("#bids .row", "#asks .row", "#trades .row", "#kill:enabled"):
            browser.see(selector)
        browser.see("#cash", "100,000.00")
        check_stranger(url, browser.texts("#account")[0])

        def open_sizes():
            return sorted(map(int, browser.texts("#orders .row > :nth-child(3)")))

        # An order that ran twice would be refused as a duplicate, and the activity list would show that.
        browser.driver.set_script_timeout(timeout_s)
        sizes = list(range(1, browser.driver.execute_async_script(order_through_failover) + 1))
        browser.see("#activity", "Killed node")
        browser.wait("each order has a reply", lambda: browser.texts("#activity")[0].count("Buy") == len(sizes))
        replies = re.findall(r"Buy (\d+) at 1.00: entered", browser.texts("#activity")[0])
        assert sorted(map(int, replies)) == sizes, browser.texts("#activity")
        browser.wait("each order is open", lambda: open_sizes() == sizes)
        browser.see("#cash-reserved", f"{sum(sizes):,}.00")
        browser.click("#orders button")
        browser.wait("the newest order is cancelled", lambda: open_sizes() == sizes[:-1])
        browser.shot("exchange")
        assert browser.script_errors() == []

        first_tab = browser.driver.current_window_handle
        browser.driver.switch_to.new_window("tab")
        second_tab = browser.driver.current_window_handle
        browser.open(url)
        browser.wait("the second tab shows the same orders", lambda: open_sizes() == sizes[:-1])
        browser.driver.switch_to.window(first_tab)
        browser.driver.close()
        browser.driver.switch_to.window(second_tab)
        browser.wait("the orders are cancelled", lambda: open_sizes() == [])
        browser.see("#cash", "100,000.00")

        demo.process.send_signal(signal.SIGINT)
        assert "Success" in demo.finish()
        assert demo.log_text() == ""


def test_page_of_the_guide(work, package):
    (port,) = free_ports(1)
    page = re.search(r"(?s)```html\n(.*?)```", (root / "docs/guides/browsers.md").read_text())[1]
    os.environ["LOCKSTEP_HTTP_ORIGINS"] = f"http://127.0.0.1:{port}"
    with Dev(bank, "--free-ports", "--sign-in", "--data", "data") as dev, Browser(work) as browser:
        Path(package.path, "guide.html").write_text(page.replace("127.0.0.1:8080", dev.nodes[0]["http"]))
        with PageServer(package, port, lambda: run(bank, "dev", "token", "alice", "--data", "data")) as server:
            browser.open(f"{server.url}/guide.html")
            browser.see("output", "100")
            browser.click("button")
            browser.see("output", "101")
