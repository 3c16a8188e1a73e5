# SPDX-License-Identifier: Apache-2.0
"""Checks that each case T01 to T67 either starts a test name or is listed in tests/faults/cases.md, but not both."""

import re

from programs import root

ALL = {f"T{n:02}" for n in range(1, 68)}
NUMBERS = re.compile(r'TEST_CASE(?:\(|_FIXTURE\(\w+,)\s*"((?:T\d\d, )*T\d\d): ')


def test_each_case_is_tested_or_listed():
    tested = set()
    for folder in ("actors", "base", "cluster", "journal", "replay", "runtime", "server", "tests", "tools"):
        for path in (root / folder).rglob("*_test.cpp"):
            for names in NUMBERS.findall(path.read_text()):
                tested.update(names.split(", "))
    listed = set(re.findall(r"^\| (T\d\d) \|", (root / "tests/faults/cases.md").read_text(), re.MULTILINE))
    assert not tested & listed, "these cases have a test but are listed as untested"
    assert tested | listed == ALL
