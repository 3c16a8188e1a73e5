# SPDX-License-Identifier: Apache-2.0
"""Calls the groups of examples/bank/regions, and reads their journals."""

import lockstep

from support import journal_records


class Region:
    """A client of one group of the program `regions`."""

    def __init__(self, *urls, **options):
        self.client = lockstep.Client(urls, timeout=120, **options)

    def request(self, account, message, fields):
        return self.client.request("regions.Branch", account % 4, f"regions.{message}", fields).body

    def deposit(self, account, cents):
        self.request(account, "Deposit", {"account": account, "cents": cents})

    def transfer(self, payer, region, payee, cents):
        self.request(payer, "Transfer", {"from": payer, "region": region, "to": payee, "cents": cents})

    def balance(self, account):
        return int(
            self.client.query("regions.Branch", account % 4, "regions.GetBalance", {"account": account}).body["cents"]
        )

    def total(self, field):
        return sum(int(self.client.query("regions.Branch", key, "regions.GetTotal").body[field]) for key in range(4))


def region_of(dev, name):
    return Region(*(f"http://{node['http']}" for node in dev.ready["groups"][name]["nodes"]))


def records(program, data, message):
    return journal_records(program, data, "--type", message)
