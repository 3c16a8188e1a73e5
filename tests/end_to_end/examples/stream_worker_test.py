# SPDX-License-Identifier: Apache-2.0
"""Feeds scripted subscriptions to the worker loop of examples/common."""

import contextlib

import lockstep
import pytest

from example_workers import stream_worker


class ScriptedActor:
    """Serves one list for each subscription. An element is an event's number, or a notice's kind and number."""

    def __init__(self, end, *subscriptions):
        self.end, self.released = end, 0
        self.subscriptions = iter(subscriptions)
        self.batches = []

    def query(self, _message):
        return {"oldest": f"1-{self.released}-1", "end": f"1-{self.end}-1"}

    def subscribe(self, _stream, _start):
        return contextlib.nullcontext(map(self.item, next(self.subscriptions)))

    def item(self, step):
        kind, number = ("event", step) if isinstance(step, int) else step
        if kind == "released":  # By another worker.
            kind, self.released = "gap", number
        return lockstep.StreamItem(kind, f"1-{number}-1")

    def follow_until(self, error):
        def deliver(previous, events):
            assert previous.number + 1 == events[0].position.number
            self.batches.append([event.position.number for event in events])

        def release(events, _result):
            self.released = max(self.released, events[-1].position.number)

        with pytest.raises(stream_worker.FatalError, match=error):
            stream_worker.HeldStream(self, "events", "GetRange").follow(deliver, release, batch_events=3)
        return self.batches


def test_a_batch_is_bounded_and_does_not_wait_to_fill_up():
    assert ScriptedActor(5, [1, 2, 3, 4, 5, ("reset", 0)]).follow_until("was reset") == [[1, 2, 3], [4, 5]]


def test_events_that_another_worker_released_are_passed():
    actor = ScriptedActor(4, [1, ("released", 2), 3], [3, 4, ("reset", 0)])
    assert actor.follow_until("was reset") == [[1], [3, 4]]


@pytest.mark.parametrize("items, missing", [([1, ("gap", 2), 3], 2), ([1, 3], 2), ([2, 3], 1)])
def test_an_event_that_the_node_does_not_send_is_never_released(items, missing):
    actor = ScriptedActor(3, items)
    actor.follow_until(f"holds event {missing}, but")
    assert actor.released == missing - 1
