# SPDX-License-Identifier: Apache-2.0
"""Three nodes on loopback under a client's traffic; the leader is killed, again and again, and comes back: every request
runs once, and in the end all three have one history and one state.
usage: cluster_test.py BANK TOOL CUSTOMER"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request

from cluster import Cluster
from node import run

bank, tool, customer = sys.argv[1:4]
kills = 3
requests = 20000


def check_status(cluster):
    """What an operator sees of three members that live, and of two."""
    admins = [node.addresses["admin"] for node in cluster.nodes]
    compared = run(tool, "hash", "compare", *[f"http://{admin}" for admin in admins])
    assert "\nequal up to batch " in compared, compared
    deadline = time.monotonic() + 10
    while True:
        status = json.loads(run(tool, "cluster", "status", "--json", "--admin", *admins))
        # What a new leader knows of the others it learns from their next answers.
        if time.monotonic() > deadline or all(row["lag"] == 0 for row in status["members"]):
            break
        time.sleep(0.05)
    assert status["healthy"] and status["voters"] == status["reachable"] == 3, status
    assert [row["node"] for row in status["members"]] == [1, 2, 3], status
    assert status["leader"] == cluster.leader() + 1 and status["equal_up_to"] > 0, status
    assert all(row["lag"] == 0 for row in status["members"]), status
    text = run(tool, "cluster", "status", "--admin", *admins[:2], "127.0.0.1:1")
    assert "no connection" in text and "2 of 3 voters answer" in text, text
    alone = run(tool, "cluster", "status", "--admin", admins[0], status=5)
    assert "no majority" in alone, alone


def check_queries(cluster):
    """The leader's answer, whoever is asked first; a follower's own where older state will do."""
    leader = cluster.leader()
    followers = [f"127.0.0.1:{cluster.ports[i]}" for i in range(3) if i != leader]
    ask = [bank, "query", "bank.Branch/0", "bank.GetTotal", "--connect"]
    total = run(*ask, ",".join([*followers, f"127.0.0.1:{cluster.ports[leader]}"]))
    assert total.startswith('bank.Total {"accounts": '), total
    for follower in followers:
        assert run(*ask, follower, "--stale") == total  # all have executed everything
    refused = subprocess.run([*ask, followers[0], "--timeout-ms", "300"], capture_output=True, text=True, timeout=60)
    assert refused.returncode == 7, refused
    assert f"does not lead its cluster; node {leader + 1} does" in refused.stderr, refused


def check_metrics(cluster):
    """Each member's agree on who leads, and have what the rules for alarms ask for."""
    pages = []
    for node in cluster.nodes:
        with urllib.request.urlopen(f"http://{node.addresses['admin']}/metrics", timeout=10) as answer:
            pages.append(answer.read().decode())
    values = [dict(line.rsplit(" ", 1) for line in page.splitlines() if not line.startswith("#")) for page in pages]
    leader = cluster.leader()
    assert [float(page["lockstep_cluster_accepts_requests"]) for page in values] == [i == leader for i in range(3)], values
    for i, page in enumerate(values):
        for other in (1, 2, 3):
            labels = f'{{node="{other}"}}'
            assert ("lockstep_cluster_peer_lag_batches" + labels in page) == (i == leader and other != i + 1), page
            assert page.get("lockstep_cluster_peer_connected" + labels) == (None if other == i + 1 else "1"), page
    with open(os.path.dirname(__file__) + "/../../docs/guides/alerts.yml") as rules:
        # But for those that only a node with an actors' log has, or one whose journal is being mended.
        asked = set(re.findall(r"lockstep_\w+", rules.read())) - {"lockstep_actor_log_failed", "lockstep_repairing"}
    assert asked and not [name for name in asked if f"# TYPE {name} " not in pages[leader]], asked


def stop_leaders(cluster):
    """One that is told to end lets another lead: in the end none of them stands for election by itself in time."""
    for i in (0, 1, 2, 0, 1, 2):
        cluster.nodes[i].stop()
        cluster.configure(i, "election_ms = 60000\n")
        cluster.start(i)
        cluster.leader()


def progress(client, until):
    """Reads the customer's progress until it has sent so many requests."""
    for line in client.stdout:
        if int(line) >= until:
            return
    raise AssertionError("the customer ended early:\n" + client.stderr.read())


with tempfile.TemporaryDirectory() as work:
    cluster = Cluster(bank, work)
    cluster.leader()
    assert "a stranger" not in cluster.logs(), cluster.logs()  # they know each other from the start
    cluster.begin_requests(customer, requests)
    fail_overs = []
    try:
        for kill in range(kills):
            progress(cluster.client, (kill + 1) * requests // (kills + 1))
            dead = cluster.leader()
            cluster.kill(dead)
            began = time.monotonic()
            cluster.leader()
            fail_overs.append(time.monotonic() - began)
            cluster.start(dead)
        stop_leaders(cluster)
        cluster.finish_requests()
        cluster.wait_converged()
        check_status(cluster)
        check_queries(cluster)
        check_metrics(cluster)
        cluster.stop()
    finally:
        cluster.end()
    run(tool, "hash", "compare", *[cluster.data(i) for i in range(3)])
    for i in range(3):
        run(bank, "replay", "verify", "--data", cluster.data(i), "--executors", str(i + 1))
    print(f"{requests} requests ran once each through {kills} deaths of the leader; another led after "
          + ", ".join(f"{1000 * seconds:.0f}" for seconds in fail_overs) + " ms")
