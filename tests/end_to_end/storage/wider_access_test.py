# SPDX-License-Identifier: Apache-2.0
"""Upgrades to a release that opens a message to users. test_kit/access_test.cpp has the other ways to widen access."""

import os
from pathlib import Path

import pytest

from cluster import write_config
from node import Node, run, wait_until
from programs import lockstep, vault
from support import fails, node_settings, run_json, serve

widening = "actor vault.Peer: message vault.Flood is open to services and all users, instead of services"


@pytest.fixture
def releases():
    """Installs the releases 1 to 3. Only release 2 lets users send Flood."""
    build = bytes.fromhex(run_json(vault, "--version")["build"])
    os.mkdir("releases")
    paths = {number: Path(f"releases/vault-{number}").absolute() for number in (1, 2, 3)}
    for number, path in paths.items():
        image = Path(vault).read_bytes().replace(b"vault-release=1", b"vault-release=%d" % number)
        path.write_bytes(image.replace(b"GNU\0" + build, b"GNU\0" + bytes([number]) + build[1:]))
        path.chmod(0o700)
    return {number: str(path) for number, path in paths.items()}


def test_check_warns_of_wider_access(releases):
    run(releases[1], "manifest", "--out", "first")
    printed = run(releases[2], "upgrade", "--check", "first")
    assert f"warning: wider access: {widening}" in printed and "needs --confirm" in printed
    assert run_json(releases[2], "upgrade", "--check", "first")["wider_access"] == [widening]

    run(releases[2], "manifest", "--out", "second")
    assert "--confirm" not in run(releases[3], "upgrade", "--check", "second")


def test_a_stopped_node_needs_a_confirmation(releases):
    with serve(releases[1], "data") as node:
        node.stop()
    upgrade = "upgrade", "--data", "data"

    assert "needs --confirm" in run(releases[2], *upgrade, "--dry-run")
    fails(2, [widening, "--confirm"], releases[2], *upgrade)
    assert run_json(releases[1], *upgrade)["outcome"] == "unchanged"

    assert run_json(releases[2], *upgrade, "--confirm")["outcome"] == "upgraded"
    assert run_json(releases[3], *upgrade)["outcome"] == "upgraded"
    fails(2, [widening], releases[2], *upgrade)


def test_a_running_node_needs_a_confirmation_also_for_a_rollback(releases):
    config = write_config("node.toml", node_settings)
    with Node(releases[1], "data", "--config", config, "--releases", "releases") as node:

        def upgrade(release):
            return lockstep, "upgrade", str(release), "--max-pause", "100", "--admin", node.addresses["admin"]

        node.post("/upgrade?attempt=1&release=2&dry_run=0&max_pause_ms=100000&timeout_ms=600000&without=")
        wait_until("the node abandons the upgrade", lambda: node.status()["upgrade"]["phase"] == "abandoned")
        node.wait_log("the release widens access")

        assert "needs --confirm" in run(*upgrade(2), "--dry-run")
        fails(2, [widening, "release 1 is still running"], *upgrade(2))
        run(*upgrade(2), "--confirm")
        run(*upgrade(3))

        fails(2, [widening, "release 3 is still running"], *upgrade(2))
        run(*upgrade(2), "--confirm")
        assert node.status()["release"] == 4


def test_a_cluster_needs_a_confirmation(releases, new_cluster):
    with new_cluster(releases[1], {"node.releases": os.path.abspath("releases")}) as cluster:
        cluster.leader()
        upgrade = lockstep, "upgrade", "2", "--max-pause", "100", "--admin", ",".join(cluster.admins())

        fails(2, [widening, "release 1 is still running"], *upgrade)
        assert run_json(*upgrade, "--confirm")["outcome"] == "upgraded"
