# SPDX-License-Identifier: Apache-2.0
"""Runs requests with an idempotency key, which use HTTP, with the Python and the TypeScript client."""

import functools
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from client_calls import call, closed_port, typescript_driver  # pytest finds the fixtures here.
from programs import bank
from support import serve

ok = 'HTTP/1.0 200 OK\r\n\r\n{"type": "T", "body": "done"}'
disconnect, late_disconnect, hang = "", "<late>", "<hang>"
own, other = "000000000000000a", "000000000000000b"


def error(status, code, executed="no", **details):
    body = json.dumps({"error": {"code": code, "message": "scripted", "executed": executed} | details})
    return f"HTTP/1.0 {status} Error\r\n\r\n{body}"


class Member(ThreadingHTTPServer):
    """A fake cluster member. Sends the scripted responses in order, and then repeats the last one. After a response
    that ends with `hang`, the connection stays open. The member moves to `next_cluster` with its first response."""

    def __init__(self, *script, window_ms=300_000, members=(), next_cluster=None, **description):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.script, self.keys = f"http://127.0.0.1:{self.server_port}", script, []
        self.description = {"idempotency_window_ms": window_ms, "members": members} | description
        self.next_cluster = next_cluster
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """Ignores the connections that a client abandons."""


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        member = self.server
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        cluster = member.description.get("cluster")
        if cluster and self.headers.get("Lockstep-Cluster", cluster) != cluster:
            return self.wfile.write(error(421, "wrong_cluster").encode())
        if self.path == "/v1":
            return self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{json.dumps(member.description)}".encode())
        response = member.script[min(len(member.keys), len(member.script) - 1)]
        member.keys.append(self.headers["Idempotency-Key"])
        if member.next_cluster:
            member.description["cluster"] = member.next_cluster
        if response == late_disconnect:
            return time.sleep(0.3)
        self.wfile.write(response.removesuffix(hang).encode())
        if response.endswith(hang):
            self.rfile.read()

    do_POST = do_GET


@pytest.fixture
def send(call):
    return functools.partial(call, idempotency_key="first")


def test_retries_keep_the_key(send):
    member = Member(
        disconnect,
        ok[:-3],
        error(503, "interrupted", "unknown"),
        error(429, "idempotency_full"),
        "HTTP/1.0 502 Bad Gateway\r\n\r\n<html>",
        hang,
        ok,
    )
    assert send(member.url, silence_timeout=0.3) == ["done"]
    assert set(member.keys) == {"first"}
    assert send(member.url, idempotency_key="second") == ["done"] and set(member.keys) == {"first", "second"}


def test_client_finds_other_members(send):
    leader = Member(ok)
    redirect = error(503, "not_leader", leader=leader.url)
    assert send(Member(redirect, ok, members=[leader.url]).url, discover=False) == ["done"] and not leader.keys
    assert send([closed_port, Member(redirect).url]) == ["done"]
    assert send(Member(disconnect, members=[closed_port, leader.url]).url) == ["done"]


@pytest.mark.parametrize("discover", [True, False])
def test_client_skips_another_cluster(send, discover):
    first, second = Member(disconnect, ok, cluster=own), Member(ok, cluster=other)
    assert send([first.url, second.url], discover=discover) == ["done"]
    assert not second.keys


def test_client_fails_if_only_another_cluster_responds(send):
    def restored(first):
        return Member(first, error(403, "forbidden"), cluster=own, next_cluster=other).url

    assert send([restored(error(503, "unavailable")), Member(ok, cluster=other).url]) == ["wrong_cluster"]
    assert send(restored(disconnect)) == ["OutcomeUnknown"]


def test_client_skips_a_node_that_has_no_cluster_yet(send):
    joining = Member(ok, cluster=None)
    assert send([joining.url, Member(ok, cluster=own).url]) == ["done"]
    assert not joining.keys


def test_client_uses_a_cluster_of_mixed_versions(send):
    assert send([Member(disconnect, cluster=own).url, Member(ok).url]) == ["done"]
    assert send([Member(disconnect).url, Member(ok, cluster=own).url]) == ["done"]


def test_client_forgets_a_member_that_left_the_cluster(send):
    removed = Member(ok)
    first = Member(disconnect, ok, members=[removed.url])
    second = Member(disconnect, members=[first.url], leader=first.url)
    assert send([first.url, second.url]) == ["done"]
    assert not removed.keys


def test_retries_end_within_the_window(send):
    member = Member(late_disconnect, ok, window_ms=400)
    assert send(member.url) == ["OutcomeUnknown"] and len(member.keys) == 1
    assert send(Member(error(503, "unavailable"), ok, window_ms=0).url) == ["done"]


def test_errors_tell_whether_the_request_executed(send):
    assert send(closed_port, timeout=0.05) == ["Unavailable"]
    member = Member(disconnect, error(503, "unavailable"))
    assert send(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.keys
    assert send(Member(disconnect, error(401, "unauthenticated")).url) == ["OutcomeUnknown"]
    assert send(Member(disconnect, error(500, "trapped", trap="exception")).url) == ["trapped"]
    assert send(Member(disconnect, error(410, "reply_lost", "yes")).url) == ["reply_lost"]
    assert send(Member(error(202, "pending", "unknown", trap="exception")).url) == ["OutcomeUnknown"]


def test_replies_and_errors_have_the_sequence_number(send):
    def member(response):
        return Member(response.replace("\r\n", "\r\nLockstep-Seq: 17\r\n", 1)).url

    assert send(member(ok), with_seq=True) == ["done", 17]
    assert send(Member(ok).url, with_seq=True) == ["done", None]
    assert send(member(error(500, "trapped")), with_seq=True) == ["trapped", 17]
    assert send(member(error(202, "pending", "unknown")), with_seq=True) == ["OutcomeUnknown", 17]


def test_a_refusal_belongs_to_its_call(send):
    refused = error(409, "refused", refusal={"type": "T", "body": "no funds"})
    assert send(Member(refused).url) == send(Member(disconnect, refused).url) == ["no funds"]
    assert send(Member(refused).url, name="bank.Withdraw") == ["refused"]


def test_a_limited_request_waits_and_is_never_reported_as_not_run(send):
    limited = error(429, "rate_limited", "unknown", retry_after_ms=20)
    member, unused = Member(limited, limited, ok), Member(ok)
    assert send([member.url, unused.url]) == ["done"] and not unused.keys
    assert send(Member(limited, error(403, "forbidden")).url) == ["OutcomeUnknown"]
    member = Member(limited)
    assert send(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.keys


def test_an_expired_token_is_replaced_if_it_is_a_function(send):
    expired = error(401, "token_expired")
    assert send(Member(expired, ok).url, tokens=["old", "new"]) == ["done"]
    assert send(Member(expired, ok).url, token="old") == ["token_expired"]


def test_a_real_node_runs_a_key_once(work, send):
    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        deposit = {"account": "15", "amount": "5"}
        assert send("http://" + node.addresses["http"], fields=deposit, calls=2) == [deposit, deposit]
