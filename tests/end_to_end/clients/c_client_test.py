# SPDX-License-Identifier: Apache-2.0
"""Tests the installed liblockstep_client.so. client_scenario_test.py runs it through failures."""

import ctypes
import json
import os
import re
import struct
import sys
from ctypes import c_char_p, c_int64, c_uint64, c_void_p
from pathlib import Path

import pytest

from c_binding import HEADER, C, CClient
from node import free_ports, run, timeout_s, wait_until
from programs import bank, matching_engine, root, sdk_prefix
from support import serve, write_certificate
from tokens import Issuer, require_signed_tokens

DEPOSIT = "bank.Branch", 3, "bank.Deposit", b'{"account": 3, "amount": 5}'


def library_path():
    return str(next(sdk_prefix().rglob("liblockstep_client.so.0")))


def connect(node, **options):
    client = CClient(
        library_path(), nodes=node.addresses["listen"], **{"request_timeout_ms": timeout_s * 1000} | options
    )
    client.call("start")
    return client


def body(event):
    return json.loads(event.payload)["body"]


def test_the_library_exports_only_its_header_and_needs_few_libraries():
    symbols = [line.split() for line in run("nm", "--dynamic", "--defined-only", library_path()).splitlines()]
    exported = {name.split("@")[0] for _, _, name in symbols} - {"LOCKSTEP_CLIENT_0"}
    assert exported == set(re.findall(r"(?m)^\w.* (lockstep_\w+)\(", HEADER))
    dynamic = run("readelf", "--dynamic", library_path())
    assert "[liblockstep_client.so.0]" in dynamic
    needed = set(re.findall(r"NEEDED.*\[(?:lib)?(.+?)\.so", dynamic))
    assert (
        {"ssl"}
        <= needed
        <= {"ssl", "crypto", "fmt", "stdc++", "gcc_s", "m", "c", "ld-linux-x86-64", "ld-linux-aarch64"}
    )
    assert not re.search(r" (exit|__assert_fail|malloc|raft_\w+)\n", run("nm", "--defined-only", library_path()))


def test_the_example_of_the_guide():
    code = re.search(r"(?s)```c\n(.*?)```", (root / "docs/guides/clients.md").read_text())[1]
    libraries = Path(library_path()).parent
    os.environ.update(PKG_CONFIG_PATH=f"{libraries}/pkgconfig", LD_LIBRARY_PATH=str(libraries))
    with serve(bank, "data") as node:
        Path("deposit.c").write_text(code.replace("127.0.0.1:7070", node.addresses["listen"]))
        flags = run("pkg-config", "--cflags", "--libs", "lockstep-client").split()
        run("gcc", "-std=c99", "-pedantic", "-Wall", "-Wextra", "-Werror", "deposit.c", *flags, "-o", "deposit")
        assert json.loads(run("./deposit")) == {"type": "bank.Balance", "body": {"account": "3", "amount": "50"}}


def test_each_outcome_says_whether_the_request_executed():
    with serve(bank, "data") as node:
        client = connect(node, seq="true", session_timeout_ms=60_000)
        reply = client.ask(*DEPOSIT)
        assert (reply.kind, reply.executed, body(reply)["amount"]) == (C.REPLY, C.EXECUTED_YES, "5")
        assert client.call("session") != 0 and 0 < client.call("session_confirmed_ms") <= 60_000
        refusal = client.ask("bank.Branch", 3, "bank.Withdraw", b'{"account": 3, "amount": 6}')
        assert (refusal.kind, refusal.executed, body(refusal)["reason"]) == (
            C.REFUSAL,
            C.EXECUTED_NO,
            "InsufficientFunds",
        )
        assert refusal.seq > reply.seq > 0
        invalid = client.ask(*DEPOSIT[:3], b'{"amuont": 1}')
        assert (invalid.kind, invalid.executed) == (C.FAILED, C.EXECUTED_NO)
        assert b"amuont" in invalid.error and b'"status"' not in invalid.error
        for how in C.QUERY, C.STALE_QUERY:
            assert body(client.ask("bank.Branch", 3, "bank.GetTotal", how=how))["amount"] == "5"
        client.destroy()


