# SPDX-License-Identifier: Apache-2.0
"""Tests what only the Python client has: asyncio, threads, fork() and the end of the interpreter."""

import asyncio
import gc
import multiprocessing
import re
import struct
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import lockstep
import pytest

from client_packages import python_env
from lockstep._backoff import Backoff
from lockstep._connection import Ending
from lockstep._channel import Timeouts
from lockstep._members import Members
from lockstep._subscriber import Subscriber
from node import Process, free_ports, run, timeout_s, wait_until
from programs import bank, root
from scripted_member import Member, disconnect, error, event, fatal, goodbye, hang, hello_of, item, ok, reply, welcome
from support import serve

patient = {"timeout": timeout_s, "silence_timeout": timeout_s}


def run_async(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, timeout_s))


async def until(condition):
    while not condition():
        await asyncio.sleep(0.005)


def answer(frame, step=ok):
    step(frame.connection, frame)


def run_script(text):
    # Since version 3.12, Python warns about fork() in a process that has threads.
    warnings = "-W", "error::ResourceWarning", "-W", "ignore:This process:DeprecationWarning"
    with Process(sys.executable, "-B", *warnings, "-c", text, env=python_env) as script:
        output = script.finish()
        assert not script.log_text()
        return output


def test_requests_stay_within_the_reply_window():
    member = Member(hang, window=4)

    def sent():
        return [(frame.number, frame.ack_distance) for frame in member.received("request")]

    async def main():
        async with lockstep.AsyncClient(member.url, **patient) as client:
            calls = [asyncio.create_task(client.request("A", 1, "M")) for _ in range(6)]
            await until(lambda: len(sent()) == 4)
            for index in 3, 2, 1:
                answer(member.calls()[index], reply(index))
                assert (await calls[index]).body == index
            member.script = [ok]
            answer(member.calls()[0])
            await asyncio.gather(*calls)

    run_async(main())
    assert sent() == [(1, 0), (2, 1), (3, 2), (4, 3), (5, 0), (6, 1)]


def test_a_cancelled_request_is_not_sent_again():
    member = Member(hang, disconnect, ok)

    async def main():
        async with lockstep.AsyncClient(member.url, **patient) as client:
            sent = asyncio.create_task(client.request("A", 1, "Sent"))
            await until(member.calls)
            unsent = asyncio.create_task(client.request("A", 1, "Unsent"))
            await asyncio.sleep(0)
            sent.cancel()
            unsent.cancel()
            assert (await client.request("A", 1, "Last")).body == "done"

    run_async(main())
    assert [frame.payload.split()[0] for frame in member.calls()] == [b"/v1/A/1/Sent"] + [b"/v1/A/1/Last"] * 2


def test_a_message_that_is_too_large_fails_alone():
    with lockstep.Client(Member(ok).url, **patient) as client:
        with pytest.raises(lockstep.RequestFailed, match="too_large"):
            client.request("A", 1, "M", {"text": "x" * 7000})
        assert client.request("A", 1, "M").body == "done"


def test_close_waits_for_the_calls_of_other_threads():
    member = Member(hang, ok)
    client = lockstep.Client(member.url, **patient)
    with ThreadPoolExecutor() as pool:
        request = pool.submit(client.request, "A", 1, "M")
        wait_until("the request arrives", member.calls)
        assert client.session == 1
        closing = pool.submit(client.close)
        wait_until("the client closes", lambda: client.session == 0)
        assert client.request("A", 1, "M").body == "done" and client.session == 2
        answer(member.calls()[0])
        assert request.result().body == "done"
        closing.result()
    assert [frame.session for frame in member.received("goodbye")] == [1]


def test_an_idle_client_keeps_its_session_and_learns_of_its_end():
    member = Member(ok)
    with lockstep.Client(member.url, session_timeout=0.3, **patient) as client:
        client.request("A", 1, "M")
        first = client.session
        member.hellos = [welcome, disconnect, welcome, error("no_session")]
        wait_until("the session ends", lambda: client.session == 0)
        member.hellos = [welcome]
        client.request("A", 1, "M")
        assert client.session > first > 0


def test_a_stale_query_needs_no_leader_and_keeps_the_session():
    leader, follower = Member(ok, goodbye, ok), Member(ok, hellos=[error("not_leader")])
    with lockstep.Client([leader.url, follower.url], **patient) as client:
        client.request("A", 1, "M")
        client.query("A", 1, "Q", stale=True)
        assert follower.received("query") and client.session == 1
        client.request("A", 1, "M")
    resumed = hello_of(leader.received("hello")[-1])
    assert (resumed.session, resumed.secret) == (1, 7)


def test_the_silence_timeout_stops_growing_at_the_call_timeout():
    url = "http://127.0.0.1:1"
    channel = Subscriber(Members(url, None, None, True, False), Timeouts(call=30, silence=5, session=None))
    for _ in range(100):
        channel._prepare_retry(url, Ending(TimeoutError(), "next member"))
    assert 30 <= channel._silence_timeout() < 45


def test_pauses_are_short_during_a_failover_and_then_take_seconds():
    backoff = Backoff()
    pauses = [backoff.next_pause(0.25, attempts_per_round=3, limit=5) for _ in range(180)]
    assert max(pauses[:40]) <= 0.25
    late = sorted(set(pauses[-30:]))
    assert len(late) == 30 and late[19] <= 0.25 and 2.5 <= late[20] and late[29] <= 5


def test_a_redirect_clears_only_the_keys_that_the_member_has_not_read():
    follower = Member(hang, error("not_leader", leader=Member(ok, key_window_ms=0).url), hang)

    async def main():
        async with lockstep.AsyncClient(follower.url, **patient) as client:
            calls = [client.request("A", 1, "M", idempotency_key=key) for key in "abc"]
            return await asyncio.gather(*calls, return_exceptions=True)

    unknown, *replies = run_async(main())
    assert unknown.idempotency_key == "a" and [each.body for each in replies] == ["done", "done"]


