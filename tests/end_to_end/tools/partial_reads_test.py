# SPDX-License-Identifier: Apache-2.0
"""The debugging commands read only the actors of a snapshot that they need, and report damage in those."""

import contextlib
import json
import os
import shutil
import socket
import struct
import subprocess
from pathlib import Path

import pytest

from node import capture, run, timeout_s
from programs import lockstep, wallets
from support import fails, flip_bit, journal_records, load, run_json, send_request, serve

# Three wallets besides the 100,000 of the load. Their balances identify their bytes in the snapshot.
payer, payee, bystander = 200_001, 200_002, 200_003
balances = {payer: 1_234_567_891, payee: 2_345_678_912, bystander: 3_456_789_123}


def wallet(key):
    return f"wallets.Wallet/{key}"


def deposit(node, key, cents):
    send_request(node, wallet(key), "wallets.Deposit", {"cents": cents})


class History:
    """`whole` has a snapshot, a deposit of 1 to the payer, and a payment of 5. `cut` starts at that snapshot."""

    def __init__(self, work):
        self.whole, self.cut = f"{work}/whole", f"{work}/cut"
        with serve(wallets, self.whole, settings={"snapshots.on_shutdown": False}) as node:
            load(node, 200_000)
            for key, cents in balances.items():
                deposit(node, key, cents)
            snapshot = Path(run(lockstep, "cluster", "snapshot", node.addresses["admin"]).split()[-1])
            deposit(node, payer, 1)
            send_request(node, wallet(payer), "wallets.Pay", {"to": payee, "cents": 5})
            node.stop()
        run(lockstep, "journal", "cut", self.whole, "-1..end", "-o", self.cut)
        self.snapshot = snapshot.name
        self.start = run_json(lockstep, "info", "--quick", self.cut)["snapshots"][0]["seq"]
        self.payment = journal_records(lockstep, self.cut, "--type", "Pay")[-1]["seq"]

    def damaged(self, data, key, copy="damaged"):
        """Returns a copy of `data` with a flipped bit in one wallet."""
        snapshot = Path(shutil.copytree(data, copy), self.snapshot)
        flip_bit(snapshot, snapshot.read_bytes().rindex(struct.pack("<Q", balances[key])))
        return copy

    def questions(self):
        """Returns commands that need the payee, each with its exit status and a part of its answer."""
        after, later = str(balances[payee] + 5), ("--from", str(self.start + 1))
        return [
            (("state", "show", wallet(payee) + ".cents"), 0, after),
            (("state", "show", wallet(payee), "--at", str(self.start)), 0, str(balances[payee])),
            (("state", "show", "--offset", "99999", "--limit", "3"), 0, after),
            (("state", "diff", str(self.start), "end"), 1, after),
            (("state", "sql", f"select cents from Wallet where actor = {payee}"), 0, after),
            (("state", "sql", f"select cents from Wallet where actor in (7, {payee})"), 0, after),
            (("state", "sql", f"select cents from Wallet where actor > 200000 and actor < {bystander}"), 0, after),
            (("replay", "diff", "--with", wallets, "--json", *later), 0, '"equal"'),
            (("replay", "trace", str(self.payment)), 0, after),
            (("replay", "blame", wallet(payer), *later), 0, str(balances[payer] - 4)),
            (("state", "export", "--requests", *later), 0, str(balances[payer] - 4)),
            (("replay", "profile", *later), 0, "wallets.Pay"),
        ]


@pytest.fixture(scope="module")
def history(module_work):
    return History(module_work)


def bytes_read(*command, status=0):
    """Returns the bytes that a command has read, and its output."""
    done = capture("sh", "-c", '"$@"; status=$?; grep rchar /proc/$$/io; exit $status', "sh", *command, status=status)
    return int(done.stdout.split()[-1]), done.stdout


@pytest.mark.skipif("TEST_COVERAGE" in os.environ, reason="a build with line counters also reads its counts")
def test_a_question_reads_the_table_of_contents_and_few_actors(history):
    snapshot_bytes = Path(history.cut, history.snapshot).stat().st_size
    for command, status, answer in history.questions():
        count, output = bytes_read(wallets, *command, "--data", history.cut, status=status)
        states = 2 if "diff" in command else 1
        assert answer in output and count < states * snapshot_bytes / 2, (command, count, snapshot_bytes)
    assert bytes_read(lockstep, "info", "--quick", history.cut)[0] < snapshot_bytes / 10


def test_a_limit_a_count_and_the_timers_need_few_actors(history):
    snapshot_bytes = Path(history.cut, history.snapshot).stat().st_size
    for query, answer in (
        ("count(*) from Wallet", 100_003),
        ("count(*) from lockstep_timers", 0),
        ("cents >= 0 from Wallet limit 5", 1),
        ("cents from Wallet order by actor desc limit 1", balances[bystander]),
    ):
        count, output = bytes_read(wallets, "state", "sql", "select " + query, "--data", history.cut)
        assert output.splitlines()[1] == str(answer) and count < snapshot_bytes / 2, (query, count, snapshot_bytes)


