# SPDX-License-Identifier: Apache-2.0
"""Checks the promises of SECURITY.md and of the HTTP reference on each path by which a client reaches a node."""

import contextlib
import http.client
import json
import os
import socket
import ssl
import struct
import time

import pytest

import raw_session as raw
from hostile import Flood
from node import Redis, run, timeout_s
from programs import bank, canvas, echo
from raw_session import RawSession, http_request, websocket_frame
from support import contents, for_loopback, reload, run_json, serve, with_resp, write_certificate
from tokens import Issuer, base64url, require_signed_tokens

# "lockstep" and "websocket" are the two upgrades of /v1/session.
sessions = ("native", "lockstep", "websocket")
every_path = pytest.mark.parametrize("path", [*sessions, "http", "events", "redis"])
json_paths = pytest.mark.parametrize("path", [*sessions, "http"])
with_and_without_tls = pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
actor, origin = "/v1/Canvas/1/", "https://shop.example"


@pytest.fixture(scope="module")
def issuer(module_work):
    require_signed_tokens(bank)
    return Issuer(module_work)


@pytest.fixture(scope="module")
def start(issuer, module_work):
    """A function that starts a node that serves `path`, and admits only clients with a credential."""
    files = f"{module_work}/node"
    write_certificate(files, "node", *for_loopback, "-days", "365")

    def start(path, *flags, tls=False, settings=None, data="data", program=canvas, issuer=issuer):
        flags += (*issuer.flags, "--http", "127.0.0.1:0", "--http-origins", origin)
        flags += ("--tls-cert", files + ".pem", "--tls-key", files + ".key") if tls else ()
        flags += with_resp if path == "redis" else ()
        settings = {"limits.max_frame_bytes": 4096} | (settings or {})
        node = serve(echo if path == "redis" else program, data, *flags, settings=settings)
        node.tls = tls and ssl.create_default_context(cafile=files + ".pem")
        return node

    return start


@pytest.fixture(scope="module")
def shared_node(start, module_work):
    with start("http", data=f"{module_work}/data") as node:
        yield node


@pytest.fixture(scope="module")
def token(issuer):
    return issuer.token("alice")


def dial(node, path):
    port = node.port({"native": "listen", "redis": "resp"}.get(path, "http"))
    return socket.create_connection(("127.0.0.1", port), timeout_s)


def read_to_end(connection):
    data = b""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while more := connection.recv(1 << 16):
            data += more
    return data


def exchange(connection, request):
    connection.sendall(request)
    response = http.client.HTTPResponse(connection)
    response.begin()
    return response


def close_code(session):
    with pytest.raises(ConnectionError):
        while True:
            session.receive()
    return session.close_code


class Client:
    """One connection, with the same interface on each path."""

    def __init__(self, node, path, token=""):
        self.path, self.token, self.socket = path, token, dial(node, path)
        if node.tls:
            self.socket = node.tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.raw = path in sessions and RawSession(self.socket, None if path == "native" else path)
        self.seq = None

    def ask(self, target, fields, key=""):
        """Returns the JSON of a reply, or that of an error with its status."""
        body = fields if isinstance(fields, bytes) else json.dumps(fields).encode()
        if self.raw:
            failure = None if self.raw.session else self.raw.sign_in(self.token, (0, 0))
            result = failure or self.raw.ask(target, body, key)
            self.seq = self.raw.seq
            return result
        response = exchange(self.socket, http_request("POST " + target, self.token, body, {"Idempotency-Key": key}))
        self.seq = int(response.getheader("Lockstep-Seq", 0))
        return json.load(response) | {"status": response.status}

    def use(self):
        """Writes something, or opens a stream. Returns the error as text, or "" on success."""
        if self.path == "redis":
            self.socket.sendall(Redis.encode("AUTH", self.token) + Redis.encode("RELAY", 0, "a"))
            with self.socket.makefile() as lines:
                replies = lines.readline() + lines.readline()
                return "" if replies == "+OK\n$1\n" and lines.readline() == "a\n" else replies or "closed"
        if self.path == "events":
            response = exchange(self.socket, http_request(f"GET {actor}streams/drawings", self.token))
            return "" if response.status == 200 else response.read().decode()
        return str(self.ask(actor + "Index", {}).get("error", ""))


# Strangers.


