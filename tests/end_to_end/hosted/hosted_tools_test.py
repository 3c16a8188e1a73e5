# SPDX-License-Identifier: Apache-2.0
"""The debugging tools show the current hosted object, and not its last save. The book saves after every 16 changes."""

import json
import os
import platform

import pytest
from lockstep import Client, RequestFailed

from gdb_script import check
from node import Node, run, timeout_s
from programs import hosted, lockstep, root
from support import fails, node_settings, run_json, serve, write_config

program = hosted[0]
engine = "hosted.Book/1.engine"


def line_of(code):
    source = (root / "examples/venue/book.hpp").read_text()
    return source[: source.index(code)].count("\n") + 1


def start(data="data"):
    return serve(program, data, "--http", "127.0.0.1:0")


def send(node, message, **fields):
    with Client("http://" + node.addresses["http"], timeout=timeout_s) as client:
        client.request("hosted.Book", 1, message, fields)


def add(node, id, price, quantity=5, **fields):
    send(node, "venue.Add", id=id, account="a", price=price, quantity=quantity, **fields)


def blame(data, path, *options):
    return run_json(program, "replay", "blame", engine + path, "--data", data, *options)["invocations"]


def order_of(invocation):
    return int(invocation["message"]["fields"]["id"])


def changes_of(invocation):
    return [(each["path"], each.get("before"), each.get("after")) for each in invocation["changes"]]


def snapshot(node):
    run(lockstep, "cluster", "snapshot", node.addresses["admin"])


@pytest.fixture(scope="module")
def data(module_work):
    """Orders 1 to 20 are bids at falling prices. Order 21 goes between 10 and 11. Order 22 fills 1 and a part of 2."""
    data = module_work + "/book"
    with start(data) as node:
        for id in range(1, 21):
            add(node, id, 200 - 2 * id)
        snapshot(node)
        with pytest.raises(RequestFailed):
            send(node, "hosted.AddThenRefuse", id=99, price=300)
        add(node, 21, 179)
        add(node, 22, 100, 7, sell=True)
        snapshot(node)
        node.kill()
    return data


@pytest.fixture(scope="module")
def seq(data):
    """The sequence number of each order."""
    return {order_of(each): str(each["request"]["seq"]) for each in blame(data, "")}


def test_state_is_current(data, seq):
    def ids(*source):
        return [
            each["value"]["id"] for each in run_json(program, "state", "show", engine + ".orders", *source)["entries"]
        ]

    newest = max(name for name in os.listdir(data) if name.endswith(".snp"))
    expected = [*range(2, 11), 21, *range(11, 21)]
    assert ids("--data", data) == ids("--data", f"{data}/{newest}") == expected
    for id in 3, 16, 17:
        assert ids("--data", data, "--at", seq[id]) == list(range(1, id + 1))
    assert run_json(program, "state", "show", engine + ".orders[id=2].open", "--data", data)["value"] == 3
    fails(2, ["named 'size'"], program, "state", "show", engine + ".orders[size=2]", "--data", data)
    query = "select sum(open) as total from Book_engine_orders"
    assert json.loads(run(program, "state", "sql", query, "--data", data, "--json")) == {"total": 98}
    for command in ["show", "hosted.Book", "--json"], ["show", engine], ["export"]:
        assert "unsaved" not in run(program, "state", *command, "--data", data)

    for other in lockstep, hosted[1]:
        advice = ["6 changes since its last save", "executable of release 1"]
        for command in ["show", engine + ".turnover"], ["sql", query]:
            fails(5, advice, other, "state", *command, "--data", f"{data}/{newest}")
    assert advice[0] in run(lockstep, "state", "show", "--data", data)


def test_an_insertion_is_one_change_and_a_save_is_none(data, seq):
    for id, index in (16, 15), (17, 16), (21, 10):
        lines = [line.strip() for line in run(program, "replay", "trace", seq[id], "--data", data).splitlines()]
        [applied], [change] = ([line for line in lines if word in line] for word in ("apply ", " -> "))
        assert "apply venue.Add" in applied and applied.endswith("to engine") and str(id) in applied
        assert f"engine.orders[{index}]: none -> {{id: {id}," in change
    diff = run_json(program, "state", "diff", seq[20], seq[22], engine + ".orders", "--data", data, status=1)
    assert [(each["path"].removeprefix(engine), bool(each["a"]), bool(each["b"])) for each in diff["differences"]] == [
        (".orders[0]", True, False),
        (".orders[0].open", True, True),
        (".orders[9]", False, True),
    ]


