# SPDX-License-Identifier: Apache-2.0
"""A busy executor thread makes no system calls. strace counts them over a million messages."""

import re
import signal
from pathlib import Path

import pytest

from node import Node, Process, timeout_s, wait_until
from programs import bank
from support import load, thread_named

requests = 1_000_000


def test_busy_executor_makes_no_system_calls(work):
    # Spinning threads never sleep, so no system calls are needed to wake them.
    with Node(
        bank,
        work + "/data",
        "--durability",
        "none",
        "--threads",
        "dedicated",
        "--executors",
        "1",
        "--spin-us",
        "1000000",
    ) as node:
        counts = work + "/counts"
        thread = wait_until("the executor starts", lambda: thread_named(node, "executor-0"))
        load(node, requests // 4)  # Warm up first, because an arena makes system calls while it grows.
        with Process("strace", "-c", "-o", counts, "-p", str(thread), env={"LC_ALL": "C"}) as strace:
            wait_until("strace attaches", lambda: "attached" in strace.log_text() or not strace.running())
            if "Operation not permitted" in strace.log_text():
                pytest.skip("attaching with ptrace is not permitted")
            strace.check_running()
            load(node, requests)
            strace.process.send_signal(signal.SIGINT)
            strace.process.wait(timeout=timeout_s)
        node.stop()
    summary = Path(counts).read_text()
    calls = sum(
        int(line.split()[3])
        for line in summary.splitlines()
        if re.match(r"\s*[\d.]+\s+[\d.]+\s+\d+\s+\d+", line) and not line.rstrip().endswith("total")
    )
    print(f"{calls} system calls over {requests} messages")
    assert calls < 100, f"an executor made {calls} system calls over {requests} messages:\n{summary}"
