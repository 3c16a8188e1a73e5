#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Applies each record of a Kafka topic to accounts.Ledger exactly once. The actor stores the offsets."""

import collections
import contextlib
import hashlib
import json
import logging
import sys
import time

import lockstep
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

import kafka_options
import stream_worker

BATCH_RECORDS = 500
MAX_VALUE_BYTES = 1024
CHECK_INTERVAL_S = 5


def rejected(offset, error):
    return {"offset": offset, "error": error.encode("ascii", "replace")[:200].decode()}


def parse(offset, value):
    """Returns an accounts.Record. The node checks the entry's fields against the schema."""
    if value is None:
        return rejected(offset, "the record is a tombstone")
    if len(value) > MAX_VALUE_BYTES:
        return rejected(offset, f"the value has more than {MAX_VALUE_BYTES} bytes")
    try:
        entry = json.loads(value)
    except (ValueError, RecursionError) as error:
        return rejected(offset, f"the value is not JSON: {error}")
    if not isinstance(entry, dict):
        return rejected(offset, "the value is not a JSON object")
    return {"offset": offset, "entry": entry}


def fingerprint(message):
    """Returns a 64-bit hash of a Kafka record's timestamp, key and value."""
    _, timestamp = message.timestamp()
    text = repr((timestamp, message.key(), message.value()))
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8])


def read_record(reader, position):
    """Returns the record at a TopicPartition's offset, or None if Kafka has none there. Waits through an outage."""
    reader.assign([position])
    message = None
    while message is None:
        message = reader.poll(1)
    reader.unassign()
    error = message.error()
    if not error:
        return message if message.offset() == position.offset else None
    if error.code() in (KafkaError._AUTO_OFFSET_RESET, KafkaError._PARTITION_EOF):
        return None
    raise KafkaException(error)


def is_caused_by_record(error):
    """Returns false for an error that would also hit valid records, such as a full arena or a revoked token."""
    return error.code in ("malformed", "invalid_field", "too_large", "refused") or error.trap in (
        "exception",
        "assertion",
        "aborted",
        "null_pointer",
    )


class Partition:
    """Sends the records of one partition to the actor."""

    def __init__(self, ledger, topic, number):
        self.ledger, self.name = ledger, f"{topic}[{number}]"
        self.fields = {"topic": topic, "partition": number}
        self.next_offset = int(ledger.query("accounts.GetOffset", self.fields)["next"])
        self.check_at = 0

    def check_history(self, reader):
        """Exits if Kafka has another record in place of the last applied one. Does nothing after a recent check."""
        if time.monotonic() < self.check_at:
            return
        stored = self.ledger.query("accounts.GetOffset", self.fields)
        offset, expected = int(stored["next"]) - 1, int(stored["fingerprint"])
        if expected:
            message = read_record(reader, TopicPartition(offset=offset, **self.fields))
            if message is None:
                logging.warning("cannot check whether %s was created again: record %d is gone", self.name, offset)
            elif fingerprint(message) != expected:
                sys.exit(
                    f"error: offset {offset} of {self.name} is not the record that was applied, so the topic was "
                    "created again or truncated; copy the new records to a topic with a new name, and consume that"
                )
        self.check_at = time.monotonic() + CHECK_INTERVAL_S

    def apply(self, records):
        """Applies the records. If one of them fails the request, finds it by bisection and has it rejected."""
        try:
            self.send(records)
        except lockstep.RequestFailed as error:
            if not is_caused_by_record(error):
                raise
            if len(records) == 1:
                rejection = rejected(records[0]["offset"], stream_worker.describe(error))
                self.send([rejection | {"fingerprint": records[0]["fingerprint"]}])
            else:
                middle = len(records) // 2
                self.apply(records[:middle])
                self.apply(records[middle:])

    def send(self, records):
        """Repeats the request until the actor has taken every record."""
        while True:
            fields = self.fields | {"start": self.next_offset, "records": records}
            stored = int(self.ledger.request("accounts.Apply", fields)["next"])
            if stored < self.next_offset:
                sys.exit(
                    f"error: the offset of {self.name} went back to {stored}, as after a restore; restart the consumer"
                )
            self.next_offset = stored
            if stored > records[-1]["offset"]:
                return
            logging.warning("%s waits at offset %d, because the event stream is full", self.name, stored)
            time.sleep(0.5)

    def skip_to(self, oldest):
        """Reports the offsets before `oldest` as lost, if the actor still needs any."""
        if self.next_offset < oldest:
            self.send([rejected(oldest - 1, f"offsets {self.next_offset} to {oldest - 1} were deleted from Kafka")])


def is_cooperative(properties):
    """Returns true if a rebalance adds and removes single partitions, instead of replacing the assignment."""
    strategy = properties.get("partition.assignment.strategy", "")
    return "cooperative" in strategy or properties.get("group.protocol") == "consumer"


def consume(options):
    ledger = stream_worker.Actor(stream_worker.connect(options.nodes), "accounts.Ledger")
    required = {"bootstrap.servers": options.brokers, "auto.offset.reset": "error", "enable.partition.eof": False}
    properties = {"group.id": "accounts"} | dict(options.properties) | required
    partitions = {}
    batches = collections.defaultdict(list)

    def on_assign(consumer, assigned):
        for each in assigned:
            # Kafka delivers these records again. It does not repeat those of a partition that the consumer has kept.
            batches.pop((each.topic, each.partition), None)
            partition = partitions[each.topic, each.partition] = Partition(ledger, each.topic, each.partition)
            partition.check_history(reader)
            if options.accept_loss:
                oldest, _ = consumer.get_watermark_offsets(each)
                partition.skip_to(oldest)
            each.offset = partition.next_offset
            logging.info("reading %s from offset %d", partition.name, each.offset)
        if is_cooperative(properties):
            consumer.incremental_assign(assigned)
        else:
            consumer.assign(assigned)

    def take(message):
        error = message.error()
        if not error:
            record = parse(message.offset(), message.value()) | {"fingerprint": fingerprint(message)}
            batches[message.topic(), message.partition()].append(record)
        elif error.code() == KafkaError._AUTO_OFFSET_RESET:
            partition = partitions[message.topic(), message.partition()]
            sys.exit(
                f"error: Kafka has no offset {partition.next_offset} in {partition.name}; if retention has deleted "
                "the records, pass --accept-loss to continue without them"
            )
        elif error.code() != KafkaError._MAX_POLL_EXCEEDED:  # After that error, the consumer rejoins its group.
            raise KafkaException(error)

    # The reader fetches single records for check_history(). It does not join the group.
    reading = properties | {"enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    with contextlib.closing(Consumer(reading)) as reader, contextlib.closing(Consumer(properties)) as consumer:
        consumer.subscribe([options.topic], on_assign=on_assign)
        while True:
            for count in range(BATCH_RECORDS):
                message = consumer.poll(1 if count == 0 else 0)
                if message is None:
                    break
                take(message)
            for key, records in batches.items():
                partitions[key].check_history(reader)
                partitions[key].apply(records)
            batches.clear()


if __name__ == "__main__":
    parser = kafka_options.argument_parser(__doc__)
    parser.add_argument(
        "--accept-loss",
        action="store_true",
        help="continue after records that Kafka has deleted, and report them in a Rejected event",
    )
    stream_worker.run(consume, parser.parse_args(), errors=[KafkaException])
