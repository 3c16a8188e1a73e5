# SPDX-License-Identifier: Apache-2.0
"""Takes a program with hosted objects through the life of a cluster."""

import os

from lockstep import Client

from backups import start_restored_cluster
from cluster import Cluster
from node import run, timeout_s
from programs import lockstep
from support import cluster_settings, run_json


class HttpCluster(Cluster):
    """Its admin and HTTP ports stay the same when a member restarts or changes its release."""

    def admin_to_bind(self, i):
        return self.network.address(i, 7171)

    def launch(self, i):
        self.overrides[i]["http.listen"] = self.network.address(i, 8080)
        super().launch(i)

    def client(self):
        self.leader()
        return Client(["http://" + self.network.address(i, 8080) for i in self.running()], timeout=timeout_s)

    def take_snapshots(self):
        for admin in self.admins():
            run(lockstep, "cluster", "snapshot", admin)

    def kill_and_restart_all(self):
        hosts = self.running()
        for i in hosts:
            self.kill(i)
        self.start(*hosts)

    def lead_from_new_member(self):
        self.add_voter(3, node_id=4)
        self.change("transfer", 4)

    def stop_with_equal_hashes(self):
        self.take_snapshots()  # Each member hashes the state after the last request.
        self.stop_and_verify(replay=False)


def run_life_cycle(work, releases, exercise):
    """Runs kills, snapshots, a new member, a live upgrade and a restore. Requires equal hashes on all members and in
    a replay. `releases` has the paths of releases 1 and 2.

    Calls exercise(client, release) at the start and after each event, with a new lockstep.Client. That function should
    check the state, and then change it."""
    installed = f"{work}/releases"
    os.mkdir(installed)
    first, second = paths = [f"{installed}/{os.path.basename(program)}" for program in releases]
    for program, path in zip(releases, paths):
        os.symlink(program, path)
    settings = cluster_settings | {"node.releases": installed}

    def check(cluster, release):
        with cluster.client() as client:
            exercise(client, release)

    with HttpCluster(first, work, settings, tool=lockstep) as cluster:
        check(cluster, 1)
        for event in (
            cluster.take_snapshots,
            cluster.kill_and_restart_leader,
            cluster.kill_and_restart_all,
            cluster.lead_from_new_member,
        ):
            event()
            check(cluster, 1)

        run(first, "upgrade", "2", "--admin", ",".join(cluster.admins()), "--max-pause", "100")
        cluster.wait("all run release 2", lambda: all(node.try_status().get("release") == 2 for node in cluster.nodes))
        check(cluster, 2)
        cluster.kill_and_restart_leader()
        check(cluster, 2)
        cluster.stop_with_equal_hashes()
    run(second, "verify", "--replay", "--data", cluster.data(0), "--releases", installed)

    os.mkdir(f"{work}/restored")
    with HttpCluster(second, f"{work}/restored", settings, tool=lockstep, start=False) as restored:
        result = run_json(second, "restore", cluster.data(0), "--data", restored.data(0), "--releases", installed)
        start_restored_cluster(restored, result["cluster"])
        check(restored, 2)
        restored.stop_with_equal_hashes()
