# SPDX-License-Identifier: Apache-2.0
"""Runs the workers of examples/kafka against librdkafka's mock cluster, and checks their results against a model."""

import collections
import ctypes
import json
import socket
import struct
from decimal import Decimal

import lockstep
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from example_workers import start_worker
from node import timeout_s, wait_until

actor = ("accounts.Ledger", 0)
partitions = 4
produce_api_key = 0

# Values that must be rejected, with a part of each error.
bad_values = {
    None: "tombstone",
    b"": "not JSON",
    b"{": "not JSON",
    b"\xff\xfe\xfd": "not JSON",
    b"[" * 1024: "not JSON",
    b"null": "not a JSON object",
    b"[1, 2]": "not a JSON object",
    b'{"account": 1, "amount": "1.00"}' + b" " * 2000: "more than 1024 bytes",
    b'{"account": 1}': "invalid_field",
    b'{"account": -1, "amount": "1.00"}': "invalid_field",
    b'{"account": "one", "amount": "1.00"}': "invalid_field",
    b'{"account": 1, "amount": "0.001"}': "invalid_field",
    b'{"account": 1, "amount": "1.00", "' + "é".encode() * 400 + b'": 1}': "invalid_field",
    b'{"account": 1, "amount": NaN}': "invalid_field",
    b'{"account": 1, "amount": "\\ud800"}': "invalid_field",
    b'{"account": 1, "amount": ' + b"[" * 400 + b"]" * 400 + b"}": "invalid_field",
}
largest_amount = Decimal(2**63 - 1) / 100


class MockCluster:
    """One broker on a loopback port, in this process. It keeps the last 5 MiB of each partition. See rdkafka_mock.h."""

    def __init__(self):
        self._library = ctypes.CDLL("librdkafka.so.1")
        self._library.rd_kafka_new.restype = self._library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
        self._library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        self._client = ctypes.c_void_p(self._library.rd_kafka_new(0, None, None, ctypes.c_size_t(0)))
        self._cluster = ctypes.c_void_p(self._library.rd_kafka_mock_cluster_new(self._client, 1))
        self.address = self.call("cluster_bootstraps").decode()

    def call(self, name, *arguments):
        return getattr(self._library, f"rd_kafka_mock_{name}")(self._cluster, *arguments)

    def close(self):
        self.call("cluster_destroy")
        self._library.rd_kafka_destroy(self._client)

    def fail_next_write(self, error):
        self.call(
            "push_request_errors_array", ctypes.c_int16(produce_api_key), ctypes.c_size_t(1), (ctypes.c_int * 1)(error)
        )

    def write_commit_marker(self, topic, partition):
        """Appends a control batch, which takes an offset that no consumer sees. The mock cluster writes none by itself.
        See https://kafka.apache.org/documentation/#controlbatch. Neither side verifies the checksum."""
        record = b"\x20\0\0\0\x08" + struct.pack(">hh", 0, 1) + b"\x0c" + bytes(6) + b"\0"
        transactional_control = 0x30
        batch = struct.pack(">ibIhiqqqhii", 0, 2, 0, transactional_control, 0, 0, 0, -1, -1, -1, 1) + record
        batch = struct.pack(">qi", 0, len(batch)) + batch
        request = struct.pack(">hhih", produce_api_key, 3, 1, 0) + struct.pack(">hhiih", -1, -1, 1000, 1, len(topic))
        request += topic.encode() + struct.pack(">iii", 1, partition, len(batch)) + batch
        with socket.create_connection(self.address.split(":"), timeout_s) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            assert connection.recv(1)


