# SPDX-License-Identifier: Apache-2.0
"""Kills a node repeatedly under load. The client's session must survive, and every request must execute exactly once.
usage: session_crash_test.py BANK EXACTLY_ONCE_CLIENT"""

import contextlib
import sys
import tempfile

from node import ExactlyOnceClient, free_ports, run
from support import serve

bank, client_program = sys.argv[1:]
kills = 4
requests = 60000

with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as processes:
    data, ports = work + "/data", free_ports(1)
    listen = f"127.0.0.1:{ports[0]}"
    node = processes.enter_context(serve(bank, data, listen=listen))
    client = processes.enter_context(ExactlyOnceClient(client_program, ports, requests))
    for kill in range(1, kills + 1):
        client.wait_sent(kill * requests // (kills + 1))
        node.kill()
        node = processes.enter_context(serve(bank, data, listen=listen))
    client.finish()
    node.stop()
    run(bank, "replay", "verify", "--data", data, "--executors", "2")
