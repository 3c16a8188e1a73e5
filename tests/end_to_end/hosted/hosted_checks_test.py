# SPDX-License-Identifier: Apache-2.0
"""Finds the faults that are planted in the hosted book (tests/programs/hosted/faults.hpp)."""

import contextlib
import os
import platform
from pathlib import Path

import pytest
from lockstep import Client, RequestFailed

from cards_cluster import start, wait_bundle
from node import run, timeout_s
from programs import hosted, lockstep, root, venue
from support import fails, journal_records, run_json, send_request, serve, wait_idle_checkpoint

program = hosted[0]
x86_only = pytest.mark.skipif(platform.machine() != "x86_64", reason="lint, source lines and the matrix need x86-64")


def add(id, **fields):
    return "venue.Add", {"id": id, "account": "a", "price": 100, "quantity": 5} | fields


def record(requests, snapshot_after=None):
    with serve(program, "data", "--http", "127.0.0.1:0") as node:
        with Client("http://" + node.addresses["http"], timeout=timeout_s) as client:
            for count, (message, fields) in enumerate(requests, 1):
                with contextlib.suppress(RequestFailed):
                    client.request("hosted.Book", 1, message, fields)
                if count == snapshot_after:
                    run(lockstep, "cluster", "snapshot", node.addresses["admin"])
        node.stop()


def record_mixed_flow():
    """Has 40 changes, two saves and one rebuild. The first snapshot has four unsaved changes."""
    refusal = "hosted.AddThenRefuse", {"id": 99, "price": 1}
    sales = [add(id, sell=True, quantity=3) for id in range(31, 40)]
    record([*map(add, range(1, 31)), refusal, *sales, ("venue.CancelAll", {"account": "a"})], snapshot_after=20)


def matrix(status, *options):
    report = run_json(program, "verify", "--replay", "--matrix", "--data", "data", *options, status=status)
    return {each["name"]: each for each in report["variations"]}


def explore(runs=20_000, status=1):
    os.environ["HOSTED_ONLY_BOOK"] = "1"
    return run_json(program, "dev", "explore", "--seed", "1", "--runs", str(runs), status=status)


@x86_only
def test_a_correct_book_passes_every_check():
    record_mixed_flow()
    assert matrix(0)["rebuild"]["verdict"] == "equal"
    run(program, "verify", "--replay", "--checked", "--data", "data")
    assert run_json(program, "verify", "--invariants", "--data", "data")["verdict"] == "holds"
    assert "saves of hosted objects" in explore(runs=300, status=0)["variations"]


def test_the_profile_shows_saves_and_rebuilds():
    record_mixed_flow()
    rows = {row["message"]: row for row in run_json(program, "replay", "profile", "--data", "data")["handlers"]}
    row = rows["venue.Add"]
    assert (row["saves"], row["rebuilds"]) == (2, 1) and row["saves_ns"] + row["rebuilds_ns"] <= row["total_ns"]
    assert "rebuilds after undone changes" in run(program, "replay", "profile", "--data", "data")


def test_diff_shows_the_fields_that_another_release_changes():
    record_mixed_flow()
    run(program, "replay", "diff", "--data", "data", "--with", program)
    first = run_json(program, "replay", "diff", "--data", "data", "--with", hosted[1], status=1)["differences"][0]
    names = {each["name"] for each in first["results"]}
    assert first["message"]["id"] == 31 and {"engine.orders[0].open", "engine.orders[29].open"} <= names, first


@x86_only
def test_explore_finds_a_bug_inside_the_book_and_blame_locates_it():
    os.environ["HOSTED_FAULT"] = "lost_unit"
    failure = explore()["failure"]
    assert "the best bid has the quantity" in failure["title"] and failure["reproduced"], failure
    assert failure["requests"] <= 5, failure
    violation = run_json(program, "verify", "--invariants", "--data", failure["data"], status=1)["violation"]
    path = f"{violation['actor']}.engine.orders[0].open"
    blamed = run(program, "replay", "blame", path, "--last", "1", "--lines", "--data", failure["data"])
    source = (root / "examples/venue/book.hpp").read_text().splitlines()
    [line] = [number for number, text in enumerate(source, 1) if "cancel(maker.other->id)" in text]
    assert violation["invocation"] in blamed and f"book.hpp:{line}" in blamed, blamed


def record_unsavable_book():
    os.environ["HOSTED_FAULT"] = "cannot_save"
    record([add(1, price=13), add(2)])


def test_diff_is_incomplete_if_neither_build_can_save():
    record_unsavable_book()
    fails(5, ["cannot compare", "an unlucky price"], program, "replay", "diff", "--data", "data", "--with", program)


@x86_only
def test_the_matrix_is_incomplete_if_a_save_fails():
    record_unsavable_book()
    result = matrix(5)["repeat"]
    assert result["verdict"] == "incomplete" and "an unlucky price" in result["reason"], result


def test_explore_finds_a_save_that_fails():
    os.environ["HOSTED_FAULT"] = "unsavable_pair"
    failure = explore()["failure"]
    assert (failure["kind"], failure["requests"], failure["reproduced"]) == ("failed_save", 2, True), failure
    found = run_json(program, "verify", "--replay", "--checked", "--data", failure["data"], status=1)
    assert "cannot save a pair" in found["hosted_object"]["what"]


def test_explore_and_checked_replay_find_a_save_that_loses_data():
    os.environ["HOSTED_FAULT"] = "lost_turnover"
    failure = explore()["failure"]
    assert (failure["title"], failure["reproduced"]) == ("a save changes a hosted object", True), failure
    record_mixed_flow()
    fails(1, ["loses data in a save", "engine.turnover"], program, "verify", "--replay", "--checked", "--data", "data")


