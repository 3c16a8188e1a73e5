# SPDX-License-Identifier: Apache-2.0
"""A node restarts itself after a handler's crash, so no test here starts a node twice."""

import os
import signal
from pathlib import Path

import pytest

from node import Redis, run
from poison_node import poison_add, poison_total, send_fault, serve
from programs import lockstep, poison
from support import serve_fails

restart_line = "the process has restarted itself after a crash"


@pytest.fixture(autouse=True)
def default_setting(work):
    del os.environ["LOCKSTEP_NODE_RESTART_AFTER_CRASH"]


def wait_for_skip(node):
    node.wait("the request is skipped", lambda: (page := node.try_status()).get("ready") and page["alerts"])


def process_traits(node):
    """Returns what the next program could inherit from the thread that crashed."""
    folder = Path(f"/proc/{node.process.pid}")
    lines = (folder / "status").read_text().splitlines() + (folder / "limits").read_text().splitlines()
    return [line for line in lines if line.startswith(("Name:", "Cpus_allowed:", "Max data size"))]


@pytest.mark.parametrize("how", ["raise_abort", "wild", "recurse", "loop"])
def test_node_serves_again_on_the_same_ports(how):
    timeout_ms = 500 if how == "loop" else 100_000
    with serve("data", timeout_ms=timeout_ms, on_crash="skip", env={"LOCKSTEP_THREADS_PIN": "true"}) as node:
        assert Redis(node.port("resp")).ask("ADD", 5) == 5
        before = process_traits(node)

        _connection = send_fault(node, "request", how)
        wait_for_skip(node)

        assert node.log_text().count(restart_line) == 2
        assert Redis(node.port("resp")).ask("ADD", 1) == 6
        assert process_traits(node) == before
        node.stop()


def test_restarts_end_at_the_halt():
    with serve("data", on_crash="halt") as node:
        _connection = send_fault(node, "request", "wild")
        node.wait("the node halts", lambda: "halted" in node.try_status())
        assert node.log_text().count(restart_line) == 2
        node.stop()


def test_restarted_node_that_cannot_start_exits():
    with serve("data") as node:
        Path("data.toml").write_text("unknown = 1\n")
        _connection = send_fault(node, "request", "wild")
        node.finish(status=2)
    serve_fails(2, ["unknown"], poison, "data", "--config", "data.toml")


def test_setting_lets_the_process_end():
    with serve("data", env={"LOCKSTEP_NODE_RESTART_AFTER_CRASH": "false"}) as node:
        _connection = send_fault(node, "request", "wild")
        node.finish(status=-signal.SIGSEGV)


def test_cluster_skips_a_crashing_request(new_cluster):
    cluster = new_cluster(poison, resp=True)
    assert poison_add(cluster, 1) == 1

    redis = Redis(cluster.nodes[cluster.leader()].port("resp"))
    redis.send(Redis.encode("ADD", 666))  # See poison/poison.cpp.
    for node in cluster.nodes:
        wait_for_skip(node)

    (ban,) = cluster.nodes[cluster.leader()].status()["bans"]
    run(lockstep, "recover", "unban", ban["invocation"], "--admin", cluster.admin(0))
    assert poison_add(cluster, 1) == 2
    cluster.wait_converged()
    assert [poison_total(node) for node in cluster.nodes] == [2] * 3
    cluster.stop_and_verify()
