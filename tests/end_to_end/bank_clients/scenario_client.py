#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""The Python client of client_scenario_test.py, which describes the rules.

usage: scenario_client.py URL ACCOUNT AUTHORITY"""

import os
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor

import lockstep

url, account, authority = sys.argv[1:]
client = lockstep.Client(
    url, token=os.environ["LOCKSTEP_TOKEN"], tls=ssl.create_default_context(cafile=authority), timeout=120
)
balances, deposits, is_stopping = {"16": 0, "32": 0, "48": 0}, [], False


def deposit():
    return int(client.request("bank.Branch", 0, "bank.Deposit", {"account": account, "amount": 1}).body["amount"])


with ThreadPoolExecutor(4) as pool, client.subscribe("bank.Branch", 0, "postings", start="oldest") as postings:
    while not is_stopping or min(balances.values()) < len(deposits):
        while not is_stopping and len(deposits) < min(balances.values()) + 8:
            deposits.append(pool.submit(deposit))
        item = next(postings)
        print(item.position, item.body["account"], item.body["balance"], flush=True)
        if item.body["account"] in balances:
            balances[item.body["account"]] += 1
        else:
            is_stopping = True
assert sorted(each.result() for each in deposits) == list(range(1, len(deposits) + 1))
