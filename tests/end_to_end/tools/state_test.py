# SPDX-License-Identifier: Apache-2.0
"""`state show`, `state diff`, the filters of `journal dump`, `journal cut --new-snapshot` and `verify --jobs`."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest

from node import Process, Redis, run, wait_until
from programs import bank, lockstep, poison
from support import (
    contents,
    fails,
    flip_bit,
    journal_records,
    load,
    run_json,
    send_request,
    serve,
    with_resp,
    without_executables,
)

forging_value = -661  # See poison/poison.cpp.


def take_snapshot(node, send):
    request = Process(lockstep, "cluster", "snapshot", node.addresses["admin"])
    while request.running():  # A snapshot is taken at a checkpoint, so send requests until the node reaches one.
        send()
    request.finish()


def snapshots(directory):
    return sorted(str(path) for path in Path(directory).glob("snap-*.snp"))


def dump(data, *arguments):
    return journal_records(lockstep, data, *arguments)


def show(data, *arguments, program=bank, source=None):
    return run_json(program, "state", "show", "--data", source or data, *arguments)


def differences(report):
    return {each["path"]: tuple(each[side] and each[side]["value"] for side in "ab") for each in report["differences"]}


@contextlib.contextmanager
def loaded_node(data):
    """Runs a node that has taken two snapshots, with requests before, between and after them."""
    with serve(bank, data, settings={"genesis.checkpoint_interval": 64, "snapshots.on_shutdown": False}) as node:
        for _ in range(2):
            load(node, 500)
            take_snapshot(node, lambda: load(node, 64))
        load(node, 500)
        yield node
        node.stop()


@pytest.fixture(scope="module")
def data(module_work):
    with loaded_node(module_work + "/data"):
        pass
    return module_work + "/data"


def test_pages_of_a_running_node_add_up_to_its_reply(work):
    with loaded_node(data := work + "/data") as node:
        total = run_json(bank, "query", "bank.Branch/3", "bank.GetTotal", "--connect", node.addresses["listen"])["body"]
        pages = [
            show(data, "bank.Branch/3.accounts", "--offset", str(i), "--limit", "7")
            for i in range(0, total["accounts"], 7)
        ]
        balances = {entry["path"]: entry["value"] for page in pages for entry in page["entries"]}
        assert len(pages) > 1 and (len(balances), sum(balances.values())) == (total["accounts"], total["amount"]), pages
    actors = show(data, "--offset", "14")
    assert actors["actor_counts"] == {"bank.Branch": 16}, actors
    assert [entry["path"] for entry in actors["entries"]] == ["bank.Branch/14", "bank.Branch/15"], actors
    posting = show(data, "bank.Branch/3.postings[1]")["value"]
    assert posting["type"] == "bank.Posted" and posting["fields"]["amount"] == posting["fields"]["balance"], posting
    timer = show(data, "bank.Branch/3")["entries"][-1]["value"]
    assert (timer["message"], timer["body"], timer["period_ns"]) == ("bank.Accrue", {"rate_ppm": 50}, 86400 * 10**9), (
        timer
    )


def test_errors_say_what_is_available(data):
    for path, phrase in (
        ("bank.Brunch/3", "bank.Branch"),
        ("bank.Branch/99", "keys from 0 to 15"),
        ("bank.Branch/3.acounts", "accounts"),
        ("bank.Branch/3.accounts[4]", "bank.Branch/3.accounts is {"),
    ):
        fails(2, [phrase], bank, "state", "show", path, "--data", data)
    fails(2, ["neither"], bank, "state", "diff", "50", "60", "bank.Branch/3.accounts[4]", "--data", data)
    bare = without_executables(data)
    fails(5, ["snapshots only at seq", "executable"], lockstep, "state", "show", "--data", bare, "--at", "50")
    fails(2, ["same file or directory"], bank, "state", "diff", data, data + "/.")
    fails(4, ["different application"], poison, "state", "show", "--data", bare, "--at", "50")
    fails(2, ["KEY is a number"], bank, "replay", "blame", "bank.Branch/three", "--data", data)
    fails(2, ["is empty"], bank, "replay", "blame", "bank.Branch/3", "--from", "60", "--to", "50", "--data", data)
    fails(2, ["are: bank.Branch.postings"], bank, "state", "export", "--events", "bank.Branch.posts", "--data", data)


def test_a_snapshot_needs_no_actor_code_and_equals_the_replay(work, data):
    older, newer = snapshots(data)
    stored = show(data, program=lockstep)
    assert stored["source"]["path"] == newer, stored["source"]
    run(lockstep, "journal", "cut", data, "-o", journal_only := f"{work}/journal-only")
    replayed = show(data, "--at", str(stored["source"]["position"]["seq"]), source=journal_only)
    assert replayed["source"]["replayed"] and replayed["entries"] == stored["entries"]
    run(bank, "state", "diff", older, journal_only)
    everything = run_json(lockstep, "state", "diff", older, newer, "--limit", "100000", status=1)
    page = run_json(lockstep, "state", "diff", older, newer, "--offset", "30", "--limit", "40", status=1)
    assert page["more"] and not everything["more"] and page["differences"] == everything["differences"][30:70]


def test_a_query_cannot_fill_the_disk(data):
    query = "with recursive c(x) as (select 1 union all select x + 1 from c limit 4000) select randomblob(500000) from c order by 1"
    fails(2, ["MiB of temporary files"], bank, "state", "sql", query, "--data", data)


def test_a_forged_snapshot_is_rejected(work):
    with serve(poison, f"{work}/forged", *with_resp) as node:
        assert Redis(node.port("resp")).ask("ADD", forging_value) == forging_value
        snapshot = run(lockstep, "cluster", "snapshot", node.addresses["admin"]).split()[-1]
        Redis(node.port("resp")).ask("ADD", 1)
        node.stop()
    run(lockstep, "journal", "cut", f"{work}/forged", "-1..end", "-o", copy := f"{work}/forged_copy")
    for command in (
        (lockstep, "verify", "--files", copy),
        (poison, "verify", "--replay", "--data", copy),
        (poison, "state", "show", "adder/1", "--data", copy),
        (poison, "restore", copy, "--data", f"{work}/restored"),
        (lockstep, "restore", snapshot, "--data", f"{work}/restored"),
    ):
        fails(3, ["adder/1", "capacity"], *command)


def test_a_deposit_changes_one_account(data):
    records = dump(data, "200..400")
    deposit = next(
        this
        for this, following in zip(records, records[1:])
        if this["type"] == "bank.Deposit" and this["batch"] == following["batch"]
    )
    report = run_json(bank, "state", "diff", str(deposit["seq"] - 1), str(deposit["seq"]), "--data", data, status=1)
    (path, (before, after)), (_, (_, posting)) = differences(report).items()
    assert posting["fields"] == {**deposit["body"], "balance": after}, report
    assert path == f"bank.Branch/{deposit['key']}.accounts[{deposit['body']['account']}]", report
    assert after - (before or 0) == deposit["body"]["amount"], report


def test_dump_filters_by_actor_and_time(data):
    records = dump(data)
    for arguments in (("--data", data, "start..9"), ("start..9", "--data", data)):
        assert run(lockstep, "journal", "dump", *arguments) == run(lockstep, "journal", "dump", data, "1..9")
    assert dump(data, "--actor", "bank.Branch/3") == [
        each for each in records if (each["actor_type"], each["key"]) == ("bank.Branch", 3)
    ]
    assert dump(data, "--actor", "bank.Branch") == [each for each in records if each["type"].startswith("bank.")]
    since, until = (run(lockstep, "journal", "dump", data, seq).split()[1] for seq in ("300", "1200"))
    period = range(records[299]["time_ns"], records[1199]["time_ns"] + 1)
    assert dump(data, "--from", since, "--to", until) == [each for each in records if each["time_ns"] in period]
    assert dump(data, "--from", "2001-01-01T00:00:00Z", "--to", "2200-01-01T00:00:00Z") == records
    assert dump(data, "--from", "300", "--to", "1200") == records[299:1200]
    fails(2, ["timestamps run from"], lockstep, "journal", "dump", data, "--to", "2001-01-01T00:00:00Z")
    fails(2, ["bank.Branch"], lockstep, "journal", "dump", data, "--actor", "Brunch/3")


def test_a_cut_with_a_new_snapshot_starts_at_its_range(work, data):
    record, before = dump(data, "-100..end")[0], contents(data)
    cut = run_json(
        bank, "journal", "cut", data, f"{record['seq']}..end", "--new-snapshot", "-o", out := f"{work}/incident"
    )
    assert cut["first_batch"] == record["batch"] and contents(data) == before, cut
    run(bank, "verify", "--replay", "--data", out)
    run(bank, "state", "diff", data, out)
    early = run_json(lockstep, "journal", "cut", data, "1..100", "-o", f"{work}/early")["to"]
    fails(5, ["no position is in both"], bank, "state", "diff", out, early)


def test_the_hash_of_the_starting_snapshot_does_not_verify_a_replay(work, data):
    seq = show(data, source=snapshots(data)[0], program=lockstep)["source"]["position"]["seq"]
    run(lockstep, "journal", "cut", data, f"{seq + 1}..end", "-o", out := f"{work}/one-hash")
    os.truncate(f"{out}/hashlog", 2 * 128)  # Keeps the header and the hash of the snapshot.
    report = run_json(bank, "verify", "--replay", "--data", out, status=5)
    assert (report["verdict"], report["compared"]) == ("incomplete", 1), report
    fails(5, ["INCOMPLETE"], bank, "verify", "--replay", "--data", out)


def test_jobs_give_the_result_of_one_replay(work, data):
    def verify(directory, *arguments):
        report = run_json(bank, "verify", "--replay", "--data", directory, *arguments)
        return report.pop("parts"), report | {"seconds": 0, "data": ""}

    _, whole = verify(data)
    assert verify(data, "--jobs", "2") == (3, whole)
    shutil.copytree(data, corrupt := f"{work}/corrupt")
    flip_bit(snapshots(corrupt)[0], 5000)
    assert verify(corrupt, "--jobs", "2") == (2, whole)


def test_replicas_are_equal_only_if_the_nodes_were(work):
    bad, bad_journal, good = (f"{work}/{name}" for name in ("bad", "bad-journal", "good"))
    with serve(
        poison, bad, *with_resp, env={"POISON_HOST_DIFFERS": "1"}, settings={"genesis.checkpoint_interval": 4}
    ) as node:
        redis = Redis(node.port("resp"))
        assert redis.ask("ADD", 664) == 665
        take_snapshot(node, lambda: redis.ask("ADD", 0))
        redis.ask("ADD", 0)
        node.stop()
    for copy in (bad_journal, good):
        run(lockstep, "journal", "cut", bad, "-o", copy)
    os.remove(f"{good}/hashlog")
    fails(5, ["no recorded hashes"], poison, "state", "diff", good, bad)
    with serve(poison, good) as node:  # Records the correct hashes for the same journal.
        node.stop()
    assert differences(run_json(poison, "state", "diff", good, bad, status=1)) == {"adder/1.sum": (664, 665)}
    fails(5, ["INCOMPLETE", "replay bisect"], poison, "state", "diff", good, bad_journal)
    unconfirmed = f"{work}/unconfirmed"
    fails(1, ["cannot confirm"], poison, "journal", "cut", bad_journal, "3..end", "--new-snapshot", "-o", unconfirmed)
    assert not os.path.exists(unconfirmed)
    # Without a hash log, the wrong snapshot is detected only where two parallel jobs meet: the replayed state of the
    # first job must match the snapshot from which the second starts.
    os.remove(f"{bad}/hashlog")
    fails(1, [os.path.basename(snapshots(bad)[0])], poison, "verify", "--replay", "--data", bad, "--jobs", "2")


def test_dump_filters_by_field_and_never_returns_nothing_in_silence(data):
    transfers = dump(data, "--type", "Transfer")
    body = transfers[-1]["body"]
    fields = ("--field", f"to={body['to']}", "--field", f"amount={body['amount']}")
    assert dump(data, *fields) == [each for each in transfers if each["body"] | {"from": body["from"]} == body]
    assert dump(data, "--principal", "0", "--type", "Transfer") == transfers
    for status, phrase, *arguments in (
        (2, "similar fields: amount", "--field", "amuont=5"),
        (2, "write --field NAME=VALUE", "--field", "amount"),
        (2, "bank.Credit is sent only by actors", "--type", "bank.Credit"),
        (2, "bank.GetTotal is a query", "--type", "GetTotal"),
        (2, "bank.Rejected is not a request", "--type", "Rejected"),
        (0, "no record from seq 1 to", "--field", "amount=-77"),
        (0, "no record from seq 1 to", "--principal", "5", "--last", "3"),
        (0, "no record from seq 1 to", "--idempotency-key", "k"),
    ):
        fails(status, [phrase], lockstep, "journal", "dump", data, *arguments)


def test_snapshots_follow_execution_time(work):
    del os.environ["LOCKSTEP_SNAPSHOTS_EVERY_REPLAY_MS"]
    with serve(bank, "data", settings={"snapshots.every_replay_ms": 1, "snapshots.every_bytes": 1 << 40}) as node:
        wait_until("a snapshot is taken", lambda: load(node, 50_000, "--workload", "deposits") and snapshots("data"))


def test_older_snapshots_stay_within_their_budget(work):
    def take(count, history_bytes):
        with serve(
            bank, "data", settings={"snapshots.history_bytes": history_bytes, "snapshots.on_shutdown": False}
        ) as node:
            for _ in range(count):
                send_request(node, "bank.Branch/3", "bank.Deposit", {"account": 3, "amount": 1})
                run(lockstep, "cluster", "snapshot", node.addresses["admin"])
            node.stop()
        return [os.path.getsize(path) for path in snapshots("data")]

    sizes = take(6, 1 << 30)
    assert len(sizes) == 6
    assert len(take(1, max(sizes) * 5 // 2)) == 4
    assert len(take(1, 0)) == 2
