# SPDX-License-Identifier: Apache-2.0
"""Runs the console blocks of docs/guides/debugging.md, with the built programs on PATH. See transcript.py.
With --update, writes the actual output to the guide where it differs."""

import os
import re
import shutil
import subprocess
import tempfile

import pytest

from cards_cluster import diverge
from cluster import Cluster
from programs import bank, cards, corpus, inspected, lockstep, root, sample_journal
from support import cluster_settings, record_corpus
from transcript import BLOCK, COMMAND, check_output, shell_output

GUIDE = root / "docs/guides/debugging.md"
SECTION = re.compile(r"^(?=## )", re.MULTILINE)


def make_bundles(*paths):
    """Creates the two bundles of the debugging guide. The program `cards` must be on PATH."""
    with tempfile.TemporaryDirectory() as work, Cluster("cards", work, cluster_settings, start=False) as cluster:
        for bundle, path in zip(diverge(cluster, 2000), paths):
            shutil.move(bundle, path)


# Each function creates a file or directory in the working directory, before the first command that names it.
FIXTURES = {
    "data": lambda: subprocess.run(["sample_journal", "data"], check=True),
    "fees": lambda: record_corpus("corpus", "fees", ["Fee"], rounds=3),
    "suspect": lambda: record_corpus("corpus", "suspect", ["Control", "AddressOrder"]),
    "node1": lambda: make_bundles("node1", "node3"),
}


def output_of(command):
    for name in re.findall(r"[\w-]+", command):
        if name in FIXTURES and not os.path.exists(name):
            FIXTURES[name]()
    return shell_output(command)


def check_section(section, results):
    """Runs the commands of a section and appends to `results` whether each output matched. Returns the section with
    each mismatching output replaced by the actual output."""

    def check_command(found):
        command, expected = found.groups()
        output = output_of(command)
        results.append(check_output(command, expected, output))
        return found[0] if results[-1] else f"$ {command}\n{output}"

    return BLOCK.sub(lambda block: COMMAND.sub(check_command, block[0]), section)


def title(section):
    return re.sub(r"\W+", "_", section.partition("\n")[0].lower()).strip("_")


@pytest.mark.parametrize("section", filter(BLOCK.search, SECTION.split(GUIDE.read_text(encoding="utf-8"))), ids=title)
def test_section(module_work, pytestconfig, section):
    os.chdir(module_work)  # The sections share the files of FIXTURES.
    os.environ.setdefault("HOME", "/nonexistent")  # gdb prints a warning if HOME is not set.
    programs = bank, cards, corpus, *inspected, lockstep, sample_journal
    os.environ["PATH"] = ":".join([*map(os.path.dirname, programs), os.environ["PATH"]])
    results = []
    actual = check_section(section, results)
    if pytestconfig.getoption("update"):
        GUIDE.write_text(GUIDE.read_text(encoding="utf-8").replace(section, actual), encoding="utf-8")
    else:
        assert results and all(results), f"{sum(results)} of {len(results)} commands match the guide"
