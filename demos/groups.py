# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo groups. Two groups of three members exchange money while their leaders and the relay are killed.
Checks the result, and removes its processes and files on exit.

usage: groups.py BUILD"""

import collections
import os
import random
import signal
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from demo import bold, heading, run_demo, show, wait_for

from region_client import records, region_of
from support import Dev

names, accounts, opening_cents = ("us", "eu"), 8, 1_000_000


def lone_transfers(program, dev, count=200):
    """Sends one transfer at a time. Returns the median nanoseconds between its record and that of its outcome, and `count`."""
    us = region_of(dev, "us")
    with us.client.subscribe("regions.Branch", 0, "settlements", start="oldest") as settlements:
        events = iter(settlements)
        for _ in range(count):
            us.transfer(0, "eu", 0, 1)
            next(events)
    group = dev.ready["groups"]["us"]
    data = group["nodes"][group["leader"] - 1]["data"]
    arrivals = {}
    for delivery in records(program, data, "Deliver"):
        for outcome in delivery["body"].get("outcomes", []):
            arrivals.setdefault(outcome["call"], delivery)
    pairs = zip(records(program, data, "Transfer"), arrivals.values())
    return statistics.median(end["time_ns"] - start["time_ns"] for start, end in pairs), count


def send_transfers(dev, source, done, sent):
    """Returns how the transfers change each balance."""
    region, choices, changes = region_of(dev, source), random.Random(source), collections.Counter()
    (destination,) = set(names) - {source}
    while not done.is_set():
        payer, payee, cents = choices.randrange(accounts), choices.randrange(accounts), choices.randint(1, 9)
        region.transfer(payer, destination, payee, cents)
        changes[source, payer] -= cents
        changes[destination, payee] += cents
        sent[source] += 1
        time.sleep(0.002)
    return changes


def kill_under_load(dev, regions):
    """Returns the changes of the balances, and the number of transfers."""
    done, sent = threading.Event(), dict.fromkeys(names, 0)
    relay = dev.ready["relay"]["pid"]
    with ThreadPoolExecutor() as pool:
        senders = [pool.submit(send_transfers, dev, name, done, sent) for name in names]
        try:
            for victim in "us", "relay", "eu", "relay":
                goals = {name: sent[name] + 300 for name in names}
                wait_for(
                    "transfers",
                    lambda: (
                        any(sender.done() for sender in senders)
                        or all(regions[name].total("completed") >= goals[name] for name in names)
                    ),
                )
                pid = relay if victim == "relay" else int(wait_for("a leader", lambda: leader_pid(dev, victim)))
                os.kill(pid, signal.SIGKILL)
                print(
                    f"$ kill -9 {pid}  # {'the relay' if victim == 'relay' else f'the leader of {victim}'}, "
                    f"after {sum(sent.values()):,} transfers"
                )
                if victim == "relay":
                    relay = dev.event(
                        "restarted",
                        lambda event: (
                            event.get("relay") and os.path.exists(f"/proc/{event['pid']}") and event["pid"] != pid
                        ),
                    )["pid"]
        finally:
            done.set()
        changes = collections.Counter()
        for sender in senders:
            changes.update(sender.result())
    return changes, sum(sent.values())


def leader_pid(dev, name):
    try:
        return Path(dev.ready["groups"][name]["data"], "leader.pid").read_text()
    except FileNotFoundError:
        return None


def drill(program):
    heading("1. Run two groups of three members, and the relay between them")
    print("$ regions dev --groups us,eu --nodes 3 --data bank")
    with Dev(program, "--groups", ",".join(names), "--nodes", "3", "--data", "bank", "--free-ports") as dev:
        regions = {name: region_of(dev, name) for name in names}
        for region in regions.values():
            for account in range(accounts):
                region.deposit(account, opening_cents)
        latency_ns, lone = lone_transfers(program, dev)
        print(
            f"The outcome of a lone transfer from us to eu arrives after {latency_ns / 1e6:.2f} ms "
            f"(median of {lone}, by the journal of us)."
        )

        heading("2. Transfer money in both directions, and kill both leaders and the relay")
        changes, transfers = kill_under_load(dev, regions)
        changes.update({("us", 0): -lone, ("eu", 0): lone})

        heading("3. Wait for the open calls, and check every balance")
        wait_for("the open calls", lambda: all(region.total("unsettled_cents") == 0 for region in regions.values()))
        for name, region in regions.items():
            for account in range(accounts):
                assert region.balance(account) == opening_cents + changes[name, account], (
                    f"account {account} of {name} is wrong"
                )
            print(f"{name} has {region.total('cents'):,} cents.")
        print(bold(f"All {transfers + lone:,} transfers ran exactly once."))
        dev.stop()

    heading("4. Replay each group alone, and trace one transfer through both journals")
    for name in names:
        show(program, "verify", "--replay", "--data", f"bank/{name}/node1")
    seq = records(program, "bank/us/node1", "Transfer")[lone - 1]["seq"]
    show(program, "replay", "trace", str(seq), "--data", "bank/us/node1", "--group", "eu=bank/eu/node1")


def main():
    build = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="demo-", dir=build) as work:
        os.chdir(work)
        drill(f"{build}/examples/bank/regions")
    heading("Success: no money was lost or created between the groups.")
    print("See docs/guides/partitioning.md to link your own groups.")


if __name__ == "__main__":
    run_demo(main)
