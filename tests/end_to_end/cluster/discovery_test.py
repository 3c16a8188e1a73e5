# SPDX-License-Identifier: Apache-2.0
"""Each admin command finds the members from any one of them, from LOCKSTEP_ADMIN, or from the running `dev` cluster."""

import os
import re

from backups import BackupRun, end_of
from node import capture, run
from programs import bank, lockstep
from support import Dev, fails, for_loopback, load, run_json, write_certificate


def a_follower(cluster):
    cluster.wait_healthy()
    return (cluster.leader() + 1) % 3


def test_one_follower_is_enough(new_cluster):
    cluster = new_cluster(bank)
    follower = a_follower(cluster)
    one = "--admin", cluster.admin(follower)
    cluster.wait("all are healthy", lambda: capture(lockstep, "cluster", "status", "--strict", *one).returncode == 0)

    rows = run(lockstep, "cluster", "status", *one).splitlines()[1:4]
    assert [row.split()[1] for row in rows] == cluster.admins()

    os.environ["LOCKSTEP_ADMIN"] = cluster.admin(follower)
    load(cluster.nodes[cluster.leader()], 2000)
    assert run(lockstep, "cluster", "snapshot").startswith(cluster.data(cluster.leader()))
    run(lockstep, "cluster", "compact", "bank.Branch/3")
    run(lockstep, "credentials", "block", "7")
    assert "already agrees" in run(lockstep, "recover", "clock")
    cluster.wait("all three are compared", lambda: capture(lockstep, "cluster", "compare").returncode == 0)
    assert len(run_json(lockstep, "cluster", "compare")["sources"]) == 3
    run(lockstep, "cluster", "transfer", str(cluster.ids[follower]))

    # A member that is down is never left out of a comparison.
    cluster.kill((follower + 1) % 3)
    fails(5, ["INCOMPLETE"], lockstep, "cluster", "compare")
    fails(5, ["needs an operator: unreachable"], lockstep, "cluster", "status", "--strict")


def with_tls(cluster):
    """Starts the members with a token and TLS on their admin ports. That of member 3 has another authority."""
    token, backup_token = cluster.write_key("token", "t" * 32), cluster.write_key("backup.token", "b" * 32)
    for name in "trusted", "other":
        write_certificate(name, name, *for_loopback)
    for i, name in enumerate(("trusted", "trusted", "other")):
        cluster.overrides[i] = {
            "admin.token_file": token,
            "admin.certificate": f"{cluster.work}/{name}.pem",
            "admin.certificate_key": f"{cluster.work}/{name}.key",
            "backup.token_file": backup_token,
            "log.level": "debug",
        }
    cluster.start(0, 1, 2)
    cluster.wait_healthy()


def test_a_discovered_member_needs_a_trusted_certificate(new_cluster):
    cluster = new_cluster(bank, start=False)
    with_tls(cluster)
    access = "--admin", "https://" + cluster.admin(0), "--token-file", "token", "--tls-ca", "trusted.pem"

    report = run_json(lockstep, "cluster", "status", "--strict", *access, status=5)
    assert [row["admin"] for row in report["members"]] == [f"https://{cluster.admin(i)}" for i in (0, 1)] + [""]
    assert cluster.admin(2) in report["members"][2]["error"]


def test_a_backup_outlives_the_member_that_it_was_given(new_cluster):
    cluster = new_cluster(bank, start=False)
    with_tls(cluster)
    cluster.restart(2, cluster.overrides[0])
    cluster.wait_healthy()

    access = "--token-file", "backup.token", "--tls-ca", "trusted.pem"
    backup = BackupRun(lockstep, ["https://" + cluster.admin(0)], "backup", *access)
    backup.wait_for_seq(0)
    cluster.kill(0)
    load(cluster.nodes[cluster.leader()], 1000)
    backup.wait_for_seq(end_of(lockstep, cluster.data(cluster.leader()))["seq"])


def test_commands_find_the_dev_cluster():
    del os.environ["LOCKSTEP_ADMIN"]
    os.environ["LOCKSTEP_CLUSTER_ELECTION_MS"] = "1000"
    with Dev(bank, "--nodes", "3", "--free-ports", "--data", "first") as first:
        done = capture(lockstep, "cluster", "status")
        # Another test may be running `dev` too.
        assert os.path.realpath("first") in done.stderr
        assert "several clusters" in done.stderr or all(node["admin"] in done.stdout for node in first.nodes), done

        with Dev(bank, "--free-ports", "--data", "second") as second:
            choices = capture(lockstep, "cluster", "status", status=2).stderr
            assert f"--admin {second.nodes[0]['admin']} for {os.path.realpath('second')}" in choices
            assert re.search(rf"--admin \S+ for {os.path.realpath('first')}", choices)
