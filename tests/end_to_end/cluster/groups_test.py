# SPDX-License-Identifier: Apache-2.0
"""Tests `link`, `dev --groups` and `replay trace --group`. The link simulation covers faults, and demos/groups.py kills members."""

import contextlib
import json
import os
import re
import signal
import urllib.request
from pathlib import Path

import pytest
import yaml

from node import Process, capture, free_ports, run, wait_until
from programs import bank, lockstep, regions, regions_second, root
from region_client import Region, records, region_of
from support import Dev, fails, for_loopback, run_json, serve, write_certificate

names = "us", "eu"


@pytest.fixture(autouse=True)
def environment(work):
    os.environ.update(TMPDIR=work, LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20), no_proxy="*")


def add_token(name, principal=9):
    Path(f"{name}.token").touch(0o600)
    Path(f"{name}.token").write_text(run(lockstep, "credentials", "add", "credentials", "--principal", str(principal)))


class Groups(contextlib.ExitStack):
    """Two standalone nodes, whose addresses outlast their processes."""

    def __init__(self):
        super().__init__()
        self.addresses = dict(zip(names, (f"127.0.0.1:{port}" for port in free_ports(2))))
        self.nodes, self.clients = {}, {}
        for name in names:
            add_token(name)

    def start(self, name, data=None):
        access = "--credentials", "credentials", "--allow-anonymous"
        node = serve(regions, data or name, *access, "--http", "127.0.0.1:0", listen=self.addresses[name])
        self.nodes[name] = self.enter_context(node)
        self.clients[name] = Region("http://" + self.nodes[name].addresses["http"])

    def link(self):
        for name in names:
            self.start(name)
        groups = map("=".join, self.addresses.items())
        relay = Process(
            lockstep, "cluster", "link", *groups, "--token-file", "{group}.token", "--monitoring", "127.0.0.1:0"
        )
        self.relay = self.enter_context(relay)
        self.relay.wait_log("all groups are linked")
        self.clients["us"].deposit(1, 1000)

    def metric(self, name, source, destination):
        address = re.search(r"monitoring on (\S+)", self.relay.log_text())[1]
        page = urllib.request.urlopen(f"http://{address}/metrics").read().decode()
        return float(re.search(rf'lockstep_link_{name}{{from="{source}",to="{destination}"}} (.+)', page)[1])

    def settle(self):
        wait_until(
            "the transfers are settled", lambda: self.clients["us"].total("unsettled_cents") == 0, self.relay.log_text
        )


def test_a_group_serves_while_the_other_is_stopped_and_its_calls_complete_later():
    with Groups() as groups:
        groups.link()
        us = groups.clients["us"]
        groups.nodes["eu"].stop()
        for _ in range(20):
            us.transfer(1, "eu", 2, 10)
        us.transfer(1, "us", 3, 5)
        wait_until("the local transfer arrives", lambda: us.balance(3) == 5)
        wait_until(
            "the relay reports the lag",
            lambda: groups.metric("lag_seconds", "us", "eu") > 1 and groups.metric("open_calls", "us", "eu") == 20,
        )
        groups.start("eu")
        groups.settle()
        assert (us.balance(1), groups.clients["eu"].balance(2)) == (795, 200)
        groups.relay.stop()


def test_a_rate_limit_only_slows_the_relay():
    os.environ["LOCKSTEP_CLIENTS_RATE_LIMIT"] = "10"
    with Groups() as groups:
        groups.link()
        metrics = groups.nodes["eu"].metrics
        wait_until(
            "the relay is limited", lambda: any(count for name, count in metrics().items() if "rate_limited" in name)
        )
        groups.clients["us"].transfer(1, "eu", 2, 10)
        wait_until("the call crosses", lambda: groups.metric("received_calls", "us", "eu") == 1)