def test_blame_follows_an_order(data, seq):
    assert list(seq) == list(range(1, 23))
    assert [order_of(each) for each in blame(data, ".orders[id=15]")] == [15]
    assert [order_of(each) for each in blame(data, ".orders[id=2].open")] == [2, 22]
    for path in "", ".orders[id=3]":
        assert blame(data, path, "--last", "1") == blame(data, path)[-1:]
    assert run_json(program, "replay", "blame", engine, "--last", "1", "--data", data)["from"]["seq"] > int(seq[10])
    assert "earlier changes were not searched" in run(program, "replay", "blame", engine, "--last", "1", "--data", data)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="the search for lines needs x86-64")
def test_blame_locates_a_planted_bug(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "lost_unit")
    node = start()
    add(node, 1, 90)
    add(node, 2, 100, 9, other=1)
    snapshot(node)
    add(node, 3, 100, 2, sell=True)
    add(node, 4, 100, 2, sell=True)
    node.stop()
    added, wrong, right = blame("data", ".orders[id=2].open", "--lines")
    assert changes_of(wrong) == [("engine.orders[id=2].open", 9, 6)]
    assert wrong["applied"] == [{"object": "engine", "change": wrong["message"]}]
    for invocation, code in (
        (added, "queue.insert"),
        (wrong, "cancel(maker.other->id)"),
        (right, "maker.open -= quantity"),
    ):
        [store] = invocation["stores"]
        assert store["file"].endswith("book.hpp") and store["line"] == line_of(code)


def test_a_save_that_loses_a_value_is_a_change(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "lost_turnover")
    node = start()
    for id in range(1, 18):
        add(node, id, 100, sell=id == 2)
    node.stop()
    last = blame("data", ".turnover.volume")[-1]
    assert order_of(last) == 16 and last["changes"][0]["changed_by"] == "a save"
    trace = run(program, "replay", "trace", str(last["request"]["seq"]), "--data", "data")
    assert "engine.turnover.volume: 5 -> 0 (changed by a save)" in trace


def test_blame_lists_a_save_after_the_last_handler(monkeypatch):
    monkeypatch.setenv("HOSTED_FAULT", "lost_turnover")
    node = start()
    for id in 1, 2:
        add(node, id, 100, sell=id == 2)
    run(lockstep, "cluster", "snapshot", "--save-objects", node.addresses["admin"])
    node.stop()
    text = run(program, "replay", "blame", engine + ".turnover.volume", "--data", "data")
    assert "engine.turnover.volume: 5 -> 0 (changed by a save)" in text


def test_diff_across_releases_uses_the_code_of_each():
    os.mkdir("releases")
    for each in hosted[:2]:
        os.symlink(each, "releases/" + os.path.basename(each))
    write_config("node.toml", node_settings, {"node.releases": os.path.abspath("releases")})
    node = Node(program, "data", "--config", os.path.abspath("node.toml"), "--http", "127.0.0.1:0")
    for id in 1, 2, 3:
        add(node, id, 100, sell=id == 3)
    snapshot(node)
    first = str(blame("data", "")[-1]["request"]["seq"])
    run(lockstep, "upgrade", "2", "--admin", node.addresses["admin"], "--max-pause", "100")
    add(node, 4, 101)
    node.stop()
    diff = run_json(hosted[1], "state", "diff", first, "end", "--data", "data", "--releases", "releases", status=1)
    assert [(each["a"], each["b"]["value"]["id"]) for each in diff["differences"]] == [(None, 4)]


def test_gdb(data, seq):
    check(
        program,
        ["--data", data, "--at", seq[16]],
        "hosted::Book::on",
        ("lockstep state engine.orders[14].id", "15"),
        ("print engine", "turnover_ = {notional = 0, volume = 0}"),
        ("break firm::OrderBook::add", "Breakpoint"),
        ("continue", "id=...16,"),
        ("continue", "id=...17,"),  # The constructor has added 16 orders in between.
        (f"lockstep goto {seq[22]}", "hosted::Book::on"),
        ("print $hosted(engine).book.orders_._M_h._M_element_count", "= 21"),
        (f"lockstep goto {seq[16]}", "hosted::Book::on"),
        ("set lockstep-break-in-saves on", ""),
        ("continue", "id=...16,"),
        ("continue", "=1, account"),
        ("lockstep next", "hosted::Book::on"),
        ("lockstep watch engine.orders[id=2].open", f"5 -> 3...blame --lines...seq {seq[22]}:"),
    )
