# SPDX-License-Identifier: Apache-2.0
"""Chooses the pauses between the attempts to connect. Times are in seconds."""

import random

# The pauses of an outage stay short until they add up to this, so that they do not delay a failover.
_FAILOVER_S = 10


def jitter(pause: float) -> float:
    """Returns a time between half of `pause` and all of it, so that the clients of a cluster do not retry together."""
    return pause * random.uniform(0.5, 1)


class Backoff:
    """The pauses of one outage."""

    def __init__(self) -> None:
        self._paused = 0.0
        self._attempts_of_round = 0

    def next_pause(self, shortest: float, attempts_per_round: int, limit: float) -> float:
        """Returns the pause after a failed attempt. Only the last pause of each round grows, up to `limit`."""
        pause = shortest
        self._attempts_of_round += 1
        if self._attempts_of_round >= attempts_per_round:
            self._attempts_of_round = 0
            pause = max(pause, min((self._paused - _FAILOVER_S) / 2, limit))
        pause = jitter(pause)
        self._paused += pause
        return pause
