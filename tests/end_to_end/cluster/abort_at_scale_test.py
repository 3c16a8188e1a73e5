# SPDX-License-Identifier: Apache-2.0
"""A large cluster without a spare member serves through many aborts."""

import contextlib
import http.client
import json

from programs import patients

actors = 540  # Each holds 2,000,000 bytes, so that the state exceeds 1 GiB.
aborts = 1000


def strike(connection, key, how):
    """Returns the status and the body of the response."""
    connection.request("POST", f"/v1/patient/{key}/Strike", json.dumps({"how": how}))
    response = connection.getresponse()
    return response.status, response.read().decode()


def test_aborts_cause_no_restart_and_no_election(new_cluster):
    cluster = new_cluster(patients[0], {"http.listen": "127.0.0.1:0", "cluster.election_ms": 5000})
    leader = cluster.leader()
    cluster.kill((leader + 1) % 3)
    term = cluster.status(leader)["term"]

    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.nodes[leader].port("http"))) as connection:
        for key in range(actors):
            assert strike(connection, key, "fill")[0] == 200

        for request in range(aborts):
            _, body = strike(connection, request % actors, "host, abort")
            assert '"trap":"aborted"' in body, body
        assert strike(connection, 0, "none")[0] == 200

    cluster.wait_converged()
    for i in cluster.running():
        assert cluster.status(i)["term"] == term
        assert cluster.nodes[i].metrics()['lockstep_traps_total{kind="aborted"}'] == aborts
    assert "crashed the program" not in cluster.logs()
