# SPDX-License-Identifier: Apache-2.0
"""`lint` reports exactly the marked lines of inspected/linted.hpp, and nothing in the examples."""

import platform
import re
from pathlib import Path

import pytest

from node import run
from programs import bank, inspected, kv, matching_engine, root
from support import fails, run_json

pytestmark = pytest.mark.skipif(platform.machine() != "x86_64", reason="lint reads only x86-64 code")

lists = ("findings", "accepted", "not_followed")
source = root / "tests/programs/inspected/linted.hpp"
marked = {
    (match[1], match[2], source.name, number)
    for number, line in enumerate(source.read_text().splitlines(), 1)
    if (match := re.search(rf"// ({'|'.join(lists)}): (\S+)", line))
}


@pytest.mark.parametrize("program", [*inspected, bank, kv, matching_engine], ids=lambda path: Path(path).name)
def test_findings(program):
    expected = marked if Path(program).name.startswith("inspected") else set()
    report = run_json(program, "dev", "lint", status=1 if expected else 0)
    found = {(name, each["rule"], Path(each["file"]).name, each["line"]) for name in lists for each in report[name]}
    assert found == expected, f"{program}: missed {expected - found}, unexpected {found - expected}"
    if expected:
        by_subject = {each["subject"]: each for each in report["findings"] + report["accepted"]}
        assert by_subject["rand"]["handlers"] == ["linted start()"]
        assert by_subject["getppid"]["handlers"] == ["linted on inspected.Run"]
        assert [frame["function"] for frame in by_subject["getppid"]["chain"]] == [
            "inspected::Linted::on",
            "inspected::Linted::indirect",
            "inspected::parent_process",
        ]
        assert by_subject["inspected::calls"]["reason"] == "only a debugger reads it"


def test_missing_tools_and_debug_information(work):
    program = inspected[0]
    fails(5, ["install GNU binutils"], "env", f"PATH={work}", program, "dev", "lint")
    run("strip", "--strip-debug", "-o", f"{work}/stripped", program)
    fails(5, ["no debug information", "-g"], f"{work}/stripped", "dev", "lint")
