# SPDX-License-Identifier: Apache-2.0
"""One test with real processes for each claim of README.md. `./dev test` runs these, and later stages the other
end-to-end tests."""

import os
import re
import runpy
import signal
import sys
from pathlib import Path

import pytest

from backups import BackupRun, end_of
from node import Process, capture, run, wait_until
from programs import bank, build, compiler, regions, root, wallets
from region_client import region_of
from support import Dev, journal_records, run_json, send_request, serve
from transcript import check_curl_commands


def run_demo(script, *arguments):
    with Process(sys.executable, f"{root}/demos/{script}", str(build), *arguments) as demo:
        wait_until(f"{script} ends", lambda: not demo.running(), demo.log_text, seconds=900)
        assert "Success" in demo.finish()


def deposit(node, amount):
    send_request(node, "bank.Branch/3", "bank.Deposit", {"account": 3, "amount": amount})


def deposit_seqs(data):
    return [record["seq"] for record in journal_records(bank, data, "--type", "Deposit")]


def balance(data, at="end"):
    return run_json(bank, "state", "show", "bank.Branch/3.accounts[3]", "--data", data, "--at", str(at))["value"]


def test_requests_run_exactly_once_through_a_failover_and_replay_to_equal_hashes():
    # Scheduling delays must not trigger elections.
    os.environ.update(LOCKSTEP_CLUSTER_ELECTION_MS="1000", LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20))
    run_demo("failover.py", "--requests", "50000", "--free-ports")


def test_the_demo_warns_only_on_a_busy_machine():
    describe_load = runpy.run_path(f"{root}/demos/demo.py")["describe_load"]
    start = [1000] * 8
    assert describe_load(start, [1010, 1000, 1005, 1080, 1005, 1000, 1000, 1000]) is None
    assert "using 60%" in describe_load(start, [1030, 1000, 1000, 1040, 1000, 1000, 1000, 1030])


def test_explore_follows_a_race_to_its_line():
    run_demo("explore.py")


def test_replay_shows_a_past_state_and_the_requests_that_changed_it():
    with serve(bank, "data") as node:
        for amount in 10, 200, 3000:
            deposit(node, amount)
        node.stop()
    assert [balance("data", seq) for seq in deposit_seqs("data")] == [10, 210, 3210]
    assert len(run_json(bank, "replay", "blame", "bank.Branch/3.accounts[3]", "--data", "data")["invocations"]) == 3


@pytest.mark.usefixtures("idle_checkpoints")
def test_bisect_names_the_line_at_which_replicas_diverged():
    run_demo("divergence.py")


def test_a_running_cluster_is_upgraded():
    os.environ["LEDGER_PATIENT"] = "1"
    run_demo("upgrade.py")


def test_a_backup_restores_a_lost_cluster():
    run_demo("disaster.py")


def test_a_backup_restores_the_state_before_a_bad_request():
    with serve(bank, "data") as node, BackupRun(bank, [node.addresses["admin"]], "backup") as backup:
        for amount in 10, 9000, 5:
            deposit(node, amount)
        backup.wait_for_seq(end_of(bank, "data")["seq"])
        backup.stop()
    _, bad, _ = deposit_seqs("backup")
    run(bank, "restore", "backup", "--before", str(bad), "--data", "restored")
    assert balance("restored") == 10


def test_calls_between_groups_run_exactly_once():
    with Dev(regions, "--groups", "us,eu", "--free-ports") as dev:
        us, eu = region_of(dev, "us"), region_of(dev, "eu")
        us.deposit(1, 100)
        for _ in range(10):
            us.transfer(1, "eu", 2, 3)
        os.kill(dev.ready["relay"]["pid"], signal.SIGKILL)
        us.transfer(1, "eu", 2, 3)
        wait_until("the transfers are settled", lambda: us.total("completed") == 11)
        assert (us.balance(1), eu.balance(2)) == (67, 33)
        dev.stop()


def compile_actor(further_fields="", status=0):
    """Compiles the README's actor, and returns the compiler's messages."""
    (code,) = re.findall(r"```cpp\n(.*?)```", (root / "README.md").read_text(), re.DOTALL)
    Path("bank.cpp").write_text(code.replace("struct Wallet {", "struct Wallet {" + further_fields))
    (schema,) = re.findall(r"```fbs\n(.*?)```", (root / "README.md").read_text(), re.DOTALL)
    Path("wallets.fbs").write_text(schema)
    run(f"{root}/schemas/lockstep-flatc", "wallets.fbs")
    return capture(
        *compiler.split(),
        "-std=c++23",
        "-fsigned-char",
        "-Wall",
        "-Wextra",
        "-Werror",
        "-fsyntax-only",
        f"-I{root}/actors",
        f"-I{root}/base/include",
        "bank.cpp",
        status=status,
    ).stderr


def test_the_actor_compiles():
    compile_actor()


def test_state_that_would_break_determinism_does_not_compile():
    assert "contains a pointer" in compile_actor("int* rate = nullptr;", status=1)


def test_the_curl_commands_work():
    check_curl_commands("README.md")


def test_blame_prints_what_the_page_shows():
    with serve(wallets, "data") as node:
        send_request(node, "Wallet/1", "Deposit", {"cents": 1000})
        send_request(node, "Wallet/2", "Deposit", {"cents": 40})
        send_request(node, "Wallet/1", "Pay", {"to": 2, "cents": 250})
        node.stop()

    def without_positions(text):
        return re.sub(r"\b(seq|at|session|in|trace) \d[\w:.-]*", r"\1 N", text)

    command, shown = re.search(r"(?s)\$ wallets (.*?)\n(.*?)```", (root / "README.md").read_text()).groups()
    printed = run(wallets, *command.split()).replace(wallets, "wallets")
    assert without_positions(printed) == without_positions(shown)


def test_no_code_block_scrolls_sideways_on_github():
    page = (root / "README.md").read_text()
    blocks = re.findall(r"(?ms)^```.*?^```", page) + re.findall(r"(?m)^    .*", page)
    assert [line for block in blocks for line in block.splitlines() if len(line) > 90] == []
