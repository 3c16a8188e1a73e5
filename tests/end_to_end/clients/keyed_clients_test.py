# SPDX-License-Identifier: Apache-2.0
"""Runs requests with an idempotency key with the Python and the TypeScript client."""

import functools
import json
import os
import time

import lockstep
import pytest

from client_calls import call, closed_port, typescript_driver  # pytest finds the fixtures here.
from node import Node, run
from programs import bank, ledgers
from scripted_member import (
    Member,
    change,
    disconnect,
    error,
    fatal,
    goodbye,
    half_a_reply,
    hang,
    list_members,
    ok,
    reply,
)
from support import serve


@pytest.fixture
def send(call):
    return functools.partial(call, idempotency_key="first")


def test_retries_keep_the_key_and_need_no_session(send):
    failures = disconnect, [half_a_reply, disconnect], fatal("overload"), error("idempotency_full"), fatal("no_session")
    member = Member(*failures, hang, ok)
    assert send([Member(refusal=(502, "proxy")).url, member.url], silence_timeout=0.3) == ["done"]
    assert set(member.keys()) == {"first"} and member.last_session == 0
    assert send(member.url, idempotency_key="second") == ["done"] and set(member.keys()) == {"first", "second"}


def test_client_finds_other_members(send):
    leader = Member(ok)
    redirect = error("not_leader", leader=leader.url)
    assert send(Member(redirect, ok, members=[leader.url]).url, discover=False) == ["done"] and not leader.frames
    assert send([closed_port, Member(redirect).url]) == ["done"]
    assert send(Member(disconnect, members=[closed_port, leader.url]).url) == ["done"]


@pytest.mark.parametrize("discover", [True, False])
def test_client_skips_another_cluster(send, discover):
    first, second = Member(goodbye, ok), Member(ok, cluster=0xB)
    assert send([first.url, second.url], discover=discover) == ["done"]
    assert not second.keys()


def test_client_fails_if_only_another_cluster_responds(send):
    def restored(first):
        return Member([change(cluster=0xB), first]).url

    assert send([restored(error("not_leader")), Member(ok, cluster=0xB).url]) == ["wrong_cluster"]
    assert send(restored(disconnect)) == ["OutcomeUnknown"]


def test_client_skips_a_node_that_has_no_cluster_yet(send):
    joining = Member(ok, cluster=0)
    assert send([joining.url, Member(ok).url]) == ["done"]
    assert not joining.keys()


def test_a_node_without_keys_is_reported_at_once(send, call):
    old = Member(ok, key_window_ms=None)
    assert send(old.url) == ["unsupported"] and not old.calls()
    assert send([Member(goodbye).url, old.url]) == ["OutcomeUnknown"]
    assert call(old.url) == ["done"]


def test_client_forgets_a_member_that_left_the_cluster(send):
    removed = Member(ok)
    first = Member(goodbye, goodbye, ok, members=[removed.url])
    second = Member(members=[first.url])
    second.script = [[lambda *_: first.members.clear(), list_members, error("not_leader", leader=first.url)]]
    assert send([first.url, second.url]) == ["done"]
    assert not removed.frames


def test_retries_end_within_the_window(send):
    member = Member([lambda *_: time.sleep(0.3), disconnect], ok, key_window_ms=400)
    assert send(member.url) == ["OutcomeUnknown"] and len(member.keys()) == 1
    rejections = map(error, ["overload", "idempotency_full", "not_leader", "halted"])
    assert send(Member(*rejections, ok, key_window_ms=0).url) == ["done"]


def test_errors_tell_whether_the_request_executed(send):
    assert send(closed_port, timeout=0.05) == ["Unavailable"]
    member = Member(disconnect, error("overload"))
    assert send(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.keys()
    assert send(Member(disconnect, fatal("unauthenticated")).url) == ["OutcomeUnknown"]
    assert send(Member(disconnect, error("trapped", trap="exception")).url) == ["trapped"]
    assert send(Member(disconnect, error("reply_lost")).url) == ["reply_lost"]
    assert send(Member(error("pending", trap="exception")).url) == ["OutcomeUnknown"]


def test_replies_and_errors_have_the_sequence_number(send):
    member = Member(reply(seq=17), ok, error("trapped", seq=18), error("pending", seq=19))
    assert send(member.url, with_seq=True, calls=4) == ["done", 17, "done", None, "trapped", 18, "OutcomeUnknown", 19]


def test_a_refusal_belongs_to_its_call(send):
    refused = reply("no funds", is_refusal=True)
    assert send(Member(refused).url) == send(Member(disconnect, refused).url) == ["no funds"]
    assert send(Member(refused).url, name="bank.Withdraw") == ["refused"]


def test_a_limited_request_waits_and_is_never_reported_as_not_run(send):
    limited = error("rate_limited", retry_after_ms=20)
    member, unused = Member(limited, limited, ok), Member(ok)
    assert send([member.url, unused.url]) == ["done"] and not unused.keys()
    assert send(Member(limited, error("forbidden")).url) == ["OutcomeUnknown"]
    member = Member(limited)
    assert send(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.keys()


def test_an_expired_token_is_replaced_if_it_is_a_function(send):
    member = Member(ok, expired_tokens=["old"])
    assert send(member.url, tokens=["old", "new"]) == ["done"]
    assert send(member.url, token="old") == ["token_expired"]


def test_a_real_node_runs_a_key_once_over_both_protocols(work, send):
    def post(key):
        arguments = f"{url}/v1/Branch/15/Deposit", "-H", f"Idempotency-Key: {key}", "-d", json.dumps(deposit)
        return json.loads(run("curl", "-f", *arguments))["body"]

    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        url, deposit = "http://" + node.addresses["http"], {"account": "15", "amount": "5"}
        first, seq, *retry = send(url, fields=deposit, calls=2, with_seq=True)
        assert first == deposit == post("first") and retry == [first, seq] and seq
        longest = "k" * 255
        assert [post(longest)] == send(url, fields=deposit, idempotency_key=longest) == [deposit | {"amount": "10"}]
        assert send(url, fields=deposit | {"amount": "6"}) == ["idempotency_mismatch"]
        assert send(url, fields={"amuont": 1}) == ["invalid_field"]
        assert send(url, name="bank.GetBalance", fields={"account": 15}) == [deposit | {"amount": "10"}]


def test_a_retry_gets_its_reply_from_a_release_that_would_reject_it():
    flags = "--http", "127.0.0.1:0", "--releases", os.path.dirname(ledgers[0])
    with (
        Node(ledgers[0], "data", *flags, env={"LEDGER_PATIENT": "1"}) as node,
        lockstep.Client("http://" + node.addresses["http"]) as client,
    ):
        deposit = functools.partial(client.request, "Branch", 3, "Deposit")
        first = deposit({"account": 3, "amount": 1}, idempotency_key="key")
        run(ledgers[0], "upgrade", "2", "--max-pause", "100", "--admin", node.addresses["admin"])
        assert deposit({"old_name": 1}, idempotency_key="key") == first
        with pytest.raises(lockstep.RequestFailed, match="invalid_field.*old_name"):
            deposit({"old_name": 1}, idempotency_key="another")
