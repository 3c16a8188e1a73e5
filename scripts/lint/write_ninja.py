#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Writes the ninja file of ./dev lint, so that ninja runs the checks in parallel and repeats only those that a change affects.

usage: write_ninja.py BUILD

BUILD is a unity build. Its file lint.ninja gets these targets:
  tidy           runs clang-tidy on every unit. That parses each library header once for a unit, not once for a source.
  tidy/SOURCE    runs it on the unit that has SOURCE.
  includes       compiles each source alone, which finds the missing includes that a unit hides."""

import json
import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RULES = """builddir = lint
rule tidy
  command = clang-tidy-22 --quiet --config-file=../../.clang-tidy $in -- $flags -w -Wp,-MMD,$out.d >$out.log 2>&1 $
    && touch $out || { cat $out.log; exit 1; }
  depfile = $out.d
  deps = gcc
  description = clang-tidy on the sources in $in
rule compile
  command = clang++-22 $flags -w -fsyntax-only -MMD -MF $out.d $in && touch $out
  depfile = $out.d
  deps = gcc
  description = compiling $in alone"""


def sources_of(file):
    """Returns the repository's C++ sources that compiling `file` reads, without generated and third-party ones."""
    paths = re.findall("#include<(.*)>", Path(file).read_text()) if "-unity" in file else [file]
    relative = (os.path.relpath(Path(path).resolve(), ROOT) for path in paths)
    return [path for path in relative if path.endswith(".cpp") and not path.startswith(("build/", "subprojects/"))]


def find_units():
    """Returns the flags and the sources of each unit. A source that several targets have is in one unit only."""
    units, seen = {}, set()
    for entry in json.loads(Path("compile_commands.json").read_text()):
        flags = entry["command"].partition(" ")[2].partition(" -MD ")[0]
        # A benchmark is not a unity build. Its sources share their flags, which makes them one unit here.
        key = entry["file"] if "-unity" in entry["file"] else flags
        for source in sources_of(entry["file"]):
            if source not in seen:
                seen.add(source)
                units.setdefault(key, (flags, []))[1].append(source)
    return units.values()


def write_if_changed(path, text):
    if not path.exists() or path.read_text() != text:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def write_ninja():
    lines, tidy, includes = [RULES], [], []
    for flags, sources in find_units():
        unit = f"lint/{sources[0]}"
        write_if_changed(Path(unit), "".join(f'#include "{ROOT / source}"\n' for source in sources))
        tidy.append(f"{unit}.tidy")
        precompiled = " ".join(f"{header}.pch" for header in re.findall(r"-include (\S+\.hpp)", flags))
        lines += [f"build {unit}.tidy: tidy {unit} | ../../.clang-tidy {precompiled}", f"  flags = {flags}"]
        plain_flags = re.sub(r"-include base/pch/\S+", "", flags)
        for source in sources:
            includes.append(f"lint/{source}.alone")
            lines.append(f"build tidy/{source}: phony {unit}.tidy")
            lines += [f"build lint/{source}.alone: compile ../../{source}", f"  flags = {plain_flags}"]
    lines += ["build tidy: phony " + " ".join(tidy), "build includes: phony " + " ".join(includes)]
    Path("lint.ninja").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    write_ninja()
