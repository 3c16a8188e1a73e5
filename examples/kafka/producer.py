#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Copies each event of accounts.Ledger to a Kafka topic at least once. A record's key is the event's position."""

import itertools
import json
import logging

from confluent_kafka import KafkaException, Producer

import worker

BATCH_EVENTS = 5000


def produce(client, options):
    # With these properties, librdkafka retries without a time limit, and never writes a record after one that failed.
    required = {
        "bootstrap.servers": options.brokers,
        "enable.idempotence": True,
        "enable.gapless.guarantee": True,
        "message.timeout.ms": 0,
    }
    producer = Producer(dict(options.properties) | required)
    notice = None
    while True:
        previous, notice = notice, copy_events(client, producer, options.topic)
        if notice == previous:
            raise ValueError(f"the node cannot send the event at position {notice} as JSON; see its log")


def copy_events(client, producer, topic):
    """Copies from the oldest event until the stream reports a gap or a reset. Returns the position of that notice.

    The usual cause is another producer that has released events."""
    errors = []

    def on_delivery(error, _):
        if error:
            errors.append(error)

    with worker.call(client.subscribe, "events", start="oldest") as items:
        backlog = 0
        while True:
            copied = None
            # Reading no more than the backlog ends the batch without a wait. If there is none, wait for one event.
            for item in itertools.islice(items, max(1, min(backlog, BATCH_EVENTS))):
                if item.kind != "event":
                    break
                value = json.dumps({"type": item.type, "body": item.body})
                producer.produce(topic, value, key=item.position, partition=0, on_delivery=on_delivery)
                copied = item.position
            while unacknowledged := producer.flush(2):
                logging.warning("waiting until Kafka acknowledges %d records", unacknowledged)
            if errors:
                raise KafkaException(errors[0])
            if copied:
                backlog = int(worker.call(client.request, "accounts.Release", {"position": copied}).body["events"])
            if item.kind != "event":
                return item.position


if __name__ == "__main__":
    worker.run(produce, worker.argument_parser(__doc__).parse_args())
