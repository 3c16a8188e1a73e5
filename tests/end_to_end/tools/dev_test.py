# SPDX-License-Identifier: Apache-2.0
"""Tests the `dev` command. tutorial_test.py covers its text output and an upgrade."""

import os
import signal
from pathlib import Path

import pytest

from node import Redis, run, wait_until
from programs import bank, kv
from support import Dev, fails


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


@pytest.fixture(autouse=True)
def environment(work):
    os.environ.update(TMPDIR=work, LOCKSTEP_CLUSTER_ELECTION_MS="1000", LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20))


def test_temporary_node_serves_and_leaves_nothing():
    with Dev(kv, "--free-ports") as dev:
        (node,) = dev.nodes
        assert dev.curl()["type"] == "kv.Ok"
        redis = Redis(int(node["resp"].split(":")[1]))
        redis.ask("SELECT", 1)
        assert redis.ask("EXISTS", "example") == 1
        assert os.path.isdir(node["data"])
        dev.process.send_signal(signal.SIGINT)
        dev.finish()
        assert not is_running(node["pid"]) and not os.path.exists(dev.ready["data"])


def test_busy_ports_are_replaced(private_network):
    """No other test uses the default ports."""
    with Dev(bank) as first, Dev(bank) as second:
        assert first.nodes[0]["native"] == "127.0.0.1:7070" or not private_network
        addresses = [dev.nodes[0][port] for dev in (first, second) for port in ("native", "http", "admin")]
        assert len(set(addresses)) == 6 and first.curl() == second.curl(), addresses


def test_exec_and_errors(work):
    dev = (bank, "dev", "--free-ports", "--data", f"{work}/exec")
    fails(
        42,
        ["bank.Balance", "stopped"],
        *dev,
        "--exec",
        f"""{bank} send bank.Branch/1 bank.Deposit '{{"account": 1, "amount": 1}}' --connect $DEV_CONNECT && exit 42""",
    )
    fails(2, ["has the data of 1 node"], *dev, "--nodes", "3")
    fails(4, ["node 1 exited with status 4 during startup", "to discard the data"], kv, *dev[1:])
    fails(2, ["did not create"], bank, "dev", "--free-ports", "--data", f"{work}/exec/node1")
    Path(f"{work}/exec/dev.json").write_text('{"peer_ports": [70000]}')
    fails(3, ["dev.json is invalid"], *dev)


def test_cluster_survives_kills(work):
    data = f"{work}/a cluster"
    with Dev(bank, "--free-ports", "--nodes", "3", "--data", data) as dev:
        assert dev.curl()["body"]["amount"] == "1"
        fails(7, [data], bank, "dev", "--free-ports", "--data", data)
        victim = dev.nodes[dev.ready["leader"] - 1]
        os.kill(victim["pid"], signal.SIGKILL)
        assert dev.event("exited")["node"] == victim["node"]
        pids = [node["pid"] for node in dev.nodes] + [dev.event("restarted")["pid"]]
        dev.event("leader", lambda event: event["pid"] != victim["pid"])
        # The token of the console is valid on every node, and after a restart.
        token = dev.ready["console"].partition("/ui/#token=")[2]
        for node in dev.nodes:
            url = f"http://{node['admin']}/no-such-page"
            for header, status in ((token, "404"), ("wrong", "401")):
                assert run("curl", "-so", "/dev/null", "-w", "%{http_code}", "--oauth2-bearer", header, url) == status
        dev.kill()
        wait_until("the nodes end with their parent", lambda: not any(map(is_running, pids)))
    with Dev(bank, "--free-ports", "--data", data) as dev:
        assert len(dev.nodes) == 3 and dev.curl()["body"]["amount"] == "2"
        dev.stop()
