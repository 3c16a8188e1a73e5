# SPDX-License-Identifier: Apache-2.0
"""The key-value store replies to Redis commands as Redis does."""

import signal
import time

import pytest

from node import Redis, run, wait_until
from programs import kv
from support import redis_benchmark, serve, with_resp


def expect(redis, expected, *words):
    reply = redis.ask(*words)
    actual = str(reply) if isinstance(reply, RuntimeError) else reply
    assert actual == expected, f"{words}: {actual!r}, expected {expected!r}"


def commands(redis):
    expect(redis, "PONG", "PING")
    expect(redis, b"hello", "ECHO", "hello")
    expect(redis, "OK", "SET", "a", "1")
    expect(redis, b"1", "GET", "a")
    expect(redis, None, "GET", "missing")
    expect(redis, 2, "INCR", "a")
    expect(redis, 12, "INCRBY", "a", "10")
    expect(redis, 11, "DECR", "a")
    expect(redis, "OK", "SET", "text", "x")
    expect(redis, "ERR value is not an integer or out of range", "INCR", "text")
    expect(redis, "OK", "SET", "top", str(2**63 - 1))
    expect(redis, "ERR increment or decrement would overflow", "INCR", "top")
    expect(redis, "OK", "MSET", "x", "1", "y", "2")
    expect(redis, [b"1", b"2", None], "MGET", "x", "y", "z")
    expect(redis, 2, "EXISTS", "x", "y", "z")
    expect(redis, 1, "DEL", "x", "z")
    expect(redis, "ERR wrong number of arguments for 'mset' command", "MSET", "x")
    expect(redis, "ERR wrong number of arguments for 'get' command", "GET")
    expect(redis, None, "SET", "a", "other", "NX")
    expect(redis, b"11", "SET", "a", "other", "GET")
    expect(redis, "ERR syntax error", "SET", "a", "b", "NX", "XX")
    expect(redis, "ERR invalid expire time in 'set' command", "SET", "a", "b", "EX", "0")
    expect(redis, -1, "TTL", "a")
    expect(redis, -2, "TTL", "missing")
    started = time.monotonic()
    expect(redis, 1, "EXPIRE", "a", "100")
    assert 100 >= redis.ask("TTL", "a") >= round(100 - (time.monotonic() - started))
    expect(redis, 1, "PERSIST", "a")
    expect(redis, -1, "TTL", "a")
    expect(redis, 1, "EXPIRE", "a", "-1")
    expect(redis, None, "GET", "a")
    expect(redis, "OK", "SET", b"\x00\r\n\xff", b"\x00\r\n\xff")
    expect(redis, b"\x00\r\n\xff", "GET", b"\x00\r\n\xff")
    expect(redis, "OK", "SELECT", "1")
    expect(redis, None, "GET", "y")
    expect(redis, "OK", "SELECT", "0")
    expect(redis, b"2", "GET", "y")
    assert isinstance(redis.ask("NOSUCHCOMMAND"), RuntimeError)
    assert isinstance(redis.ask("COMMAND"), list)
    assert b"redis_version" in redis.ask("INFO")
    expect(redis, "OK", "CLIENT", "SETNAME", "test")
    assert isinstance(redis.ask("CONFIG", "GET", "save"), list)
    hello = redis.ask("HELLO")
    assert redis.ask("CLIENT", "ID") == hello[hello.index(b"id") + 1] > 0, hello


def pipelines_keep_their_order(redis):
    redis.send(
        b"".join(
            Redis.encode(*words)
            for i in range(500)
            for words in (("SET", "p", i), ("GET", "p"), ("PING",), ("INCR", "p"))
        )
    )
    for i in range(500):
        replies = [redis.read() for _ in range(4)]
        assert replies == ["OK", str(i).encode(), "PONG", i + 1], replies


def keys_expire(redis):
    expect(redis, "OK", "SET", "brief", "v", "PX", "30")
    wait_until("the key expires", lambda: redis.ask("EXISTS", "brief") == 0)
    expect(redis, -2, "PTTL", "brief")


def a_long_ttl_does_not_delay_the_sweep(redis):
    expect(redis, "OK", "SET", "long", "v", "EX", "3600")
    size = redis.ask("DBSIZE")
    expect(redis, "OK", "SET", "short", "v", "PX", "30")
    wait_until("the key is swept", lambda: redis.ask("DBSIZE") == size)


def a_failed_transaction_writes_nothing(redis):
    large = ("SET", "large", b"x" * 600_000)
    for error, *rest in (
        ("EXECABORT", ("NOSUCHCOMMAND",)),
        ("EXECABORT", ("SELECT", 1)),
        ("message_bytes", large, large),
        ("output exceeds [genesis] message_bytes", large, ("GET", "large"), ("GET", "large")),
    ):
        replies = [redis.ask(*words) for words in (("MULTI",), ("INCR", "unset"), *rest, ("EXEC",))]
        assert error in str(replies[-1]), replies
        expect(redis, 0, "EXISTS", "unset", "large")


def flushdb_empties_a_database_larger_than_the_undo_log(redis):
    for first in range(0, 70_000, 100):
        expect(redis, "OK", "MSET", *(word for i in range(first, first + 100) for word in (f"key:{i:012}", "v" * 500)))
    expect(redis, "OK", "FLUSHDB")
    expect(redis, 0, "DBSIZE")


def clients_do_not_share_a_reply_limit(node):
    value = b"x" * 100_000
    clients = [Redis(node.port("resp")) for _ in range(50)]
    assert all(client.ask("SET", "big", value) == "OK" for client in clients)
    # Stop the node while the clients send, so that all requests land in one batch.
    node.process.send_signal(signal.SIGSTOP)
    for client in clients:
        client.send(Redis.encode("GET", "big") * 16)
    node.process.send_signal(signal.SIGCONT)
    assert all(client.read() == value for client in clients for _ in range(16))


@pytest.mark.parametrize(
    "arguments",
    [(), ("--perimeters", "2", "--executors", "2"), ("--io", "epoll", "--threads", "shared", "--executors", "2")],
    ids=["default", "two_perimeters", "epoll"],
)
def test_commands(work, arguments):
    data = work + "/data"
    with serve(kv, data, *with_resp, *arguments) as node:
        redis = Redis(node.port("resp"))
        flushdb_empties_a_database_larger_than_the_undo_log(redis)
        commands(redis)
        pipelines_keep_their_order(redis)
        keys_expire(redis)
        a_long_ttl_does_not_delay_the_sweep(redis)
        a_failed_transaction_writes_nothing(redis)
        clients_do_not_share_a_reply_limit(node)
        cli = run("redis-cli", "-p", str(node.port("resp")), "--no-raw", "MGET", "y", "nothing")
        assert cli == '1) "2"\n2) (nil)\n', cli
        bench = run(*redis_benchmark(node.port("resp"), 200_000))
        assert bench.count("requests per second") >= 4, bench
        node.stop()
    for executors in ("1", "2", "4"):
        run(kv, "verify", "--replay", "--data", data, "--executors", executors)
