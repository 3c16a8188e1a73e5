# SPDX-License-Identifier: Apache-2.0
"""Each admin command finds the members from any one of them, from LOCKSTEP_ADMIN, or from the running `dev` cluster."""

import contextlib
import os
import re
import socket
import ssl
import threading

import pytest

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


class Stranger:
    """Listens at `address` and records all input. It passes each connection to the port `relays_to`, if there is one, and
    otherwise asks for a token. With `certificate`, it ends TLS and starts it again."""

    def __init__(self, address, relays_to=None, certificate=None):
        self.received, self._relays_to, self._certificate = [], relays_to, certificate
        self._listener = socket.create_server(("127.0.0.1", int(address.rsplit(":", 1)[1])))
        self.address = "%s:%d" % self._listener.getsockname()
        self._start(self._accept)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def has_seen(self, text):
        return any(text.encode() in each for each in self.received)

    def _start(self, function, *arguments):
        def until_disconnected():
            with contextlib.suppress(OSError):
                function(*arguments)

        threading.Thread(target=until_disconnected, daemon=True).start()

    def _accept(self):
        while True:
            self._start(self._serve, self._listener.accept()[0])

    def _serve(self, client):
        if self._certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(self._certificate + ".pem", self._certificate + ".key")
            client = context.wrap_socket(client, server_side=True)
        with client, self._connect() as member:
            while request := client.recv(65536):
                self.received.append(request)
                client.sendall(self._ask(member, request))

    def _connect(self):
        if not self._relays_to:
            return contextlib.nullcontext()
        member = socket.create_connection(("127.0.0.1", self._relays_to))
        if not self._certificate:
            return member
        return ssl.create_default_context(cafile=self._certificate + ".pem").wrap_socket(
            member, server_hostname="127.0.0.1"
        )

    @staticmethod
    def _ask(member, request):
        if not member:
            return b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n"
        member.sendall(request)
        with member.makefile("rb") as reader:
            header = b"".join(iter(lambda: reader.readline().removeprefix(b"\r\n"), b""))
            return header + b"\r\n" + reader.read(int(re.search(rb"Content-Length: (\d+)", header)[1]))


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_stranger_at_a_members_address_gets_no_token(new_cluster, scheme):
    """With TLS, the stranger has a certificate that the operator trusts, as any host of a company may."""
    cluster = new_cluster(bank, start=False)
    with_tls(cluster)
    address = cluster.admin(2)
    cluster.wait("the address is known", lambda: address in cluster.nodes[0].get("/status"))
    cluster.stop(2)
    cluster.leader()

    named = f"{scheme}://{cluster.admin(0)}"
    access, certificate = ("--token-file", "token", "--tls-ca", "trusted.pem"), "trusted" if scheme == "https" else None
    for relays_to in None, cluster.nodes[1].port("admin"):
        with Stranger(address, relays_to, certificate) as stranger:
            for command in "cluster status", "cluster compare", "recover", "credentials block 7", "recover unfence":
                errors = capture(lockstep, *command.split(), "--admin", named, *access).stderr
                assert not stranger.has_seen("t" * 32), command
                assert f"{address}: the server has not proved" in errors and "name it with --admin" in errors, command

            stranger.received.clear()
            with BackupRun(lockstep, [named], f"backup-{relays_to}", *access) as backup:
                backup.wait("the backup has tried the address again", lambda: len(stranger.received) > 1)
            assert not stranger.has_seen("Authorization")

    # The real member has proved itself.
    report = run_json(lockstep, "cluster", "status", "--admin", named, *access)
    assert [row["admin"].endswith(cluster.admin(i)) for i, row in enumerate(report["members"][:2])] == [True, True]
    cluster.wait_log("operator admin at 127.0.0.1", 1)


def test_a_named_tunnel_gets_the_token(new_cluster):
    cluster = new_cluster(bank, start=False)
    with_tls(cluster)
    leader = cluster.nodes[cluster.leader()]
    with Stranger("127.0.0.1:0", leader.port("admin")) as tunnel:
        run(lockstep, "cluster", "snapshot", tunnel.address, "--token-file", "token")
        assert tunnel.has_seen("t" * 32)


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
