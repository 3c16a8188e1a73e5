# SPDX-License-Identifier: Apache-2.0
"""Moves the events of a HeldStream to another system. The outbox, Kafka, history and ledger examples use this module.

A worker keeps no state. The stream holds each event until the worker has delivered and released it, so the worker may
be killed at any line, and several workers may run at once."""

import logging
import os
import signal
import sys
import time
from typing import NamedTuple

import lockstep

NODES_HELP = "URL of a member's HTTP port, or a comma-separated list"
TOKEN_HELP = "LOCKSTEP_TOKEN supplies the token for a node with credentials."


class TemporaryError(Exception):
    """An operation may or may not have taken effect, and another attempt can succeed."""


class FatalError(Exception):
    """The worker cannot continue safely."""


class Position(NamedTuple):
    """The place after an event, as in actors/lockstep/stream_position.hpp. str() returns the form for messages."""

    born: int  # The batch that created the actor.
    number: int  # Events are numbered consecutively from 1.
    time_ns: int  # When the event was published, since the Unix epoch.

    @classmethod
    def parse(cls, text):
        return cls(*map(int, text.split("-")))

    def __str__(self):
        return "-".join(map(str, self))


class Event(NamedTuple):
    position: Position
    type: str
    body: dict


class Actor:
    """Calls one actor, and waits through failovers and outages. Each request must be safe to repeat."""

    def __init__(self, client, name, key=0):
        self._client = client
        self._address = (name, key)

    def request(self, message, fields):
        return retry(self._client.request, *self._address, message, fields).body

    def query(self, message, fields=None):
        return retry(self._client.query, *self._address, message, fields).body

    def subscribe(self, stream, start):
        return retry(self._client.subscribe, *self._address, stream, start=start)


class HeldStream:
    """The stream `name` of an Actor, which must answer the query `range_query` with the stream's oldest() and end()."""

    def __init__(self, actor, name, range_query):
        self._actor = actor
        self._name = name
        self._range_query = range_query

    def range(self):
        """Returns the positions of the last released event and of the last published event."""
        reply = self._actor.query(self._range_query)
        return Position.parse(reply["oldest"]), Position.parse(reply["end"])

    def follow(self, deliver, release, batch_events):
        """Delivers each event at least once and in order, in lists of at most `batch_events`. Never returns.

        deliver(previous, events) must return only when the other system has stored the events. It is called again if
        it raises TemporaryError. `previous` is the position before the first event. release(events, result) gets the
        result of deliver(), and must make the actor drop the events. Raises FatalError instead of skipping an event."""
        for previous, events in self._batches(batch_events):
            result = retry(deliver, previous, events)
            release(events, result)

    def _batches(self, batch_events):
        released, _ = self.range()
        while True:
            missing = yield from self._batches_until_gap(released, batch_events)
            # A gap is harmless only if another worker has delivered and released the missing event.
            released, _ = self.range()
            if released.number < missing:
                raise FatalError(
                    f"the stream {self._name} holds event {missing}, but the node does not send it; check whether its "
                    "type is retired, may_read() hides it, or the node's log reports that it has no JSON form"
                )

    def _batches_until_gap(self, previous, batch_events):
        """Yields the consecutive events after a position, in batches. Returns the number of the first missing event."""
        expected = previous.number + 1
        events = []
        start = str(previous) if previous.number else "oldest"  # Before the first event, the actor may not exist.
        with self._actor.subscribe(self._name, start) as items:
            for item in items:
                if item.kind == "reset":
                    raise FatalError(f"the stream {self._name} was reset, as after a restore; restart the worker")
                position = Position.parse(item.position)
                if item.kind == "gap" or position.number != expected:
                    break
                if not events:  # The batch takes only the events that exist now, so it does not wait to fill up.
                    _, end = self.range()
                events.append(Event(position, item.type, item.body))
                expected += 1
                if len(events) == batch_events or position.number >= end.number:
                    yield previous, events
                    previous, events = position, []
        if events:
            yield previous, events
        return expected


def retry(function, *arguments, **keywords):
    """Calls a function until it ends without a temporary error, and returns its result."""
    while True:
        try:
            return function(*arguments, **keywords)
        except (TemporaryError, lockstep.Unavailable, lockstep.OutcomeUnknown) as error:
            logging.warning("retrying: %s", error)
            time.sleep(1)


def connect(nodes, **options):
    return lockstep.Client(nodes, token=os.environ.get("LOCKSTEP_TOKEN"), **options)


def describe(error):
    refusal = getattr(error, "refusal", None)
    return f"refused: {refusal['body']}" if refusal else str(error)


def run(main, options, errors=()):
    """Calls main(options). Exits with status 0 on SIGINT or SIGTERM, and with a message and status 1 on an error.

    `errors` lists further exception types that need no traceback."""
    logging.basicConfig(format="%(asctime)s %(message)s", level=logging.INFO)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        main(options)
    except (FatalError, TemporaryError, lockstep.RequestFailed, ValueError, *errors) as error:
        sys.exit(f"error: {describe(error)}")