def test_subscriptions_and_watches():
    with serve(bank, "data") as node:
        writer, reader = connect(node), connect(node)
        writer.ask(*DEPOSIT)
        postings = reader.call("subscribe", "bank.Branch", c_uint64(3), None, "postings", "oldest")
        assert reader.next().kind == C.STARTED
        first = reader.next()
        reader.call("unsubscribe", c_int64(postings))
        total = reader.call("watch", "bank.Branch", c_uint64(3), None, "bank.GetTotal", None, 0)
        assert reader.next().kind == C.STARTED
        assert body(reader.next())["amount"] == "5"
        writer.ask(*DEPOSIT)
        result = reader.next()
        assert (result.kind, result.id, body(result)["amount"]) == (C.ITEM, total, "10")
        reader.call("subscribe", "bank.Branch", c_uint64(3), None, "postings", first.position)
        assert reader.next().kind == C.STARTED
        assert body(reader.next())["balance"] == "10"
        reader.call("subscribe", "bank.Branch", c_uint64(3), None, "news", "end")
        assert reader.next().kind == C.ENDED


def test_flatbuffers():
    with serve(bank, "data") as node:
        client = connect(node, payloads="flatbuffers")
        deposit = struct.pack("<I4HiQq", 12, 8, 20, 4, 12, 8, 3, 50)  # Balance has the same fields.
        reply = client.ask("bank.Branch", 3, "bank.Deposit", deposit)
        assert (reply.message_type, reply.payload) == (client.library.lockstep_name_id(b"bank.Balance"), deposit)


def test_string_keys_name_the_same_actor_with_both_kinds_of_payload():
    with serve(matching_engine, "data") as node:
        client, key = connect(node), "A/é %41"
        order = client.ask(
            "matching.OrderBook", key, "matching.NewOrder", b'{"account": 1, "order": 1, "price": "1", "quantity": 1}'
        )
        assert order.kind == C.REPLY, order
        empty_table = struct.pack("<I2Hi", 8, 4, 4, 4)
        depth = connect(node, payloads="flatbuffers").ask(
            "matching.OrderBook", key, "matching.GetDepth", empty_table, how=C.QUERY
        )
        assert depth.kind == C.REPLY, depth


def test_a_limited_request_has_the_time_to_wait():
    with serve(bank, "data", "--rate-limit", "1") as node:
        client = connect(node)
        event = wait_until("a request is limited", lambda: (each := client.ask(*DEPOSIT)).kind == C.FAILED and each)
        assert (event.executed, event.error_code) == (C.EXECUTED_NO, 27) and event.retry_after_ms > 0


def test_a_request_waits_for_a_new_token():
    require_signed_tokens(bank)
    issuer = Issuer("issuer")
    with serve(bank, "data", *issuer.flags) as node:
        client = connect(node, token=issuer.token("ann", expires_in=-3600))
        assert client.send(*DEPOSIT) == 1
        assert client.next().kind == C.TOKEN_EXPIRED
        assert client.call("process", 250) == 0
        for invalid in "", "\n", "x" * 16384:
            with pytest.raises(RuntimeError, match="a token must have from 1 to"):
                client.call("set_option", "token", invalid)
        client.call("set_option", "token", issuer.token("ann", expires_in=-3600))
        assert client.next().kind == C.TOKEN_EXPIRED
        client.call("set_option", "token", issuer.token("ann") + "\n")
        assert client.next().kind == C.REPLY