@every_path
@with_and_without_tls
def test_a_stranger_gets_no_data_and_leaves_no_trace(start, issuer, token, path, tls):
    node = start(path, tls=tls)
    cluster = json.load(exchange(Client(node, "http").socket, http_request("GET /v1", token)))["cluster"]
    reload(node)  # The log is asynchronous, so these lines mark where the strangers begin and end.
    batch = node.status()["batch_sealed"]
    header, claims, signature = token.split(".")
    for wrong in (
        "",
        "wrong",
        f"{header}.{issuer.token('bob').split('.')[1]}.{signature}",
        base64url(b'{"alg":"none"}') + f".{claims}.",
        issuer.token("alice", -1),
        issuer.token("alice", iss="other"),
        issuer.token("alice", aud="other"),
    ):
        failure = Client(node, path, wrong).use()
        assert any(code in failure for code in ("unauthenticated", "token_expired", "NOAUTH")), failure
        assert not any(secret in failure for secret in (cluster, "Canvas", "127.0.0.1", issuer.audience))
    for connection in dial(node, path), Client(node, path).socket:
        connection.sendall(b"*\x1b[2J" * 20 + b"\r\n")
        read_to_end(connection)
    assert node.status()["batch_sealed"] == batch
    reload(node)
    lines = node.log_text().split("reloaded the credentials")[1].split("\n")[1:-1]
    assert lines == []


def test_a_stranger_cannot_tell_which_paths_exist(shared_node):
    targets = "/v1", "/openapi.json", "/v1/None/1/None", actor + "Search", actor + "None", actor + "streams/drawings"
    responses = [exchange(dial(shared_node, "http"), http_request("GET " + each)) for each in targets]
    assert {each.status for each in responses} == {401} and len({each.read() for each in responses}) == 1


@pytest.mark.parametrize("path", sessions)
@pytest.mark.parametrize("kind", [raw.request, raw.query, raw.subscribe, raw.watch])
def test_no_frame_runs_before_the_hello(shared_node, path, kind):
    session = Client(shared_node, path).raw
    session.send(raw.frame(kind, bytes(32), 1))
    assert session.receive()[0] == raw.error
    with pytest.raises(ConnectionError):
        session.receive()


@pytest.mark.parametrize("upgrade", ["lockstep", "websocket"])
def test_a_session_does_not_inherit_the_token_of_an_earlier_request(shared_node, token, upgrade):
    client = Client(shared_node, "http", token)  # A proxy may reuse this connection for another user.
    assert client.use() == ""
    assert RawSession(client.socket, upgrade).sign_in("")["status"] == 401


@every_path
@with_and_without_tls
def test_a_stranger_is_disconnected_at_the_frame_timeout(start, token, path, tls):
    """The stranger trickles its hello, or is paused by the verification of forged tokens. It must not outlast a silent
    connection that was opened later."""
    node = start(path, tls=tls, settings={"limits.frame_timeout_ms": 500})
    header = json.dumps({"alg": "RS256", "kid": "1", "padding": [1] * 1500}).encode()
    forged = base64url(header) + token[token.index(".") :]
    attempt = (
        Redis.encode("AUTH", forged)
        if path == "redis"
        else http_request(f"GET {actor}streams/drawings" if path == "events" else "GET /v1", forged)
    )
    hello, witness, quiet_at = iter(raw.hello_frame(forged)), None, time.monotonic() + 0.42
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        stranger = Client(node, path)
        witness = dial(node, path)
        while time.monotonic() < quiet_at:
            if stranger.raw:
                stranger.raw.send(bytes([next(hello)]))
                time.sleep(0.02)
                continue
            stranger.socket.sendall(attempt * 8)
            responses = b""
            while responses.count(b"WRONGPASS" if path == "redis" else b" 401 ") < 8 and (
                more := stranger.socket.recv(1 << 16)
            ):
                responses += more
    read_to_end(witness or dial(node, path))
    metrics = node.metrics()
    assert metrics["lockstep_client_timeouts_total"] + metrics.get("lockstep_connections_useless_total", 0) == 2


@every_path
def test_strangers_are_evicted_before_users(start, token, path):
    node = start(path, settings={"limits.max_connections": 16})
    user = Client(node, path, token)
    assert user.use() == ""
    strangers = [Client(node, path) for _ in range(40)]
    node.wait(
        "the strangers are evicted",
        lambda: node.metrics()["lockstep_connections_rejected_total"] >= len(strangers) - 15,
    )
    if path == "events":
        Client(node, "http", token).ask(actor + "Drawing", {})
        assert any("Drawing" in line for line in user.socket.makefile())
    else:
        assert user.use() == ""


