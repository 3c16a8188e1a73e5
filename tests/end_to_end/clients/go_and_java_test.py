# SPDX-License-Identifier: Apache-2.0
"""Builds and runs the Go and Java examples against the installed C library."""

import json
import os

import pytest

from node import run
from programs import bank, root, sdk_prefix
from support import serve


@pytest.fixture
def address(work):
    libraries = next(sdk_prefix().rglob("liblockstep_client.so")).parent
    os.environ.update(PKG_CONFIG_PATH=f"{libraries}/pkgconfig", LD_LIBRARY_PATH=str(libraries))
    with serve(bank, "data") as node:
        yield node.addresses["listen"]


def test_go(work, address):
    os.environ.update(GOCACHE=f"{work}/cache", GOPATH=f"{work}/go", GOFLAGS="-buildvcs=false")
    output = run("env", "-C", f"{root}/examples/go", "go", "run", ".", address)
    assert [int(line.split()[-1]) for line in output.splitlines()] == [50, 100, 150, 150]


def test_java(address):
    output = run("java", "-cp", "/usr/share/java/jna.jar", f"{root}/examples/java/Deposit.java", address)
    replies = [json.loads(line.split(": ", 1)[1]) for line in output.splitlines()]
    assert [reply["body"]["amount"] for reply in replies] == ["50", "100", "150", "150"]