def test_misuse_is_an_error():
    client = CClient(library_path(), request_timeout_ms=1)

    def fails(text, *call):
        with pytest.raises(RuntimeError, match=text):
            client.call(*call)

    fails("unknown option 'host'", "set_option", "host", "a")
    fails("true or false", "set_option", "tls", "1")
    fails("up to 65535", "set_option", "min_release", "65536")
    fails("HOST:PORT", "set_option", "nodes", "a:1,")
    fails("NULL", "set_option", "token", None)
    fails("set the option nodes", "start")
    fails("has not started", "process", 0)
    client.call("set_option", "nodes", f"127.0.0.1:{free_ports(1)[0]}")
    client.call("set_option", "authority", "missing.pem")
    fails("missing.pem", "start")
    client.call("set_option", "authority", "")
    client.call("start")
    fails("before lockstep_start", "set_option", "tls", "true")
    fails("`how` must be", "send", 0, "a", c_uint64(0), None, "b", None, 0)
    fails("string key", "send", C.REQUEST, "a", c_uint64(0), "k" * 65, "b", None, 0)
    for actor, message, payload_bytes in (None, "b", 0), ("a", None, 0), ("a", "b", 1):
        fails("must not be NULL", "send", C.REQUEST, actor, c_uint64(0), None, message, None, payload_bytes)
    assert client.library.lockstep_start(None) == -1
    fails("invalid start", "subscribe", "a", c_uint64(0), None, "b", "7")
    unsent = client.ask(*DEPOSIT)
    assert (unsent.kind, unsent.executed) == (C.FAILED, C.EXECUTED_NO)
    client.destroy()


def test_a_node_with_an_earlier_release_than_min_release_gets_no_request():
    with serve(bank, "data") as node:
        newer = connect(node, min_release=65535)
        failure = newer.ask(*DEPOSIT)
        assert (failure.kind, failure.executed) == (C.FAILED, C.EXECUTED_NO) and b"needs release 65535" in failure.error
        assert body(connect(node, min_release=1).ask(*DEPOSIT))["amount"] == "5"


def test_unusable_credentials_prevent_the_start():
    for name in "ann", "bob":
        write_certificate(name, "test")
    for text, options in [
        ("the token is longer than", {"token": "x" * 16384}),
        ("ann.key was given without a client certificate", {"key": "ann.key"}),
        ("cannot load the client certificate missing.pem", {"certificate": "missing.pem"}),
        ("private key from ann.pem", {"certificate": "ann.pem"}),
        ("private key from bob.key", {"certificate": "ann.pem", "key": "bob.key"}),
    ]:
        with pytest.raises(RuntimeError, match=text):
            CClient(library_path(), nodes="127.0.0.1:1", **options).call("start")
    CClient(library_path(), nodes="127.0.0.1:1", certificate="ann.pem", key="ann.key").call("start")


def test_a_client_has_at_most_4096_subscriptions():
    client = CClient(library_path(), nodes="127.0.0.1:1")
    client.call("start")
    subscribe = "subscribe", "a", c_uint64(0), None, "b", "end"
    subscriptions = [client.call(*subscribe) for _ in range(4096)]
    with pytest.raises(RuntimeError, match="has 4,096 subscriptions"):
        client.call(*subscribe)
    client.call("unsubscribe", c_int64(subscriptions[0]))
    assert client.call(*subscribe) not in subscriptions
    client.destroy()


def test_an_exception_does_not_leave_the_library():
    script = f"""
import ctypes, resource
library = ctypes.CDLL("{library_path()}")
library.lockstep_create.restype = ctypes.c_void_p
library.lockstep_last_error.restype = ctypes.c_char_p
client = ctypes.c_void_p(library.lockstep_create())
large = b"a" * (64 << 20)
resource.setrlimit(resource.RLIMIT_AS, (0, 0))
assert library.lockstep_set_option(client, b"token", large) == -1
assert library.lockstep_set_option(client, b"tls", b"true") == -1
assert b"bad_alloc" in library.lockstep_last_error(client)
library.lockstep_destroy(client)
"""
    run(sys.executable, "-c", script)
