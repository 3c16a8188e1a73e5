# SPDX-License-Identifier: Apache-2.0
"""The command line, signal handling and retries of consumer.py and producer.py."""

import argparse
import logging
import os
import signal
import sys
import time

import lockstep
from confluent_kafka import KafkaException

ACTOR = ("accounts.Ledger", 0)


def argument_parser(description):
    parser = argparse.ArgumentParser(
        description=description,
        fromfile_prefix_chars="@",
        epilog="@FILE reads arguments from a file, one per line. LOCKSTEP_TOKEN supplies the worker's token.",
    )
    parser.add_argument("nodes", help="URL of a member, or a comma-separated list")
    parser.add_argument("brokers", help="HOST:PORT of a Kafka broker, or a comma-separated list")
    parser.add_argument("topic", help="name of the Kafka topic")
    parser.add_argument(
        "-X",
        dest="properties",
        metavar="NAME=VALUE",
        type=kafka_property,
        action="append",
        default=[],
        help="set a librdkafka property, such as security.protocol=ssl",
    )
    return parser


def kafka_property(text):
    name, value = text.split("=", 1)
    return name, value


def run(work, options):
    """Calls work(client, options). A worker keeps no state, so a signal may end it at any line."""
    logging.basicConfig(format="%(asctime)s %(message)s", level=logging.INFO)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        work(lockstep.Client(options.nodes, token=os.environ.get("LOCKSTEP_TOKEN")), options)
    except (lockstep.RequestFailed, KafkaException, ValueError) as error:
        sys.exit(f"error: {describe(error)}")


def call(method, *arguments, **keywords):
    """Calls a method of the client until the cluster answers. Every request of the example is safe to repeat."""
    while True:
        try:
            return method(*ACTOR, *arguments, **keywords)
        except (lockstep.Unavailable, lockstep.OutcomeUnknown) as error:
            logging.warning("retrying: %s", error)
            time.sleep(1)


def describe(error):
    refusal = getattr(error, "refusal", None)
    return f"refused: {refusal['body']}" if refusal else str(error)
