# SPDX-License-Identifier: Apache-2.0
"""Tests the scripts that find the compiler and the libraries, list what a test needs, and count test results."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest

from meson_tests import NEEDS, PREPARED_BY_DEV, outcomes_in
from node import capture, run
from programs import root


def write_scripts(directory, scripts):
    os.makedirs(directory, exist_ok=True)
    for name, script in scripts.items():
        Path(directory, name).write_text(f"#!/bin/sh\n{script}\n")
        Path(directory, name).chmod(0o755)


def link_toolchain(work, *tools, status=0):
    """Runs toolchain.sh with only the basic commands and those in the directory `host`. Returns its messages."""
    os.makedirs("basic", exist_ok=True)
    for name in "bash chmod dirname grep ln mkdir realpath rm sed sort uname".split():
        if not os.path.exists(f"basic/{name}"):
            os.symlink(shutil.which(name), f"basic/{name}")

    environment = f"PATH={work}/host:{work}/basic", f"XDG_DATA_HOME={work}/data"
    return capture("env", *environment, f"{root}/scripts/install/toolchain.sh", "links", *tools, status=status).stderr


def test_an_old_package_is_named_before_any_work(work):
    write_scripts("bin", {"g++": "echo 16.1.0", "meson": "echo 0.61.2"})
    run("cp", f"{root}/dev", f"{root}/packages.list", ".")
    errors = capture("env", f"CONDA_PREFIX={work}", "./dev", "demo", status=1).stderr
    assert "meson is 0.61.2, but lockstep needs 1.0.1" in errors and "environment.yml" in errors
    assert "ninja" not in errors
    assert not os.path.exists("build")


@pytest.mark.parametrize(
    "tool, version, oldest", [("g++", "15.2.0", "16"), ("cmake", "4.3.9", "4.4"), ("node", "v24.1.0", "26")]
)
def test_an_old_tool_is_named(work, tool, version, oldest):
    write_scripts("host", {tool: f"echo {version}"})
    errors = link_toolchain(work, tool, status=1)
    assert f"{tool} is {version.lstrip('v')}, but lockstep needs {oldest} or newer" in errors and "micromamba" in errors
    assert not os.path.exists("links")


def test_a_tool_comes_from_conda_forge_only_while_the_host_has_no_new_one(work):
    install = 'mkdir -p "$5/bin"; printf "#!/bin/sh\\necho 4.4.4" >"$5/bin/cmake"; chmod +x "$5/bin/cmake"'
    write_scripts("host", {"micromamba": install})
    assert "installing cmake>=4.4 from conda-forge" in link_toolchain(work, "cmake")
    assert link_toolchain(work, "cmake") == ""
    assert run("links/bin/cmake") == "4.4.4\n"

    write_scripts("host", {"cmake": "echo 4.10.0"})
    assert link_toolchain(work, "cmake") == ""
    assert run("links/bin/cmake") == "4.10.0\n"


def test_each_archive_of_libraft_has_its_own_hash(work):
    script = root / "scripts/install/fetch_libraft.sh"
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
    assert list(outcomes_in("log")) == [("SKIP", "io: a ring wakes: no io_uring"), ("OK", "io (OK)")]