def test_restoring_one_group_stops_the_link_and_restoring_both_resumes_it():
    with Groups() as groups:
        groups.link()
        groups.clients["us"].transfer(1, "eu", 2, 10)
        groups.settle()
        groups.clients["eu"].deposit(5, 1)
        time = run(regions, "journal", "dump", "eu", "--type", "Deposit").split()[1]
        groups.clients["us"].transfer(1, "eu", 2, 200)
        groups.settle()

        def restore(name, data):
            groups.nodes[name].stop()
            run(regions, "restore", name, "--before", time, "--data", data)

        restore("eu", "eu-alone")
        groups.start("eu", "eu-alone")
        groups.relay.wait_log("the link from us to eu has stopped: us and eu disagree about the calls between them")
        wait_until("the metric is set", lambda: groups.metric("diverged", "us", "eu") == 1)

        for name in names:
            restore(name, f"{name}-restored")
        for name in names:
            groups.start(name, f"{name}-restored")
        groups.clients["us"].transfer(1, "eu", 2, 3)
        groups.settle()
        assert (groups.clients["us"].balance(1), groups.clients["eu"].balance(2)) == (987, 13)
        wait_until("the metric is reset", lambda: groups.metric("diverged", "us", "eu") == 0)


def test_an_operator_resumes_a_link_and_decides_the_calls_in_doubt():
    with Groups() as groups:
        groups.link()
        groups.clients["eu"].deposit(2, 100)
        groups.nodes["us"].stop()
        for cents in 5, 7:
            groups.clients["eu"].transfer(2, "us", 3, cents)
        groups.clients["eu"].deposit(6, 1)  # The backup ends before this request.
        groups.start("us")
        us = groups.clients["us"]
        wait_until("eu has its outcomes", lambda: groups.clients["eu"].total("unsettled_cents") == 0)
        us.transfer(1, "eu", 2, 200)
        groups.settle()
        resume = (
            lockstep,
            "cluster",
            "link",
            *map("=".join, groups.addresses.items()),
            "--token-file",
            "{group}.token",
            "--resume",
        )
        fails(5, ["no link between these groups has stopped"], *resume)

        groups.nodes["eu"].stop()
        run(regions, "restore", "eu", "--before", str(records(regions, "eu", "Deposit")[-1]["seq"]), "--data", "new")
        groups.start("eu", "new")
        eu = groups.clients["eu"]
        eu.transfer(2, "us", 3, 1)
        us.transfer(1, "eu", 2, 30)
        for node in groups.nodes.values():
            wait_until("the group knows that the link has stopped", lambda: node.status()["stopped_links"])
        strict = lockstep, "cluster", "status", "--strict", "--admin", groups.nodes["us"].addresses["admin"]
        assert "the link to eu has stopped" in capture(*strict, status=5).stdout
        listing = run(*resume)
        assert "lost by the callee: numbers 1 to 1" in listing and listing.count("in doubt: ") == 2, listing
        ways = {way["from"]: way for way in map(json.loads, run(*resume, "--json").splitlines())}
        assert (ways["us"]["to"], ways["us"]["lost_by_callee"]) == ("eu", [{"first": 1, "count": 1}]), ways
        doubts = [(str(call["seq"]), call["caller_key"], call["callee_key"]) for call in ways["eu"]["in_doubt"]]
        assert doubts == [(seq, "2", "3") for seq in re.findall(r"made at seq (\d+)", listing)], ways
        capture(*strict, status=5)
        run(*resume, "--confirm")
        groups.settle()
        wait_until("only the calls in doubt are open", lambda: eu.total("unsettled_cents") == 12)
        run(*strict)
        assert (us.balance(3), eu.balance(2)) == (13, 117)

        admin = "--admin", groups.nodes["eu"].addresses["admin"]
        status = json.loads(groups.nodes["eu"].get("/status?details=yes"))
        first, second = (call["id"] for call in status["stuck_calls"]["first"])
        state = run(regions, "state", "show", "regions.Branch/2", "--data", "new")
        for call, seq, cents in zip((first, second), re.findall(r"made at seq (\d+)", listing), (5, 7), strict=True):
            request = rf'regions.Credit .*"cents": {cents}\b'
            assert re.search(request, run(regions, "replay", "trace", seq, "--data", "eu"))
            assert re.search(rf"call {call.split('#')[1]}.*{request}", state), state
        fails(2, ["is in doubt"], lockstep, "recover", "resolve", first, "--retry", *admin)
        capture(lockstep, "recover", "resolve", first, "--abandon", *admin)
        capture(lockstep, "recover", "resolve", second, "--fail", *admin)
        wait_until("the calls have ended", lambda: eu.total("unsettled_cents") == 0)
        assert eu.balance(2) == 124


