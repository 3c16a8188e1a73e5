# SPDX-License-Identifier: Apache-2.0
"""Tests the client commands against rate limits and expiring tokens."""

import json
import os
from pathlib import Path

import pytest

from node import Process, run, wait_until
from programs import bank
from support import fails, run_json, serve
from tokens import Issuer, require_signed_tokens

deposit = ("send", "bank.Branch/3", "bank.Deposit", '{"account": 3, "amount": 5}')


def store_token(token):
    Path("token.new").touch(0o600)
    Path("token.new").write_text(token)
    os.replace("token.new", "token")


@pytest.fixture
def issuer():
    require_signed_tokens(bank)
    return Issuer("issuer")


def expiries(node):
    return sum(count for name, count in node.metrics().items() if "rejections_total" in name and "expired" in name)


def start_before_the_expiry(issuer, node, command, has_started):
    """Starts `command(life_s)` with a token that expires soon, and then replaces the token.
    Tries a longer life if the command is too slow for it."""
    for life_s in 1, 4, 16, 64:
        store_token(issuer.token("ann", expires_in=life_s))
        process = Process(*command(life_s), "--connect", node.addresses["listen"], "--token-file", "token")
        wait_until("the command starts", lambda: has_started(process) or not process.running())
        store_token(issuer.token("ann"))
        if process.running():
            return process
    raise AssertionError(process.log_text())


def test_a_watch_continues_with_the_next_token_of_its_file(issuer):
    with serve(bank, "data", *issuer.flags) as node:
        send = bank, *deposit, "--connect", node.addresses["listen"], "--token-file", "token"
        store_token(issuer.token("ann", expires_in=-3600))
        fails(2, ["expired"], *send)
        store_token(issuer.token("ann"))
        run(*send)
        command = bank, "query", "bank.Branch/3", "bank.GetTotal", "--watch", "--json"
        before = expiries(node)
        watcher = start_before_the_expiry(issuer, node, lambda _: command, Process.output)
        watcher.wait("both of its connections expire", lambda: expiries(node) >= before + 2)
        run(*send)
        watcher.wait("the second result arrives", lambda: watcher.output().count("\n") == 2)
        assert [json.loads(line)["body"]["amount"] for line in watcher.output().splitlines()] == [5, 10]


def test_bench_resumes_its_sessions_with_the_next_token(issuer):
    with serve(bank, "data", *issuer.flags) as node:

        def bench(life_s):
            return (
                bank,
                "bench",
                "--count",
                str(1000 * life_s + 1500),
                "--rate",
                "1000",
                "--connections",
                "2",
                "--json",
            )

        def is_sending(_):
            return node.metrics()["lockstep_requests_total"] > 0

        report = json.loads(start_before_the_expiry(issuer, node, bench, is_sending).finish())
        assert (report["replied"], report["lost"]) == (report["requests"], 0)
        assert expiries(node) > 0


def test_bench_waits_for_its_sessions_and_counts_limited_requests():
    with serve(bank, "data", "--rate-limit", "10") as node:
        bench = bank, "bench", "--connect", node.addresses["listen"], "--count", "5000", "--connections", "130"
        report = run_json(*bench, status=5)
        assert report["replied"] + report["rejected"] == 5000 and report["replied"] > 0, report
        assert "rate limit" in report["first_error"]
