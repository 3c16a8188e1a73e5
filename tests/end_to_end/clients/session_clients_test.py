# SPDX-License-Identifier: Apache-2.0
"""Runs the same cases with the sessions of the Python and the TypeScript client, against scripted members and a node."""

import base64
import json
import threading
import time

import lockstep
import pytest

from client_calls import call, closed_port, typescript_driver  # pytest finds the fixtures here.
from node import run
from programs import bank
from scripted_member import (
    Member,
    change,
    disconnect,
    error,
    event,
    fatal,
    goodbye,
    half_a_reply,
    hang,
    hello_of,
    item,
    ok,
    reply,
    welcome,
)
from support import serve

started = item("heartbeat", 0)


def attempts(member):
    return [(frame.session, frame.number) for frame in member.received("request")]


def test_retries_keep_the_session_and_the_number(call):
    member = Member(disconnect, [half_a_reply, disconnect], fatal("overload"), goodbye, hang, ok)
    assert call(member.url, silence_timeout=0.5, calls=2) == ["done", "done"]
    session = attempts(member)[0][0]
    assert attempts(member)[:6] == [(session, 1)] * 6 and set(attempts(member)) == {(session, 1), (session, 2)}
    assert member.frames[-1].kind == "goodbye"


def test_queries_need_no_session(call):
    member = Member(disconnect, ok)
    assert call(member.url, "query") == ["done"] and member.last_session == 0


def test_a_request_is_never_resent_in_another_session(call):
    for member in (
        Member(disconnect, ok, hellos=[welcome, error("no_session"), welcome]),
        Member(error("no_session"), ok),
    ):
        assert call(member.url, calls=2) == ["OutcomeUnknown", "done"]
        assert attempts(member) == [(1, 1), (2, 2)]


def test_a_rejection_after_an_upgrade_says_nothing_about_the_first_attempt(call):
    upgrade = [change(schema=2), disconnect]
    assert call(Member(disconnect, error("invalid_field")).url) == ["invalid_field"]
    assert call(Member(upgrade, error("invalid_field")).url, calls=2) == ["OutcomeUnknown", "invalid_field"]
    assert call(Member(upgrade, error("trapped", trap="exception")).url) == ["trapped"]
    assert call(Member(upgrade, error("invalid_field")).url, "query") == ["invalid_field"]


def test_client_finds_other_members(call):
    leader = Member(ok)
    redirect = error("not_leader", leader=leader.url)
    follower = Member(ok, hellos=[redirect, welcome], members=[leader.url])
    assert call(follower.url, discover=False) == ["done"] and not leader.frames
    assert call([closed_port, Member(hellos=[redirect]).url]) == ["done"]
    assert call(Member(hellos=[disconnect], members=[closed_port, leader.url]).url) == ["done"]
    assert call([Member(refusal=(502, "proxy")).url, leader.url]) == ["done"]


def test_client_leaves_a_frozen_member(call):
    for frozen in Member(hang), Member(hellos=[hang]):
        assert call([frozen.url, Member(ok).url], silence_timeout=0.3) == ["done"]


def test_client_leaves_a_halted_member(call):
    for method in "request", "query":
        halted = Member(error("halted"), is_halted=True)
        assert call([halted.url, Member(ok).url], method) == ["done"]
        assert not any(session for session, _ in attempts(halted)), "a request without a session cannot execute"
    halting, healthy = Member(error("halted")), Member(ok)
    assert call([halting.url, healthy.url]) == ["done"]
    assert attempts(halting) == attempts(healthy) == [(1, 1)]


def test_an_invalid_url_is_rejected_at_once():
    with pytest.raises(ValueError, match="invalid URL"):
        lockstep.Client("http://127.0.0.1:port")


def test_a_session_that_has_moved_is_resumed(call):
    member, unused = Member(fatal("session_moved"), ok), Member(ok)
    assert call([member.url, unused.url]) == ["done"]
    assert attempts(member) == [(1, 1)] * 2 and not unused.frames