def token_function(*steps):
    """Returns a function that calls one of `steps` each time, and returns a token after the last one."""
    left = list(steps)
    return lambda: left.pop(0)() if left else "token"


def test_an_async_token_function_runs_on_the_loop_of_the_client(work):
    token = run(bank, "credentials", "add", f"{work}/credentials", "--principal", "7")

    async def scenario(url):
        loop = asyncio.get_running_loop()

        async def current_token():
            assert asyncio.get_running_loop() is loop
            return token

        async with lockstep.AsyncClient(url, token=current_token, **patient) as client:
            for key in "a", None:
                await client.request("bank.Branch", 3, "bank.Deposit", {"account": 3, "amount": 1}, idempotency_key=key)
            assert client.principal == 7

    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0", "--credentials", f"{work}/credentials") as node:
        run_async(scenario("http://" + node.addresses["http"]))


def test_a_token_function_that_hangs_is_called_again():
    release = threading.Event()
    token = token_function(release.wait)
    with lockstep.Client(Member(ok).url, token=token, timeout=timeout_s, silence_timeout=0.1) as client:
        assert client.query("A", 1, "Q").body == "done"
    release.set()


def test_a_client_that_has_connected_outlasts_an_error_of_the_token_function():
    token = token_function(lambda: "token", lambda: 1 / 0)
    with lockstep.Client(Member(fatal("token_expired"), ok).url, token=token, **patient) as client:
        assert client.request("A", 1, "M").body == "done"


def test_an_error_of_the_token_function_reaches_the_caller():
    with pytest.raises(ZeroDivisionError):
        lockstep.Client(Member(ok).url, token=lambda: 1 / 0).request("A", 1, "M")


def test_a_destroyed_client_or_subscription_says_so():
    member = Member(ok, item("heartbeat", 0))
    client = lockstep.Client(member.url, session_timeout=100, **patient)
    client.request("A", 1, "M")
    client.subscribe("A", 1, "events")
    del client
    gc.collect()
    wait_until("the frames arrive", lambda: len(member.received("goodbye", "unsubscribe")) == 2)


@pytest.mark.parametrize(
    "script",
    [
        "client = lockstep.Client(URL, session_timeout=100); client.request('A', 1, 'M')",
        "client = lockstep.AsyncClient(URL, session_timeout=100); asyncio.run(client.request('A', 1, 'M'))",
        # The main thread has ended when this one resolves the name and calls the function.
        "client = lockstep.Client(URL.replace('127.0.0.1', 'localhost'), token=lambda: 'a');"
        "threading.Thread(target=lambda: threading.main_thread().join() or client.request('A', 1, 'M')).start()",
        # The child must not end the session of its parent.
        "client = lockstep.Client(URL); client.request('A', 1, 'M'); os.fork() or sys.exit(); os.wait();"
        "client.request('A', 1, 'M')",
    ],
    ids=["blocking", "asyncio", "thread", "fork"],
)
def test_the_session_ends_at_exit(script):
    member = Member(ok)
    run_script(f"import asyncio, lockstep, os, sys, threading; URL = {member.url!r}; {script}")
    wait_until("the session ends", lambda: member.frames[-1].kind == "goodbye")
    assert len({frame.connection for frame in member.frames}) == len(member.received("goodbye")) == 1


def test_a_watch_keeps_the_latest_result_and_returns_credit_unread():
    results = [event(number, f"{number:01000}") for number in range(1, 11)]
    member = Member(results, item("heartbeat", 0))

    async def main():
        async with lockstep.AsyncClient(member.url, **patient) as client:
            watch = await client.watch("A", 1, "Q", interval=0.25)
            await client.subscribe("A", 1, "events")  # Its first item follows the results.
            assert int((await anext(watch)).body) == 10
            await until(lambda: member.received("credit"))

    run_async(main())
    assert struct.unpack_from("<24xII", member.calls()[0].payload) == (250, 16 << 10)
    assert len({frame.connection for frame in member.frames}) == 1


def test_tasks_share_a_session_and_a_slow_reader_stops_no_other(work):
    async def deposit(client, account):
        for balance in range(1, 41):
            reply = await client.request("Branch", 1, "Deposit", {"account": account, "amount": 1})
            assert reply.body["amount"] == str(balance)

    async def main(url):
        async with lockstep.AsyncClient(url, **patient) as client:
            slow, fast = [await client.subscribe("Branch", 1, "postings") for _ in range(2)]
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(fast), 0.01)
            await asyncio.gather(*(deposit(client, 16 * i + 1) for i in range(100)))
            # The JSON of these events exceeds the credit of a subscription.
            assert [await anext(fast) for _ in range(4000)] == [await anext(slow) for _ in range(4000)]
            for _ in range(2):
                keyed = await client.request("Branch", 1, "Deposit", {"account": 1, "amount": 1}, idempotency_key="a")
                assert keyed.body["amount"] == "41"
            async for total in await client.watch("Branch", 1, "GetTotal"):
                assert total.body["amount"] == "4001"
                break

    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        run_async(main("http://" + node.addresses["http"]))


def test_examples_of_the_guide(work):
    guide = (root / "docs/guides/clients.md").read_text()
    examples = [each for each in re.findall(r"(?s)```python\n(.*?)```", guide) if "bank.Branch" in each]
    assert len(examples) == 3
    with serve(bank, f"{work}/data", "--http", "127.0.0.1:0") as node:
        for example in examples:
            assert run_script(example.replace("127.0.0.1:8080", node.addresses["http"]))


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
