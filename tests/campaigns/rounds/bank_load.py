# SPDX-License-Identifier: Apache-2.0
"""The bank workload. Runs `bank_client history` and adds its output to the history."""

import dataclasses
import json
import subprocess
import threading

from cluster import client_port
from node import run, timeout_s
from rounds.history import Operation, ok, unknown
from rounds.linearizable import account
from rounds.network import clients, members

pause_us = 2000  # Between the requests of one client.


class BankLoad:
    model = staticmethod(account)

    def __init__(self, network, history, options):
        self.network, self.history, self.options, self.process = network, history, options, None
        self.program = f"{options.build}/tests/programs/bank_clients/bank_client"
        self.nodes = ",".join(network.address(i, client_port) for i in members)

    def start(self):
        arguments = map(str, (self.options.clients, self.options.seed, pause_us))
        with self.network.inside(clients):
            self.process = subprocess.Popen(
                [self.program, "history", self.nodes, *arguments], stdout=subprocess.PIPE, text=True
            )
        self.reader = threading.Thread(target=self.record, daemon=True)
        self.reader.start()

    def record(self):
        for line in self.process.stdout:
            self.history.add(self.operation(json.loads(line)))

    @staticmethod
    def operation(entry):
        return Operation(
            entry["client"],
            entry["kind"],
            entry["account"],
            entry["amount"],
            entry["invoked_ns"],
            entry["completed_ns"] if entry["outcome"] == ok else None,
            entry["outcome"],
            entry["result"],
            entry["to"],
        )

    def check(self):
        assert self.process.poll() is None, f"bank_client exited early with status {self.process.returncode}"

    def next_round(self, number):
        pass

    def stop(self):
        self.process.terminate()
        status = self.process.wait(timeout=timeout_s)
        self.reader.join()
        assert status == 0, f"bank_client exited with status {status}"

    def end(self):
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
            self.process.wait()
            self.reader.join()

    def read_all(self, _cluster):
        """Reads the final balances and checks their sum."""
        with self.network.inside(clients):
            output = run(self.program, "balances", self.nodes)
        self.balances = [self.operation(json.loads(line)) for line in output.splitlines()]
        self.check_money_is_conserved()

    def operations(self):
        """Returns single-account operations. A transfer becomes a debit and a credit with the same time interval."""
        halves = []
        for operation in self.history.operations:
            if operation.kind != "transfer":
                halves.append(operation)
                continue
            halves.append(dataclasses.replace(operation, kind="debit"))
            if operation.result != "rejected":
                halves.append(dataclasses.replace(operation, kind="credit", key=operation.to))
        return halves + self.balances

    def check_money_is_conserved(self):
        """The balances must sum to deposits minus withdrawals. Unknown outcomes widen the allowed range."""
        known, least, most = 0, 0, 0
        for operation in self.history.operations:
            sign = {"deposit": 1, "withdraw": -1}.get(operation.kind, 0)
            if operation.outcome == ok and operation.result != "rejected":
                known += sign * operation.value
            elif operation.outcome == unknown:
                least, most = least + min(0, sign * operation.value), most + max(0, sign * operation.value)
        total = sum(operation.result for operation in self.balances)
        assert known + least <= total <= known + most, (
            f"the accounts hold {total}, expected between {known + least} and {known + most}"
        )
