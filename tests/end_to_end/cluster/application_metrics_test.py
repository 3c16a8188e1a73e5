# SPDX-License-Identifier: Apache-2.0
"""An application's Metrics are right on each member, after a failover, a restart and a start from a snapshot."""

from node import run
from programs import vault


def put(cluster, keys):
    for key in keys:
        run(*cluster.nodes[cluster.leader()].client_command("send", f"vault.Vault/{key}", "vault.UsersPut"))


def wait_for_items(cluster, count):
    def is_right(i):
        metrics = cluster.nodes[i].metrics() if cluster.nodes[i].try_status() else {}
        found = [metrics.get(f'vault_{name}{{type="vault.Vault"}}') for name in ("items", "fees")]
        return found == [count, count / 4]

    cluster.wait(f"each member exports {count} items", lambda: all(map(is_right, range(3))))


def test_the_sums_survive_a_failover_and_a_restart(new_cluster):
    with new_cluster(vault, {"threads.executors": 2}) as cluster:
        wait_for_items(cluster, 0)
        put(cluster, [1, 2, 3, 3, 4])
        wait_for_items(cluster, 5)

        run(vault, "cluster", "snapshot", cluster.admin(cluster.leader()))
        put(cluster, [4, 5])
        cluster.kill_and_restart_leader()
        wait_for_items(cluster, 7)

        cluster.stop(0, 1, 2)
        cluster.start(0, 1, 2)
        wait_for_items(cluster, 7)
        assert "# TYPE vault_items gauge\n" in cluster.nodes[0].get("/metrics")
