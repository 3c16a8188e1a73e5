# SPDX-License-Identifier: Apache-2.0
"""Runs the TPC-C example at a small scale."""

import csv

import pytest

from node import Process, run
from programs import tpcc
from support import fails, load, run_json, serve

# The output of `tpcc_yardstick 5000 2 1000 30`, which has none of lockstep's code.
YARDSTICK = [
    {"orders": 1390, "new_orders": 183, "lines": 13725, "history": 1405, "digest": 7012778105860058928},
    {"orders": 1412, "new_orders": 170, "lines": 14268, "history": 1337, "digest": 12537847713643121914},
]


@pytest.fixture(autouse=True)
def small_scale(work, monkeypatch):
    monkeypatch.setenv("TPCC_ITEMS", "1000")
    monkeypatch.setenv("TPCC_CUSTOMERS", "30")


def totals(address):
    audits = [run_json(tpcc, "query", f"tpcc.Warehouse/{i}", "tpcc.Audit", "--connect", address) for i in (1, 2)]
    return [{name: int(value) for name, value in each["body"].items()} for each in audits]


def test_the_totals_equal_those_of_the_yardstick():
    with serve(tpcc, "data") as node:
        address = node.addresses["listen"]
        run(tpcc, "populate", "--connect", address)
        report = load(node, 5000, "--connections", "1")
        assert 0 < report["refused"] < 100 and report["rejected"] == report["trapped"] == 0, report
        assert totals(address) == YARDSTICK
        fails(5, ["cannot load message 1", "not empty"], tpcc, "populate", "--connect", address)
        assert totals(address) == YARDSTICK
        node.stop()
    run(tpcc, "verify", "--replay", "--checked", "--data", "data")

    run(tpcc, "state", "export", "--data", "data", "--format", "csv", "--out", "tables")
    with open("tables/Warehouse_lines.csv") as file:
        rows = list(csv.DictReader(file))
    assert list(rows[0])[:5] == ["actor", "district", "order", "number", "item"]
    assert len(rows) == sum(each["lines"] for each in YARDSTICK)
    assert {len(row["info"]) for row in rows} == {24}


def test_the_consistency_conditions_hold_after_a_failover(new_cluster):
    with new_cluster(tpcc) as cluster:
        leader = cluster.leader()
        run(tpcc, "populate", "--connect", cluster.address(leader))
        loaded = totals(cluster.address(leader))
        with Process(tpcc, "bench", "--connect", cluster.address(leader), "--count", "1000000", "--rate", "2000"):
            cluster.wait("some transactions commit", lambda: totals(cluster.address(leader)) != loaded)
            cluster.kill(leader)
        leader = cluster.leader()
        load(cluster.nodes[leader], 2000)
        cluster.stop_and_verify(max_executors=1)
        assert (
            run_json(tpcc, "verify", "--invariants", "--every", "200", "--data", cluster.data(leader))["verdict"]
            == "holds"
        )


def test_an_invalid_scale_is_named(monkeypatch):
    monkeypatch.setenv("TPCC_WAREHOUSES", "many")
    fails(2, ["TPCC_WAREHOUSES is 'many'"], tpcc, "populate", "--connect", "127.0.0.1:1")
