# SPDX-License-Identifier: Apache-2.0
"""`replay --checked` finds an untracked write in a real node's journal, and does not change the hashes of correct code."""

from node import Redis
from programs import poison
from support import fails, run_json, serve, with_resp

dangling_value = -663


def add(data, values):
    with serve(poison, data, *with_resp) as node:
        redis = Redis(node.port("resp"))
        for value in values:
            redis.ask("ADD", value)
        node.stop()


def test_untracked_write_is_found(work):
    data = f"{work}/data"
    checked = ("--checked", "--data", data)
    add(data, [1, 2, 3])
    clean = run_json(poison, "verify", "--replay", *checked)
    assert clean["verdict"] == "equal" and clean["checked"], clean

    add(data, [dangling_value, 4])
    report = ["adder/1", "poison.Add", "freed memory that belonged to scratch[0]"]
    fails(1, report, poison, "verify", "--replay", *checked, "--threads", "shared")
    write = run_json(poison, "verify", "--replay", *checked, "--executors", "3", status=1)["untracked_write"]
    seq = write.pop("seq")
    assert "poison.cpp:" in write.pop("store"), write
    assert write == {"actor": "adder/1", "message": "poison.Add", "field": "scratch[0]"}, write
    run_json(poison, "verify", "--replay", "--to", str(seq - 1), *checked)
    fails(1, report, poison, "verify", "--replay", "--to", str(seq), *checked)