def test_explore_verifies_the_exact_save_and_the_undo_of_the_example():
    run(venue, "dev", "explore", "--seed", "1", "--runs", "500")


def test_explore_finds_a_constructor_that_breaks_an_invariant():
    os.environ["HOSTED_FAULT"] = "loads_wrong_level"
    failure = explore()["failure"]
    assert (failure["kind"], failure["requests"]) == ("invariant", 1), failure
    assert "kit.save_objects();" in Path(failure["test"]).read_text()
    fails(1, ["a save of the hosted objects"], program, "verify", "--invariants", "--data", failure["data"])


@x86_only
@pytest.mark.parametrize("fault", ["pointer_order", "unchecked_pointer_order"])
def test_the_matrix_finds_a_container_that_is_ordered_by_pointer(fault):
    os.environ["HOSTED_FAULT"] = fault
    record([*map(add, range(1, 21)), ("venue.CancelAll", {"account": "a"})])
    results = matrix(1)
    assert results["heap-order"]["findings"][0]["handler"] == "request venue.CancelAll", results
    assert {results[name]["verdict"] for name in ("calls", "repeat", "heap-fill", "stack-fill")} == {"equal"}, results


@x86_only
@pytest.mark.parametrize("kib, verdict", [(140_000, "diverged"), (270_000, "incomplete")])
def test_the_matrix_varies_a_crowded_heap_and_reports_a_full_one(kib, verdict):
    os.environ["HOSTED_FAULT"] = "pointer_order"
    with serve(program, "data", settings={"snapshots.on_shutdown": False}) as node:
        send_request(node, "hosted.Cache/1", "hosted.Grow", {"kib": kib})
        if verdict == "diverged":
            for request in add(1), add(2), ("venue.Cancel", {"id": 1}), add(3), ("venue.CancelAll", {"account": "a"}):
                send_request(node, "hosted.Book/1", *request)
        node.stop()
    others = "calls repeat heap-fill stack-fill addresses executors restore rebuild cpu-features".split()
    result = matrix(None, *(f"--skip={name}" for name in others))["heap-order"]
    assert result["verdict"] == verdict and ("outgrew" in result["reason"]) == (verdict == "incomplete"), result


@x86_only
def test_a_change_outside_apply_is_found():
    os.environ["HOSTED_FAULT"] = "change_outside_apply"
    record([add(1), add(2), ("venue.Cancel", {"id": 2})])
    expected = "engine.orders[0].open is 6, but 5 after a rebuild"
    assert expected in matrix(1)["rebuild"]["reason"]
    fails(1, [expected, "outside apply()"], program, "verify", "--replay", "--checked", "--data", "data")


@x86_only
def test_lint_reaches_each_function_of_the_hosted_class():
    report = run_json(venue, "dev", "lint")
    assert report["complete"] and {Path(each["file"]).name for each in report["not_followed"]} <= {"book.hpp"}, report
    findings = run_json(program, "dev", "lint", status=1)["findings"]
    callers = {each["subject"]: each["handlers"] for each in findings}
    assert callers["getuid"] == ["hosted.Book constructor of engine"]
    assert callers["getgid"] == ["hosted.Book save() of engine"]
    assert "hosted.Book apply(venue::Cancel) of engine" in callers["getppid"]
    assert "hosted.Book on venue.CancelAll" in next(f["handlers"] for f in findings if f["rule"] == "address-order")


def bisect(new_cluster, fault, requests, saves=False):
    """Only the third member has the fault."""
    os.environ["LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS"] = "1000"
    cluster = new_cluster(program, start=False)
    leader = start(cluster, [{}, {}, {"HOSTED_FAULT": fault}])
    for message, fields in requests:
        send_request(leader, "hosted.Book/1", message, fields)
    if saves:
        wait_idle_checkpoint(leader)
        run(lockstep, "cluster", "snapshot", "--save-objects", leader.addresses["admin"])
    bundles = [wait_bundle(cluster, i) for i in (0, 2)]
    cluster.end()
    seqs = [each["seq"] for each in journal_records(lockstep, bundles[0], "--type", "venue.Add")]
    return run_json(program, "replay", "bisect", *bundles, status=1), seqs


def test_bisect_names_the_first_change_that_differs_between_two_saves(new_cluster):
    requests = [add(id, sell=id in (20, 22), quantity=2 if id in (20, 22) else 5) for id in range(1, 35)]
    report, seqs = bisect(new_cluster, "newest_first", requests)
    change = report["differences"][0]
    assert report["cause"] == "handler" and report["invocation"]["seq"] == seqs[19], report
    assert (change["kind"], change["name"]) == ("change", "change of hosted.Book/1.engine")
    assert change["a"] != change["b"] and all(change[side].startswith('venue.Add {"id": 20') for side in "ab")


@x86_only
def test_bisect_names_the_saved_field_that_the_checksum_misses(new_cluster):
    requests = [add(id, sell=id == 20) for id in range(1, 35)]
    report, seqs = bisect(new_cluster, "double_volume", requests)
    values = [(each["name"], each["a"], each["b"]) for each in report["differences"]]
    assert values == [("hosted.Book/1.engine.turnover.volume", "5", "10")], report
    assert report["cause"] == "handler" and report["invocation"]["seq"] == seqs[31], report
    assert "book.hpp" in report["differences"][0]["stores"][0]["file"], report
    assert ["checksum()" in each for each in report["undetermined"]] == [True], report


def test_bisect_names_the_field_that_first_differs_in_the_save_of_an_operator(new_cluster):
    report, _ = bisect(new_cluster, "double_volume", [add(1), add(2, sell=True)], saves=True)
    [value] = report["differences"]
    assert (value["name"], value["a"], value["b"]) == ("hosted.Book/1.engine.turnover.volume", "5", "10"), report
    assert "writer" in value, report
