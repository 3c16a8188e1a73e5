# SPDX-License-Identifier: Apache-2.0
"""Every client protocol accepts valid tokens and certificates, and rejects missing, wrong and revoked ones."""

import contextlib
import http.client
import os
import socket
import ssl
import struct
from pathlib import Path

import pytest
import redis

from hostile import hello, name_id
from node import Redis, capture, run, timeout_s
from programs import bank, kv
from support import contents, fails, journal_records, load, reload, run_json, serve, with_resp, write_certificate

secured = ("--credentials", "credentials", "--tls-cert", "node.pem", "--tls-key", "node.key", "--log-level", "debug")
no_session, unauthenticated = 13, 19


def issue(name, *options):
    write_certificate(name, name, "-addext", "subjectAltName=IP:127.0.0.1,DNS:bank.test", *options)
    return name


def add(principal, certificate=None):
    """Returns the `id` of the new credential and its `token`, if any."""
    return run_json(
        bank,
        "credentials",
        "add",
        "credentials",
        "--principal",
        str(principal),
        *(["--certificate", certificate + ".pem"] if certificate else []),
    )


def connect(port, certificate=None):
    context = ssl.create_default_context(cafile="node.pem")
    if certificate:
        context.load_cert_chain(certificate + ".pem", certificate + ".key")
    return context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout_s), server_hostname="bank.test")


def wait_closed(connection):
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while connection.recv(4096):
            pass


def handshake(connection, token="", session=0, secret=0):
    """Returns (session ID, session secret, principal), or the error code if the node rejects the handshake."""
    connection.sendall(hello(session, secret, token.encode()))
    frame = connection.recv(4096)
    return struct.unpack_from("<QQ24xQ", frame, 48) if frame[4] == 2 else frame[32]


def native_admits(connection, token):
    result = handshake(connection, token)
    assert isinstance(result, tuple) or result == unauthenticated, result
    if result == unauthenticated:
        return False
    # Subscribe to a stream, so that the test also checks that revoking the credential ends subscriptions.
    connection.sendall(struct.pack("<IB3xQIIQ28xI", 32, 8, 1, name_id("postings"), name_id("bank.Branch"), 3, 4096))
    assert connection.recv(4096)[4] == 11
    return True


def resp_admits(connection, token):
    connection.sendall((Redis.encode("AUTH", token) if token else b"") + Redis.encode("SET", "key", "value"))
    lines = connection.makefile("rb")
    replies = [lines.readline().split()[0] for _ in range(1 + bool(token))]
    assert replies in ([b"+OK"], [b"+OK"] * 2, [b"-NOAUTH"], [b"-WRONGPASS", b"-NOAUTH"]), replies
    return replies[-1] == b"+OK"


def http_admits(connection, token, path="/openapi.json"):
    header = f"Authorization: Bearer {token}\r\n" if token else ""
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: bank.test\r\n{header}\r\n".encode())
    response = http.client.HTTPResponse(connection)
    response.begin()
    assert response.status in (200, 401), response.read()
    if response.length:
        response.read()
    return response.status == 200


def http_subscribes(connection, token):
    return http_admits(connection, token, "/v1/bank.Branch/3/streams/postings")


def check_protocol(node, port, admits):
    def opened(token="", certificate=None):
        connection = connect(node.port(port), certificate)
        return connection if admits(connection, token) else None

    old, new, _ = add(7), add(7), add(8, issue("client"))
    reload(node)
    by_token, by_certificate = opened(old["token"]), opened(certificate="client")
    assert by_token and by_certificate and not opened() and not opened(certificate=issue("unlisted"))
    run(bank, "credentials", "block", "8", "--admin", node.addresses["admin"])
    wait_closed(by_certificate)
    assert not opened(certificate="client")
    run(bank, "credentials", "unblock", "8", "--admin", node.addresses["admin"])
    by_certificate = opened(certificate="client")
    for wrong in (old["token"][:-1], old["id"], old["id"][6:]):
        assert not opened(wrong)
    run(bank, "credentials", "revoke", "credentials", old["id"][:18])
    run(bank, "credentials", "revoke", "credentials", "--principal", "8")
    wait_closed(by_token)
    wait_closed(by_certificate)
    assert not opened(old["token"]) and not opened(certificate="client") and opened(new["token"])
    assert old["token"][:-1] not in node.log_text() + Path("credentials").read_text()


