# SPDX-License-Identifier: Apache-2.0
"""Tests the line of progress that ./dev demo shows while it builds."""

import runpy
import subprocess
from pathlib import Path

PROGRESS = Path(__file__).resolve().parent.parent / "scripts/compile/progress.py"


def build(directory, command):
    (directory / "build.ninja").write_text(
        f"rule cc\n  command = {command}\n  description = Compiling C++ object $out\nbuild a.o: cc\n"
    )
    return subprocess.run([PROGRESS, directory, "2", "a.o"], capture_output=True, text=True)


def test_the_output_of_a_successful_build_is_only_in_the_log(tmp_path):
    built = build(tmp_path, "echo a remark && touch $out")
    assert built.returncode == 0
    assert "less than a minute left" in built.stderr and "built in" in built.stderr
    assert "a remark" not in built.stdout + built.stderr
    assert "a remark" in (tmp_path / "build.log").read_text()

    assert build(tmp_path, "echo a remark && touch $out").stderr == "==> the build is up to date\n"


def test_a_failed_build_shows_the_error_of_the_compiler(tmp_path):
    built = build(tmp_path, "echo expected a semicolon | tr a-z A-Z && false")
    assert built.returncode == 1
    assert "EXPECTED A SEMICOLON" in built.stderr and "the build failed" in built.stderr


def test_the_estimate_follows_the_speed_of_the_host():
    describe = runpy.run_path(PROGRESS)["describe"]
    assert describe(total_s=720, finished_s=0, elapsed_s=0, jobs=2) == "0%, about 6 min left"
    assert describe(total_s=720, finished_s=280, elapsed_s=180, jobs=2) == "50%, about 3 min left"
    assert describe(total_s=720, finished_s=280, elapsed_s=540, jobs=2) == "50%, about 9 min left"
    assert describe(total_s=720, finished_s=719, elapsed_s=540, jobs=2) == "99%, less than a minute left"


def test_the_longest_unit_starts_first(tmp_path):
    directory = tmp_path / "build"
    directory.mkdir()
    statements = ["rule cc\n  command = echo $out >>started && touch $out\n  description = Compiling C++ object $out"]
    for name, size in {"short": 100, "long": 90_000, "medium": 5000}.items():
        (tmp_path / f"{name}.cpp").write_text(" " * size)
        (directory / f"{name}-unity0.cpp").write_text(f"#include <../{name}.cpp>\n")
        statements.append(f"build {name}-unity0.cpp.o: cc")
    (directory / "build.ninja").write_text("\n\n".join(statements) + "\n")

    subprocess.run([PROGRESS, directory, "1"], check=True)
    assert [line.partition("-")[0] for line in (directory / "started").read_text().split()] == [
        "long",
        "medium",
        "short",
    ]
