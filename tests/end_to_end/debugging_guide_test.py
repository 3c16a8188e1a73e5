#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the console blocks of docs/guides/debugging.md, with the given programs on PATH. See transcript.py."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from support import record_corpus
from divergence_demo import make_bundles
from transcript import COMMAND, check_output, shell_output

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/debugging.md"
SECTION = re.compile(r"^(?=## )", re.MULTILINE)
BLOCK = re.compile(r"(?<=^```console\n).*?(?=^```$)", re.MULTILINE | re.DOTALL)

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

    if "$ cards " in section and not shutil.which("cards"):  # A build without cluster support omits the program.
        return section
    return BLOCK.sub(lambda block: COMMAND.sub(check_command, block[0]), section)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+", type=Path)
    parser.add_argument("--section", default="", help="check only the sections whose title contains this text")
    parser.add_argument("--update", action="store_true", help="write the actual output to the guide where it differs")
    options = parser.parse_args()
    os.environ.setdefault("HOME", "/nonexistent")  # gdb prints a warning if HOME is not set.
    os.environ["PATH"] = ":".join([str(program.resolve().parent) for program in options.programs] + [os.environ["PATH"]])
    results = []
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        sections = [check_section(section, results) if options.section in section.partition("\n")[0] else section
                    for section in SECTION.split(GUIDE.read_text(encoding="utf-8"))]
    print(f"{sum(results)} of {len(results)} commands match the guide")
    if options.update:
        GUIDE.write_text("".join(sections), encoding="utf-8")
    return 0 if results and (options.update or all(results)) else 1


if __name__ == "__main__":
    sys.exit(main())
