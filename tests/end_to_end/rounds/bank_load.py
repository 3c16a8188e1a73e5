# SPDX-License-Identifier: Apache-2.0
"""Customers of the bank by the client library: runs the teller (bank_clients/history_client.cpp), which writes down what each of them
asked and was told, and takes that into the history."""

import dataclasses
import json
import signal
import subprocess
import threading

from rounds import members
from rounds.history import Operation, ok, unknown
from rounds.linearizable import account
from rounds.network import clients


class BankLoad:
    model = staticmethod(account)

    def __init__(self, network, history, seed, clients_count, pause_seconds, teller, directory):
        self.network, self.history, self.directory = network, history, directory
        self.addresses = ",".join(network.address(i, members.native) for i in members.numbers)
        self.command = [teller, self.addresses, str(clients_count), str(seed), str(int(pause_seconds * 1e6))]
        self.teller, self.process, self.complaint = teller, None, None

    def start(self):
        self.process = self.launch(self.command)
        self.reader = threading.Thread(target=self.take, daemon=True)
        self.reader.start()

    def launch(self, command):
        with self.network.inside(clients), open(f"{self.directory}/teller.log", "a") as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True)

    def take(self):
        for line in self.process.stdout:
            self.history.add(self.operation(json.loads(line)))

    @staticmethod
    def operation(told):
        return Operation(told["client"], told["kind"], told["account"], told["amount"], told["invoked_ns"],
                         told["completed_ns"] if told["outcome"] == ok else None, told["outcome"], told["result"],
                         told["to"])

    def check(self):
        assert self.process.poll() is None, (f"the teller ended early with {self.process.returncode}; its log is "
                                             f"{self.directory}/teller.log")

    def next_round(self, number):
        pass

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        status = self.process.wait(timeout=120)
        self.reader.join()
        assert status == 0, f"the teller ended with {status}; its log is {self.directory}/teller.log"

    def end(self):
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
            self.process.wait()

    def read_all(self, leader):
        """The balance of every account, from a member that has executed everything."""
        process = self.launch([self.teller, self.network.address(leader, members.native), "balances"])
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0, f"the balances were not told; see {self.directory}/teller.log"
        self.balances = [self.operation(json.loads(line)) for line in output.splitlines()]

    def operations(self):
        """As objects that are one account each: a transfer is a debit and a credit, both between call and answer."""
        halves = []
        for operation in self.history.operations:
            if operation.kind != "transfer":
                halves.append(operation)
                continue
            halves.append(dataclasses.replace(operation, kind="debit"))
            if operation.result != "rejected":
                halves.append(dataclasses.replace(operation, kind="credit", key=operation.to))
        return halves + self.balances

    def conserved(self):
        """What went in less what went out is there. Of what is unknown nobody can say."""
        known, least, most = 0, 0, 0
        for operation in self.history.operations:
            sign = {"deposit": 1, "withdraw": -1}.get(operation.kind, 0)
            if operation.outcome == ok and operation.result != "rejected":
                known += sign * operation.value
            elif operation.outcome == unknown:
                least, most = least + min(0, sign * operation.value), most + max(0, sign * operation.value)
        there = sum(operation.result for operation in self.balances)
        assert known + least <= there <= known + most, (
            f"{known} went into the accounts on balance (between {known + least} and {known + most} with what is unknown), "
            f"and {there} is there")
        return f"the accounts hold the {there} that went in"