@pytest.fixture(autouse=True)
def token(work):
    """Writes the node's certificate, the credentials and the file `token`. Returns the token of principal 1."""
    os.umask(0o077)
    issue("node")
    token = add(1)["token"]
    Path("token").write_text(token + "\n")
    return token


def test_native_protocol(token):
    with serve(bank, "native", *secured) as node:
        check_protocol(node, "listen", native_admits)
        other, same = add(2)["token"], add(1)["token"]
        reload(node)
        session, secret, principal = handshake(connect(node.port("listen")), token)
        assert principal == 1
        assert handshake(connect(node.port("listen")), other, session, secret) == no_session
        assert handshake(connect(node.port("listen")), same, session, secret) == (session, secret, 1)
        load(node, 300, "--tls-ca", "node.pem", "--token-file", "token", "--connections", "2")
        node.stop()
    for name, data in contents("native").items():
        assert token.encode() not in data and struct.pack("<Q", secret) not in data, name
    records = journal_records(bank, "native", "--type", "Deposit")
    assert {record["principal"] for record in records} == {1}
    assert "principal 1" in run(bank, "replay", "trace", "--data", "native", str(records[0]["seq"]))
    run(bank, "verify", "--replay", "--data", "native")


def test_redis_protocol(token):
    with serve(kv, "redis", *secured, *with_resp, "--perimeters", "2", "--threads", "dedicated") as node:
        check_protocol(node, "resp", resp_admits)
        cli = ("redis-cli", "--tls", "--cacert", "node.pem", "-p", str(node.port("resp")))
        assert "NOAUTH" in capture(*cli, "HELLO", "3").stdout
        assert "WRONGPASS" in capture(*cli, "HELLO", "3", "AUTH", "default", "wrong").stdout
        assert "lockstep" in run(*cli, "HELLO", "3", "AUTH", "default", token)
        assert run(*cli, "-3", "-a", token, "GET", "key") == "value\n"
        client = redis.Redis("127.0.0.1", node.port("resp"), password=token, ssl=True, ssl_ca_certs="node.pem")
        large = bytes(range(256)) * 3000
        assert client.set("large", large) and client.get("large") == large
        early = connect(node.port("resp"))  # Send commands immediately after the TLS handshake.
        early.sendall(Redis.encode("AUTH", token) + Redis.encode("SET", "large", large) + b"QUIT\r\n")
        assert early.makefile("rb").read() == b"+OK\r\n" * 3
        node.stop()
    assert all(token.encode() not in data for data in contents("redis").values())
    assert "principal 8" in run(kv, "journal", "dump", "redis")


def test_http_protocol(token):
    with serve(bank, "http", *secured, "--http", "127.0.0.1:0") as node:
        check_protocol(node, "http", http_subscribes)
        shared = connect(node.port("http"))  # A proxy sends the requests of many clients over one connection.
        assert http_admits(shared, token) and not http_admits(shared, "")
        other = add(2)["token"]
        reload(node)
        deposit = (
            "curl",
            "-sS",
            "--cacert",
            "node.pem",
            "--json",
            '{"account": 19, "amount": 5}',
            f"https://{node.addresses['http']}/v1/bank.Branch/3/bank.Deposit",
            "-H",
            "Idempotency-Key: a",
            "-H",
        )
        assert "Balance" in run(*deposit, "Authorization: Bearer " + token)
        assert "NotOwner" in run(*deposit, "Authorization: Bearer " + other)
        node.stop()
    assert all(token.encode() not in data for data in contents("http").values())


