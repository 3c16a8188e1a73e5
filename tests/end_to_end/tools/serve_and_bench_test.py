# SPDX-License-Identifier: Apache-2.0
"""Startup and shutdown of `serve` in unusual conditions, and the reports of `bench`."""

import csv
import json
import os
import re
import shutil
import signal
import socket
from pathlib import Path

import pytest

from cluster import write_config
from node import Node, Process, free_ports, run
from programs import bank
from support import any_ports, fails, load, run_json, serve


def expect_exit(process, status, *patterns):
    with process:
        output = process.finish(status) + process.log_text()
    for pattern in patterns:
        assert re.search(pattern, output), f"expected '{pattern}' in\n{output}"


def test_bench_reports_unsent_requests(work):
    with serve(bank, work + "/stopped", listen=f"127.0.0.1:{free_ports(1)[0]}") as node:
        command = [bank, "bench", "--connect", node.addresses["listen"]]
        bench = Process(*command, "--count", "300000000", env={"LOCKSTEP_TIMEOUT_MS": "3000"})
        bench.wait("requests are served", lambda: node.metrics()["lockstep_requests_total"] > 20000)
        node.stop()
        expect_exit(bench, 7, r"INCOMPLETE: 300000000 requests, [1-9]\d* succeeded, .* and \d+ never sent: \S")
    expect_exit(Process(*command, env={"LOCKSTEP_TIMEOUT_MS": "100"}), 7, "refused")


def test_bench_reports_json(work):
    with serve(bank, work + "/served") as node:
        report = load(node, 2000)
        assert report["schema"] == "lockstep.bench/1" and report["requests"] == 2000, report
        assert report["unsent"] == 0 and report["ended_by"] == "", report
        expect_exit(Process(bank, "bench", "--connect", node.addresses["listen"], "--json", "--rate", "nan"), 2, "rate")
        node.stop()


def test_bench_writes_the_latency_distribution():
    with serve(bank, "data") as node:
        load(node, 200, "--hgrm", "latency.hgrm")
        bench = bank, "bench", "--connect", node.addresses["listen"], "--count", "1"
        for path in "missing/latency.hgrm", "/dev/full":
            fails(7, [f"cannot write {path}"], *bench, "--hgrm", path)

        served = node.metrics()["lockstep_requests_total"]
        fails(7, ["cannot write missing/timeline.csv: No such file"], *bench, "--timeline", "missing/timeline.csv")
        assert node.metrics()["lockstep_requests_total"] == served

    heading, *rows = (line.split() for line in Path("latency.hgrm").read_text().splitlines() if line[:1] not in "#")
    assert heading[:3] == ["Value", "Percentile", "TotalCount"]
    values, percentiles, counts = ([float(row[column]) for row in rows] for column in range(3))
    assert all(column == sorted(column) for column in (values, percentiles, counts)), rows
    assert (percentiles[-1], counts[-1]) == (1, 200), rows


def test_bench_stops_at_its_duration_or_its_count():
    with serve(bank, "data") as node:
        bench = node.client_command("bench")
        assert run_json(*bench, "--seconds", "1", "--rate", "500")["replied"] == 500
        assert run_json(*bench, "--seconds", "1000", "--count", "70")["replied"] == 70

        closed_loop = run_json(*bench, "--seconds", "1", "--connections", "1", "--depth", "1")
        assert closed_loop["requests"] == closed_loop["replied"], closed_loop


def start_bench(node, *arguments, **options):
    bench = Process(*node.client_command("bench", "--json", *arguments), **options)
    bench.wait("requests are served", lambda: node.metrics()["lockstep_requests_total"] > 100)
    return bench


@pytest.mark.parametrize("fault", ["kill", "stop"])
def test_bench_executes_each_request_once_across_a_failover(new_cluster, fault):
    with new_cluster(bank) as cluster:
        leader = cluster.leader()
        arguments = "--workload numbered --seconds 4 --rate 2000 --senders 2 --timeline timeline.csv".split()
        bench = start_bench(cluster.nodes[leader], *arguments)
        getattr(cluster, fault)(leader)

        report = json.loads(bench.finish())
        assert report["replied"] == 8000 and report["reconnects"] >= 16, report

        query = cluster.nodes[cluster.leader()].client_command("query")
        totals = [run_json(*query, f"bank.Branch/{key}", "bank.GetTotal")["body"]["amount"] for key in range(16)]
        assert sum(totals) == sum(range(1, 8001))

    rows = list(csv.DictReader(Path("timeline.csv").read_text().splitlines()))
    assert [int(row["start_ms"]) for row in rows] == list(range(0, 100 * len(rows), 100))
    assert sum(int(row["replies"]) for row in rows) == 8000
    assert max(int(row["max_latency_ns"] or 0) for row in rows) == report["latency_ns"]["max"]
    assert 0 < report["longest_silence_ns"] <= report["latency_ns"]["max"]


