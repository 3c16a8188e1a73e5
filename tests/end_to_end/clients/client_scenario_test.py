# SPDX-License-Identifier: Apache-2.0
"""The conformance scenario. Runs every client library at once against three members, with TLS and signed tokens.

A *driver* is a program that uses one client. Its arguments are the address of one member, its account, the number of
drivers, the CA certificate, and a file with the current token. The accounts are 16, 32 and so on, all in branch 0.

A driver subscribes to the postings of the branch, and watches the branch's total. It deposits 1 repeatedly into its
account. After each event, it sends until it is 8 deposits ahead of the lowest balance that it has seen, so that no
subscriber falls far enough behind to miss events. A deposit into account 0 stops the sending. The driver exits once it
has all replies, all events and the final total, and fails on any error. In Python and TypeScript, every fourth deposit
after the first 8 has an idempotency key, and therefore uses HTTP. A driver prints these lines:

    event POSITION ACCOUNT BALANCE
    reply BALANCE
    total AMOUNT
    session ID    after the first reply, and at the end"""

import contextlib
import dataclasses
import http.client
import os
import ssl
import sys
import time
from pathlib import Path

import pytest

from client_packages import TypeScriptPackage
from node import Process, capture, free_ports, run, timeout_s
from programs import bank, bank_client, bank_second, build, root, scenario_client
from scenario_browser import BrowserDriver
from support import for_loopback, run_json, serve, write_certificate
from tokens import Issuer, accepts_signed_tokens

http_port, admin_port = 8080, 7171
short_lifetime_s = 5


@dataclasses.dataclass
class Programs:
    """The first release of the cluster, and the drivers. earlier_version_test.py takes them from another checkout."""

    bank: str = bank
    cpp_driver: str = bank_client
    c_driver: str = scenario_client
    python_driver: str = f"{root}/tests/programs/bank_clients/scenario_client.py"
    python_path: str = f"{root}/clients/python"
    typescript: Path = build / "tests/programs/typescript"


