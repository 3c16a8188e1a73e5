#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""The Python clients of client_scenario_test.py, which describes the rules.

usage: scenario_client.py blocking|asyncio URL ACCOUNT CLIENTS AUTHORITY TOKEN_FILE"""

import asyncio
import os
import ssl
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lockstep

mode, url, account, clients, authority, token_file = sys.argv[1:]
options = {"token": Path(token_file).read_text, "tls": ssl.create_default_context(cafile=authority), "timeout": 120}
branch = "bank.Branch", 0
deposit = *branch, "bank.Deposit", {"account": account, "amount": 1}


def say(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())  # One write keeps the lines of threads apart.


class Progress:
    def __init__(self):
        self.events = {str(16 * number): 0 for number in range(1, int(clients) + 1)}
        self.sent, self.is_stopping = 0, False

    def due_deposits(self):
        """Returns the idempotency key of each deposit to send now, or None for a deposit without a key."""
        due = 0 if self.is_stopping else min(self.events.values()) + 8 - self.sent
        numbers = range(self.sent + 1, self.sent + due + 1)
        self.sent += due
        return [f"{account}-{number}" if number > 8 and number % 4 == 0 else None for number in numbers]

    def has_all_events(self):
        return self.is_stopping and min(self.events.values()) == self.sent

    def on_item(self, item):
        assert item.kind == "event", item
        say("event", item.position, item.body["account"], item.body["balance"])
        if item.body["account"] == "0":
            self.is_stopping = True
        else:
            self.events[item.body["account"]] += 1

    def on_reply(self, client, reply):
        assert reply.type == "bank.Balance" and reply.seq, reply
        say("reply", reply.body["amount"])
        if reply.body["amount"] == "1":
            say("session", client.session)


class Totals:
    """Decides when the watch has shown the final total, which is known only after the last event."""

    latest = final = None

    def on_reply(self, reply):
        self.latest = int(reply.body["amount"])
        say("total", self.latest)
        return self.latest == self.final

    def expect(self, progress):
        self.final = int(clients) * progress.sent + 1
        return self.latest == self.final


def run_blocking():
    def or_exit(function, *arguments):
        try:
            function(*arguments)
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    def follow_total():
        any(map(totals.on_reply, watch))

    def send(key):
        progress.on_reply(client, client.request(*deposit, idempotency_key=key))

    progress, totals = Progress(), Totals()
    with lockstep.Client(url, **options) as client:
        postings = client.subscribe(*branch, "postings", start="oldest")
        watch = client.watch(*branch, "bank.GetTotal")
        pool = ThreadPoolExecutor(5)
        pool.submit(or_exit, follow_total)
        while not progress.has_all_events():
            for key in progress.due_deposits():
                pool.submit(or_exit, send, key)
            or_exit(lambda: progress.on_item(next(postings)))
        if totals.expect(progress):
            watch.close()
        pool.shutdown()
        say("session", client.session)


async def run_asyncio():
    async def follow_total():
        async for reply in watch:
            if totals.on_reply(reply):
                break

    async def send(key):
        progress.on_reply(client, await client.request(*deposit, idempotency_key=key))

    progress, totals = Progress(), Totals()
    async with lockstep.AsyncClient(url, **options) as client:
        postings = await client.subscribe(*branch, "postings", start="oldest")
        watch = await client.watch(*branch, "bank.GetTotal")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(follow_total())
            while not progress.has_all_events():
                for key in progress.due_deposits():
                    tasks.create_task(send(key))
                progress.on_item(await anext(postings))
            if totals.expect(progress):
                watch.close()
        say("session", client.session)


if mode == "blocking":
    run_blocking()
else:
    asyncio.run(run_asyncio())