def test_bench_gives_up_without_a_leader(new_cluster):
    with new_cluster(bank) as cluster:
        leader = cluster.nodes[cluster.leader()]
        bench = start_bench(leader, "--seconds", "1000", "--rate", "1000", env={"LOCKSTEP_TIMEOUT_MS": "5000"})

    report = json.loads(bench.finish(7))
    assert "found no leader within 5000 ms" in report["ended_by"]
    assert report["replied"] + report["lost"] + report["unsent"] == 1_000_000, report


def test_bench_explains_a_server_that_never_replies():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        bench = bank, "bench", "--connect", "%s:%d" % silent.getsockname()
        fails(7, ["no reply within 300 ms", "is a lockstep node"], "env", "LOCKSTEP_TIMEOUT_MS=300", *bench)


def test_copies_of_a_directory_give_their_connections_different_ids():
    """Otherwise a member that was rolled back could send the reply to an old request to a new client."""

    def first_connection_id(data):
        with serve(bank, data, "--http", "127.0.0.1:0") as node:
            url = f"http://{node.addresses['http']}/v1/Branch/3/Deposit"
            run("curl", "--fail", "--noproxy", "*", url, "--data", '{"account": 3, "amount": 1}')
            node.stop()
        # A request without a session is recorded with the ID of its connection.
        return json.loads(run(bank, "journal", "dump", data, "--type", "Deposit", "--json"))["session"]

    with serve(bank, "data") as node:
        node.stop()
    shutil.copytree("data", "copy")
    assert first_connection_id("data") != first_connection_id("copy")


def test_sigterm_interrupts_recovery(work):
    data, ready_file, requests = work + "/long", work + "/never-ready", 600000
    no_sync = ["--durability", "none", "--executors", "1"]
    with Node(bank, data, *no_sync, env={"LOCKSTEP_SNAPSHOTS_ON_SHUTDOWN": "false"}) as node:
        load(node, requests)
        node.stop()
    # The child inherits the signal mask, so SIGTERM stays pending until recovery checks for it.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    recovering = Process(bank, "serve", "--data", data, *any_ports, *no_sync, "--ready-file", ready_file)
    recovering.process.terminate()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    expect_exit(recovering, 0, "stopped while recovering: .*before seq")
    assert int(re.search(r"before seq (\d+)", recovering.log_text())[1]) < requests * 3 // 4, recovering.log_text()
    assert not os.path.exists(ready_file) and not os.path.exists(ready_file + ".tmp")
    run(bank, "verify", "--replay", "--data", data)


def test_oversized_configuration_is_rejected(work):
    command = [bank, "serve", "--data", work + "/new/too-large", *any_ports]
    if os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") < 40 << 30:  # A larger host may have enough memory.
        config = write_config(work + "/node.toml", {"threads.executors": 64, "threads.perimeters": 64})
        expect_exit(
            Process(*command, "--config", config),
            2,
            "64 executors and 64 perimeters",
            r"[0-9.]+ GiB of memory",
            "fewer",
        )
    assert not os.path.exists(work + "/new")


def test_maximum_shard_count_works(work):
    data = work + "/shards"
    with serve(bank, data, "--executors", "1", settings={"genesis.shards": 4096}) as node:
        load(node, 20000)
        node.stop()
    run(bank, "verify", "--replay", "--data", data)


def test_unwritable_ready_file_leaves_no_files(work):
    data = work + "/new/not-ready"
    for path in (work + "/no/such/directory", work):
        expect_exit(Process(bank, "serve", "--data", data, *any_ports, "--ready-file", path), 7, "ready file", path)
    assert not os.path.exists(work + "/new") and not os.path.exists(work + ".tmp")


def test_ipv6_works(work):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this host has no IPv6 loopback address")
    with serve(bank, work + "/ipv6", listen="[::1]:0") as node:
        assert node.addresses["listen"].startswith("[::1]:"), node.addresses
        load(node, 1000)
        node.stop()


def test_admin_address_is_optional(work):
    with serve(bank, work + "/no-admin", admin="") as node:
        node.stop()
        assert node.addresses["admin"] == "" and "without an admin address" in node.log_text(), node.log_text()
