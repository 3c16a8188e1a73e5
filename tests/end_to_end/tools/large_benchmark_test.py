# SPDX-License-Identifier: Apache-2.0
"""Runs `./dev bench large` at a small size."""

import csv
import os
import sys

import pytest

from node import Process, run
from programs import build, root, tatp, tatp_client
from support import fails, node_settings, send_request, serve


def benchmark(*options):
    """Returns the progress output, and the rows of the results by their names."""
    environment = {
        "PYTHONPATH": f"{root}/bench/support:{root}/tests/harness",
        "TMPDIR": os.getcwd(),
        "LOCKSTEP_JOURNAL_SEGMENT_BYTES": str(node_settings["journal.segment_bytes"]),
    }
    script = sys.executable, "-B", f"{root}/bench/large/bench_large.py", str(build)
    child = Process(
        *script,
        "--out=results",
        "--subscribers=2100",
        "--rounds=1",
        "--period=2",
        "--keep=kept",
        *options,
        env=environment,
    )
    try:
        child.process.wait(timeout=600)
    finally:
        child.stop()  # SIGKILL would leave its node running.
    with open("results/large.csv") as file:
        return child.log_text(), {row["Workload"]: row for row in csv.DictReader(file)}


def test_all_workloads_run_and_one_runs_again_on_the_kept_data():
    log, rows = benchmark()
    assert log.count("loading 2,100 subscribers") == 1
    assert len(rows) == 17
    assert rows["state for each subscriber"]["Result"] == "met"

    log, rows = benchmark("--only", "restart")
    assert "loading" not in log
    assert list(rows) == ["restart: bytes read"]


@pytest.mark.parametrize("is_changed", [False, True])
def test_the_client_notices_a_reply_that_differs_from_the_model(is_changed):
    with serve(tatp, "data") as node:
        options = f"--port={node.port('listen')}", "--subscribers=10"
        mix = tatp_client, "mix", *options, "--count=300"
        run(tatp_client, "populate", *options)
        if is_changed:
            send_request(node, "tatp.Directory/0", "tatp.UpdateLocation", {"number": f"{2:015}", "vlr_location": 77})
            fails(1, ["the reply for subscriber 2 is", " 77', but the model expects"], *mix)
        else:
            run(*mix)