def test_commands_verify_the_node_and_files_reload(token):
    add(3, issue("tool"))
    with serve(bank, "reloaded", *secured, "--io", "epoll") as node:
        query = (bank, "query", "bank.Branch/0", "bank.GetTotal", "--connect", node.addresses["listen"])
        trusting = (*query, "--tls-ca", "node.pem")
        load(node, 10, "--tls-ca", "node.pem", "--tls-cert", "tool.pem", "--tls-key", "tool.key", "--connections", "1")
        run("env", "LOCKSTEP_TOKEN=" + token, *trusting, "--tls-server-name", "bank.test")
        fails(2, ["authentication failed"], *trusting)
        fails(7, ["requires TLS"], *query)
        fails(7, ["cannot verify"], *query, "--tls-ca", "tool.pem")
        for name in ("other.test", "127.0.0.2"):
            fails(7, ["mismatch"], *trusting, "--tls-server-name", name)
        fails(7, ["cannot send the token"], *query[:-1], f"0.0.0.0:{node.port('listen')}", "--token-file", "token")

        established, valid = connect(node.port("listen")), Path("credentials").read_text()
        Path("credentials").write_text(f"1 {token}\n")
        node.wait_log("previous credentials stay in use: credentials:1")
        assert node.metrics()["lockstep_credentials_stale"] == 1 and token not in node.log_text()
        run(*trusting, "--token-file", "token")
        Path("credentials").write_text(valid)
        issue("node")
        run("openssl", "x509", "-in", "tool.pem", "-key", "tool.key", "-days", "0", "-out", "expired.pem")
        add(3, "expired")
        reload(node)
        run(*trusting, "--token-file", "token")
        assert native_admits(established, token)
        run(*trusting, "--tls-cert", "expired.pem", "--tls-key", "tool.key", status=7)
        node.wait_log("certificate has expired")


def test_handshakes_count_against_the_limits():
    limits = {"limits.client_memory_bytes": 16 << 20, "limits.frame_timeout_ms": 1500}
    with serve(kv, "limited", *secured, *with_resp, "--perimeters", "1", settings=limits) as node:
        silent = [socket.create_connection(("127.0.0.1", node.port("resp")), timeout_s) for _ in range(200)]
        for connection in silent:
            wait_closed(connection)
        assert (
            node.metrics()["lockstep_slow_clients_closed_total"] > 0 < node.metrics()["lockstep_client_timeouts_total"]
        )


def test_exposed_ports_need_a_flag(token):
    for flag in ("--listen", "--resp", "--http"):
        check = (kv, "serve", "--dump-config", flag, "192.0.2.1:1")
        fails(2, ["--allow-anonymous"], *check)
        fails(2, ["--allow-plaintext-tokens"], *check, *secured[:2], "--allow-anonymous")
        for flags in (["--allow-anonymous"], [*secured[:2], "--allow-plaintext-tokens"], secured):
            run(*check, *flags)
    with serve(bank, "mixed", *secured, "--allow-anonymous") as node:
        assert [handshake(connect(node.port("listen")), each)[2] for each in ("", token)] == [0, 1]
        assert handshake(connect(node.port("listen")), "wrong") == unauthenticated


def test_no_certificate_is_both_client_and_peer(new_cluster):
    signed = ("-CA", issue("authority") + ".pem", "-CAkey", "authority.key")
    add(4, issue("member", *signed))
    add(5, issue("user", *signed, "-addext", "extendedKeyUsage=clientAuth"))
    settings = {
        "cluster.certificate": "member.pem",
        "cluster.certificate_key": "member.key",
        "cluster.authority": "authority.pem",
        "clients.credentials": "credentials",
        "clients.certificate": "node.pem",
        "clients.certificate_key": "node.key",
    }
    with new_cluster(bank, settings) as cluster:
        port = cluster.port(cluster.leader())
        assert handshake(connect(port, "user"))[2] == 5
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            assert not native_admits(connect(port, "member"), "")
        capture("openssl", "s_client", "-quiet", "-cert", "user.pem", "-key", "user.key", "-connect", cluster.peers[0])
        cluster.wait_log("certificate purpose", 0)


def test_a_rejected_edit_leaves_the_credentials_unchanged():
    listed = add(8, issue("client"))["id"]
    before = Path("credentials").read_text()
    for phrase, verb, *arguments in (
        ("already lists", "add", "--principal", "9", "--certificate", "client.pem"),
        ("cannot read a PEM certificate from client.key", "add", "--principal", "9", "--certificate", "client.key"),
        ("cannot read a PEM certificate from missing", "add", "--principal", "9", "--certificate", "missing"),
        ("control characters", "add", "--principal", "9", "--label", "a\n1 token:" + "0" * 64),
        ("pass either an ID", "revoke"),
        ("pass either an ID", "revoke", listed, "--principal", "8"),
        ("no such credential", "revoke", "--principal", "9"),
        ("no such credential", "revoke", listed[:-1]),
    ):
        fails(2, [phrase], bank, "credentials", verb, "credentials", *arguments)
        assert Path("credentials").read_text() == before, arguments
    fails(7, ["missing", "No such file"], bank, "credentials", "revoke", "missing", "--principal", "8")
    assert not os.path.exists("missing")
