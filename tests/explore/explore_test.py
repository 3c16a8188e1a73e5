# SPDX-License-Identifier: Apache-2.0
"""Runs `explore` on applications with planted bugs, on their fixed versions, and on the examples."""

import glob
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from node import Process, run, wait_until
from programs import bank, build, kv, matching_engine
from support import fails, run_json, serve

# For each bug: its application, and a part of the title of its failure. That is empty if the bug has several effects.
bugs = {
    "amend_to_zero": ("broker", "credit is conserved"),
    "cancel_race": ("broker", "credit is conserved"),
    "overflow": ("broker", "credit is conserved"),
    "absent_field": ("tickets", "null pointer dereference in tickets.Show::on(tickets.Pay)"),
    "missing_owner_check": ("tickets", "only the holder pays"),
    "timer_race": ("tickets", "every payment buys a seat"),
    "cancel_refunds_returned_units": ("shop", "refunds do not exceed the payment"),
    "expires_while_paying": ("shop", ""),
    "total_overflows": ("shop", "the total is price times units"),
    "host_chosen_before_erase": ("arena", "the host is in the lobby"),
    "kick_during_equip": ("arena", ""),
    "trade_with_self": ("arena", "items are conserved"),
    "books_twice_while_waiting": ("agency", "each guest has one room"),
    "paid_twice": ("courier", "money is conserved"),
}


def planted(name):
    return f"{build}/tests/explore/{name}"


broker, tickets, faulty = map(planted, ("broker", "tickets", "faulty"))


def explore(program, *arguments, runs=20_000, status=0):
    """Has no time limit, because the number of runs that a bug needs differs between builds."""
    done = subprocess.run(
        [program, "dev", "explore", "--seed", "1", "--runs", str(runs), "--json", *arguments], capture_output=True
    )
    assert done.returncode == status, done
    return json.loads(done.stdout)


@pytest.mark.parametrize("bug", bugs)
def test_a_planted_bug_is_found_shrunk_and_saved(bug, rounds):
    if bug in ("cancel_refunds_returned_units", "trade_with_self") and rounds <= 3:
        pytest.skip("this bug can take a CPU minute; ./dev torture searches for it")
    os.environ["BUG"] = bug
    program, title = planted(bugs[bug][0]), bugs[bug][1]
    failure = explore(program, status=1)["failure"]
    assert title in failure["title"] and failure["requests"] <= 10 and failure["reproduced"], failure
    run(program, "verify", "--replay", "--data", failure["data"])
    if failure["kind"] == "invariant":
        fails(1, [title], program, "verify", "--invariants", "--data", failure["data"])


@pytest.mark.parametrize("seed", range(1, 9))
def test_handlers_that_accept_only_certain_times_are_reached(seed):
    run(planted("rooms"), "dev", "explore", "--seed", str(seed), "--runs", "1000", "--strict")


@pytest.mark.parametrize("name", sorted({name for name, _ in bugs.values()}))
def test_a_fixed_application_passes(name):
    report = explore(planted(name), runs=900)
    assert report["verdict"] == "passed" and report["coverage_guided"] and report["invariants"], report
    assert {"full memory", "restarts", "shared batches", "ended sessions"} <= report["variations"].keys()
    assert {"failed calls", "deferred messages"} <= report[
        "variations"
    ].keys() or name == "courier"  # It has only transactions.
    assert {"deliveries between groups", "repeated deliveries"} <= report["variations"].keys() or name != "agency"
    assert not os.path.exists("explore")


@pytest.mark.parametrize("program", [bank, kv, matching_engine], ids=os.path.basename)
def test_the_examples_pass(program):
    explore(program, runs=300)


def test_a_seed_gives_the_same_failure_with_any_number_of_jobs():
    os.environ["BUG"] = "amend_to_zero"
    one, three = (explore(broker, "--jobs", jobs, status=1) for jobs in "13")
    assert (one["runs"], one["failure"]) == (three["runs"], three["failure"])


@pytest.mark.parametrize("name", ["arena", "courier"])
def test_a_seed_gives_the_same_search_at_other_addresses(name):
    """The path and the environment move the stack, even on a host without address randomisation."""
    first = explore(planted(name), "--jobs", "1", runs=300)
    os.environ["PADDING"] = "x" * 10_000
    second = explore(shutil.copy(planted(name), "./a-copy-with-another-path"), "--jobs", "3", runs=300)
    del first["seconds"], second["seconds"]
    assert first == second


@pytest.mark.parametrize(
    "bug, kind",
    [
        ("crash", "crash"),
        ("loop", "hang"),
        ("echo", "hang"),
        ("stuck", "stuck_call"),
        ("clock", "nondeterminism"),
        ("global", "nondeterminism"),
        ("erased", "nondeterminism"),
        ("checksum", "trap"),
        ("abort", "trap"),
        ("lost_timer", "lost_message"),
        ("lost_send", "lost_message"),
    ],
)
def test_failures_that_need_no_invariant(bug, kind):
    os.environ["BUG"] = bug
    failure = explore(faulty, status=1)["failure"]
    assert failure["kind"] == kind and failure["requests"] <= 2 and Path(failure["test"]).exists(), failure


