# SPDX-License-Identifier: Apache-2.0
"""Kills a node repeatedly under load. The client's session must survive, and every request must execute exactly once."""

from node import ExactlyOnceClient, free_ports, run
from programs import bank, bank_client
from support import serve

kills = 4
requests = 60000


def test_session_survives_kills(work):
    data, ports = work + "/data", free_ports(1)
    listen = f"127.0.0.1:{ports[0]}"
    node = serve(bank, data, listen=listen)
    client = ExactlyOnceClient(bank_client, ports, requests)
    for kill in range(1, kills + 1):
        client.wait_sent(kill * requests // (kills + 1))
        node.kill()
        node = serve(bank, data, listen=listen)
    client.finish()
    node.stop()
    run(bank, "verify", "--replay", "--data", data, "--executors", "2")
