# SPDX-License-Identifier: Apache-2.0
"""Tests the rooms of examples/game, and plays ./dev demo game in Chromium."""

import contextlib
import json
import os
import re
import signal
import sys

import pytest
from lockstep import Client, RequestFailed
from selenium.webdriver import ActionChains, Keys

from browser import Browser
from client_packages import TypeScriptPackage
from node import Process, run, timeout_s, wait_until
from programs import build, game, has_box2d, root
from support import Dev
from tokens import require_signed_tokens

pytestmark = pytest.mark.skipif(not has_box2d(), reason="the build has no Box2D 2.4 (Debian package: libbox2d-dev)")


def send(client, message, room=1, idempotency_key=None, **fields):
    """Returns the reply, or why there is none."""
    try:
        if message == "Look":
            return client.query("game.Room", room, "game.Look").body
        return client.request("game.Room", room, "game." + message, fields, idempotency_key=idempotency_key).body
    except RequestFailed as failure:
        return failure.refusal["body"]["reason"] if failure.refusal else failure.trap or failure.code


def test_room_limits_its_clients_and_passes_the_determinism_checks():
    require_signed_tokens(game)
    with Dev(game, "--free-ports", "--sign-in", "--data", "data") as dev, contextlib.ExitStack() as stack:

        def connect(user):
            token = run(game, "dev", "token", user, "--data", "data").strip()
            url = "http://" + dev.nodes[0]["http"]
            return stack.enter_context(Client(url, token=token, timeout=timeout_s, session_timeout=60))

        stranger, tabs = connect("eve"), [connect(user) for user in ["ann"] * 5 + ["bob"] * 3]
        assert send(stranger, "Join", idempotency_key="a") == "NoSession"
        assert send(stranger, "Steer") == send(stranger, "Look") == "no_actor"
        seats = [{"seat": seat} for seat in range(6)]
        assert [send(tab, "Join") for tab in tabs] == [*seats[:4], "TooManySeats", *seats[4:], "RoomFull"]
        assert send(tabs[1], "Join") == seats[1]
        assert send(stranger, "Steer") == send(stranger, "Steer", idempotency_key="b") == "NotInRoom"
        for value in "nan", "inf", -1.5:
            assert send(tabs[0], "Steer", x=value) == send(tabs[0], "Steer", y=value) == "InvalidThrust"

        for tab in tabs[1:]:
            tab.close()
        wait_until(
            "a bot plays", lambda: [each["is_bot"] for each in send(stranger, "Look")["players"]] == [False, True]
        )
        send(tabs[0], "Steer", y=1, blast=True)
        wait_until("the bot scores", lambda: send(stranger, "Look")["score"][1] > 0)
        wait_until("the world is saved", lambda: send(stranger, "Look")["tick"] > 160)
        tabs[0].close()
        wait_until("the room stops", lambda: send(stranger, "Look") == "no_actor")
        stranger.close()
        dev.process.terminate()
        dev.finish()
    run(game, "dev", "lint")
    run(game, "verify", "--replay", "--checked", "--data", "data/node1")
    run(game, "verify", "--invariants", "--data", "data/node1")


def test_two_players_play_through_the_death_of_the_leader(work):
    require_signed_tokens(game)
    TypeScriptPackage(work)
    os.environ.update(LOCKSTEP_CLUSTER_ELECTION_MS="1000", LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20))
    command = sys.executable, "-B", f"{root}/demos/game.py", str(build)
    with Process(*command) as demo, Browser(work, "--window-size=720,500") as browser:
        demo.wait("the demo prints its URL", lambda: "Ctrl-C" in demo.output())
        url, driver = re.search(r"Open (http://[\d.:]+)/", demo.output())[1], browser.driver
        visitor = json.loads(run("curl", "-fsS", "-XPOST", "-H", f"Origin: {url}", f"{url}/sign-in"))

        def see_teams(*names):
            browser.wait(f"the teams are {names}", lambda: tuple(browser.texts("#score span")) == names)

        with Client(visitor["members"], token=visitor["token"], timeout=timeout_s) as spectator:

            def look():
                return send(spectator, "Look", room=7)

            browser.open(f"{url}/?room=7")
            see_teams("You", "Bot")
            first_tab = driver.current_window_handle
            driver.switch_to.new_window("tab")
            browser.open(f"{url}/?room=7")
            see_teams("Player 1", "You")
            ActionChains(driver).key_down(Keys.UP).perform()
            browser.wait("a key lifts the second pod", lambda: look()["bodies"][1]["y"] > 18)
            ActionChains(driver).key_up(Keys.UP).perform()

            before = look()
            browser.click("#kill:enabled")
            demo.wait("the leader is killed", lambda: "kill -9" in demo.output())
            after = look()
            assert after["tick"] >= before["tick"] and after["phase"] == "Playing" and after["bodies"][1]["y"] > 17
            browser.wait("the picture moves again", lambda: int(browser.texts("#tick")[0]) > after["tick"] + 10)
            ActionChains(driver).key_down(Keys.DOWN).perform()
            browser.wait("a key lowers the second pod", lambda: look()["bodies"][1]["y"] < 12)
            see_teams("Player 1", "You")
            assert not any(player["is_bot"] for player in look()["players"])

            driver.close()
            driver.switch_to.window(first_tab)
            see_teams("You", "Bot")
            ActionChains(driver).click_and_hold(driver.find_element("id", "arena")).move_by_offset(0, -50).perform()
            browser.wait("a drag steers the first pod", lambda: look()["players"][0]["y"] > 0.9)
        assert browser.script_errors() == []
        demo.process.send_signal(signal.SIGINT)  # The room still runs.
        assert "Success" in demo.finish()
        assert demo.log_text() == ""
