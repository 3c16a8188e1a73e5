# SPDX-License-Identifier: Apache-2.0
"""A cascade that exceeds the default limit ends, and the node names it and goes on serving."""

import pytest

from node import run
from programs import vault
from support import send_request, serve


@pytest.mark.parametrize("generations", [1000, 17], ids=["growing", "steady"])
def test_a_cascade_ends_at_its_limit(generations):
    with serve(vault, "data") as node:
        send_request(node, "vault.Peer/0", "vault.Flood", {"copies": 2, "generations": generations}, status=5)
        node.wait_log("of principal 0 started the cascade, and vault.Peer/")
        assert "1" in run(*node.client_command("send", "vault.Vault/1", "vault.UsersPut"))

        metrics = node.metrics()
        assert 1 <= metrics['lockstep_traps_total{kind="message_flood"}'] <= 2
        assert metrics['lockstep_actor_messages_total{type="vault.Peer"}'] < 3_000_000

        (loss,) = node.status()["losses"]
        assert loss["trap"] == "message_flood" and loss["count"] > 2
