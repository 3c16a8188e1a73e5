# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo game. Runs examples/game on three members, and the web server of its page. Compares the
members' hashes when it is stopped.
usage: game.py BUILD"""

import contextlib
import os
import sys
import time

from demo import bold, heading, run_demo
from web_demo import WebServer, members_for


def main():
    build = os.path.abspath(sys.argv[1])
    os.environ["LOCKSTEP_CLIENTS_RATE_LIMIT"] = "100"
    heading("1. Start three members of the game")
    with WebServer(build, "game") as server, members_for(server, build, "game") as cluster:
        server.start(cluster)
        with contextlib.suppress(SystemExit):  # run_demo() raises it for a signal.
            heading("2. Play")
            print(f"Open {bold(server.origin + '/')} and try this:")
            print("* Fly with the arrow keys, and blast with the space bar. Five goals win.")
            print("* Press K to kill the leader. The picture freezes, and then each crate continues its flight.")
            print("* Open a second window. Its player replaces the bot, which returns when you close that window.")
            print("Press Ctrl-C to stop.")
            while True:
                assert cluster.process.poll() is None, "`game dev` has exited"
                time.sleep(0.2)
        server.shutdown()
    print("To host your own engine, follow docs/guides/existing-code.md.")


if __name__ == "__main__":
    run_demo(main)