class Scenario:
    def __init__(self, work, new_cluster, programs):
        self.work, self.programs, self.drivers = work, programs, {}
        self.authority, self.token_file = f"{work}/node.pem", f"{work}/token"
        self.page_port = free_ports(1)[0]
        self.skipped = []  # The parts that need a library which the build lacks.
        self.issuer = Issuer(f"{work}/issuer") if accepts_signed_tokens(programs.bank) else None
        token_settings = self._create_tokens()
        write_certificate(f"{work}/node", "node", *for_loopback)
        self.client_settings = token_settings | {
            "clients.certificate": self.authority,
            "clients.certificate_key": f"{work}/node.key",
            "http.origins": f"http://127.0.0.1:{self.page_port}",
        }
        self.cluster = self._start_cluster(new_cluster)

    def _create_tokens(self):
        """Sets `tokens`, and returns the settings with which a node accepts them."""
        subjects = "customer", "founder"
        if self.issuer:
            self.tokens = {subject: self.issuer.token(subject) for subject in subjects}
            return self.issuer.settings
        self.skipped.append("token expiry, because the programs were built without libjose")
        path = f"{self.work}/credentials"
        self.tokens = {
            subject: run(bank, "credentials", "add", path, "--principal", str(principal))
            for principal, subject in enumerate(subjects, 1)
        }
        return {"clients.credentials": path}

    def _start_cluster(self, new_cluster):
        os.mkdir(releases := f"{self.work}/releases")
        os.symlink(self.programs.bank, f"{releases}/bank-1")
        os.symlink(bank_second, f"{releases}/bank-2")
        settings = self.client_settings | {"cluster.election_ms": 300, "node.releases": releases}
        # A client gives up an idle session after half this time, and a driver is idle while it waits for a slower one.
        settings["genesis.session_expiry_ms"] = 3_600_000
        cluster = new_cluster(f"{releases}/bank-1", settings, start=False)
        # The upgrade command reconnects to each member after it restarts.
        cluster.admin_to_bind = lambda i: cluster.network.address(i, admin_port)
        cluster.start_with_http(http_port)
        cluster.wait_converged()
        return cluster

    def _serves_websocket(self):
        address, tls = self.cluster.network.address(0, http_port), ssl.create_default_context(cafile=self.authority)
        with contextlib.closing(http.client.HTTPSConnection(address, timeout=timeout_s, context=tls)) as connection:
            connection.request("GET", "/v1/session", headers={"Connection": "Upgrade", "Upgrade": "websocket"})
            return connection.getresponse().status != http.HTTPStatus.NOT_IMPLEMENTED

    def start_drivers(self, stack):
        python = sys.executable, self.programs.python_driver
        env = {"PYTHONPATH": self.programs.python_path, "NODE_EXTRA_CA_CERTS": self.authority}
        urls = [f"https://{self.cluster.network.address(i, http_port)}" for i in range(3)]

        def process(*command):
            return lambda *more: Process(*command, *more, env=env)

        starters = {}
        if self._serves_websocket():
            package = TypeScriptPackage(self.work, self.programs.typescript)
            starters["Chromium"] = lambda *more: BrowserDriver(package, self.page_port, urls[0], *more)
            starters["Node"] = process("node", package.compile("scenario", self.programs.bank), urls[1])
        else:
            self.skipped.append("the TypeScript clients, because the programs were built without wslay")
        starters |= {
            "Python": process(*python, "blocking", urls[2]),
            "asyncio": process(*python, "asyncio", urls[0]),
            "C++": process(self.programs.cpp_driver, "scenario", str(self.cluster.port(1))),
            "C": process(self.programs.c_driver, self.cluster.address(2)),
        }
        for number, (name, start) in enumerate(starters.items(), 1):
            driver = start(str(16 * number), str(len(starters)), self.authority, self.token_file)
            self.drivers[name] = stack.enter_context(driver)

    def publish(self, token):
        Path(self.token_file + ".new").write_text(token)
        os.replace(self.token_file + ".new", self.token_file)

    def ask(self, command, message, fields, subject="customer"):
        os.environ["LOCKSTEP_TOKEN"] = self.tokens[subject]
        target = "--connect", self.cluster.address(0), "--tls-ca", self.authority
        return run_json(bank, command, "bank.Branch/0", message, fields, *target)["body"]

    def counts(self, kind):
        for driver in self.drivers.values():
            driver.check_running()
        return [driver.output().count(kind) for driver in self.drivers.values()]

    def wait_for_progress(self, meanwhile=lambda: None):
        """Waits until every driver has seen more events than the deposits in flight can cause, and a new total."""
        events, totals = max(self.counts("event")) + 20 * len(self.drivers), self.counts("total")

        def has_progressed():
            meanwhile()
            return min(self.counts("event")) >= events and all(map(int.__gt__, self.counts("total"), totals))

        self.cluster.wait("every client makes progress", has_progressed)


def count_rejections(node, reason):
    return sum(value for name, value in node.metrics().items() if "rejections_total" in name and reason in name)


def expire_tokens(scenario):
    """Every connection has a token that expires soon. When the last one expires, the next token is late."""
    expires_at = 0

    def renew():
        nonlocal expires_at
        if time.time() > expires_at - short_lifetime_s / 2:
            scenario.publish(scenario.issuer.token("customer", expires_in=short_lifetime_s))
            expires_at = time.time() + short_lifetime_s

    def rejections():
        reasons = "token_expired", "token has expired"  # The second is the label of version 0.5.
        return sum(count_rejections(node, reason) for node in scenario.cluster.nodes for reason in reasons)

    scenario.wait_for_progress(renew)
    time.sleep(max(expires_at - time.time(), 0))
    before = rejections()
    scenario.cluster.wait("a client presents the expired token", lambda: rejections() > before)
    scenario.publish(scenario.tokens["customer"])


def kill_leader(scenario):
    leader = scenario.cluster.leader()
    scenario.cluster.kill(leader)
    scenario.wait_for_progress()
    scenario.cluster.start(leader)


