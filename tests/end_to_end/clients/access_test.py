# SPDX-License-Identifier: Apache-2.0
"""Tries each kind of access with each kind of caller on each protocol."""

import http.client
import itertools
import json
import socket
import struct

import pytest

import raw_session as raw
from hostile import hello, name_id
from node import Redis, run, timeout_s
from programs import vault
from support import journal_records, serve, with_resp
from tokens import Issuer, first_user, require_signed_tokens

admitted_callers = {"Services": ["service"], "Owner": ["service", "owner"], "Users": ["service", "owner", "other user"]}
callers = admitted_callers["Users"]
forbidden = 21


class Port:
    """Sends one message on a new connection. Each method returns true if it was admitted, and false if forbidden."""

    def __init__(self, node, token, key):
        self.node, self.token, self.key = node, token, key

    def dial(self, name):
        return socket.create_connection(("127.0.0.1", self.node.port(name)), timeout_s)

    def http(self, kind, name):
        connection = http.client.HTTPConnection(self.node.addresses["http"], timeout=timeout_s)
        headers = {"Authorization": "Bearer " + self.token} | ({"Idempotency-Key": name} if kind == "keyed" else {})
        method, body = ("GET", None) if kind in ("query", "stream") else ("POST", "{}")
        connection.request(method, self.path(kind, name), body, headers)
        response = connection.getresponse()
        if response.status != 200:
            error = json.load(response)["error"]
            assert (response.status, error["code"], error["executed"]) == (403, "forbidden", "no"), error
        connection.close()
        return response.status == 200

    def redis(self, _kind, name):
        client = Redis(self.node.port("resp"))
        assert client.ask("AUTH", self.token) == "OK"
        reply = client.ask(name, self.key)
        assert reply == b"done" or str(reply).startswith("NOPERM"), reply
        return reply == b"done"

    def json_session(self, upgrade, kind, name):
        session = raw.RawSession(self.dial("http" if upgrade else "listen"), upgrade)
        assert session.sign_in(self.token, (0, 0) if kind == "request" else None) is None
        path = self.path(kind, name)
        message = path.encode() + b"\n{}"
        frames = {
            "request": raw.frame(raw.request, message, 1),
            "keyed": raw.frame(raw.request, bytes([len(name)]) + name.encode() + message, 1, flags=4),
            "query": raw.frame(raw.query, message, 1),
            "live query": raw.watch_frame(path + "\n{}", 1),
            "stream": raw.subscribe_frame(path, 1),
        }
        session.send(frames[kind])
        return self.is_admitted(session)

    def native(self, kind, name):
        return self.json_session(None, kind, name)

    def upgraded(self, kind, name):
        return self.json_session("lockstep", kind, name)

    def websocket(self, kind, name):
        return self.json_session("websocket", kind, name)

    def binary(self, kind, name):
        session = raw.RawSession(self.dial("listen"))
        session.send(hello(0, 0, self.token.encode()))
        assert session.receive()[0] == raw.hello_ok
        empty_table = struct.pack("<I2Hi", 8, 4, 4, 4)
        address = name_id("vault." + name), name_id("vault.Vault"), self.key
        frame_kind = raw.request if kind == "request" else raw.query
        session.send(struct.pack("<IB3xQIIQ", len(empty_table), frame_kind, 1, *address) + empty_table)
        return self.is_admitted(session)

    def path(self, kind, name):
        return f"/v1/Vault/{self.key}/{'streams/' if kind == 'stream' else ''}{name}"

    @staticmethod
    def is_admitted(session):
        kind, payload = session.receive()
        assert kind != raw.error or struct.unpack_from("<I", payload)[0] == forbidden, payload
        session.connection.close()
        return kind != raw.error


every_kind = ["request", "keyed", "query", "live query", "stream"]
protocols = {
    "http": ["request", "keyed", "query", "stream"],
    "redis": ["request", "query"],
    "binary": ["request", "query"],
    "native": every_kind,
    "upgraded": every_kind,
    "websocket": every_kind,
}


def name_of(access, kind):
    return access.lower() if kind == "stream" else access + ("Get" if "query" in kind else "Put")


def records_with_an_actor():
    return [record for record in journal_records(vault, "data") if record["actor_type"] or record["type"] == "lookup"]


@pytest.mark.parametrize("protocol", protocols)
def test_only_the_declared_callers_are_admitted_and_the_others_leave_no_trace(protocol):
    require_signed_tokens(vault)
    issuer, key = Issuer("issuer"), first_user + 100
    tokens = {
        "service": run(vault, "credentials", "add", "credentials", "--principal", "1").strip(),
        "owner": issuer.token(key - first_user),
        "other user": issuer.token(1),
    }
    flags = "--credentials", "credentials", "--token-principal-claim", "sub", "--http", "127.0.0.1:0"
    cases = list(itertools.product(protocols[protocol], admitted_callers, callers))
    allowed = [(kind, access, caller) for kind, access, caller in cases if caller in admitted_callers[access]]

    with serve(vault, "data", *issuer.flags, *flags, *with_resp) as node:

        def attempt(kind, access, caller):
            return getattr(Port(node, tokens[caller], key), protocol)(kind, name_of(access, kind))

        assert [case for case in cases if case not in allowed and attempt(*case)] == []
        assert node.metrics()['lockstep_actors{type="vault.Vault"}'] == 0
        assert records_with_an_actor() == []

        assert [case for case in allowed if not attempt(*case)] == []
        assert records_with_an_actor() != []


def test_a_redis_transaction_does_not_open_its_commands_to_users():
    require_signed_tokens(vault)
    issuer = Issuer("issuer")
    with serve(vault, "data", *issuer.flags, *with_resp) as node:
        client = Redis(node.port("resp"))
        commands = ["AUTH", issuer.token("alice")], ["MULTI"], ["USERSPUT", 1], ["SERVICESPUT", 1], ["EXEC"]
        replies = [str(client.ask(*words)).split()[0] for words in commands]
        assert replies == ["OK", "OK", "QUEUED", "NOPERM", "EXECABORT"]
        assert records_with_an_actor() == []


def test_openapi_has_the_access_of_each_operation():
    paths = json.loads(run(vault, "manifest", "--openapi"))["paths"]
    for access, kind in itertools.product(admitted_callers, ["request", "query", "stream"]):
        name = ("streams/" if kind == "stream" else "vault.") + name_of(access, kind)
        operations = paths["/v1/vault.Vault/{key}/" + name].values()
        assert {operation["x-lockstep-access"] for operation in operations} == {access.lower()}
