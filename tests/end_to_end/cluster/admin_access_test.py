# SPDX-License-Identifier: Apache-2.0
"""Checks the access rules of the admin and monitoring ports, as stated in SECURITY.md."""

import contextlib
import http.client
import http.server
import json
import os
import socket
import ssl
import struct
import threading
from pathlib import Path

import pytest

from backups import BackupRun
from node import run
from programs import poison as program
from support import fails, for_loopback, journal_records, reload, run_json, serve, serve_fails, write_certificate

other_host = ("192.0.2.1", 0)
monitoring_paths = ("/metrics", "/livez", "/readyz", "/quorumz")


def status(port, request, tls=None, source=None, **headers):
    options = {"context": ssl.create_default_context(cafile=tls)} if tls else {}
    kind = http.client.HTTPSConnection if tls else http.client.HTTPConnection
    with contextlib.closing(kind("127.0.0.1", port, source_address=source, **options)) as connection:
        connection.request(*request.split(), headers=headers)
        return connection.getresponse().status


def write_secret(work, name, text):
    path = Path(work, name)
    path.touch(0o600)
    path.write_text(text + "\n")
    return str(path)


def invalid_parameters_are_rejected(node):
    for request, advice in (
        ("skip?invocation=1.2", "skip takes invocation="),
        ("skip?invocation=1.0.1&confirm=no", "skip takes invocation="),
        ("skip?invocation=1.0.1&force=yes", "skip takes invocation="),
        ("skip?invocation=1.0.1&confirm=yes", "no crash is recorded for invocation 1.0.1"),
        ("unban?invocation=1.2", "invalid invocation"),
        ("unban?invocation=1.0.1&force=yes", "invalid invocation"),
        ("block", "block takes principal="),
        ("block?principal=0", "block takes principal="),
        ("block?principal=7&attempt=x", "block takes principal="),
        ("unblock?principal=7&force=yes", "unblock takes principal="),
        ("resolve?call=faulty/1&resolution=retry", "invalid call 'faulty/1'"),
        ("resolve?call=nobody/1%231&resolution=retry", "invalid call 'nobody/1#1'"),
        ("resolve?call=faulty/1%231&resolution=forget", "resolve takes call="),
    ):
        reply = json.loads(node.post("/cluster/" + request))
        assert reply["outcome"] == "rejected" and advice in reply["message"], (request, reply)
    upgrade = "/upgrade?release=2&dry_run=0&max_pause_ms=1&timeout_ms=1&"
    for rest in ("attempt=0&without=", "attempt=1&without=2,x", "attempt=1&without=&force=1"):
        assert "needs the numeric parameters" in json.loads(node.post(upgrade + rest))["error"], rest
    for query in ("after=0", "after=0&last=x", "after=0&last=1&last=2"):
        assert "exactly two query parameters" in node.get("/hash/actors?" + query, 400)


def test_local_requests(work):
    with serve(program, work + "/data", "--monitoring", "127.0.0.1:0") as node:
        port, monitoring, token = node.port("admin"), node.port("monitoring"), Path(work, "data/admin.token")
        bearer = "Bearer " + token.read_text()
        assert token.stat().st_mode & 0o077 == 0
        for request in (
            "POST /snapshot",
            "POST /cluster/remove?node=1",
            "POST /cluster/unfence?step=report",
            "POST /cluster/block?principal=7",
            "POST /cluster/unblock?principal=7",
            "GET /cluster/blocked",
            "GET /hash/actors?after=0&last=1",
            "GET /bundle",
            "GET /backup",
            "GET /new",
        ):
            for wrong in ("", "Bearer ", bearer[:-1], bearer[:20] + "x" + bearer[21:]):
                assert status(port, request, Authorization=wrong) == 401, (request, wrong)
        for page in (
            {"Origin": "http://other.example"},
            {"Origin": "null"},
            {"Host": f"other.example:{port}"},
            {"Host": "127.0.0.1.other.example"},
            {"Host": "localhost.other.example"},
        ):
            assert status(port, "POST /snapshot", Authorization=bearer, **page) == 403, page
            assert status(port, "GET /status", **page) == status(monitoring, "GET /metrics", **page) == 403, page
        assert status(port, "POST /snapshot", Authorization=bearer) == status(port, "GET /status") == 200
        run(program, "cluster", "snapshot", f"localhost:{port}")
        for path in monitoring_paths:
            node.wait(
                f"{path} succeeds", lambda: status(port, "GET " + path) == status(monitoring, "GET " + path) == 200
            )
        for request in ("GET /status", "GET /hash", "POST /snapshot"):
            assert status(monitoring, request, Authorization=bearer) == 404
        invalid_parameters_are_rejected(node)
    with serve(program, work + "/data") as node:
        assert bearer.split("@")[0] != "Bearer " + token.read_text().split("@")[0]


