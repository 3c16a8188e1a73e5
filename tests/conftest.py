# SPDX-License-Identifier: Apache-2.0
"""Fixtures and options of all Python tests. end_to_end/programs.py has the paths of the built programs.

Each test runs in its own temporary directory. When it ends, its processes are killed, and the environment variables and
the umask are restored. A failure shows the logs of its processes."""

import os
import tempfile
from unittest import mock

import pytest

from cluster import Cluster
from node import Process
from programs import lockstep
from support import cluster_settings

max_logs, max_log_lines = 12, 100
processes = []  # All running processes, and the last ones that exited in this test.


def pytest_addoption(parser):
    parser.addoption("--rounds", type=int, default=3, help="the number of crashes in the tests that repeat one")
    parser.addoption("--update", action="store_true", help="write the expected output of the golden and guide tests")


def pytest_configure():
    # Snapshots that depend on the machine's speed, or on earlier runs, would make the tests depend on them too.
    os.environ.update(LOCKSTEP_SNAPSHOTS_EVERY_REPLAY_MS="0", LOCKSTEP_CACHE="")

    def remember(process):
        exited = [each for each in processes if each.process.returncode is not None]
        processes[:] = [each for each in processes if each not in exited[:-max_logs]] + [process]

    Process.on_start = staticmethod(remember)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport():
    report = (yield).get_result()
    for each in processes[-max_logs:] if report.failed else []:
        log = "\n".join([" ".join(map(str, each.process.args)), *each.log_text().splitlines()[-max_log_lines:]])
        report.sections.append((f"Log of {each.name}, process {each.process.pid}", log))


def pytest_sessionfinish(session, exitstatus):
    """Exits with 77 if every test was skipped. Meson and tests/torture.sh report that status as a skip."""
    results = session.config.pluginmanager.get_plugin("terminalreporter").stats
    if exitstatus == pytest.ExitCode.OK and "skipped" in results and "passed" not in results:
        session.exitstatus = 77


@pytest.fixture(autouse=True)
def work():
    """The path of an empty directory, which is also the working directory."""
    processes[:] = shared = [each for each in processes if each.running()]  # They belong to module fixtures.
    directory, umask = os.getcwd(), os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="lockstep-") as path, mock.patch.dict(os.environ):
        os.chdir(path)
        yield path
        for each in processes:
            if each not in shared:
                each.kill()
        os.chdir(directory)
        os.umask(umask)


@pytest.fixture(scope="module")
def module_work():
    """The path of a directory for the fixtures that the tests of one file share."""
    with tempfile.TemporaryDirectory(prefix="lockstep-") as path:
        yield path


@pytest.fixture
def new_cluster(work):
    """A function that creates a Cluster in `work`. Its `settings` override cluster_settings."""
    def create(program, settings=None, tool=lockstep, **options):
        return Cluster(program, work, cluster_settings | (settings or {}), tool=tool, **options)

    return create


@pytest.fixture
def rounds(pytestconfig):
    return pytestconfig.getoption("rounds")
