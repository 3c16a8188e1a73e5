# SPDX-License-Identifier: Apache-2.0
"""Builds a small project with the compiler launcher and the precompiled headers of lockstep, and checks what is compiled."""

import os
import re
import shutil
from pathlib import Path

import pytest

from checkout import Checkout
from node import capture, run
from programs import compiler

pytestmark = pytest.mark.skipif(not shutil.which("ccache"), reason="ccache is missing")

COPIED = ["scripts/compile/launcher.py", "base/pch/meson.build", "base/pch/empty.cpp", "meson_options.txt"]
PROJECT = {
    "meson.build": """project('sample', 'cpp')
cpp = meson.get_compiler('cpp')
foreach name : ['cold_code', 'tool_code', 'root_dep', 'control_messages_dep', 'fmt_dep', 'json_dep', 'thread_dep']
  set_variable(name, [])
endforeach
subdir('base/pch')
alone = static_library('alone', 'alone.cpp', dependencies: pch_dep, override_options: 'unity=off')
executable('sample', 'first.cpp', 'second.cpp', 'main.cpp', dependencies: pch_dep, link_with: alone)
""",
    **{f"base/pch/include/{kind}pch.hpp": '#include "shared.hpp"\n' for kind in ("", "actor_", "cold_", "tool_")},
    "actors/shared.hpp": "constexpr int shared = __builtin_LINE();\n",
    "first.hpp": "constexpr int first_value = 10;\n",
    "first.cpp": '#include "first.hpp"\nint first() { return first_value; }\n',
    "second.hpp": "constexpr int second_value = 20;\n",
    "second.cpp": '#include "second.hpp"\nint second() { return second_value; }\n',
    "alone.cpp": "int alone() { return shared; }\n",
    "main.cpp": """#include <cstdio>
int first(), second(), alone();
int main() { std::printf("%d %d %d %d", first(), second(), shared, alone()); }
""",
}


class Project(Checkout):
    def __init__(self, directory):
        super().__init__(directory, COPIED, PROJECT)
        self.tree = self.path / "build/main"
        options = ["-Dunity=on", "-Dprecompiled=true", "-Db_staticpic=false"]
        run(
            "env",
            "-C",
            str(self.path),
            f"CXX='{self.path / COPIED[0]}' {compiler}",
            "meson",
            "setup",
            "build/main",
            *options,
        )

    def build(self):
        """Returns the sources that the cache did not have."""
        log = self.tree / "ccache-results"
        log.write_text("")
        run("env", f"CCACHE_STATSLOG={log}", "ninja", "-C", str(self.tree))
        assert "no work to do" in run("ninja", "-C", str(self.tree))

        compiled = set()
        for file, results in re.findall(r"# (.*)\n([^#]*)", log.read_text()):
            if "cache_hit" not in results:
                compiled.update(re.findall(r"<(.*\.cpp)>", (self.tree / file).read_text()) or [Path(file).name])
        return compiled

    def output(self):
        return run(str(self.tree / "sample"))

    def is_split(self):
        return any(self.tree.rglob("*.o.parts"))


@pytest.fixture
def project(work):
    os.environ["CCACHE_DIR"] = f"{work}/cache"
    os.environ.pop("WHOLE_UNITS", None)
    project = Project("original")
    assert project.build() >= {"first.cpp", "second.cpp", "main.cpp", "alone.cpp"}
    assert project.output() == "10 20 1 1"
    return project


def test_a_second_edit_compiles_only_the_edited_source(project):
    project.write("first.cpp", "int first() { return 11; }\n")
    assert project.build() == {"first.cpp", "second.cpp", "main.cpp"}

    project.write("first.cpp", "int first() { return 12; }\n")
    assert project.build() == {"first.cpp"}
    assert project.output() == "12 20 1 1"

    project.write("first.cpp", "int first() { return unknown; }\n")
    assert "first.cpp:1:" in capture("ninja", "-C", str(project.tree), status=1).stdout

    project.git("restore", "first.cpp")
    assert project.build() == set()
    assert project.output() == "10 20 1 1"
    assert not project.is_split()


def test_a_split_unit_depends_on_the_headers_of_all_parts(project):
    project.write("first.cpp", PROJECT["first.cpp"] + "// Edited.\n")
    project.build()
    assert project.is_split()

    project.write("first.hpp", "constexpr int first_value = 11;\n")
    assert project.build() == {"first.cpp"}
    project.write("second.hpp", "constexpr int second_value = 21;\n")
    assert project.build() == {"second.cpp", "main.cpp"}
    assert project.output() == "11 21 1 1"


def test_the_gate_gets_whole_units(project):
    os.environ["WHOLE_UNITS"] = "1"
    project.write("first.cpp", "int first() { return 11; }\n")
    project.build()
    assert project.output() == "11 20 1 1"
    assert not project.is_split()


def test_a_changed_precompiled_header_rebuilds_its_users(project):
    project.write("actors/shared.hpp", "// This line changes only the line numbers.\n" + PROJECT["actors/shared.hpp"])
    project.build()
    assert project.output() == "10 20 2 2"

    project.write("actors/shared.hpp", "constexpr int shared = 7;\n")
    project.build()
    assert project.output() == "10 20 7 7"


def test_a_second_checkout_compiles_nothing_and_names_its_own_sources(project):
    os.environ["LC_ALL"] = "POSIX"
    second = Project("a longer path/second")
    assert second.build() == set()
    assert second.output() == "10 20 1 1"

    program = second.tree / "sample"
    for name in ("first", "alone"):
        report = run("gdb", "--batch", "--nx", "-ex", f"list {name}", "-ex", "info source", str(program))
        assert f"Located in {second.path}/{name}.cpp" in report
    assert bytes(project.path) not in program.read_bytes()
