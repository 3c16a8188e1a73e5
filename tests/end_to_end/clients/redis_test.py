# SPDX-License-Identifier: Apache-2.0
"""The key-value store answers as redis-server does, and works with stock Redis clients."""

import contextlib
import os
import random

import pytest
import redis.sentinel

from node import Process, Redis, free_ports, run
from programs import kv
from support import serve, with_resp

malformed = ["", "x", "007", "-0", "+1", " 1", "1 ", "1.0", "1e3", "0x10", b"1\0", 2**63, -(2**63) - 1]
numbers = [0, 1, -1, 7, 2**31, 2**63 - 1, 2**63 - 2, -(2**63), 1 - 2**63]
choices = {
    "key": ["a", "b", "c", "", b"\0\r\n\xff", "k" * 300],
    "value": numbers * 2 + malformed + [b"\r\n$-1\r\n", "v" * 5000],
    "number": numbers * 3 + malformed,
    "database": [0, 0, 1, 15, 16, -1, "00", "x"],
    "flag": ["NX", "xx", "GET", "KeepTTL", "EX", "bad"],
    "unit": ["EX", "px", "EXAT", "PXAT"],
    "when": ["NX", "XX", "gt", "LT", "GT", "lt", "b\r\nad"],
    "mode": ["SYNC", "async", "bad"],
}
edge_times = [0, -1, 2**63 - 1, -(2**63), 2**63 // 1000 + 1, -(2**63) // 1000, "01", "x", 2**63]
# In these command templates, each lower-case word is replaced by a random value of that kind.
templates = """GET key; SET key value; SET key value flag; SET key value flag flag flag; SET key value unit time;
    SET key value flag unit time; SET key value unit time flag; SET key value unit time unit time; SETNX key value;
    SETEX key time value; PSETEX key time value; GETSET key value; DEL key key; UNLINK key; EXISTS key key key; INCR key;
    DECR key; INCRBY key number; DECRBY key number; MGET key key key; MSET key value key value; EXPIRE key time;
    EXPIRE key time when; PEXPIRE key time when; PEXPIRE key time when when; EXPIRE key 9223372036854775; PERSIST key;
    TTL key; PTTL key; DBSIZE; FLUSHDB mode; PING value; ECHO value""".split(";")


def random_command(rng, template):
    def choose(word):
        if word == "time":  # Valid times are far apart and in the future, so that the speed of the test has no effect.
            return rng.choice(edge_times) if rng.random() < 0.3 else rng.randrange(10**13, 10**15)
        return rng.choice(choices.get(word, [word]))

    words = [choose(word) for word in template.split()]
    return rng.choices([words, words[:-1] or words, words + ["extra"]], [20, 1, 1])[0]


def same(name, ours, theirs):
    if name in ("TTL", "PTTL") and isinstance(theirs, int) and theirs > 0:
        return abs(ours - theirs) < (300 if name == "TTL" else 300_000)
    return repr(ours) == repr(theirs)


def compare(seed, clients):
    rng = random.Random(seed)
    for client in clients:
        hello = client.ask("HELLO", 2 + seed % 2, "SETNAME", "test")
        assert hello[b"proto"] == 3 if seed % 2 else len(hello) == 14, hello
    for _ in range(250):
        commands = [random_command(rng, template) for template in rng.choices(templates, k=rng.randrange(12))]
        names = [words[0] for words in commands]
        if rng.random() < 0.5:
            commands = [["MULTI"], *commands, rng.choice([["EXEC"]] * 8 + [["DISCARD"], ["EXEC", "extra"]])]
        commands.append(random_command(rng, rng.choice(["SELECT database", "EXEC", "DISCARD"])))
        commands += [["CLIENT", "GETNAME"], ["CONFIG", "GET", "databases"], ["MGET", *choices["key"]]]
        for client in clients:
            client.send(b"".join(Redis.encode(*words) for words in commands))
        for words in commands:
            ours, theirs = (client.read() for client in clients)
            is_transaction = words == ["EXEC"] and isinstance(ours, list) and isinstance(theirs, list)
            results = zip(names, ours, theirs, strict=True) if is_transaction else [(words[0], ours, theirs)]
            for result in results:
                assert same(*result), f"seed {seed}: {words}: (command, kv, Redis) = {result} in {commands}"


@pytest.fixture
def node(work):
    """A node whose journal must replay after the test."""
    with serve(kv, work + "/data", *with_resp, settings={"node.advertise_resp": "db1:6000"}) as started:
        yield started
        started.stop()
    run(kv, "verify", "--replay", "--data", work + "/data", "--executors", "2")


def test_sentinel_names_the_advertised_address(node):
    assert Redis(node.port("resp")).ask("SENTINEL", "get-master-addr-by-name", "mymaster") == [b"db1", b"6000"]


def test_a_client_id_is_exact_in_javascript(node):
    assert 0 < Redis(node.port("resp")).ask("CLIENT", "ID") < 2**53


def test_random_commands_match_redis_server(work, node):
    (port,) = free_ports(1)
    with Process("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", work) as server:
        server.wait("redis-server is ready", lambda: "Ready to accept" in server.output())
        for seed in range(int(os.environ.get("LOCKSTEP_SEEDS", 4))):
            compare(seed, [Redis(node.port("resp")), Redis(port)])


def test_a_redis_py_pipeline_is_one_request(node):
    pipeline = redis.Redis(port=node.port("resp"), db=2, client_name="test").pipeline()
    before = node.metrics()["lockstep_requests_total"]
    for _ in range(1000):
        pipeline.incr("count")
    assert pipeline.execute() == list(range(1, 1001))
    assert node.metrics()["lockstep_requests_total"] == before + 1


def test_node_redis_runs_a_transaction(node):
    script = """const client = require("redis").createClient({url: process.argv[1]});
        client.connect().then(() => client.multi().set("n", 1).incr("n").get("none").exec())
            .then(replies => { console.log(JSON.stringify(replies)); process.exit(); })"""
    os.environ.setdefault("NODE_PATH", "/usr/share/nodejs")
    assert run("node", "-e", script, f"redis://{node.addresses['resp']}/3") == '["OK",2,null]\n'


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_redis_py_follows_a_failover(new_cluster, fault):
    with new_cluster(kv, resp=True) as cluster:
        ports = [member.port("resp") for member in cluster.nodes]
        members = [("127.0.0.1", port) for port in ports]
        client = redis.Sentinel(members, socket_timeout=2).master_for("mymaster")

        def attempt(*words):
            with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
                return client.execute_command(*words)

        cluster.wait("the client finds the leader", lambda: attempt("SET", "a", "kept"))
        cluster.wait(
            "one member is the master",
            lambda: (
                ["master", "slave", "slave"]
                == sorted(redis.Redis(port=port).info("replication")["role"] for port in ports)
            ),
        )
        cluster.wait(
            "followers reject commands",
            lambda: 2 == sum(str(Redis(port).ask("GET", "a")).startswith("READONLY") for port in ports),
        )
        getattr(cluster, fault)(cluster.leader())
        assert cluster.wait("the client finds the new leader", lambda: attempt("GET", "a")) == b"kept"
