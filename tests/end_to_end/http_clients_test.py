# SPDX-License-Identifier: Apache-2.0
"""Runs the same cases with the Python and the TypeScript client, against scripted members and a real node."""

import json
import multiprocessing
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from client_packages import TypeScriptPackage, lockstep
from node import free_ports, run
from programs import bank
from support import serve

ok = 'HTTP/1.0 200 OK\r\n\r\n{"type": "T", "body": "done"}'
disconnect, late_disconnect, hang = "", "<late>", "<hang>"
stream = "HTTP/1.0 200 OK\r\n\r\n"
closed_port = f"http://127.0.0.1:{free_ports(1)[0]}"


def error(status, code, executed="no", **details):
    body = json.dumps({"error": {"code": code, "message": "scripted", "executed": executed} | details})
    return f"HTTP/1.0 {status} Error\r\n\r\n{body}" if status else f"event: error\ndata: {body}\n\n"


def event(position):
    return f'id: {position}\ndata: {{"type": "T", "body": "{position}"}}\n\n'


def notice(kind, position):
    return f'event: {kind}\nid: {position}\ndata: {{"position": "{position}"}}\n\n'


class Member(ThreadingHTTPServer):
    """A fake cluster member. Sends the scripted responses in order, and then repeats the last one. After a response
    that ends with `hang`, the connection stays open. The member moves to `next_cluster` with its first response."""

    def __init__(self, *script, window_ms=300_000, members=(), next_cluster=None, **description):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.script, self.keys, self.starts = f"http://127.0.0.1:{self.server_port}", script, [], []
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
            return self.wfile.write((stream + json.dumps(member.description)).encode())
        response = member.script[min(len(member.keys), len(member.script) - 1)]
        member.keys.append(self.headers["Idempotency-Key"])
        member.starts.append(self.path.partition("?from=")[2])
        if member.next_cluster:
            member.description["cluster"] = member.next_cluster
        if response == late_disconnect:
            return time.sleep(0.3)
        self.wfile.write(response.removesuffix(hang).encode())
        if response.endswith(hang):
            self.rfile.read()

    do_POST = do_GET


def python_driver(urls, method, name, fields, start, count, with_seq, **options):
    outcome = []
    try:
        with lockstep.Client(urls, **options) as client:
            if method != "subscribe":
                reply = getattr(client, method)("bank.Branch", 15, name, fields)
                return [reply.body, reply.seq] if with_seq else [reply.body]
            for item in (items := client.subscribe("bank.Branch", 15, name, start=start)):
                outcome.append(item.body or item.kind)
                if len(outcome) == count:
                    threading.Timer(0.01, items.close).start()
    except lockstep.Error as failure:
        refusal = getattr(failure, "refusal", None) if name == "bank.Deposit" else None
        outcome.append(refusal["body"] if refusal else getattr(failure, "code", type(failure).__name__))
        if with_seq:
            outcome.append(failure.seq if str(failure).endswith(f"(seq {failure.seq})") else None)
    return outcome


@pytest.fixture(scope="module")
def script(module_work):
    return TypeScriptPackage(module_work).compile("driver")


@pytest.fixture(params=["python", "typescript"])
def call(request, script):
    """A function that returns a list of the reply's body or the received items, followed by the error if there is one."""

    def make_call(urls, method="request", name="bank.Deposit", **options):
        arguments = {
            "urls": urls,
            "method": method,
            "name": name,
            "fields": {},
            "start": "end",
            "count": 0,
            "timeout": 100,
            "silence_timeout": 1000,
            "with_seq": False,
        } | options
        return (
            python_driver(**arguments)
            if request.param == "python"
            else json.loads(run("node", script, json.dumps(arguments)))
        )

    return make_call