def test_the_relay_follows_a_rotated_token():
    with Groups() as groups:
        groups.link()
        old = re.findall(r"token:\w+", run(lockstep, "credentials", "list", "credentials"))
        for name in names:
            add_token(name)
        for each in old:
            run(lockstep, "credentials", "revoke", "credentials", each)
        for name in names:
            groups.nodes[name].stop()
            groups.start(name)
        groups.clients["us"].transfer(1, "eu", 2, 10)
        groups.settle()


def test_the_relay_names_its_mistakes():
    for name, principal in ("relay", 9), ("other", 8):
        add_token(name, principal)
    Path("wrong.token").touch(0o600)
    Path("wrong.token").write_text("wrong")
    with (
        serve(regions, "us", "--credentials", "credentials") as us,
        serve(bank, "eu", "--credentials", "credentials") as eu,
    ):
        group = "us=" + us.addresses["listen"]
        fails(
            2,
            ["us does not accept this client as its relay"],
            lockstep,
            "cluster",
            "link",
            group,
            "--token-file",
            "other.token",
        )
        fails(2, ["us: ", "token"], lockstep, "cluster", "link", group, "--token-file", "wrong.token")
        eu_group = "eu=" + eu.addresses["listen"]
        fails(
            2,
            ["the program of eu has no GroupLink"],
            lockstep,
            "cluster",
            "link",
            eu_group,
            "--token-file",
            "relay.token",
        )
        with Process(lockstep, "cluster", "link", group, eu_group, "--token-file", "relay.token") as relay:
            relay.wait_log("the link from eu to eu is waiting: the program of eu has no GroupLink")
            relay.stop()  # It has kept running for the other group.
        fails(2, ["repeats the name or an address"], lockstep, "cluster", "link", group, "eu=" + us.addresses["listen"])
    fails(2, ["use NAME=HOST:PORT"], lockstep, "cluster", "link", "127.0.0.1:7070")
    fails(2, ["needs a program with a GroupLink"], bank, "dev", "--groups", "us,eu")
    fails(2, ["different names"], regions, "dev", "--free-ports", "--groups", "us,us")
    os.mkdir("single")
    Path("single/dev.json").write_text('{"peer_ports": []}')
    fails(2, ["has the data of one group"], regions, "dev", "--free-ports", "--groups", "us,eu", "--data", "single")


def test_the_deployment_files_link_groups_over_tls():
    (deployment,) = yaml.safe_load_all((root / "deploy/kubernetes/link.yaml").read_text())
    unit = (root / "deploy/systemd/bank-link.service").read_text().replace("\\\n", "")
    commands = (
        " ".join(deployment["spec"]["template"]["spec"]["containers"][0]["command"]),
        re.search("ExecStart=(.*)", unit)[1],
    )
    with contextlib.ExitStack() as stack:
        nodes = {}
        for name in names:
            add_token(name)
            write_certificate(name, name, *for_loopback)
            tls = "--tls-cert", f"{name}.pem", "--tls-key", f"{name}.key"
            nodes[name] = stack.enter_context(serve(regions, name, "--credentials", "credentials", *tls))
        for command in commands:
            command = re.sub(
                r"\b(us|eu)=\S+", lambda group: f"{group[1]}={nodes[group[1]].addresses['listen']}", command
            )
            command = re.sub(r"%d/|/etc/link/", "", command).replace("0.0.0.0:9100", "127.0.0.1:0")
            with Process(lockstep, *command.split()[1:]) as relay:
                relay.wait_log("all groups are linked")
                relay.stop()


def test_restore_without_a_request_does_not_drop_later_deliveries():
    with Groups() as groups:
        groups.link()
        us, eu = groups.clients["us"], groups.clients["eu"]
        us.deposit(1, 100)
        eu.deposit(7, 500)
        eu.deposit(3, 9000)  # The answer to the first transfer includes this amount.
        for payee in 3, 2:
            us.transfer(1, "eu", payee, 10)
            wait_until("the transfer is settled", lambda: us.total("unsettled_cents") == 0)
        groups.nodes["eu"].stop()
    unrelated, answered = (str(each["seq"]) for each in records(regions, "eu", "Deposit"))
    restore = regions, "restore", "eu", "--without"
    error = capture(*restore, answered, "--data", "restored", status=2).stderr
    assert "would be lost" in error and not os.path.exists("restored"), error
    run(*restore, answered, "--before", re.search(r"--before (\d+)", error)[1], "--data", "restored")
    run(*restore, unrelated, "--data", "complete")
    assert run_json(regions, "state", "show", "regions.Branch/2.accounts[2]", "--data", "complete")["value"] == 10


