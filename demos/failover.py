# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo. Calls an actor of the bank on three nodes, kills the leader under load, compares state hashes
and debugs by replay. Uses only the programs' own commands and the Python client, and checks every result that it prints.
usage: failover.py BUILD [--requests N] [--keep]"""

import argparse
import json
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from demo import LocalCluster, heading, lockstep, run_demo, verdict, wait_for, warn_if_busy

# `bench` uses the accounts below 100,000. An account belongs to the branch with its number modulo 16.
PAYER, PAYEE = 200_000, 200_003


def call_actor(bank):
    heading("2. Call an actor")
    print(
        "Each branch of the bank is an actor: a plain struct with a handler for each message (examples/bank/bank.hpp)."
    )

    def send(account, message, fields):
        actor = f"bank.Branch/{account % 16}"
        return bank.show("send", actor, message, json.dumps(fields), "--connect", bank.addresses("listen")[0])

    send(PAYER, "bank.Deposit", {"account": PAYER, "amount": 1000})
    send(PAYEE, "bank.Deposit", {"account": PAYEE, "amount": 40})
    assert "Transferred" in send(PAYER, "bank.Transfer", {"from": PAYER, "to": PAYEE, "amount": 250})
    verdict("one branch has called another, and the money has moved")


def deposit_until(bank, account, times, is_done):
    """Deposits 1 at a time and checks each new balance. Appends (sent, replied) to `times` for each request."""
    with lockstep.Client([f"http://{address}" for address in bank.addresses("http")]) as client:
        while not is_done():
            sent = time.monotonic()
            reply = client.request("bank.Branch", account % 16, "bank.Deposit", {"account": account, "amount": 1})
            times.append((sent, time.monotonic()))
            assert reply.body.get("amount") == str(len(times)), f"deposit {len(times)} to {account} returned {reply}"


def kill_leader(bank):
    """Returns the ID of the killed node."""
    heading("3. Kill the leader while four clients make deposits")
    clients, is_done = [[] for _ in range(4)], False
    with ThreadPoolExecutor(len(clients)) as pool:
        running = [
            pool.submit(deposit_until, bank, 100_000 + i, times, lambda: is_done) for i, times in enumerate(clients)
        ]

        def wait_for_replies(after):
            wait_for(
                "replies",
                lambda: (
                    any(client.done() for client in running)
                    or all(len(times) > 50 and times[-50][0] > after for times in clients)
                ),
            )

        try:
            wait_for_replies(0)
            pid = int((bank.data / "leader.pid").read_text())
            print(f"$ kill -9 {pid}")
            os.kill(pid, signal.SIGKILL)
            killed_at = time.monotonic()
            print(bank.read_until("is running again"), end="")
            wait_for_replies(killed_at)
        finally:
            is_done = True
        for client in running:
            client.result()
    times = sum(clients, [])
    slowest = max(replied - sent for sent, replied in times)
    print(f"The slowest request took {slowest * 1000:.0f} ms, including the election and the client's retries.")
    verdict(f"the clients checked every balance, and none of their {len(times):,} deposits was lost or executed twice")
    return [node["pid"] for node in bank.nodes].index(pid) + 1


def measure(bank, requests):
    heading(f"4. Send {requests:,} deposits, withdrawals and cross-shard transfers")
    bank.wait_caught_up()
    bench = ["bench", "--connect", bank.addresses("listen")[0], "--count"]
    print("Throughput at full speed:")
    bank.show(*bench, str(requests * 9 // 10))
    print("\nLatency at a fixed rate, measured from each request's scheduled send time:")
    bank.show(*bench, str(requests // 10), "--rate", "10000", "--depth", "1024")
    print("The refusals are expected: the load is random, and often takes money from an account that has too little.")
    verdict("every request was answered")


def compare(bank, killed):
    heading("5. Compare the running nodes")
    print("Each node independently hashes its state (root), its outputs (effects) and its journal (chain).")
    print("A snapshot makes all nodes record these hashes at the end of the journal.")
    bank.wait_caught_up()
    bank.show("cluster", "snapshot", bank.addresses("admin")[killed - 1])
    bank.wait_caught_up()
    bank.show("cluster", "compare", *bank.addresses("admin"))
    verdict("all three nodes have the same state, including the one that was killed")


def replay(bank, killed):
    heading("6. Replay the journal of the node that was killed")
    print(f"The hashes must not depend on the number of executor threads. This machine has {os.cpu_count()} cores.")
    for executors in ("1", "2", "4"):
        bank.show("verify", "--replay", "--data", f"node{killed}", "--executors", executors)
    verdict("each replay has reproduced the hashes that the cluster recorded")


def debug(bank, killed):
    heading(f"7. Debug by replay: why does account {PAYEE} hold 290?")
    data = ("--data", f"node{killed}")
    print("`blame` replays the journal, and lists each request that changed a value.")
    changes = bank.show("replay", "blame", f"bank.Branch/{PAYEE % 16}.accounts[{PAYEE}]", *data)
    transfer = re.search(r"seq (\d+) .*\n.*: 40 -> 290", changes)
    assert transfer, "blame has not found the transfer"

    print("\n`trace` shows all that one request did, in every actor.")
    trace = bank.show("replay", "trace", transfer[1], *data)
    assert f"accounts[{PAYER}]: 1000 -> 750" in trace and f"accounts[{PAYEE}]: 40 -> 290" in trace
    verdict(f"request {transfer[1]} moved 250 from account {PAYER}; the journal alone has shown that")


def request_count(text):
    if not re.fullmatch("[1-9][0-9]*", text) or int(text) < 50_000:
        raise argparse.ArgumentTypeError(f"must be a number of at least 50000, not '{text}'")
    return int(text)


def main():
    parser = argparse.ArgumentParser(prog="./dev demo", usage="./dev demo [--requests N] [--keep]", add_help=False)
    parser.add_argument("build", type=os.path.abspath)
    parser.add_argument("--requests", type=request_count, default=1_000_000)
    parser.add_argument("--keep", action="store_true")
    parser.add_argument("--free-ports", action="store_true")  # For readme_test.py.
    options = parser.parse_args()
    warn_if_busy()
    heading("1. Start a three-node cluster")
    print("Each node runs the bank example. A request is acknowledged once two nodes have synced it to disk.")
    bank = LocalCluster(options.build, "bank", outlives_demo=options.keep, free_ports=options.free_ports)
    try:
        bank.wait_ready()
        print(bank.summary)
        verdict("the three nodes have elected a leader")
        call_actor(bank)
        killed = kill_leader(bank)
        measure(bank, options.requests)
        compare(bank, killed)
        replay(bank, killed)
        debug(bank, killed)
    except BaseException:
        bank.stop()
        raise
    assert options.keep or bank.stop() == 0, bank.read_until("while stopping")
    heading("Success: no request was lost, the nodes and the replays agree, and the journal explains a balance.")
    if options.keep:
        print("The cluster is still running.\n" + bank.summary.partition("\n\n")[2])
        print(f"stop it        kill {bank.process.pid}")
    else:
        print(f"To run the cluster yourself: {os.path.relpath(bank.program)} dev --nodes 3")
    print("To write your own application, follow docs/guides/tutorial.md.")


if __name__ == "__main__":
    run_demo(main)