class Pipeline:
    """The topics "in" and "out", the workers between them and the nodes at `urls`, and the expected results.

    Each account belongs to one partition, so the results do not depend on the order between partitions."""

    def __init__(self, urls):
        self.urls, self.client, self.kafka = urls, lockstep.Client(urls, timeout=timeout_s), MockCluster()
        self.kafka.call("topic_create", b"in", partitions, 1)
        self.kafka.call("topic_create", b"out", 2, 1)
        self._writer = Producer({"bootstrap.servers": self.kafka.address, "enable.idempotence": True})
        self._reader = Consumer(
            {
                "bootstrap.servers": self.kafka.address,
                "group.id": "test",
                "enable.auto.commit": False,
                "auto.offset.reset": "error",
                "fetch.wait.max.ms": 50,
            }
        )
        self._reader.assign([TopicPartition("out", 0, OFFSET_BEGINNING)])
        self.balances = collections.defaultdict(Decimal)
        self.ends = [0] * partitions
        self.expected = [
            [] for _ in range(partitions)
        ]  # Each has an offset, and the fields of Posted or a part of an error.
        self.output, self.duplicates = {}, 0  # The events by key, in the order of their first appearance.

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._reader.close()
        self._writer = None
        self.kafka.close()

    # Workers.

    def start(self, script, topic, *arguments):
        return start_worker(f"kafka/{script}", self.urls, self.kafka.address, topic, *arguments)

    def start_consumer(self, *arguments, group):
        """The mock cluster needs 3 seconds to form a new group, and about a session timeout to rebalance one."""
        return self.start(
            "consumer.py",
            "in",
            f"-Xgroup.id={group}",
            "-Xsession.timeout.ms=6000",
            "-Xheartbeat.interval.ms=500",
            *arguments,
        )

    def start_producer(self):
        return self.start("producer.py", "out", "-Xcompression.type=lz4")

    # Input.

    def write(self, partition, value, outcome):
        self._writer.produce("in", value, partition=partition)
        self.expected[partition].append((self.ends[partition], outcome))
        self.ends[partition] += 1

    def write_entry(self, account, amount):
        balance = self.balances[account] + amount
        if amount == 0:
            outcome = "ZeroAmount"
        elif balance < 0:
            outcome = "insufficient funds"
        elif balance > largest_amount:
            outcome = "trapped"
        else:
            self.balances[account] = balance
            outcome = {"account": str(account), "balance": f"{balance:.2f}", "amount": f"{amount:.2f}"}
        self.write(account % partitions, json.dumps({"account": account, "amount": str(amount)}), outcome)

    def write_random(self, random, count):
        for _ in range(count):
            self.write_entry(random.randrange(100), Decimal(random.randrange(-9000, 10000)) / 100)
        self.flush()

    def write_gap(self, partition):
        self.flush()
        self.kafka.write_commit_marker("in", partition)
        self.ends[partition] += 1

    def flush(self):
        assert self._writer.flush(timeout_s) == 0

    # Results.

    def records(self):
        return sum(map(len, self.expected))

    def oldest_offset(self, partition):
        return self._reader.get_watermark_offsets(TopicPartition("in", partition), timeout_s)[0]

    def offsets(self):
        replies = (
            self.client.query(*actor, "accounts.GetOffset", {"topic": "in", "partition": each})
            for each in range(partitions)
        )
        return [int(reply.body["next"]) for reply in replies]

    def oldest_event(self):
        with self.client.subscribe(*actor, "events", start="oldest") as items:
            return next(items)

    def read_output(self):
        """Reads the new records of the topic "out". Returns the number of distinct keys so far."""
        while (message := self._reader.poll(0)) is not None:
            assert not message.error(), message.error()
            event = json.loads(message.value())
            self.duplicates += message.key() in self.output
            assert self.output.setdefault(message.key(), event) == event, "two events have the same key"
        return len(self.output)

    def check(self, *workers):
        """Waits for the output, and requires the expected balances and one event for each record, in order."""

        def is_complete():
            for each in workers:
                each.check_running()
            return self.read_output() >= self.records()

        wait_until("the output has an event for each record", is_complete, lambda: f"{len(self.output)} events")
        assert self.offsets() == self.ends
        for account, balance in self.balances.items():
            reply = self.client.query(*actor, "accounts.GetBalance", {"account": account})
            assert Decimal(reply.body["amount"]) == balance, account
        numbers = [int(key.split(b"-")[1]) for key in self.output]
        assert numbers == list(range(1, len(numbers) + 1)), "the output is not in the order of the stream"
        for partition, expected in enumerate(self.expected):
            events = [event for event in self.output.values() if event["body"]["partition"] == partition]
            assert len(events) == len(expected)
            for event, (offset, outcome) in zip(events, expected):
                source = {"topic": "in", "partition": partition, "offset": str(offset)}
                if isinstance(outcome, dict):
                    assert event == {"type": "accounts.Posted", "body": source | outcome}
                else:
                    assert event["type"] == "accounts.Rejected" and source.items() <= event["body"].items(), event
                    assert outcome in event["body"]["error"], event
