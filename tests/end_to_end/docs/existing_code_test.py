# SPDX-License-Identifier: Apache-2.0
"""Follows the guide that hosts Chipmunk, with an installed SDK."""

import os
from pathlib import Path

import pytest

from programs import root, sdk_prefix
from sdk_test import run_page
from support import serve, wait_idle_checkpoint
from transcript import BLOCK, COMMAND, check_output, shell_output

GUIDE = "docs/guides/existing-code.md"


def test_chipmunk(work, idle_checkpoints):
    if not os.path.exists("/usr/include/chipmunk"):
        pytest.skip("libchipmunk-dev is missing")
    os.environ["no_proxy"] = "*"
    run_page(next(sdk_prefix().rglob("lockstep.pc")).parent, GUIDE, Path(work))
    (start, _), *steps = COMMAND.findall("".join(BLOCK.findall((root / GUIDE).read_text())))
    assert start == "./pit serve --data data --http 127.0.0.1:8080 &"
    node = serve("./pit", "data", "--http", "127.0.0.1:0")
    for command, expected in steps:
        if "--matrix" in command:
            wait_idle_checkpoint(node)
        assert check_output(command, expected, shell_output(command.replace("127.0.0.1:8080", node.addresses["http"])))
