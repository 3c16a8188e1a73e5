#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Reads Meson's descriptions of tests, for ./dev.

usage: meson_tests.py targets BUILD SUITE...  prints the ninja targets that the tests of these suites need, one per line
       meson_tests.py results TESTLOG.json    prints "RESULT TEXT" for each test and each skipped or flaky case, each ended by a NUL"""

import json
import os
import re
import sys
from pathlib import Path

SUITES = {"node", "unit", "simulation", "source", "readme", "end_to_end", "campaign", "fuzz", "vm"}


def print_targets(build, *suites):
    tests, targets = (
        json.loads(Path(build, f"meson-info/intro-{name}.json").read_text()) for name in ("tests", "targets")
    )
    needed = set()
    for test in tests:
        test_suites = {suite.partition(":")[2] for suite in test["suite"]} - {""}
        if not test_suites & SUITES:
            sys.exit(
                f"./dev would never run the test {test['name']}; give it one of the suites {', '.join(sorted(SUITES))}"
            )
        if test_suites & set(suites):
            needed.update(test["depends"])
    for target in targets:
        if target["id"] in needed:
            print(os.path.relpath(target["filename"][0], os.path.realpath(build)))


def print_results(log):
    for test in map(json.loads, Path(log).read_text().splitlines()):
        output = test.get("stdout", "") + test.get("stderr", "")
        # The start of the error lets the end of a long log show the cause.
        errors = [line[:200] for line in re.findall(r"(?m)^(?:E  |.*ERROR: ).*", output)[:8]]
        skipped_cases = re.findall(r"(?m)^SKIPPED ([^(].*)", output)
        for case in skipped_cases:
            print("SKIP", f"{test['name']}: {case}", end="\0")
        if test["result"] != "SKIP" or not skipped_cases:
            print(test["result"], "\n  ".join([f"{test['name']} ({test['result']})", *errors]), end="\0")
        # See pytest_terminal_summary in conftest.py.
        for report in re.findall(r"(?ms)^FLAKY .*?^END OF FLAKY$", output):
            print(report.replace("\0", "").removesuffix("END OF FLAKY"), end="\0")


if __name__ == "__main__":
    {"targets": print_targets, "results": print_results}[sys.argv[1]](*sys.argv[2:])
