# SPDX-License-Identifier: Apache-2.0
"""Sends deposits through one Python client, and prints their number. PACKAGE is the folder that contains `lockstep`.
The modes `plain` and `keyed` use threads, and `asyncio` uses tasks. The load ends after SECONDS, or after REQUESTS.

usage: load.py PACKAGE URL plain|keyed|asyncio CONCURRENCY SECONDS [REQUESTS]"""

import asyncio
import json
import math
import os
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

package, url, mode, concurrency, seconds, *requests = sys.argv[1:]
sys.path.insert(0, package)
import lockstep

accounts, token = range(int(concurrency)), os.environ.get("LOCKSTEP_TOKEN")
share = math.ceil(int(requests[0]) / len(accounts)) if requests else math.inf
started = time.monotonic()
deadline = started + float(seconds)


def deposit(account):
    return "bank.Branch", account % 16, "bank.Deposit", {"account": account, "amount": 1}


def run_threads():
    def send_deposits(account):
        count = 0
        while count < share and time.monotonic() < deadline:
            client.request(*deposit(account), idempotency_key=str(uuid.uuid4()) if mode == "keyed" else None)
            count += 1
        return count

    with lockstep.Client(url, token=token) as client, ThreadPoolExecutor(len(accounts)) as pool:
        return sum(pool.map(send_deposits, accounts))


async def run_tasks():
    async def send_deposits(account):
        count = 0
        while count < share and time.monotonic() < deadline:
            await client.request(*deposit(account))
            count += 1
        return count

    async with lockstep.AsyncClient(url, token=token) as client:
        return sum(await asyncio.gather(*map(send_deposits, accounts)))


sent = asyncio.run(run_tasks()) if mode == "asyncio" else run_threads()
print(json.dumps({"requests": sent, "seconds": time.monotonic() - started}))
