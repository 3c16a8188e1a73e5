# SPDX-License-Identifier: Apache-2.0
"""The key-value workload. Each RESP client sends one command at a time and records the reply in the history. GET is
not journaled, but must be linearizable too."""

import contextlib
import random
import threading
import time

from cluster import resp_port
from node import Redis, timeout_s
from rounds.history import Operation, ok, rejected, unknown
from rounds.linearizable import register
from rounds.network import clients, members

keys = 12
pause_s = 0.002  # Between the requests of one client.
timeout_range_s = (0.3, 2.0)  # Each client draws a timeout, after which it tries the next member.
not_leader = "not the leader"


def connect(network, member, timeout):
    host, port = network.address(member, resp_port).rsplit(":", 1)
    with network.inside(clients):
        return Redis(int(port), host, timeout)


class Client(threading.Thread):
    def __init__(self, load, name):
        super().__init__(daemon=True)
        self.load, self.name = load, name
        self.random = random.Random(f"{load.seed} {name}")
        self.member = self.random.choice(members)
        self.timeout_s = self.random.uniform(*timeout_range_s)
        self.connection = None
        self.written = 0

    def run(self):
        try:
            while not self.load.stopped.is_set():
                if self.connection is None:
                    self.connect()
                else:
                    self.ask(*self.choose())
                    time.sleep(pause_s)
        except BaseException as error:  # KvLoad.check() reports it in the main thread.
            self.load.errors.append(f"client {self.name}: {error!r}")
            raise
        finally:
            self.disconnect()

    def connect(self):
        self.member = (self.member + 1) % len(members)
        try:
            self.connection = connect(self.load.network, self.member, self.timeout_s)
        except OSError:
            time.sleep(0.02)

    def disconnect(self):
        if self.connection is not None:
            self.connection.close()
            self.connection = None

    def choose(self):
        key = self.random.randrange(keys)
        name = f"{self.load.generation}:{key}"
        dice = self.random.random()
        if dice < 0.35:
            return "get", name, None
        if dice < (0.5 if key % 2 == 0 else 0.75):
            self.written += 1
            return "set", name, int(self.name) * 10**12 + self.written * 10**5
        return "incr", name, None

    def ask(self, kind, key, value):
        words = [kind.upper(), key] if value is None else [kind.upper(), key, value]
        invoked = time.monotonic_ns()
        try:
            reply = self.connection.ask(*words)
        except OSError:
            self.disconnect()
            return self.record(kind, key, value, invoked, None, unknown, None)
        completed = time.monotonic_ns()
        if isinstance(reply, RuntimeError):
            if not_leader not in str(reply):
                raise AssertionError(f"{words} failed with {reply}")
            self.disconnect()
            time.sleep(0.01)
            return self.record(kind, key, value, invoked, completed, rejected, None)
        if kind == "get" and reply is not None:
            reply = int(reply)
        self.record(kind, key, value, invoked, completed, ok, reply)

    def record(self, kind, key, value, invoked, completed, outcome, result):
        if kind == "get" and outcome != ok:
            return
        self.load.history.add(Operation(self.name, kind, key, value, invoked, completed, outcome, result))


class KvLoad:
    model = staticmethod(register)

    def __init__(self, network, history, options):
        self.network, self.history, self.seed = network, history, options.seed
        self.stopped, self.errors, self.generation = threading.Event(), [], 0
        self.clients = [Client(self, str(i + 1)) for i in range(options.clients)]

    def start(self):
        for client in self.clients:
            client.start()

    def check(self):
        assert not self.errors, "\n".join(self.errors)

    def next_round(self, number):
        """Switches to new keys every three rounds, to bound the linearizability search."""
        self.generation = number // 3

    def stop(self):
        self.stopped.set()
        for client in self.clients:
            client.join(timeout=timeout_s)
            assert not client.is_alive(), f"client {client.name} did not stop"
        self.check()

    def end(self):
        self.stopped.set()
        for client in self.clients:
            if client.is_alive():
                client.join()

    def read_all(self, cluster):
        """Reads every key, so that the checker detects any lost write."""
        reader = Client(self, "final")
        for key in (f"{generation}:{key}" for generation in range(self.generation + 1) for key in range(keys)):

            def read():
                reader.connection = reader.connection or connect(self.network, cluster.leader(), timeout_s)
                reader.ask("get", key, None)
                return reader.connection  # A failed request closes the connection.

            cluster.wait(f"key {key} is read", read)
        reader.disconnect()

    def write_filler(self, size):
        """Tries to write `size` bytes to keys outside the history. Only the leader accepts them."""
        value = bytes(100_000)
        for member in members:
            with contextlib.suppress(OSError), contextlib.closing(connect(self.network, member, 0.5)) as connection:
                while size > 0 and connection.ask("SET", f"filler:{size // len(value) % 8}", value) == "OK":
                    size -= len(value)

    def operations(self):
        return self.history.operations