def test_retries_keep_the_key(call):
    member = Member(
        disconnect,
        ok[:-3],
        error(503, "interrupted", "unknown"),
        error(429, "idempotency_full"),
        "HTTP/1.0 502 Bad Gateway\r\n\r\n<html>",
        hang,
        ok,
    )
    assert call(member.url, silence_timeout=0.3) == ["done"]
    assert len(set(member.keys)) == 1
    assert call(member.url) == ["done"] and len(set(member.keys)) == 2


def test_client_finds_other_members(call):
    leader = Member(ok)
    redirect = error(503, "not_leader", leader=leader.url)
    assert call(Member(redirect, ok, members=[leader.url]).url, discover=False) == ["done"] and not leader.keys
    assert call([closed_port, Member(redirect).url]) == ["done"]
    assert call(Member(disconnect, members=[closed_port, leader.url]).url) == ["done"]


@pytest.mark.parametrize("discover", [True, False])
def test_client_skips_another_cluster(call, discover):
    for method, response in ("request", ok), ("query", ok), ("subscribe", stream + event("done") + hang):
        own, other = Member(disconnect, response, cluster="a"), Member(response, cluster="b")
        assert call([own.url, other.url], method, count=1, discover=discover) == ["done"]
        assert not other.keys


def test_client_fails_if_only_another_cluster_responds(call):
    def restored(first):
        return Member(first, error(403, "forbidden"), cluster="a", next_cluster="b").url

    assert call([restored(error(503, "unavailable")), Member(ok, cluster="b").url]) == ["wrong_cluster"]
    assert call(restored(disconnect)) == ["OutcomeUnknown"]
    assert call(restored(stream + event("a")), "subscribe") == ["a", "wrong_cluster"]
    assert call([restored(stream + event("a")), closed_port], "subscribe", timeout=0.05) == ["a", "wrong_cluster"]


def test_client_skips_a_node_that_has_no_cluster_yet(call):
    joining = Member(ok, cluster=None)
    assert call([joining.url, Member(ok, cluster="a").url]) == ["done"]
    assert not joining.keys


def test_client_uses_a_cluster_of_mixed_versions(call):
    assert call([Member(disconnect, cluster="a").url, Member(ok).url]) == ["done"]
    assert call([Member(disconnect).url, Member(ok, cluster="a").url]) == ["done"]


def test_client_forgets_a_member_that_left_the_cluster(call):
    removed = Member(ok)
    first = Member(disconnect, ok, members=[removed.url])
    second = Member(disconnect, members=[first.url], leader=first.url)
    assert call([first.url, second.url]) == ["done"]
    assert not removed.keys


def test_retries_end_within_the_window(call):
    member = Member(late_disconnect, ok, window_ms=400)
    assert call(member.url) == ["OutcomeUnknown"] and len(member.keys) == 1
    assert call(Member(error(503, "unavailable"), ok, window_ms=0).url) == ["done"]
    assert call(Member(disconnect, ok, window_ms=0).url, "query") == ["done"]