def test_impostor_gets_no_token(work):
    received = []

    class Impostor(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            received.append(self.headers["Authorization"])
            self.wfile.write(f"HTTP/1.0 401 Unauthorized\r\n\r\nthe token is in:\n{named}\n".encode())

    secret = write_secret(work, "admin.token", "the token of the operator")
    with serve(program, work + "/data") as node:
        for address in (("127.0.0.1", 0), ("127.0.0.2", node.port("admin"))):
            server = http.server.HTTPServer(address, Impostor)
            threading.Thread(target=server.serve_forever, daemon=True).start()
            for named in (work + "/data/admin.token", secret, "/etc/passwd"):
                fails(
                    2,
                    ["needs the admin token"],
                    "env",
                    "LOCKSTEP_ADMIN_TOKEN_FILE=" + secret,
                    program,
                    "cluster",
                    "snapshot",
                    "%s:%d" % server.server_address,
                )
    assert received == [None] * 6, received


def issue_certificate(work, name):
    """Replaces the node's certificate by a new self-signed one, and returns the path of a copy."""
    write_certificate(work + "/node", name, *for_loopback)
    return write_secret(work, name, Path(work, "node.pem").read_text())


def test_command_survives_a_reset_tls_connection(work):
    """A command must not die of SIGPIPE when the server resets the connection, as a node does during an upgrade."""
    ca, context = issue_certificate(work, "resetting"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(work + "/node.pem", work + "/node.key")
    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as server:

        def reset():
            with server.accept()[0] as connection:
                connection.recv(4096)
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

        threading.Thread(target=reset, daemon=True).start()
        fails(5, ["no reply"], program, "cluster", "snapshot", "https://%s:%d" % server.getsockname(), "--tls-ca", ca)


def check_other_host(work, node, ca, token):
    port = node.port("admin")
    assert status(port, "GET /status", source=other_host, Authorization="Bearer " + token) == 426
    for presented, expected in ((token, 200), ("", 401), (Path(work, "data/admin.token").read_text(), 401)):
        assert (
            status(port, "GET /status", ca, other_host, Host="node.example", Authorization="Bearer " + presented)
            == expected
        )
    run(program, "cluster", "snapshot", f"{other_host[0]}:{port}")  # A local command may use any address of the host.
    idle = [socket.create_connection(("127.0.0.1", port), source_address=other_host) for _ in range(100)]
    assert node.status() and idle[-1].recv(1) == b""


@pytest.fixture
def is_isolated(private_network):
    """In a private network namespace, a second address of the loopback device acts as another host."""
    if private_network:
        run("ip", "address", "add", other_host[0], "dev", "lo")
    return private_network


@pytest.mark.parametrize("wildcard", ["0.0.0.0:0", "[::]:0"], ids=["ipv4", "both_families"])
def test_remote_requests(work, is_isolated, wildcard):
    if wildcard == "[::]:0" and not (is_isolated and socket.has_dualstack_ipv6()):
        pytest.skip("needs a network namespace and IPv6")
    first, token = issue_certificate(work, "first"), write_secret(work, "token", "a" * 32)
    settings = {
        "admin.token_file": token,
        "admin.certificate": work + "/node.pem",
        "admin.certificate_key": work + "/node.key",
    }
    with serve(program, work + "/data", settings=settings, admin=wildcard if is_isolated else "127.0.0.1:0") as node:
        port = node.port("admin")
        take = (program, "cluster", "snapshot", f"https://127.0.0.1:{port}")
        run(*take[:-1], f"127.0.0.1:{port}")
        run(*take, "--tls-ca", first, "--token-file", token)
        fails(2, ["cannot verify the certificate"], *take, "--token-file", token)
        fails(2, ["cannot verify the certificate"], *take[:-1], f"https://localhost:{port}", "--tls-ca", first)
        fails(2, ["pass --token-file"], *take, "--tls-ca", first)
        client = http.client.HTTPSConnection("127.0.0.1", port, context=ssl.create_default_context(cafile=first))
        client.request("GET", "/status")
        assert work not in client.getresponse().read().decode()
        client.close()
        if is_isolated:
            check_other_host(work, node, first, "a" * 32)

        old_token = write_secret(work, "old", "a" * 32)
        write_secret(work, "node.pem", "not a certificate")
        write_secret(work, "token", "short")
        reload(node, f"stay in use: the certificate {work}/node.pem")
        run(*take, "--tls-ca", first, "--token-file", old_token)

        second = issue_certificate(work, "second")
        write_secret(work, "token", "b" * 32)
        reload(node)
        fails(2, ["rejected the admin token"], *take, "--tls-ca", second, "--token-file", old_token)
        os.unlink(work + "/data/admin.token")
        run("env", "LOCKSTEP_ADMIN_CA_FILE=" + second, "LOCKSTEP_ADMIN_TOKEN_FILE=" + token, *take)
        node.stop()

    run("openssl", "x509", "-in", second, "-key", work + "/node.key", "-days", "0", "-out", work + "/node.pem")
    with serve(program, work + "/data", settings=settings) as node:
        node.wait_log("expired or not yet valid: it is valid from 2")
        metric = "lockstep_admin_certificate_expiry_timestamp_seconds"
        expiry = node.metrics()[metric]
        reload(node, "stay in use: the certificate")
        issue_certificate(work, "third")
        reload(node)
        assert node.metrics()[metric] > expiry


def test_an_open_port_needs_a_token_and_tls(work):
    issue_certificate(work, "node.crt")
    certificate = "LOCKSTEP_ADMIN_CERTIFICATE=node.pem", "LOCKSTEP_ADMIN_CERTIFICATE_KEY=node.key"
    for settings in (), certificate, ("LOCKSTEP_ADMIN_TOKEN_FILE=token",), ("LOCKSTEP_ADMIN_OPERATORS=operators",):
        fails(
            2, ["needs a token and TLS"], "env", *settings, program, "serve", "--data", "data", "--admin", "0.0.0.0:0"
        )


def add_operator(name, roles):
    """Adds an operator to the file `operators`, and returns the file with the token."""
    token = run(program, "credentials", "add", "operators", "--operator", name, "--roles", roles)
    return write_secret(".", name + ".token", token.strip())


def test_operators_have_names_and_roles(work):
    alice, bob = add_operator("alice", "change"), add_operator("bob", "watch,read")
    with serve(program, "data", settings={"admin.operators": work + "/operators"}) as node:
        admin = "--admin", node.addresses["admin"]
        fails(
            2,
            ["operator bob lacks the role 'change'"],
            program,
            "credentials",
            "block",
            "7",
            *admin,
            "--token-file",
            bob,
        )
        run(program, "credentials", "block", "7", *admin, "--token-file", alice)
        run(program, "credentials", "unblock", "7", *admin)
        node.wait_log('operator alice at 127.0.0.1: "POST /cluster/block?attempt=')

        # The console needs no more than these two roles.
        token = Path(bob).read_text().strip()
        assert run(program, "ui", *admin, "--token-file", bob).strip().endswith("#token=" + token)
        assert status(node.port("admin"), "GET /ui/api/range?job=1", Authorization="Bearer " + token) == 200
        node.wait_log('operator bob at 127.0.0.1: "GET /ui/api/range"')

        run(program, "credentials", "revoke", "operators", "--operator", "bob")
        node.wait(
            "bob is revoked", lambda: status(node.port("admin"), "GET /traffic", Authorization="Bearer " + token) == 401
        )
        listed = run_json(program, "credentials", "list", "operators")
        assert (listed["operator"], listed["roles"]) == ("alice", "change")
        node.stop()

    records = journal_records(program, "data", "--type", "block")
    assert [(each["operator"], each["principal"], each["body"]) for each in records] == [
        (name, 0, {"principal": 7}) for name in ("alice", "local")
    ]
    assert "operator alice" in run(program, "journal", "dump", "data")
    assert struct.pack("<16sQ", b"alice", 7) in min(Path("data").glob("seg-*.jnl")).read_bytes()


def test_a_clients_credentials_are_not_operators(work):
    add_operator("alice", "change")
    run(program, "credentials", "add", "credentials", "--principal", "7", "--label", "change")
    fails(2, ["use two files"], program, "credentials", "add", "operators", "--principal", "7")
    fails(2, ["use two files"], program, "credentials", "add", "credentials", "--operator", "bob", "--roles", "read")
    fails(2, ["roles must be"], program, "credentials", "add", "operators", "--operator", "bob")

    os.environ["LOCKSTEP_ADMIN_OPERATORS"] = work + "/credentials"
    serve_fails(2, ["credentials:2: an operator's name"], program, "data")


def test_the_log_names_each_caller(work, is_isolated):
    source = other_host if is_isolated else ("127.0.0.2", 0)
    ca, token = issue_certificate(work, "node.crt"), write_secret(work, "token", "a" * 32)
    settings = {
        "admin.token_file": token,
        "admin.certificate": work + "/node.pem",
        "admin.certificate_key": work + "/node.key",
    }
    with serve(program, "data", settings=settings) as node:

        def ask(request, presented):
            return status(node.port("admin"), request, ca, source, Authorization="Bearer " + presented)

        guesses = 200
        assert all(ask("GET /backup", f"guess number {i:08}") == 401 for i in range(guesses))
        assert node.metrics()["lockstep_admin_rejected_tokens_total"] == guesses

        for request in "GET /backup", "GET /cluster/blocked", "GET /status", "POST /snapshot":
            assert ask(request, "a" * 32) == 200
            node.wait_log(f'info admin: operator admin at {source[0]}: "{request}"')

        backup = BackupRun(program, [node.addresses["admin"]], "backup")
        backup.wait_for_seq(0)
        backup.stop()
        node.stop()

    log = node.log_text()
    assert 0 < log.count(f'rejected the token of an unknown caller at {source[0]}: "GET /backup"') < guesses
    assert "more tokens without logging the callers" in log
    assert log.count('operator local at 127.0.0.1: "GET /backup/log"\n') == 1
    assert "guess number" not in log and "a" * 32 not in log
