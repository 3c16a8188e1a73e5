# SPDX-License-Identifier: Apache-2.0
"""Takes the Box2D world of examples/game through the life of a cluster. Its saved form is incomplete."""

import math

import pytest
from lockstep import Client

from life_cycle import run_life_cycle
from node import timeout_s
from programs import has_box2d, worlds
from support import serve

pytestmark = pytest.mark.skipif(not has_box2d(), reason="the build has no Box2D 2.4 (Debian package: libbox2d-dev)")
resting, match, practice = 1, 2, 3
bots = {resting: 0, match: 4, practice: 1}


def look(client):
    return {arena: client.query("world.Arena", arena, "world.Look").body for arena in bots}


def advance(client, steps):
    for arena, count in bots.items():
        client.request("world.Arena", arena, "world.Advance", {"steps": steps, "bots": count})
    return look(client)


def takeoff_distance(client, arena):
    """Returns how far the pod of a new arena flies in its first steps."""
    client.request("world.Arena", arena, "world.Advance", {"steps": 5, "bots": 1})
    return client.query("world.Arena", arena, "world.Look").body["bodies"][0]["x"] + 15


def test_world_lives_through_the_events_of_a_cluster(work):
    history, takeoffs = [], {}

    def exercise(client, release):
        assert not history or look(client) == history[-1]
        # A save is due after five requests, so most events meet changes that are not saved.
        for _ in range(3):
            history.append(advance(client, 31))
            if release == 1:
                assert history[-1] == advance(undisturbed, 31)
        takeoffs[release] = takeoff_distance(client, 100 + len(history))

    with serve(worlds[0], "undisturbed", "--http", "127.0.0.1:0") as node:
        with Client("http://" + node.addresses["http"], timeout=timeout_s) as undisturbed:
            run_life_cycle(work, worlds, exercise)

    assert takeoffs[2] / takeoffs[1] == pytest.approx(2, rel=0.05)
    assert history[-1][practice]["goals"][0] >= 3
    first, last = history[0][resting]["bodies"], history[-1][resting]["bodies"]
    assert len(last) == 56 and last[0]["y"] > 9  # The ball is on top of ten rows.
    assert max(math.dist(before.values(), after.values()) for before, after in zip(first, last)) < 0.05