def test_errors_tell_whether_the_request_executed(call):
    assert call(closed_port, timeout=0.05) == call(closed_port, "subscribe", timeout=0.05) == ["Unavailable"]
    member = Member(disconnect, error(503, "unavailable"))
    assert call(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.keys
    assert call(Member(disconnect, error(401, "unauthenticated")).url) == ["OutcomeUnknown"]
    assert call(Member(disconnect, error(500, "trapped", trap="exception")).url) == ["trapped"]
    assert call(Member(disconnect, error(410, "reply_lost", "yes")).url) == ["reply_lost"]
    assert call(Member(error(202, "pending", "unknown", trap="exception")).url) == ["OutcomeUnknown"]


def test_replies_and_errors_have_the_sequence_number(call):
    def member(response):
        return Member(response.replace("\r\n", "\r\nLockstep-Seq: 17\r\n", 1)).url

    assert call(member(ok), with_seq=True) == ["done", 17]
    assert call(Member(ok).url, with_seq=True) == ["done", None]
    assert call(member(error(500, "trapped")), with_seq=True) == ["trapped", 17]
    assert call(member(error(202, "pending", "unknown")), with_seq=True) == ["OutcomeUnknown", 17]


def test_a_refusal_belongs_to_its_call(call):
    refused = error(409, "refused", refusal={"type": "T", "body": "no funds"})
    assert call(Member(refused).url) == call(Member(disconnect, refused).url) == ["no funds"]
    assert call(Member(refused).url, name="bank.Withdraw") == ["refused"]


def test_subscription_resumes_after_the_last_complete_item(call):
    member = Member(
        stream + notice("start", "a"),
        stream + event("b") + event("c")[:-1],
        stream + notice("gap", "d") + ":\nid: e\n\n" + error(None, "not_leader"),
        stream + notice("reset", "f") + event("g") + error(None, "forbidden"),
    )
    assert call(member.url, "subscribe") == ["b", "gap", "reset", "g", "forbidden"]
    assert member.starts == ["", "a", "b", "e"]


def test_subscription_passes_an_event_that_is_too_large(call):
    member = Member(
        stream + notice("start", "a") + "id: b\n" + error(None, "too_large") + event("c") + error(None, "forbidden")
    )
    assert call(member.url, "subscribe") == ["gap", "c", "forbidden"]


def test_subscription_leaves_a_silent_member(call):
    silent, other = Member(stream + notice("start", "a") + hang), Member(error(403, "forbidden"))
    assert call([silent.url, other.url], "subscribe", silence_timeout=0.3) == ["forbidden"]


def test_real_node(work, call):
    token = run(bank, "credentials", "add", f"{work}/tokens", "--principal", "7")
    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0", "--credentials", f"{work}/tokens") as node:
        url, account = f"http://127.0.0.1:{node.port('http')}", {"account": str(2**64 - 1)}
        deposit = account | {"amount": "5"}
        assert call(url) == call(url, "subscribe", "postings", token="wrong") == ["unauthenticated"]
        assert call(url, token=token, fields={"amuont": 1}) == ["invalid_field"]
        assert call(url, token=token, fields=deposit) == [deposit]
        assert call(url, "query", token=token, fields=deposit) == ["invalid_header"]
        assert call(url, "query", "bank.GetBalance", token=token, fields=account) == [deposit]
        items = call(url, "subscribe", "postings", token=token, start="1-1-1", count=2)
        assert items == ["reset", deposit | {"balance": "5"}], items


def test_python_client_survives_a_restart_but_not_a_restore(work):
    def deposit(client):
        return client.request("Branch", 1, "Deposit", {"account": 1, "amount": 1}).body["amount"]

    address = f"127.0.0.1:{free_ports(1)[0]}"
    client = lockstep.Client(f"http://{address}")
    for balance in "12":
        node = serve(bank, f"{work}/data", "--http", address)
        assert deposit(client) == balance
        node.stop()
    run(bank, "restore", f"{work}/data", "--data", f"{work}/restored")
    with serve(bank, f"{work}/restored", "--http", address):
        with pytest.raises(lockstep.RequestFailed, match="wrong_cluster.*create a new client"):
            deposit(client)
        assert deposit(lockstep.Client(f"http://{address}")) == "3"


def test_python_client_across_fork(work):
    def deposit(account):
        for balance in range(1, 51):
            reply = client.request("Branch", 1, "Deposit", {"account": account, "amount": 1})
            assert reply.body == {"account": str(account), "amount": str(balance)}
        assert next(postings).body["account"] == "1"

    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        client = lockstep.Client("http://" + node.addresses["http"], silence_timeout=100)
        postings = client.subscribe("Branch", 1, "postings")
        client.request("Branch", 1, "Deposit", {"account": 1, "amount": 1})
        children = [
            multiprocessing.get_context("fork").Process(target=deposit, args=(16 * i + 1,), daemon=True)
            for i in (1, 2, 3)
        ]
        for child in children:
            child.start()
        deposit(65)
        node.wait("the children exit", lambda: not any(child.is_alive() for child in children))
        assert [child.exitcode for child in children] == [0] * 3
