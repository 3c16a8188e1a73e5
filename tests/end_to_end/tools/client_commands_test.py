# SPDX-License-Identifier: Apache-2.0
"""Tests send, query and subscribe, and that the client commands find the leader from one member's address."""

import json

from node import Process, run
from programs import bank
from support import fails, load, run_json

deposit = ("send", "bank.Branch/3", "bank.Deposit", '{"account": 3, "amount": 5}')
subscribe = ("subscribe", "bank.Branch/3", "postings")


def on(cluster, i, *arguments):
    return bank, *arguments, "--connect", cluster.address(i)


def items(cluster, *arguments):
    return [
        json.loads(line) for line in run(*on(cluster, cluster.leader(), *subscribe, "--json", *arguments)).splitlines()
    ]


def commands_work_on_every_member(cluster):
    for i in range(3):
        reply = {"type": "bank.Balance", "body": {"account": 3, "amount": 5 * (i + 1)}}
        assert run_json(*on(cluster, i, *deposit)) == reply | {"schema": "lockstep.send/1"}
        assert (
            run_json(*on(cluster, i, "query", "bank.Branch/3", "bank.GetBalance", '{"account": 3}'))["body"]
            == reply["body"]
        )
    first, *rest = items(cluster, "--from", "oldest", "--count", "3")
    assert (first["kind"], first["type"], first["body"]["balance"]) == ("event", "bank.Posted", 5), first
    assert items(cluster, "--from", first["position"], "--count", "2") == rest


def errors_list_the_valid_names(cluster):
    fails(2, ["use `query`", "bank.Deposit"], *on(cluster, 0, "send", "bank.Branch/3", "bank.GetBalance"))
    fails(2, ["of bank.Branch (it is a query"], *on(cluster, 0, "send", "Branch/3", "GetTotal"))
    fails(2, ["bank.Credit is not a request"], *on(cluster, 0, "send", "bank.Branch/3", "bank.Credit"))
    fails(2, ["amuont"], *on(cluster, 0, *deposit[:3], '{"amuont": 1}'))
    fails(2, ["available streams: postings"], *on(cluster, 0, "subscribe", "bank.Branch/3", "news"))
    fails(2, ["bank.Branch/16"], *on(cluster, 0, "subscribe", "bank.Branch/16", "postings"))
    fails(2, ["invalid --from"], *on(cluster, 0, *subscribe, "--from", "7"))


def subscriber_leaves_a_frozen_member(cluster):
    leader = cluster.leader()
    follower = (leader + 1) % 3
    with Process(*on(cluster, follower, *subscribe, "--from", "oldest", "--count", "4", "--json")) as subscriber:
        subscriber.wait("three events arrive", lambda: subscriber.output().count("\n") == 3)
        cluster.pause(follower)
        run(*on(cluster, leader, *deposit))
        assert [json.loads(line)["body"]["balance"] for line in subscriber.finish().splitlines()] == [5, 10, 15, 20]
    cluster.resume(follower)


def watcher_leaves_a_stopped_member(cluster):
    leader = cluster.leader()
    follower = (leader + 1) % 3
    watch = "query", "bank.Branch/4", "bank.GetTotal", "--watch"
    fails(5, ["does not exist"], *on(cluster, leader, *watch))
    add = on(cluster, leader, "send", "bank.Branch/4", "bank.Deposit", '{"account": 4, "amount": 5}')
    run(*add)
    cluster.wait_converged()
    with Process(*on(cluster, follower, *watch, "--json")) as watcher:
        watcher.wait("the first result arrives", watcher.output)
        cluster.kill(follower)
        run(*add)
        watcher.wait("the second result arrives", lambda: watcher.output().count("\n") == 2)
        assert [json.loads(line)["body"]["amount"] for line in watcher.output().splitlines()] == [5, 10]
    cluster.start(follower)


def bench_finds_the_leader_and_causes_a_gap(cluster):
    (first,) = items(cluster, "--from", "oldest", "--count", "1")
    load(cluster.nodes[(cluster.leader() + 1) % 3], 160_000, "--connections", "2")
    # 5000 events exceed the subscriber's initial flow-control credit, so the client must grant more.
    gap, *events = items(cluster, "--from", first["position"], "--count", "5000")
    assert gap["kind"] == "gap" and len({event["position"] for event in events}) == 5000, gap
    assert items(cluster, "--from", "1-1-1", "--count", "1")[0]["kind"] == "reset"


def test_commands_on_a_cluster(new_cluster):
    cluster = new_cluster(bank)
    cluster.wait_converged()
    commands_work_on_every_member(cluster)
    errors_list_the_valid_names(cluster)
    watcher_leaves_a_stopped_member(cluster)
    cluster.wait_converged()
    subscriber_leaves_a_frozen_member(cluster)
    bench_finds_the_leader_and_causes_a_gap(cluster)
