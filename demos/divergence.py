# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo divergence. Runs cards/issuer.hpp on three nodes, one of them with another environment, and
follows the alarm to the faulty line. Checks the result, and removes its processes and files on exit.
usage: divergence.py BUILD"""

import os
import sys
import tempfile

from demo import heading, run_demo

from cards_cluster import diverge
from cluster import Cluster
from node import capture
from support import cluster_settings, load


def show_divergence(program, *arguments):
    print("$", os.path.basename(program), *arguments)
    output = capture(program, *arguments, status=1).stdout
    print(output, end="")
    return output


def main():
    build = os.path.abspath(sys.argv[1])
    cards = f"{build}/tests/programs/cards/cards"
    with (
        tempfile.TemporaryDirectory(prefix="demo-", dir=build) as work,
        Cluster(cards, work, cluster_settings, start=False) as cluster,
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
        assert "cards.Issuer/" in show_divergence(cards, "hash", "compare", "data1", "data3")

        heading("4. Find the line")
        output = show_divergence(cards, "replay", "bisect", *bundles)
        assert "A: 20260107\n    B: 20260108" in output and "issuer.hpp:41 " in output, (
            "bisect must name the faulty line"
        )
    heading(
        "Success: a purchase at 15:30 UTC has the next day's date on node 3, because local_date() reads UTC_OFFSET."
    )
    print("See docs/guides/debugging.md for the other replay commands.")


if __name__ == "__main__":
    run_demo(main)
