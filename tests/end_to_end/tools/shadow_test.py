# SPDX-License-Identifier: Apache-2.0
"""`replay diff --follow` with real nodes and builds. tests/simulation/shadow_simulation_test.cpp has the faults."""

import json
import os
import re
import signal
import urllib.request
from pathlib import Path

import pytest

from backups import BackupRun
from cluster import write_config
from node import Node, Process, Redis, free_ports, run, wait_until
from programs import ledgers
from support import fails, load, node_settings, serve, serve_fails, with_resp

first, second, third = ledgers
fatal_amount = -666  # Release 1 throws on this deposit, or crashes if LEDGER_CRASHES is set.


class Shadow(Process):
    def __init__(self, other, *arguments):
        super().__init__(
            first, "replay", "diff", "--with", other, "--follow", "--monitoring", "127.0.0.1:0", *arguments
        )
        self.address = re.search(r"monitoring on (\S+)", self.wait_log("comparing the batches after"))[1]

    def metric(self, name):
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://{self.address}/metrics"
        ) as reply:
            return float(re.search(rf"(?m)^lockstep_shadow_{re.escape(name)} (\S+)", reply.read().decode())[1])

    def wait_metric(self, name, value):
        wait_until(f"{name} is {value}", lambda: self.check_running() or self.metric(name) == value, self.log_text)

    def events(self, status):
        """Stops the shadow, and returns its lines of JSON."""
        self.process.terminate()
        return [json.loads(line) for line in self.finish(status).splitlines()]


def admin_of(node):
    return "--admin", node.addresses["admin"]


def deposit(node, cents):
    return Redis(node.port("resp")).ask("DEPOSIT", 1, cents)


def snapshot(node):
    run(first, "cluster", "snapshot", node.addresses["admin"])


def test_an_identical_build_shows_nothing_through_a_failover(new_cluster):
    with new_cluster(first, tool=first) as cluster:
        leader = cluster.leader()
        leader_first = [cluster.admin((leader + i) % 3) for i in range(3)]
        shadow = Shadow(first, "--admin", ",".join(leader_first), "--json")
        load(cluster.nodes[cluster.leader()], 1500)
        shadow.wait_metric("invocations_total", 1500)
        cluster.kill(leader)
        load(cluster.nodes[cluster.leader()], 500)
        (summary,) = shadow.events(0)
    assert (summary["verdict"], summary["invocations"], summary["differences"]) == ("equal", 2000, 0), summary
    assert summary["verified_batch"] > 0, summary


@pytest.mark.parametrize("source", ["node", "backup"])
def test_a_changed_reply_of_the_next_release_is_reported(source):
    with serve(first, "data", *with_resp) as node:
        deposit(node, 100)
        snapshot(node)
        arguments = admin_of(node)
        if source == "backup":
            backup = BackupRun(first, [node.addresses["admin"]], "backup")
            backup.wait("the backup has a snapshot", lambda: list(Path("backup").glob("snapshot-*.zst")))
            arguments = "--data", "backup"
        shadow = Shadow(second, *arguments, "--replies")
        deposit(node, 20)
        shadow.wait_metric("invocations_total", 1)
        assert (shadow.metric("comparing"), shadow.metric("differences_total"), shadow.output()) == (1, 0, "")

        assert deposit(node, -5) == 115  # Release 2 rejects a negative deposit.
        shadow.wait_metric("differences_total", 1)
        assert re.search(r"ledger.Deposit .*-5.*\n  reply\n +this build .*115.*\n +other build .*120", shadow.output())
        assert shadow.metric('differing_results_total{kind="reply"}') == 1
        shadow.process.send_signal(signal.SIGINT)
        assert re.search(r"compared 2 invocations .*: 1 difference\n", shadow.finish(1))


def test_a_crash_of_the_other_build_is_a_difference():
    Path("crashing").write_text(f'#!/bin/sh\nLEDGER_CRASHES=1 exec {first} "$@"\n')
    os.chmod("crashing", 0o700)
    with serve(first, "data", *with_resp) as node:
        shadow = Shadow("./crashing", *admin_of(node), "--json")
        deposit(node, fatal_amount)
        shadow.wait_metric("comparing", 0)
        snapshot(node)
        deposit(node, 1)
        shadow.wait_metric("invocations_total", 1)
        assert shadow.metric("uncompared_batches_total") > 0
        crash, summary = shadow.events(1)
    assert crash["event"] == "crash" and "ledger.Deposit" in crash["reason"], crash
    assert (summary["verdict"], summary["differences"]) == ("diverged", 1) and "lacks" in summary["error"], summary


def test_a_shadow_applies_the_skips_of_a_node_that_has_crashed():
    os.environ["LEDGER_CRASHES"] = "1"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with serve(first, "data", *with_resp, admin=address) as node:
        shadow = Shadow(first, "--admin", address, "--json")
        deposit(node, 1)
        shadow.wait_metric("invocations_total", 1)
        with pytest.raises(ConnectionError):
            deposit(node, fatal_amount)
        node.finish(-signal.SIGSEGV)
    shadow.wait_metric("comparing", 0)
    (invocation,) = re.findall(r"invocation (\S+) .* crashed the program", node.log_text())
    # After a second crash, the skip is no break. The snapshot after a break would race with the shadow.
    serve_fails(-signal.SIGSEGV, ["crashed the program"], first, "data")
    run(first, "recover", "skip", invocation, "--data", "data")
    with serve(first, "data", *with_resp, admin=address) as node:
        run(first, "recover", "unban", invocation, "--admin", address)
        assert deposit(node, 1) == 2
        shadow.wait_log("has skipped invocation " + invocation)
        (summary,) = shadow.events(0)
    assert (summary["verdict"], summary["uncompared_batches"]) == ("equal", 0) and summary["invocations"] >= 2, summary


def test_a_shadow_ends_at_an_upgrade():
    write_config("node.toml", node_settings, {"node.releases": os.path.dirname(first)})
    with Node(first, "data", *with_resp, "--config", "node.toml") as node:
        shadow = Shadow(second, *admin_of(node), "--replies", "--json")
        deposit(node, 1)
        shadow.wait_metric("invocations_total", 1)
        run(first, "upgrade", "2", "--max-pause", "100", *admin_of(node))
        summary = json.loads(shadow.finish(0))
    assert (summary["verdict"], summary["upgraded_to"]) == ("equal", 2), summary


def test_what_cannot_be_compared_is_not_equal():
    follow = (first, "replay", "diff", "--follow", "--with")
    with serve(first, "data") as node:
        assert Shadow(first, *admin_of(node), "--json").events(5)[0]["verdict"] == "incomplete", "no handler has run"
        for other, status, reason in [
            ("/bin/true", 4, "did not replay"),
            (third, 4, "different application or release"),
            ("/none", 7, "ENOENT"),
        ]:
            fails(status, [reason], *follow, other, *admin_of(node))
        fails(2, ["--admin"], *follow, first, "--data", "data")
        fails(2, ["--from"], *follow, first, *admin_of(node), "--from", "5")
        fails(2, ["--follow"], first, "replay", "diff", "--with", first, *admin_of(node))
