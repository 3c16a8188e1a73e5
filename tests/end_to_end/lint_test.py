# SPDX-License-Identifier: Apache-2.0
"""`lint` reports exactly the marked lines of inspected/linted.hpp, and nothing in the examples.
usage: lint_test.py PROGRAM..."""

import platform
import re
import sys
import tempfile
from pathlib import Path

from node import run
from support import fails, run_json, skip

if platform.machine() != "x86_64":
    skip("lint reads only x86-64 code")

lists = ("findings", "accepted", "not_followed")
source = Path(__file__).parent / "inspected/linted.hpp"
marked = {(match[1], match[2], source.name, number) for number, line in enumerate(source.read_text().splitlines(), 1)
          if (match := re.search(rf"// ({'|'.join(lists)}): (\S+)", line))}

for program in sys.argv[1:]:
    expected = marked if Path(program).name.startswith("inspected") else set()
    report = run_json(program, "lint", status=1 if expected else 0)
    found = {(name, each["rule"], Path(each["file"]).name, each["line"]) for name in lists for each in report[name]}
    assert found == expected, f"{program}: missed {expected - found}, unexpected {found - expected}"
    if expected:
        by_subject = {each["subject"]: each for each in report["findings"] + report["accepted"]}
        assert by_subject["rand"]["handlers"] == ["linted start()"]
        assert by_subject["getppid"]["handlers"] == ["linted on inspected.Run"]
        assert [frame["function"] for frame in by_subject["getppid"]["chain"]] == [
            "inspected::Linted::on", "inspected::Linted::indirect", "inspected::parent_process"]
        assert by_subject["inspected::calls"]["reason"] == "only a debugger reads it"

with tempfile.TemporaryDirectory() as work:
    program = Path(sys.argv[1]).absolute()
    fails(5, ["install GNU binutils"], "env", f"PATH={work}", program, "lint")
    run("strip", "--strip-debug", "-o", f"{work}/stripped", program)
    fails(5, ["no debug information", "-g"], f"{work}/stripped", "lint")