def test_dev_restarts_the_relay_and_a_trace_crosses_the_journals():
    with Dev(regions, "--groups", "us,eu", "--free-ports", "--data", "dev") as dev:
        us = region_of(dev, "us")
        us.deposit(1, 100)
        os.kill(dev.ready["relay"]["pid"], signal.SIGKILL)
        us.transfer(1, "eu", 2, 30)
        dev.event("restarted", lambda event: event.get("relay"))
        wait_until("the transfer is settled", lambda: us.total("completed") == 1)
        dev.stop()
    (transfer,) = records(regions, "dev/us/node1", "Transfer")
    trace = regions, "replay", "trace", str(transfer["seq"]), "--data", "dev/us/node1"
    assert "add --group eu=DIR" in run(*trace)
    (tree,) = run_json(*trace, "--group", "eu=dev/eu/node1")["trees"]
    branches = [
        (each.get("group"), each["actor"], each["kind"]) for each in tree["invocations"] if "Branch" in each["actor"]
    ]
    assert branches == [
        (None, "regions.Branch/1", "request"),
        ("eu", "regions.Branch/2", "message"),
        (None, "regions.Branch/1", "answered"),
    ]
    assert not any("note" in each for each in tree["invocations"])
    assert "has no record of this entry" in run(*trace, "--group", "eu=dev/us/node1")
    run(*trace, "--group", "eu=dev/eu/node1", "--perfetto", "trace.json")
    assert "eu regions.Branch/2" in Path("trace.json").read_text()

    fails(2, ["add --groups eu,us"], regions, "dev", "--free-ports", "--data", "dev")
    check = f"""{regions} query regions.Branch/2 regions.GetBalance '{{"account": 2}}' --connect $DEV_CONNECT_EU"""
    assert '{"cents": 30}' in run(regions, "dev", "--groups", "us,eu", "--free-ports", "--data", "dev", "--exec", check)


@pytest.mark.parametrize("change", ["changed_call", "omitted_call", "added_call", "changed_answer"])
def test_another_build_runs_the_deliveries_after_it_has_changed_the_traffic_of_a_link(change):
    special = {"changed_call": 101, "omitted_call": 102, "added_call": 103, "changed_answer": 104}[change]
    diff = regions, "replay", "diff", "--limit", "1000", "--with"
    with Groups() as groups:
        groups.link()
        us, eu = groups.clients.values()
        eu.deposit(1, 1000)
        shadow = Process(*diff, regions_second, "--follow", "--json", "--admin", groups.nodes["us"].addresses["admin"])
        shadow.wait_log("comparing the batches after")
        for amounts in (5, special, 6), (7,):
            groups.relay.process.send_signal(signal.SIGSTOP)  # Several calls are open at once.
            for cents in amounts:
                us.transfer(1, "eu", 4 * cents, cents)  # The account is new, so the answer equals the amount.
                eu.transfer(1, "us", 4 * cents, cents)
            groups.relay.process.send_signal(signal.SIGCONT)
            wait_until("all are settled", lambda: us.total("unsettled_cents") + eu.total("unsettled_cents") == 0)
        shadow.process.terminate()
        followed = [json.loads(line) for line in shadow.finish(1).splitlines()]
        groups.nodes["us"].stop()

    for differences in followed, run_json(*diff, regions_second, "--data", "us", status=1)["differences"]:
        results = [result for difference in differences for result in difference.get("results", [])]
        assert not [result for result in results if result["kind"] in ("link", "refuse")]
        results = [result for result in results if result["other"] != "0"]  # A new actor lists all its fields.
        assert [int(result["other"]) for result in results if result["name"] == "credited"] == [5, special, 6, 7]
        answered = [5, 6, 7] if change == "omitted_call" else [5, special, 6, 7]
        assert [int(result["other"]) for result in results if result["name"] == "answer"] == answered
    run(*diff, regions, "--data", "us")