def test_web_pages_are_rejected_on_each_http_path():
    node = serve(canvas, "data", "--http", "127.0.0.1:0", "--http-origins", origin, "--http-hosts", "db1")
    for headers, is_allowed in (
        ({"Origin": origin, "Host": "db1"}, True),
        ({"Origin": "https://evil.example"}, False),
        ({"Origin": "null"}, False),
        ({"Host": "evil.example"}, False),
    ):
        lines = (
            f"POST {actor}Index",
            f"GET {actor}Search",
            f"GET {actor}streams/drawings",
            "GET /v1",
            "GET /openapi.json",
        )
        requests = [http_request(line, headers=headers) for line in lines]
        for request in *requests, raw.upgrade_request("websocket", headers), raw.upgrade_request("lockstep", headers):
            assert exchange(dial(node, "http"), request).status in ((101, 200) if is_allowed else (403,)), request
    native = dial(node, "native")
    native.sendall(http_request("POST /", body=raw.hello_frame("")))
    assert read_to_end(native)[4] == raw.error


@pytest.mark.parametrize("upgrade", ["lockstep", "websocket"])
def test_an_anonymous_session_has_its_host_checked_on_a_node_with_credentials(start, token, upgrade):
    node = start("http", "--allow-anonymous")
    anonymous, user = (RawSession(dial(node, "http"), upgrade, {"Host": "other.example"}) for _ in range(2))
    assert "[http] hosts" in str(anonymous.sign_in("")) and user.sign_in(token) is None


# Clients with a credential.


@every_path
@with_and_without_tls
def test_a_credential_is_not_stored_opens_no_admin_port_and_can_be_revoked(start, path, tls):
    secret = run_json(bank, "credentials", "add", "credentials", "--principal", "7")["token"]
    node = start(path, "--credentials", "credentials", "--log-level", "debug", tls=tls)
    client = Client(node, path, secret)
    assert client.use() == ""
    admin = socket.create_connection(("127.0.0.1", node.port("admin")), timeout_s)
    assert exchange(admin, http_request("POST /snapshot", secret)).status == 401
    run(bank, "credentials", "revoke", "credentials", "--principal", "7")
    reload(node)
    read_to_end(client.socket)
    assert Client(node, path, secret).use() != ""
    node.stop()
    stored = b"".join(contents("data").values()) + node.log_text().encode()
    assert secret.encode() not in stored
    assert not client.raw or struct.pack("<Q", client.raw.session[1]) not in stored


@pytest.mark.parametrize("path", [*sessions, "http", "redis"])
@pytest.mark.parametrize("is_block", [False, True], ids=["revoke", "block"])
def test_revocation_closes_a_connection_that_its_rate_limit_has_paused(start, path, is_block):
    secret = run_json(bank, "credentials", "add", "credentials", "--principal", "7")["token"]
    node = start(path, "--credentials", "credentials", "--rate-limit", "1")
    client = Client(node, path, secret)
    run(bank, "credentials", "add", "next", "--principal", "8")
    node.wait("the client is limited", lambda: "rate limit" in client.use())
    if is_block:
        run(bank, "credentials", "block", "7", "--admin", node.addresses["admin"])
    else:
        os.rename("next", "credentials")
        reload(node)
    read_to_end(client.socket)


@every_path
def test_the_removal_of_a_key_closes_the_connections_of_its_tokens(start, path):
    own = Issuer("issuer")
    node, token = start(path, issuer=own), own.token("alice")
    client = Client(node, path, token)
    assert client.use() == ""
    own.jwks.write_text('{"keys": []}')
    reload(node)
    read_to_end(client.socket)
    assert "key ID" in Client(node, path, token).use()


@json_paths
def test_an_idempotency_key_belongs_to_one_principal_and_actor_on_all_paths(shared_node, issuer, token, path):
    first, retry = Client(shared_node, "http", token), Client(shared_node, path, token)
    for message, fields in ("Index", {}), ("Entry", {"name": ""}):  # An Entry traps.
        outcomes = [each.ask(actor + message, fields, path + message).get("error") for each in (first, retry)]
        assert outcomes[0] == outcomes[1] and first.seq == retry.seq != 0
    key = path + "Index"
    failure = retry.ask(actor + "Drawing", {}, key)
    assert (failure["status"], failure["error"]["code"]) == (422, "idempotency_mismatch")
    assert "body" in retry.ask("/v1/Canvas/2/Drawing", {}, key)
    assert "body" in Client(shared_node, path, issuer.token("bob")).ask(actor + "Drawing", {}, key)