def test_a_call_is_repeated_after_an_overload(call):
    overload = error("overload")
    member = Member(overload, overload, ok)
    assert call(member.url) == ["done"] and attempts(member) == [(1, 1)] * 3
    assert call(Member(overload, ok).url, "query") == ["done"]
    # The request may have run only if an attempt has had no answer.
    assert call(Member(disconnect, [overload, fatal("forbidden")]).url) == ["OutcomeUnknown"]
    assert call(Member(overload, error("rate_limited", retry_after_ms=40), ok).url) == ["rate_limited", 40]


@pytest.mark.parametrize("discover", [True, False])
def test_client_skips_another_cluster(call, discover):
    for method, response in ("request", ok), ("query", ok), ("subscribe", [started, event(1, "done")]):
        own, other = Member(goodbye, goodbye, response), Member(response, cluster=0xB)
        assert call([own.url, other.url], method, count=1, discover=discover) == ["done"]
        assert other.frames and not other.calls()


def test_a_redirect_cannot_lead_to_another_cluster(call):
    other = Member(ok, cluster=0xB)
    assert call(Member(ok, hellos=[error("not_leader", leader=other.url), welcome]).url) == ["done"]
    assert other.frames and not other.calls()


def test_client_fails_if_only_another_cluster_responds(call):
    restore = [change(cluster=0xB), disconnect]
    subscribed = [started, event(1, "a"), *restore]
    assert call([Member(hellos=[restore]).url, Member(ok, cluster=0xB).url]) == ["wrong_cluster"]
    assert call(Member(restore).url) == ["OutcomeUnknown"]
    assert call(Member(subscribed).url, "subscribe") == ["a", "wrong_cluster"]
    member = Member(subscribed)
    assert call([member.url, closed_port], "subscribe", timeout=1) in (["a", "wrong_cluster"], ["Unavailable"])


def test_client_skips_a_node_that_has_no_cluster_yet(call):
    joining = Member(ok, cluster=0)
    assert call([joining.url, Member(ok).url]) == ["done"]
    assert not joining.calls()


def test_client_forgets_a_member_that_left_the_cluster(call):
    removed = Member(ok)
    first = Member(goodbye, ok, members=[removed.url])
    second = Member([change(members=[]), goodbye], members=[first.url])
    assert call([first.url, second.url]) == ["done"]
    assert not removed.frames


def test_an_earlier_version_is_reported_at_once(call):
    for refusal in (404, "not_found"), (401, "unauthenticated"):
        assert call(Member(refusal=refusal).url, timeout=1000) == ["unsupported"]
    assert call([Member(refusal=(404, "not_found")).url, Member(ok).url]) == ["done"]


