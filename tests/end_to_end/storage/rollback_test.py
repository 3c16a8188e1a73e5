# SPDX-License-Identifier: Apache-2.0
"""Returns to the executable of an earlier release, and goes forward again. Each deposit of ledger_variant appends the
release that ran it to the balance, and each hook appends a 0."""

import os
import shutil
from pathlib import Path

from backups import back_up
from cluster import Cluster, write_config
from node import Node, run
from programs import ledger_variant, lockstep
from support import cluster_settings, fails, node_settings, run_json

installed = "--releases", "releases"


def install(release, hooks=()):
    """Installs a build that declares `release`, and has a hook for From<N> for each N in `hooks`."""
    mask = sum(1 << (hook - 1) for hook in hooks)
    build = bytes.fromhex(run_json(ledger_variant, "--version")["build"])
    image = Path(ledger_variant).read_bytes().replace(b"release=1 hooks=0", b"release=%d hooks=%d" % (release, mask))
    os.makedirs("releases", exist_ok=True)
    path = Path(f"releases/ledger-{release}").absolute()
    path.write_bytes(image.replace(b"GNU\0" + build, b"GNU\0" + bytes([release, mask]) + build[2:]))
    path.chmod(0o700)
    return str(path)


def serve(program, data, *arguments):
    """Keeps the configuration file, which each release reads again."""
    return Node(program, data, "--config", write_config("node.toml", node_settings), *arguments)


def deposit(node):
    return run_json(*node.client_command("send", "ledger.Branch/1", "ledger.Deposit", "{}"))["body"]["amount"]


def served_deposit(program, *arguments, data="data"):
    with serve(program, data, *arguments) as node:
        balance = deposit(node)
        node.stop()
    return balance


def upgrade(release, *nodes):
    admins = ",".join(node.addresses["admin"] for node in nodes)
    return lockstep, "upgrade", str(release), "--max-pause", "100", "--admin", admins


def test_a_running_node_returns_to_an_installed_executable():
    first, second, _ = install(1), install(2), install(3, hooks=[2])
    with serve(first, "data", *installed) as node:
        deposit(node)
        run(*upgrade(2, node))
        deposit(node)
        assert run_json(*upgrade(1, node)).items() >= {"outcome": "upgraded", "from": 2, "to": 3}.items()
        assert run_json(*upgrade(1, node))["outcome"] == "unchanged"
        assert deposit(node) == 121
        back_up(node)
    assert run_json(first, "replay", "diff", "--data", "data", "--with", second, status=1)["next_release"]
    run(first, "restore", "backup", "--data", "restored")
    assert served_deposit(second, *installed, data="restored") == 1211

    with serve(second, "data", *installed) as node:
        assert deposit(node) == 1211
        for release in 2, 3:
            run(*upgrade(release, node))
            balance = deposit(node)
        assert balance == 1211203
        fails(5, ["a migrate() hook of ledger.Branch has run in the upgrade to release 3"], *upgrade(2, node))
        node.stop()
    assert len(run_json(second, "verify", "--replay", "--data", "data", *installed)["releases"]) == 5


def test_a_copy_of_the_old_executable_can_be_the_next_release():
    first, _, _ = install(1), install(2), install(4, hooks=[2])
    shutil.copy(first, "releases/ledger-3")
    with serve(first, "data", *installed) as node:
        for release in 2, 3, 4:
            run(*upgrade(release, node))
            balance = deposit(node)
        assert balance == 2104


def test_a_stopped_node_returns_and_each_hook_runs_once():
    first, second = install(1), install(2)
    offline = "upgrade", "--data", "data"
    served_deposit(first)
    run(second, *offline)
    run(first, "upgrade", "--check", "data")
    run(first, *offline)
    assert served_deposit(second, *installed) == 11

    fails(4, ["a release 2 without that hook", ".release = 3"], install(2, hooks=[1]), *offline)
    fails(4, ["From<1> and From<2> have both not run"], install(3, hooks=[1, 2]), *offline)
    fails(4, ["first upgrade to the program that declares release 4"], install(5), *offline)
    third, fourth = install(3, hooks=[1]), install(4, hooks=[1])
    for program in third, fourth, third, fourth:
        run(program, *offline)
        balance = served_deposit(program)
    assert balance == 1103434
    fails(4, ["hook of ledger.Branch has run in the upgrade to release 3", ".release = 5"], first, *offline)


def test_data_cannot_return_to_a_release_that_it_never_had():
    served_deposit(install(2, hooks=[1]))
    fails(4, ["no upgrade from that release is recorded"], install(1), "upgrade", "--data", "data")


def test_lagging_and_new_members_follow_a_rollback(work):
    first, second = install(1), install(2)
    with Cluster(first, work, cluster_settings | {"node.releases": f"{work}/releases"}, tool=lockstep) as cluster:
        deposit(cluster.nodes[cluster.leader()])
        cluster.wait_converged()
        cluster.stop(2)
        for release in 2, 1:
            run(*upgrade(release, *cluster.nodes[:2]), "--without-members", "3")
        assert deposit(cluster.nodes[cluster.leader()]) == 11
        cluster.start(2)
        cluster.add_voter(3, 4)
        cluster.program = second
        cluster.add_voter(4, 5)
        cluster.wait("all run release 3", lambda: all(node.try_status().get("release") == 3 for node in cluster.nodes))
        assert deposit(cluster.nodes[cluster.leader()]) == 111
        cluster.wait_converged()
        cluster.stop_and_verify(replay=False)
    run(second, "verify", "--replay", "--data", cluster.data(2), *installed)