def test_lost_messages_can_be_allowed():
    os.environ["BUG"] = "lost_timer"
    explore(faulty, "--skip", "lost-messages", runs=300)


def test_a_vacuous_search_does_not_pass():
    os.environ["BUG"] = "unreachable"
    fails(
        5,
        ["INCOMPLETE: no request succeeded", "NOT REACHED: Faulty::on(faulty.Poke) never succeeded"],
        faulty,
        "dev",
        "explore",
        "--runs",
        "64",
    )
    del os.environ["BUG"]
    assert explore(faulty, "--skip", "failed-calls", runs=300)["not_reached"] == [
        "Faulty::failed(faulty.Ask) never ran"
    ]
    last_line = run(faulty, "dev", "explore", "--skip", "failed-calls", "--runs", "300").splitlines()[-1]
    assert last_line.endswith("but it did not reach Faulty::failed(faulty.Ask)"), last_line
    explore(faulty, "--skip", "failed-calls", "--strict", runs=300, status=5)
    explore(faulty, "--strict", runs=600)


def test_a_search_starts_from_a_snapshot_and_history_is_checked():
    def send(message, fields):
        run(broker, "send", "broker.Trader/987654321", message, fields, "--connect", node.addresses["listen"])

    os.environ["BUG"] = "amend_to_zero"
    with serve(broker, "data") as node:
        send("broker.Place", '{"order": 5550123, "price": 7, "quantity": 9}')
        node.stop()
    assert run_json(broker, "verify", "--invariants", "--data", "data")["verdict"] == "holds"
    failure = explore(broker, "--snapshot", glob.glob("data/*.snp")[0], status=1)["failure"]
    fails(1, ["credit is conserved"], broker, "verify", "--invariants", "--data", failure["data"])

    with serve(broker, "data") as node:
        send("broker.Amend", '{"order": 5550123, "quantity": 0}')
        for order in range(20):
            send("broker.Place", f'{{"order": {order}, "price": 1, "quantity": 1}}')
        node.stop()
    amended = run_json(broker, "journal", "dump", "data", "--type", "Amend")["seq"]
    for every in "1", "7":
        fails(
            1,
            [f"is broken first by seq {amended}:"],
            broker,
            "verify",
            "--invariants",
            "--data",
            "data",
            "--every",
            every,
        )
    report = run_json(broker, "verify", "--invariants", "--data", "data", status=1)
    violation = report["violation"]
    assert (report["verdict"], violation["invariant"], violation["seq"]) == ("broken", "credit is conserved", amended)
    assert (violation["actor"], violation["idle"], violation["at_start"]) == ("broker.Trader/987654321", False, False)
    assert violation["invocation"].startswith(f"{violation['batch']}."), violation
    run(broker, "verify", "--invariants", "--data", "data", "--to", str(amended - 1))
    os.remove("data/history.json")  # It leads to the broker's executable.
    fails(2, ["invariants"], kv, "verify", "--invariants", "--data", "data")


def test_a_search_keeps_files_that_it_did_not_save():
    os.environ["BUG"] = "lost_timer"
    os.makedirs("explore/1")
    notes = Path("explore/1/notes.txt")
    notes.write_text("mine")
    search = faulty, "dev", "explore", "--seed", "1", "--runs", "300"
    fails(2, ["explore/1 exists and is not a run"], *search)
    fails(7, [f"cannot write to the directory {notes}"], *search, "--out", str(notes))
    assert os.listdir("explore/1") == ["notes.txt"] and notes.read_text() == "mine"


def test_out_saves_a_passing_run():
    os.environ.pop("BUG", None)
    search = broker, "dev", "explore", "--seed", "1", "--runs", "20"
    run(*search)
    assert not os.path.exists("explore")
    for _ in range(2):  # The second search replaces the run of the first.
        assert run_json(*search, "--out", "runs")["data"] == "runs/1"
    run(broker, "verify", "--checked", "--data", "runs/1")
    assert "Trader/" in run(broker, "journal", "dump", "runs/1", "--actor", "Trader")


def test_a_signal_ends_the_search_with_a_report():
    with Process(broker, "dev", "explore", "--seconds", "1000") as search:
        children = Path(f"/proc/{search.process.pid}/task/{search.process.pid}/children")
        seen = set()
        wait_until("many runs have started", lambda: seen.update(children.read_text().split()) or len(seen) > 20)
        search.process.send_signal(signal.SIGINT)
        search.finish()
        assert "no failure in" in search.output()