def test_errors_tell_whether_the_request_executed(call):
    assert call(closed_port, timeout=0.05) == call(closed_port, "subscribe", timeout=0.05) == ["Unavailable"]
    assert call(Member(hellos=[hang]).url, timeout=0.2) == ["Unavailable"]
    assert call(Member(hang).url, "query", timeout=0.2) == ["Unavailable"]
    member = Member(hang)
    assert call(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.calls()
    revoked = Member(disconnect, ok, hellos=[welcome, error("unauthenticated"), welcome])
    assert call(revoked.url, calls=2) == ["OutcomeUnknown", "done"]
    assert call(Member(disconnect, error("trapped", trap="exception")).url) == ["trapped"]
    assert call(Member(disconnect, error("reply_lost")).url) == ["reply_lost"]
    assert call(Member(error("pending", trap="exception")).url) == ["OutcomeUnknown"]


def test_replies_and_errors_have_the_sequence_number(call):
    member = Member(reply(seq=17), ok, error("trapped", seq=18), error("pending", seq=19), reply("no", 20, True))
    outcome = call(member.url, with_seq=True, calls=5)
    assert outcome == ["done", 17, "done", None, "trapped", 18, "OutcomeUnknown", 19, "no", 20]


def test_a_refusal_belongs_to_its_call(call):
    refused = reply("no funds", is_refusal=True)
    assert call(Member(refused).url) == call(Member(disconnect, refused).url) == ["no funds"]
    assert call(Member(refused).url, name="bank.Withdraw") == ["refused"]


def test_a_limited_retry_is_never_reported_as_not_run(call):
    limited = error("rate_limited", retry_after_ms=40)
    assert call(Member(limited, ok).url, calls=2) == ["rate_limited", 40, "done"]
    assert call(Member(disconnect, limited).url, "query") == ["rate_limited", 40]
    member = Member(disconnect, limited, limited, ok)
    assert call(member.url) == ["done"] and attempts(member) == [(1, 1)] * 4
    member = Member(disconnect, limited)
    assert call(member.url, timeout=0.5) == ["OutcomeUnknown"] or not member.calls()


def test_a_limited_hello_or_subscription_is_repeated(call):
    limited = error("rate_limited", retry_after_ms=40)
    assert call(Member(ok, hellos=[limited, welcome]).url) == ["done"]
    member = Member(limited, [started, event(1, "a")])
    assert call(member.url, "subscribe", count=1) == ["a"]
    assert len({frame.connection for frame in member.frames}) == 1


def test_a_session_resumes_with_a_new_token(call):
    expiry = [change(expired_tokens=["old"]), fatal("token_expired")]
    member = Member(expiry, ok)
    assert call(member.url, tokens=["old", "old", "old", "new"]) == ["done"]
    assert attempts(member) == [(1, 1)] * 2
    tokens = {(frame.connection, hello_of(frame).token) for frame in member.received("hello")}
    assert len(tokens) == len(dict(tokens)) == 4, "each connection has one token"
    assert call(Member(fatal("unauthenticated"), ok).url, tokens=["revoked", "new"]) == ["done"]
    member = Member([started, event(1, "a"), *expiry], [started, event(2, "b")])
    assert call(member.url, "subscribe", tokens=["old", "new"], count=2) == ["a", "b"]


def signed(expiry):
    return "e30." + base64.urlsafe_b64encode(json.dumps({"exp": expiry}).encode()).decode().rstrip("=") + ".x"


def test_an_outage_needs_no_new_token(call):
    # A token that seems to have expired is valid if the client's clock is ahead.
    for token in "opaque", signed(2**32), signed(1):
        member = Member(disconnect, goodbye, disconnect, ok)
        assert call([closed_port, member.url], tokens=[token, "unused"]) == ["done"]
        assert member.tokens() == [token] * 4


def test_a_token_is_replaced_before_it_expires(call):
    def is_replaced(life):
        expiry = time.time() + life
        member = Member([lambda *_: time.sleep(max(expiry - time.time(), 0)), disconnect], ok)
        return call(member.url, tokens=[signed(expiry), "new"]) == ["done"] and member.tokens()[1] == "new"

    # A stall of the machine can outlast a short life.
    assert any(map(is_replaced, [2, 6, 30]))


def test_a_token_that_was_revoked_during_an_outage_is_replaced(call):
    member = Member([change(revoked_tokens=["old"]), disconnect], ok)
    assert call(member.url, tokens=["old", "new"]) == ["done"]
    assert call(member.url, tokens=["old"]) == ["unauthenticated"]


def test_rejected_tokens_are_fetched_ever_more_rarely(call):
    member = Member(ok, expired_tokens=["old"])
    assert call(member.url, tokens=["old"], timeout=1) == ["Unavailable"]
    assert len(member.tokens()) <= 6


def test_a_loop_of_failing_calls_does_not_flood_the_token_function(call):
    member, start = Member(revoked_tokens=["wrong"]), time.monotonic()
    assert call(member.url, tokens=["wrong"], calls=5) == ["unauthenticated"] * 5
    assert time.monotonic() - start >= 0.7  # The four pauses are at least half of 0.1, 0.2, 0.4 and 0.8 s.


def test_a_client_outlasts_an_unknown_signing_key(call):
    token = signed(2**32)
    for source in {"token": token}, {"tokens": [token]}, {"tokens": [token, None]}:
        late = Member(expired_tokens=[token])
        assert call([late.url, Member(ok).url], **source) == ["done"]
        assert call([late.url, Member(event(1, "a")).url], "watch", count=1, **source) == ["a"]


def test_a_watch_waits_for_a_signing_key_beyond_the_timeout(call):
    def lack_key(connection, _):
        connection.server.expired_tokens = [signed(2**32)]
        threading.Timer(2, connection.server.expired_tokens.clear).start()

    member = Member([event(1, "a"), lack_key, disconnect], event(2, "b"))
    assert call(member.url, "watch", tokens=[signed(2**32)], timeout=1, count=2) in (["a", "b"], ["Unavailable"])


def test_a_constant_token_that_expires_fails(call):
    expiry = [change(expired_tokens=["old"]), fatal("token_expired")]
    assert call(Member(expiry).url, token="old", calls=2) == ["OutcomeUnknown", "token_expired"]
    assert call(Member([started, *expiry]).url, "subscribe", token="old") == ["token_expired"]


def test_a_subscription_reports_a_token_that_stays_expired(call):
    member = Member([started, change(expired_tokens=["old"]), fatal("token_expired")])
    assert call(member.url, "subscribe", tokens=["old"], timeout=0.5) in (["token_expired"], ["Unavailable"])


def test_a_slow_request_leaves_time_to_answer_a_heartbeat(call):
    def answer_slowly(connection, hello):
        time.sleep(0.05)
        welcome(connection, hello)
        ok(connection, connection.server.calls()[0])

    def keeps_its_connection(session_timeout):
        member = Member(hang, ok, hellos=[welcome, answer_slowly, welcome])
        return call(member.url, session_timeout=session_timeout) == ["done"] and len(member.calls()) == 1

    # A stall of the machine can outlast a short timeout.
    assert any(map(keeps_its_connection, [3, 30]))


def test_an_unanswered_heartbeat_moves_the_session_to_another_member(call):
    frozen, other = Member(hang, hellos=[welcome, welcome, hang]), Member(ok)
    assert call([frozen.url, other.url], session_timeout=0.3) == ["done"]
    hellos = [hello_of(frame) for frame in other.received("hello")]
    assert {(hello.session, hello.expiry_ms) for hello in hellos} == {(1, 300)}


def test_an_idle_session_is_replaced_before_it_can_expire(call):
    member = Member(ok, expiry_ms=0)
    assert call(member.url, calls=2) == ["done", "done"]
    assert attempts(member) == [(1, 1), (2, 2)]


def test_subscription_resumes_after_the_last_complete_item(call):
    member = Member(
        [item("heartbeat", 1), disconnect],
        [event(2, "b"), half_a_reply, disconnect],
        [item("gap", 4), item("heartbeat", 5), error("not_leader")],
        [item("reset", 6), event(7, "g"), error("forbidden")],
    )
    assert call(member.url, "subscribe") == ["b", "gap", "reset", "g", "forbidden"]
    assert member.starts() == [0, 1, 2, 5]


def test_subscription_passes_an_event_that_is_too_large(call):
    member = Member([started, item("gap", 1), event(2, "c"), error("forbidden")])
    assert call(member.url, "subscribe") == ["gap", "c", "forbidden"]


def test_subscription_leaves_a_member_that_is_silent_or_behind(call):
    for response in started, [started, error("behind")]:
        members = [Member(response).url, Member(error("forbidden")).url]
        assert call(members, "subscribe", silence_timeout=0.3) == ["forbidden"]


def test_watch_resumes_and_drops_a_repeated_result(call):
    member = Member(
        [event(1, "a"), item("heartbeat", 2), disconnect],
        [event(3, "a"), disconnect],
        [event(4, "a"), reply("denied", is_refusal=True)],
    )
    assert call(member.url, "watch", "bank.GetTotal") == ["a", "refused"]
    assert member.starts() == [0, 2, 3]


def test_watch_ends_with_the_error_of_its_query(call):
    assert call(Member(error("trapped")).url, "watch") == ["trapped"]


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
        assert call(url, "watch", "bank.GetBalance", token=token, fields=account, count=1) == [deposit]
        assert call(url, "subscribe", "postings", token=token, start="1-1") == ["invalid_field"]
        items = call(url, "subscribe", "postings", token=token, start="1-1-1", count=2)
        assert items == ["reset", deposit | {"balance": "5"}], items