def test_may_read_guards_a_stream_on_each_path(start):
    secret = run_json(bank, "credentials", "add", "credentials", "--principal", "13")["token"]
    node = start("http", "--credentials", "credentials")
    for path in sessions:
        client = Client(node, path, secret)
        client.ask(actor + "Drawing", {})
        client.raw.send(raw.subscribe_frame(actor + "streams/drawings", 2))
        assert json.loads(client.raw.receive()[1][8:])["error"]["code"] == "forbidden"
    assert "forbidden" in Client(node, "events", secret).use()


@pytest.mark.parametrize("path", sessions)
def test_a_connection_ends_when_its_token_expires(shared_node, issuer, path):
    session = Client(shared_node, path).raw
    failure = session.sign_in(issuer.token("alice", 0.5)) or json.loads(session.receive()[1][8:])
    assert failure["error"]["code"] == "token_expired"
    assert close_code(session) == (1008 if path == "websocket" else None)


@pytest.mark.parametrize("path", sessions)
def test_only_its_principal_can_resume_a_session(shared_node, issuer, token, path):
    first, thief, owner = (Client(shared_node, path).raw for _ in range(3))
    assert first.sign_in(token, (0, 0)) is None
    assert thief.sign_in(issuer.token("bob"), first.session)["error"]
    assert owner.sign_in(token, first.session) is None and owner.session == first.session


@every_path
def test_the_rate_limit_covers_all_connections_of_one_principal(start, issuer, token, path):
    node = start(path, "--rate-limit", "1")
    assert any("rate limit" in Client(node, path, token).use() for _ in range(50))
    assert Client(node, path, issuer.token("bob")).use() == ""


def test_a_forwarded_address_gets_no_rate_limit_of_its_own(start):
    node = start("http", "--allow-anonymous", "--rate-limit", "1")
    requests = (http_request(f"POST {actor}Index", headers={"X-Forwarded-For": f"192.0.2.{i}"}) for i in range(50))
    assert any(exchange(dial(node, "http"), request).status == 429 for request in requests)


@pytest.mark.parametrize("path", sessions)
def test_streams_and_live_queries_run_with_the_principal(start, issuer, token, path):
    node = start(path, program=bank)
    owner, other = Client(node, path, token), Client(node, path, issuer.token("bob"))
    other.ask("/v1/Branch/3/Deposit", {"account": 19, "amount": 1})
    other.raw.send(raw.watch_frame('/v1/Branch/3/GetBalance\n{"account": 3}', 100))
    while b"bank.Balance" not in other.raw.receive()[1]:
        pass
    owner.ask("/v1/Branch/3/Deposit", {"account": 3, "amount": 777})
    while (item := other.raw.receive())[0] != raw.reply:
        assert b'"777"' not in item[1]
    assert b"NotOwner" in item[1]
    other.ask("/v1/Branch/3/Deposit", {"account": 19, "amount": 888})
    other.raw.send(raw.subscribe_frame("/v1/Branch/3/streams/postings", 101))
    while b'"888"' not in (event := other.raw.receive()[1]):
        assert b'"777"' not in event


# JSON and errors.


@json_paths
def test_the_node_accepts_the_json_that_it_writes(shared_node, token, path):
    client = Client(shared_node, path, token)
    drawing = {
        "options": {"limit": str(-(2**63)), "color": 7},
        "figure": {"shape_type": "Circle", "shape": None},
        "lists": {"names": ["\x00\x1b[2J\x7f\x9b", {"base64": "/w=="}]},
        "numbers": {"floats": ["nan", "-nan", "inf", 1e-45], "precise": "-inf", "large": str(2**64 - 1), "style": 4},
    }
    echoed = client.ask(actor + "Drawing", drawing).get("body")
    drawing["numbers"]["floats"][1] = "nan"  # A handler sends only the canonical NaN.
    assert echoed == drawing
    defaults = client.ask("/v1/Shelf/a/catalog.Item", {"from": "a"})["body"]
    assert defaults["weight"] == "inf" and client.ask("/v1/Shelf/a/catalog.Item", defaults)["body"] == defaults


