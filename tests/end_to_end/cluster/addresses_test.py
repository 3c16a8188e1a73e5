# SPDX-License-Identifier: Apache-2.0
"""Members with host names, with addresses that change, and with a listen address other than the advertised one."""

import functools
from pathlib import Path

import pytest

from node import capture, free_ports, run
from programs import bank, lockstep
from support import fails, load, private_mounts


def on(*hosts):
    return [f"{host}:{port}" for host, port in zip(hosts, free_ports(len(hosts)))]


def configure(cluster, addresses):
    cluster.peers, cluster.initial_members = dict(enumerate(addresses)), dict(enumerate(addresses, 1))


def check_serves(cluster):
    cluster.wait(
        "every log has the configured addresses",
        lambda: all(
            [member["address"] for member in cluster.status(i)["members"]] == list(cluster.peers.values())
            for i in cluster.running()
        ),
    )
    load(cluster.nodes[cluster.leader()], 20, "--warmup", "0")
    cluster.wait_converged()


def test_members_move(new_cluster):
    with new_cluster(bank, start=False) as cluster:
        moved = on("127.0.0.2", "127.0.0.3", "localhost")
        for addresses in (on("localhost", "localhost", "localhost"), moved, moved[1:] + moved[:1]):
            cluster.stop()
            configure(cluster, addresses)
            cluster.start(0, 1, 2)
            check_serves(cluster)

        # Add a learner that is not listed in any other member's configuration.
        cluster.join(3, 4, *on("localhost"))
        fails(5, ["wildcard"], lockstep, "cluster", "add", "4", "0.0.0.0:1", "--admin", cluster.admin(cluster.leader()))
        cluster.change("add", 4, cluster.peers[3], "--learner")
        check_serves(cluster)
        (cluster.peers[3],) = on("127.0.0.4")
        cluster.restart(3, {})
        check_serves(cluster)
        cluster.stop_and_verify(replay=False)


def test_advertised_address_is_not_local(new_cluster):
    with new_cluster(bank, start=False) as cluster:
        configure(cluster, on("192.0.2.1", "127.0.0.1", "127.0.0.1"))
        (listen,) = on("127.0.0.1")
        cluster.overrides[0] = {"cluster.listen": listen}
        cluster.start(0, 1)
        cluster.wait_log("needs all initial members for its first election; start node 3", 0)
        cluster.start(2)
        assert cluster.status(0)["peers"] == listen
        check_serves(cluster)
        assert cluster.peers[0] in capture(lockstep, "cluster", "status", "--json", "--admin", *cluster.admins()).stdout


def test_names_appear_and_change(new_cluster, request):
    if not private_mounts():
        pytest.skip("cannot create a mount namespace")
    with new_cluster(bank, start=False) as cluster:
        hosts, services = Path(cluster.work, "hosts"), Path(cluster.work, "nsswitch.conf")
        hosts.write_text("")
        services.write_text("hosts: files\n")
        for file in (hosts, services):
            run("mount", "--bind", str(file), f"/etc/{file.name}")
            request.addfinalizer(functools.partial(run, "umount", f"/etc/{file.name}"))
        configure(cluster, on("db1", "db2"))

        def start_on(i, host):
            cluster.overrides[i] = {"cluster.listen": cluster.peers[i].replace(f"db{i + 1}", host)}
            cluster.start(i)

        # The name of node 1 (db1) never resolves, so node 1 must open the connections to its peers.
        start_on(0, "127.0.0.1")
        start_on(1, "127.0.0.2")
        cluster.wait_log("cannot resolve db2", 0)
        fails(5, ["cannot resolve db2"], lockstep, "cluster", "snapshot", "db2:1")
        hosts.write_text("127.0.0.2 db2\n")
        check_serves(cluster)
        cluster.kill(1)
        hosts.write_text("127.0.0.3 db2\n")
        start_on(1, "127.0.0.3")
        cluster.wait("node 2 knows a leader", lambda: cluster.status(1)["leader"])
        check_serves(cluster)
