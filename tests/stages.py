#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Selects the stages of ./dev test that a change needs.

usage: stages.py COMMIT BUILD

Prints "STAGE REASON" for each stage that the differences between COMMIT and the working tree need. Untracked files
count as changed. BUILD is a configured build tree, which tells the suite of each test script."""

import subprocess
import sys
from fnmatch import fnmatch

from meson_tests import STAGE_OF_SUITE, staged_tests, suites_of
from passes import ROOT, git_paths, is_test_script, scripts_run_by, source_paths

# In these patterns, * also matches a slash. A pattern that starts with ! excludes its files.
BUILD = "dev meson.build meson_options.txt subprojects/* scripts/compile/* tests/meson.build tests/runner.py"
SDK = f"{BUILD} base/* schemas/* actors/*"
NODE = f"{SDK} journal/* runtime/* cluster/* protocols/* server/*"
LIBRARY = f"{NODE} clients/cpp/* replay/* backup/* history/* test_kit/*"
PROGRAMS = f"{LIBRARY} clients/* tools/* scripts/install/* examples/* demos/* tests/programs/*"
HARNESS = "tests/conftest.py tests/pytest.ini tests/harness/*"
END_TO_END = f"{PROGRAMS} {HARNESS} tests/end_to_end/* docs/*"
TEST_MAIN = "tests/doctest_main.cpp tests/lazy_fill.cpp"
SIMULATIONS = f"{TEST_MAIN} tests/simulation/* tests/simulator/*"

# The files that need each stage, in the order in which the stages run.
NEEDED_BY = {
    "format": "*",
    "default": "*",
    "end-to-end": f"{END_TO_END} {SIMULATIONS} deploy/* tests/campaigns/* tests/golden/*",
    "instructions": f"{LIBRARY} examples/*pp examples/*.fbs bench/instructions/* tests/simulator/* !*_test.cpp",
    "lint": f"{BUILD} *.cpp *.hpp .clang-tidy scripts/lint/*",
    "end-to-end-rest": f"{END_TO_END} deploy/* tests/divergence/* tests/explore/* bench/large/*",
    "asan": f"{NODE} {TEST_MAIN} clients/cpp/* tools/load/* tests/fuzz/*",
    "campaigns": f"{END_TO_END} {SIMULATIONS} tests/campaigns/* tests/explore/* tests/faults/* tests/samples/* "
    "bench/cluster/* bench/support/*.py deploy/debian/*",
    "asan-rest": f"{LIBRARY} {SIMULATIONS} tools/*_test.cpp examples/*_test.cpp",
    "tsan": f"{BUILD} runtime/* cluster/* server/* clients/cpp/* tools/load/*",
    "compilers": f"{SDK} runtime/executor/* tests/determinism/* !*_test.cpp",
    "fuzz": f"{BUILD} actors/src/state/* actors/src/messages/* journal/* protocols/* examples/kv/redis/* runtime/authentication/* runtime/perimeter/* "
    "cluster/transport/* tests/fuzz/* !*_test.cpp",
    "benchmarks": f"{SDK} *.hpp bench/* !*_test.cpp",
    "includes": "scripts/lint/*",  # Also each header whose includes have changed.
    "vm": "runtime/io/* server/host/* deploy/* scripts/install/* tests/vm/*",
    "kubernetes": "deploy/container/* deploy/kubernetes/* deploy/README.md tests/kubernetes/*",
    "fresh": "packages.list scripts/install/toolchain.sh",
}


def matches(path, patterns):
    matching = [pattern for pattern in patterns.split() if fnmatch(path, pattern.removeprefix("!"))]
    return bool(matching) and not any(pattern.startswith("!") for pattern in matching)


def stages_of_scripts(build):
    """Maps each Python file of the tests to the stages that run it."""
    stages, paths = {}, source_paths()
    for test in staged_tests(build):
        for script in scripts_run_by(test["cmd"], paths):
            stages.setdefault(script, set()).update(STAGE_OF_SUITE[suite] for suite in suites_of(test))
    return stages


def select(commit, build):
    """Maps each needed stage to the changed files that need it."""
    diff = ["diff", "--name-only", "--no-renames"]
    untracked = git_paths("ls-files", "--others", "--exclude-standard")
    changed = git_paths(*diff, commit, "--") + untracked
    script_stages = stages_of_scripts(build)

    def needs(path, stage):
        if stage in script_stages.get(path, ()):
            return True
        if is_test_script(path) and path in script_stages:
            return NEEDED_BY[stage] == "*"
        return matches(path, NEEDED_BY[stage])

    causes = {stage: [path for path in changed if needs(path, stage)] for stage in NEEDED_BY}
    causes["includes"] += git_paths(*diff, "-G^#include", commit, "--", "*.hpp")
    causes["includes"] += [path for path in untracked if path.endswith(".hpp")]
    return {stage: paths for stage, paths in causes.items() if paths}


def main(commit, build):
    verify = ["git", "rev-parse", "--quiet", "--verify", "--end-of-options", f"{commit}^{{commit}}"]
    if subprocess.call(verify, cwd=ROOT, stdout=subprocess.DEVNULL) != 0:
        sys.exit(f"'{commit}' is not a commit of this repository; pass one such as HEAD or origin/main")

    for stage, (first, *others) in select(commit, build).items():
        print(f"{stage:16} for {first}" + (f" and {len(others)} more" if others else ""))


if __name__ == "__main__":
    main(*sys.argv[1:])
