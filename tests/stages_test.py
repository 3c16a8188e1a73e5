# SPDX-License-Identifier: Apache-2.0
"""Tests which stages ./dev test --since selects, and which passes it remembers."""

import json
import os
import sys
from pathlib import Path

import pytest

from checkout import Checkout
from meson_tests import STAGE_OF_SUITE
from node import capture, run
from runner import STAGES
from stages import NEEDED_BY

ALWAYS = {"format", "default"}
SCRIPT = 'import os\nprint("ran")\nexec(os.environ.get("ACTION", ""))\n'
SUITES = {"quick": "end_to_end", "guide": "end_to_end_rest", "slow": "campaign"}


@pytest.fixture
def checkout(work, monkeypatch):
    # A package that is installed on the host during the test would end each pass.
    monkeypatch.setenv("DPKG_ADMINDIR", str(work))
    monkeypatch.delenv("CONDA_PREFIX", raising=False)

    files = {
        "journal/reader.cpp": "int read();\n",
        "journal/reader.hpp": "#include <span>\n",
        "docs/concepts.md": "",
        "tests/end_to_end/quick_test.py": SCRIPT,
        "tests/end_to_end/guide_test.py": SCRIPT + 'page = "docs/concepts.md"\n',
        "tests/end_to_end/slow_test.py": "import guide_test\n",
    }
    checkout = Checkout("checkout", ["tests/stages.py", "tests/passes.py", "tests/meson_tests.py"], files)
    tests = [{"cmd": command_of(checkout, name), "suite": [f"lockstep:{suite}"]} for name, suite in SUITES.items()]
    checkout.write("build/meson-info/intro-tests.json", json.dumps(tests))
    return checkout


def command_of(checkout, name):
    return [sys.executable, f"{checkout.path}/tests/end_to_end/{name}_test.py"]


def selected(checkout, commit="HEAD"):
    lines = run(f"{checkout.path}/tests/stages.py", commit, f"{checkout.path}/build").splitlines()
    return {line.split()[0] for line in lines}


def attempt(checkout, name, action="", mode="reuse", stage="end-to-end", status=0):
    """Returns the output of a stage with one test, which executes the code `action` if it runs."""
    passes = f"{checkout.path}/tests/passes.py"
    run(passes, "snapshot", "snapshot", stage)
    return run("env", f"ACTION={action}", passes, mode, "snapshot", *command_of(checkout, name), status=status)


def runs(checkout, name, **options):
    return attempt(checkout, name, **options).startswith("ran")


def test_every_stage_of_dev_can_be_selected():
    assert set(STAGES) - {"one", "coverage"} == set(NEEDED_BY) >= set(STAGE_OF_SUITE.values())


@pytest.mark.parametrize(
    "path, stages",
    {
        "CHANGELOG.md": "",
        "packages.list": "fresh",
        "journal/reader.cpp": "end-to-end instructions lint end-to-end-rest asan campaigns asan-rest fuzz",
        "tests/end_to_end/quick_test.py": "end-to-end",
        "tests/end_to_end/guide_test.py": "end-to-end-rest campaigns",
    }.items(),
)
def test_a_changed_file_selects_its_stages(checkout, path, stages):
    checkout.write(path, "changed\n")
    assert selected(checkout) == ALWAYS | set(stages.split())

    checkout.commit()
    assert selected(checkout) == set()
    assert selected(checkout, "HEAD~1") == ALWAYS | set(stages.split())


def test_a_moved_file_selects_the_stages_of_its_old_place(checkout):
    checkout.git("mv", "journal/reader.cpp", "reader.txt")
    assert "fuzz" in selected(checkout)


def test_only_changed_includes_select_their_check(checkout):
    checkout.write("journal/reader.hpp", "#include <span>\nint read();\n")
    assert "includes" not in selected(checkout)
    checkout.write("journal/reader.hpp", "int read();\n")
    assert "includes" in selected(checkout)


def test_an_unknown_commit_is_an_error(checkout):
    assert "'mian' is not a commit" in capture(f"{checkout.path}/tests/stages.py", "mian", "build", status=1).stderr


def test_a_pass_lasts_until_an_input_changes(checkout):
    def repeated():
        return {name for name in SUITES if runs(checkout, name)}

    assert repeated() == set(SUITES)
    checkout.write("docs/concepts.md", "changed")
    assert repeated() == {"guide", "slow"}
    checkout.write("tests/end_to_end/quick_test.py", SCRIPT + "\n")
    assert repeated() == {"quick"}
    checkout.write("journal/untracked.hpp", "")
    assert repeated() == set(SUITES)
    checkout.commit()
    assert repeated() == set()


def test_a_pass_holds_only_for_its_stage_and_settings(checkout):
    assert runs(checkout, "quick")
    assert runs(checkout, "quick", stage="asan")
    for name, value in {"LOCKSTEP_SEEDS": "1234", "PYTEST_ADDOPTS": "-k one"}.items():
        os.environ[name] = value
        assert runs(checkout, "quick")


@pytest.mark.parametrize(
    "action, status",
    {
        "exit(1)": 1,
        "exit(77)": 77,
        "os.kill(os.getpid(), 9)": 137,
        "os.kill(os.getppid(), 9)": -9,
        "print('FLAKY case')": 0,
        "os.utime('checkout/journal/reader.cpp')": 0,
    }.items(),
)
def test_a_run_without_a_clean_pass_is_repeated(checkout, action, status):
    assert runs(checkout, "quick")
    attempt(checkout, "quick", action, mode="run", status=status)
    assert runs(checkout, "quick")


def test_a_remembered_pass_still_reports_its_skipped_cases(checkout):
    attempt(checkout, "quick", "print('SKIPPED a case: no root')", mode="run")
    assert "\nSKIPPED a case: no root\n" in attempt(checkout, "quick")
    assert len(Path("snapshot.reused").read_text().splitlines()) == 1
