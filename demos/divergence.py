# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo divergence. Runs cards/issuer.hpp on three nodes, one of them with another environment, and
follows the alarm to the faulty line and to the repaired cluster. Checks the result, and removes its processes and files.
usage: divergence.py BUILD"""

import os
import sys
import tempfile

from demo import heading, run_demo

from cards_cluster import diverge, install_releases, send_event
from cluster import Cluster
from node import capture
from support import cluster_settings, load


def show(program, *arguments, status=0):
    print("$", os.path.basename(program), *arguments)
    output = capture(program, *arguments, status=status).stdout
    print(output.replace(program, os.path.basename(program)), end="")
    return output


def main():
    build = os.path.abspath(sys.argv[1])
    cards = f"{build}/tests/programs/cards/cards"
    with (
        tempfile.TemporaryDirectory(prefix="demo-", dir=build) as work,
        Cluster(cards, work, cluster_settings | install_releases(cards, work), tool=cards, start=False) as cluster,
    ):
        os.chdir(work)
        heading("1. Run a card issuer on three nodes")
        print("Nodes 1 and 2 use UTC, and node 3 has UTC_OFFSET=9. Clients send 52,000 purchases.")
        bundles = [os.path.relpath(path) for path in diverge(cluster, 50_000)]

        heading("2. Node 3 raises the alarm, and nodes 1 and 2 continue to serve")
        for line in cluster.nodes[2].log_text().splitlines():
            if "this member diverged" in line or "bundle" in line:
                print(line.replace(f"{work}/", "").replace(cards, "cards"))
        load(cluster.nodes[cluster.leader()], 1000)

        heading("3. Find the actor")
        assert "cards.Issuer/" in show(cards, "cluster", "compare", "data1", "data3", status=1)

        heading("4. Find the line")
        output = show(cards, "replay", "bisect", *bundles, status=1)
        assert "A: 20260107\n    B: 20260108" in output and "issuer.hpp:39 " in output, (
            "bisect must name the faulty line"
        )
        print("A purchase at 15:30 UTC has the next day's date on node 3, because local_date() reads UTC_OFFSET.")

        heading("5. Upgrade to the release that fixes it, while node 3 is fenced")
        cluster.wait("node 3 is fenced", lambda: "fenced" in cluster.nodes[2].try_status())
        show(cards, "upgrade", "2", "--max-pause", "60", "--admin", *cluster.admins())

        heading("6. Give node 3 the state that the clients saw")
        show(cards, "recover", "unfence", "--admin", *cluster.admins())
        send_event(cluster.nodes[cluster.leader()], "afternoon")
        cluster.wait_healthy()
        show(cards, "cluster", "status", "--admin", *cluster.admins())
    heading("Success: all three nodes execute, and their hashes are equal after another purchase at 15:30 UTC.")
    print("See docs/guides/debugging.md for the other replay commands, and operations.md for the other recoveries.")


if __name__ == "__main__":
    run_demo(main)