@json_paths
def test_an_error_has_its_status_code_and_sequence_number(shared_node, token, path):
    for target, body, status, code in (
        (actor + "Rank", b"[", 400, "invalid_field"),
        (actor + "Rank", b"[]", 400, "malformed"),
        (actor + "Rank", b'{"score":1,"score":1}', 400, "invalid_field"),
        (actor + "Index", {"unknown": 1}, 400, "invalid_field"),
        (actor + "Drawing", b'{"lists":{"colors":[' + b"0," * 5000 + b"0]}}", 400, "invalid_field"),
        ("/v1/Canvas/10/Index", {}, 400, "invalid_key"),
        (actor + "Options", {}, 404, "not_found"),  # The actor only Receives it.
        ("/v1/Canvas/9/Search", {}, 404, "no_actor"),
        (actor + "Entry", {"name": "x" * 5000}, 413, "too_large"),
        (actor + "Index", b" " * 13_000, 413, "too_large"),
        (actor + "Entry", {"name": ""}, 500, "trapped"),
    ):
        client = Client(shared_node, path, token)
        failure = client.ask(target, body)
        assert (failure["status"], failure["error"]["code"], failure["error"]["executed"]) == (status, code, "no")
        assert (client.seq != 0) == (code == "trapped")


def test_errors_that_only_http_has(shared_node, token):
    for request, status, code in (
        (http_request(f"GET {actor}Index", token), 405, "method_not_allowed"),
        (http_request("GET /v1/session", token), 426, "upgrade_required"),
        (http_request(f"POST {actor}Index", token, headers={"Idempotency-Key": "k" * 256}), 400, "invalid_header"),
        (http_request("GET /v1", "wrong", headers={"Lockstep-Cluster": "1" * 16}), 421, "wrong_cluster"),
    ):
        response = exchange(dial(shared_node, "http"), request)
        error = json.load(response)["error"]
        assert (response.status, error["code"], error["executed"]) == (status, code, "no")


@json_paths
@pytest.mark.parametrize("code", ["invalid_reply", "too_large"])
def test_a_reply_or_event_without_json_is_an_error_that_keeps_the_connection(start, token, path, code):
    client = Client(start(path, program=echo), path, token)
    target, fields = "/v1/Unprintable/1/", {"is_large": code == "too_large"}
    for message, key in ("Make", ""), ("Make", "key"), ("Show", ""):
        failure = client.ask(target + message, fields, key)
        assert (failure["status"], failure["error"]["code"], failure["error"]["executed"]) == (500, code, "yes")
        assert (client.seq != 0) == (message == "Make")
    if not client.raw:
        stream = exchange(client.socket, http_request(f"GET {target}streams/events?from=oldest", token))
        assert b"event: error\n" in stream and next(stream).startswith(b"id: ") and b"too_large" in next(stream)
        assert any(b"echo.Ping" in line for line in stream)
        return
    client.raw.send(raw.watch_frame(f"{target}Show\n{json.dumps(fields)}", 10))
    while (received := client.raw.receive())[0] == raw.item:
        assert len(received[1]) == 32, "only a heartbeat may precede the error"
    assert json.loads(received[1][8:])["error"]["code"] == code
    client.raw.send(raw.subscribe_frame(target + "streams/events", 11))
    heartbeat, gap = 2, 3
    items = (payload for _, payload in iter(client.raw.receive, None) if payload[24] != heartbeat)
    assert next(items)[24] == gap and b"echo.Ping" in next(items)


def test_a_stream_escapes_control_characters_and_sends_heartbeats(shared_node, token):
    stream = exchange(dial(shared_node, "http"), http_request(f"GET {actor}streams/drawings", token))
    drawing = {"lists": {"names": ["\n\nevent: reset\r\x1b\x7f\x9b"]}}
    Client(shared_node, "http", token).ask(actor + "Drawing", drawing)
    data = next(line for line in stream if b"Drawing" in line).decode()
    assert data[:-1].isprintable() and json.loads(data.removeprefix("data: "))["body"] == drawing
    assert b": heartbeat\n" in stream and next(stream).startswith(b"id: ")


