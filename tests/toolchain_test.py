# SPDX-License-Identifier: Apache-2.0
"""Tests the scripts that find the compiler and the libraries, list what a test needs, and count test results."""

import json
import os
import re
from pathlib import Path

from meson_tests import NEEDS, PREPARED_BY_DEV
from node import capture, run
from programs import root


def test_an_old_compiler_is_named_before_any_work(work):
    os.mkdir("bin")
    for name, version in {"g++": "g++ (Ubuntu 11.4.0-1ubuntu1~22.04) 11.4.0", "meson": "1.10.0"}.items():
        Path("bin", name).write_text(f"#!/bin/sh\necho '{version}'\n")
        Path("bin", name).chmod(0o755)
    run("cp", f"{root}/dev", f"{root}/packages.list", ".")
    errors = capture("env", f"CONDA_PREFIX={work}", "./dev", "demo", status=1).stderr
    assert "g++ is 11.4.0, but lockstep needs 12" in errors and "environment.yml" in errors
    assert "meson is" not in errors
    assert not os.path.exists("build")


def test_each_archive_of_libraft_has_its_own_hash(work):
    script = root / "tools/install/fetch_libraft.sh"
    debian_hash = script.read_text().partition("\nhash=")[2].split()[0]
    assert debian_hash not in (root / "subprojects/raft.wrap").read_text()
    os.makedirs("packagecache/raft-0.22.1")
    run("tar", "-czf", "packagecache/raft_0.22.1.orig.tar.gz", "-C", "packagecache", "raft-0.22.1")
    capture(str(script), work, "--offline", status=1)
    assert not os.path.exists("raft-0.22.1")


def test_the_needs_of_the_tests_agree_with_the_package_list():
    rows = re.findall(r"(?m)^(\w+) +(\S+)", (root / "packages.list").read_text())
    needs = set(" ".join(NEEDS).split())
    assert needs - PREPARED_BY_DEV - {word for row in rows for word in row} == set()
    unused = {name for group, name in rows if group in ("e2e", "ffi", "sql", "alerts") and not needs & {group, name}}
    assert unused == {"python3-pytest-rerunfailures"}  # Only .ci/run uses it.


def test_a_skipped_case_of_a_passing_test_is_counted():
    Path("log").write_text(json.dumps({"name": "io", "result": "OK", "stdout": "SKIPPED a ring wakes: no io_uring\n"}))
    results = run(f"{root}/tests/meson_tests.py", "results", "log").split("\0")
    assert results == ["SKIP io: a ring wakes: no io_uring", "OK io (OK)", ""]