def test_a_verification_reads_each_actor_once(history):
    snapshot_bytes = Path(history.cut, history.snapshot).stat().st_size
    for command in (lockstep, "verify", "--files"), (wallets, "verify", "--replay"):
        assert snapshot_bytes <= bytes_read(*command, "--data", history.cut)[0] < 1.6 * snapshot_bytes


def test_a_damaged_snapshot_is_not_equal_to_an_intact_one(history):
    good, bad = history.cut, history.damaged(history.cut, bystander)
    files = [f"{data}/{history.snapshot}" for data in (good, bad)]
    for sides in files, reversed(files), (good, bad):
        fails(3, [wallet(bystander)], lockstep, "state", "diff", *sides)
    run(lockstep, "state", "diff", *files, wallet(payee))


def test_damage_in_an_unneeded_actor_matters_only_to_a_verification(history):
    data = history.damaged(history.cut, bystander)
    for command, status, answer in history.questions():
        done = capture(wallets, *command, "--data", data, status=status)
        assert answer in done.stdout and "skipped" not in done.stderr, command
    fails(3, [history.snapshot], lockstep, "verify", "--files", data)
    fails(3, [history.snapshot], wallets, "verify", "--replay", "--data", data)
    for command in ("show", wallet(bystander)), ("sql", "select sum(cents) from Wallet"):
        fails(3, [history.snapshot, wallet(bystander)], wallets, "state", *command, "--data", data)


def test_damage_in_a_needed_actor_is_reported(history):
    data = history.damaged(history.cut, payee)
    for command, _, _ in history.questions():
        fails(3, [history.snapshot, wallet(payee)], wallets, *command, "--data", data)
    fails(3, [history.snapshot, wallet(payee)], lockstep, "state", "show", wallet(payee), "--data", data)


def test_a_verification_that_cannot_start_at_the_oldest_snapshot_is_incomplete(history):
    with serve(wallets, shutil.copytree(history.whole, "stopped")) as node:
        node.stop()
    run(lockstep, "journal", "cut", "stopped", f"{history.start + 1}..end", "-o", "longer")
    shutil.copy(max(Path("stopped").glob("snap-*.snp")), "longer")
    verify = wallets, "verify", "--replay", "--data", history.damaged("longer", bystander)
    fails(5, [history.snapshot, "cannot verify batches", "--from"], *verify)
    run(*verify, "--from", "end")


def test_recover_names_a_damaged_snapshot_although_the_node_can_start(history):
    data = history.damaged(history.whole, bystander)
    (fault,) = run_json(lockstep, "recover", "--data", data, status=5)["faults"]
    assert fault["kind"] == "corrupt_snapshot" and history.snapshot in fault["description"]


def test_a_command_replays_from_before_a_damaged_snapshot(history):
    data = history.damaged(history.whole, payee)
    for command, status, answer in history.questions():
        done = capture(wallets, *command, "--data", data, status=status)
        assert answer in done.stdout and history.snapshot in done.stderr and wallet(payee) in done.stderr, command
    # This prints the deposit before it meets the damage.
    blame = wallets, "replay", "blame", wallet(payer), "--from", str(history.start + 1), "--ignore-mismatch", "--data"
    assert run_json(*blame, data) == run_json(*blame, history.whole)
    assert run_json(*blame, data, "--lines") == run_json(*blame, history.whole, "--lines")
    data = history.damaged(history.whole, bystander, "untouched")
    assert (
        run_json(wallets, "state", "show", wallet(bystander) + ".cents", "--data", data)["value"] == balances[bystander]
    )


@contextlib.contextmanager
def console_replay(data):
    """Yields a function that asks for a wallet's balance as the console does."""
    ours, theirs = socket.socketpair()
    ours.settimeout(timeout_s)
    command = wallets, "paused-replay", "--data", data
    with subprocess.Popen(command, stdin=theirs, stdout=subprocess.PIPE) as process, ours:
        theirs.close()

        def balance(key, at="end"):
            request = {"query": "state", "at": str(at), "path": wallet(key) + ".cents", "command": ["state"]}
            ours.sendall(json.dumps(request).encode() + b"\n")
            assert ours.recv(1) == b"\0"
            return json.loads(process.stdout.readline())["value"]

        yield balance


def test_the_console_meets_a_damaged_actor_only_once(history, capfd):
    with console_replay(history.damaged(history.whole, bystander)) as balance:
        for at in "end", "end", history.payment - 1, history.start:
            assert balance(bystander, at) == balances[bystander]
    assert capfd.readouterr().err.count(history.snapshot) == 1


def test_the_console_keeps_its_actors_while_the_journal_grows(history, capfd):
    shutil.copytree(history.whole, "data")
    with serve(wallets, "data") as node, console_replay("data") as balance:
        assert balance(payee) == balances[payee] + 5
        assert balance(payee, history.payment - 1) == balances[payee]
        assert balance(payee) == balances[payee] + 5
        # A replay that loaded the payee again would now log a warning.
        snapshot = Path("data", history.snapshot)
        flip_bit(snapshot, snapshot.read_bytes().rindex(struct.pack("<Q", balances[payee])))
        for total in 6, 7:
            deposit(node, payee, 1)
            assert balance(payee) == balances[payee] + total
        node.stop()
    assert history.snapshot not in capfd.readouterr().err