def freeze_leader(scenario):
    leader = scenario.cluster.leader()
    scenario.cluster.pause(leader)
    scenario.wait_for_progress()
    scenario.cluster.resume(leader)


def upgrade(scenario):
    cluster = scenario.cluster
    cluster.wait(
        "all members are connected",
        lambda: all(member.get("connected", True) for member in cluster.status(cluster.leader())["members"]),
    )

    def is_upgraded():  # An election abandons the upgrade.
        done = capture(cluster.program, "upgrade", "2", "--admin", ",".join(cluster.admins()), "--max-pause", "100")
        assert done.returncode in (0, 5), done
        return done.returncode == 0

    cluster.wait("the cluster is upgraded", is_upgraded)


def reuse_address(scenario):
    """A node of another cluster takes the addresses of a member, and accepts the same tokens. While the own cluster has
    no quorum, it is the only node that could serve the clients."""
    cluster, leader = scenario.cluster, scenario.cluster.leader()
    removed = (leader + 1) % 3
    cluster.kill(removed)
    settings = scenario.client_settings | cluster.overrides[removed]
    with serve(bank, f"{scenario.work}/other", settings=settings, listen=cluster.address(removed)) as other:
        cluster.kill(leader)
        goal = 10 * len(scenario.drivers)
        cluster.wait("the clients try the other cluster", lambda: count_rejections(other, "wrong_cluster") >= goal)
        cluster.start(leader)
        scenario.wait_for_progress()
        for counter in "requests", "queries", "session_records", "stream_events_sent":
            assert other.metrics()[f"lockstep_{counter}_total"] == 0, f"the other cluster has served {counter}"
    cluster.start(removed)


def lines_of(output, kind):
    return [words[1:] for words in map(str.split, output.splitlines()) if words[0] == kind]


def numbers_of(output, kind):
    return [int(number) for (number,) in lines_of(output, kind)]


def check(scenario, outputs):
    events = lines_of(outputs["Python"], "event")
    deposits = len(events) // len(outputs)
    balances = list(range(1, deposits + 1))
    for number, (name, output) in enumerate(outputs.items(), 1):
        account = str(16 * number)
        assert lines_of(output, "event") == events, f"{name} saw other events"
        assert [int(balance) for _, owner, balance in events if owner == account] == balances, name
        assert sorted(numbers_of(output, "reply")) == balances, name
        assert scenario.ask("query", "bank.GetBalance", f'{{"account": {account}}}')["amount"] == deposits, name
        totals = numbers_of(output, "total")
        assert totals == sorted(totals) and totals[-1] == len(events), f"the watch of {name} went back or ended early"
        first, last = numbers_of(output, "session")
        assert first == last != 0, f"{name} did not keep its session"
    print(f"each client made {deposits} deposits and saw {len(events)} events")


def run_scenario(scenario, faults):
    # Only an actor that exists can be watched. The branch hides the postings of this other client from the drivers.
    for message in "bank.Deposit", "bank.Withdraw":
        scenario.ask("send", message, '{"account": 1600, "amount": 1}', subject="founder")
    if scenario.issuer:
        faults = [expire_tokens, *faults]
        scenario.publish(scenario.issuer.token("customer", expires_in=-1))
    else:
        scenario.publish(scenario.tokens["customer"])
    with contextlib.ExitStack() as stack:
        scenario.start_drivers(stack)
        if not scenario.issuer:
            scenario.wait_for_progress()  # A driver knows only one member until it has connected.
        for fault in faults:
            fault(scenario)
            scenario.wait_for_progress()
        scenario.ask("send", "bank.Deposit", '{"account": 0, "amount": 1}')
        check(scenario, {name: driver.finish() for name, driver in scenario.drivers.items()})
    if scenario.skipped:
        pytest.skip("the scenario passed without " + ", and without ".join(scenario.skipped))


def test_clients_survive_every_fault(work, new_cluster, rounds):
    faults = [*[kill_leader] * rounds, freeze_leader, upgrade, reuse_address]
    run_scenario(Scenario(work, new_cluster, Programs()), faults)