endings = {
    "reserved bit": (websocket_frame(0x40 | raw.binary), 1002),
    "reserved data opcode": (websocket_frame(3), 1002),
    "reserved control opcode": (websocket_frame(11), 1002),
    "no mask": (b"\x82\x00", 1002),
    "long ping": (websocket_frame(raw.ping, bytes(126)), 1002),
    "fragmented ping": (websocket_frame(raw.ping, is_final=False), 1002),
    "padded length": (b"\x82\xfe\x00\x01" + bytes(5), 1002),
    "negative length": (b"\x82\xff\x80" + bytes(11), 1002),
    "lone continuation": (websocket_frame(raw.continuation), 1002),
    "unfinished message": (websocket_frame(raw.binary, is_final=False) * 2, 1002),
    "half a close code": (websocket_frame(raw.close, b"\x03"), 1002),
    "reserved close code": (websocket_frame(raw.close, struct.pack(">H", 1005)), 1002),
    "reason that is not UTF-8": (websocket_frame(raw.close, b"\x03\xe8\xff"), 1007),
    "close": (websocket_frame(raw.close, struct.pack(">H", 4000)), 4000),
    "text": (websocket_frame(raw.text, b"a"), 1003),
    "unknown native frame": (websocket_frame(raw.binary, raw.frame(99)), 1002),
    "short watch": (websocket_frame(raw.binary, raw.frame(raw.watch, number=1)), 1002),
    "other version": (websocket_frame(raw.binary, raw.frame(raw.hello, b"LOCKSTEP\xff\0\xff\0")), 1002),
    "large native frame": (websocket_frame(raw.binary, raw.frame(raw.query, bytes(20_000), 1)), 1009),
    "wrong token": (websocket_frame(raw.binary, raw.hello_frame("wrong")), 1008),
    "goodbye": (websocket_frame(raw.binary, raw.frame(raw.goodbye)), 1000),
}


@pytest.mark.parametrize("ending", endings)
@pytest.mark.parametrize("is_paused", [False, True])
def test_a_websocket_gets_its_close_code(shared_node, token, ending, is_paused):
    session, (data, code) = Client(shared_node, "websocket").raw, endings[ending]
    if is_paused:  # It waits for the verification of the token.
        data = websocket_frame(raw.binary, raw.hello_frame(token)) + data
    else:
        assert session.sign_in(token) is None
    session.connection.sendall(data)
    assert close_code(session) == code


def test_a_stopping_node_closes_its_websockets_with_1001(start, token):
    node = start("websocket")
    client = Client(node, "websocket", token)
    assert client.use() == ""
    node.stop()
    assert close_code(client.raw) == 1001


# Floods.


@pytest.mark.parametrize("kind", ["key_updates", "tiny_records", "empty_records", "control_frames"])
@pytest.mark.parametrize("has_token", [False, True])
def test_a_connection_that_sends_only_useless_input_is_closed(start, token, kind, has_token):
    node = start("websocket", tls=True, settings={"limits.frame_timeout_ms": 1000 * timeout_s})
    user = Client(node, "websocket", token)
    assert user.use() == ""
    with Flood(node.port("http"), kind, token if has_token else "", connections=1) as flood:
        while flood.ended_connections == 0:
            flood.step()
            assert flood.sent_bytes < 16 << 20
    metrics = node.metrics()
    assert metrics["lockstep_connections_useless_total"] == 1 and metrics["lockstep_longest_poll_cpu_seconds"] > 0
    assert user.use() == ""


@pytest.mark.parametrize("path", [*sessions, "http", "redis"])
def test_a_flood_above_the_rate_limit_waits_while_others_are_served(start, issuer, path):
    flooder, service = (run_json(bank, "credentials", "add", "credentials", "--principal", n)["token"] for n in "78")
    node = start(path, "--credentials", "credentials", "--rate-limit", "1", settings={"clients.rate_limit_exempt": "8"})
    client, other, count = Client(node, path, flooder), Client(node, path, service), 1000
    assert client.use() == ""
    started = time.monotonic()
    if client.raw:
        client.raw.send(raw.frame(raw.query, number=2) * count)
    else:
        client.socket.sendall(
            (Redis.encode("RELAY", 0, "a" * 20) if path == "redis" else http_request("GET /", flooder)) * count
        )

    def limited():
        return sum(value for name, value in node.metrics().items() if "rate_limited" in name)

    node.wait("the flood is limited", limited)
    assert [other.use() for _ in range(20)] == [""] * 20
    assert limited() < count / 2 + 1000 * (time.monotonic() - started)  # A slow machine only raises this bound.
