# SPDX-License-Identifier: Apache-2.0
"""Tests the results and the resumption of ./dev test and ./dev torture, on a project whose tests are shell commands."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from checkout import Checkout
from node import capture, wait_until

# A part appends its name to build/ran, and then runs build/NAME if that exists.
PROJECT = """
project('lockstep')
part = ['-c', 'echo $0 >>../ran; [ ! -e ../$0 ] || . ../$0']
foreach name : ['first', 'second', 'third']
  test(name, find_program('sh'), args: [part, name], suite: ['torture', 'campaign'], is_parallel: false)
endforeach
"""
DEV = """
refresh() { [[ -e build/$1/build.ninja ]] || meson setup "build/$1" >/dev/null; }
end_to_end_packages() { :; }
"""


@pytest.fixture
def checkout(work, monkeypatch):
    # A package that is installed on the host during the test would end each pass.
    monkeypatch.setenv("DPKG_ADMINDIR", str(work))
    scripts = [f"tests/{name}.py" for name in ("runner", "stages", "passes", "meson_tests")]
    checkout = Checkout("checkout", scripts, {"meson.build": PROJECT, "dev": DEV})
    checkout.write("build/ran", "")
    monkeypatch.chdir(checkout.path)
    return checkout


def parts_run():
    parts = Path("build/ran").read_text().split()
    Path("build/ran").write_text("")
    return parts


def summary(*arguments, status=0):
    return capture("tests/runner.py", *arguments, status=status).stdout.splitlines()


def test_a_failure_and_a_skip_are_named_and_counted(checkout):
    checkout.write("build/first", "exit 77")
    checkout.write("build/second", "exit 1")
    skipped, failed, totals = summary("test", "--campaigns", status=1)[-3:]
    assert skipped.startswith("SKIPPED main: ") and skipped.endswith("first (SKIP)")
    assert failed.startswith("FAILED main: ") and failed.endswith("second (FAIL)")
    assert totals == "1 passed, 1 failed, 1 skipped"


def test_a_stage_that_runs_no_test_fails(checkout):
    assert summary("test", "--end-to-end-rest", status=1)[-1] == "0 passed, 1 failed"


@pytest.mark.parametrize("arguments", ["--nightly", "--one", "--ci --list", "--since", "--since --all"])
def test_an_unknown_option_is_an_error(checkout, arguments):
    assert "see ./dev test --help" in capture("tests/runner.py", "test", *arguments.split(), status=1).stderr


def test_torture_resumes_after_an_interruption(checkout):
    checkout.write("build/second", "exec sleep 600")
    command = ["tests/runner.py", "torture", "torture"]
    with subprocess.Popen(command, start_new_session=True, stderr=subprocess.PIPE, text=True) as runner:
        wait_until("the second part runs", lambda: "second" in Path("build/ran").read_text())
        os.killpg(runner.pid, signal.SIGTERM)
        runner.communicate()
    assert parts_run() == ["first", "second"]

    checkout.write("build/second", "")
    assert summary("torture", "torture")[-1] == "3 passed, 0 failed"
    assert parts_run() == ["second", "third"]

    checkout.write("journal/reader.cpp", "")
    summary("torture", "torture")
    assert parts_run() == ["first", "second", "third"]
