# SPDX-License-Identifier: Apache-2.0
"""Fixtures and options of all Python tests. harness/programs.py has the paths of the built programs.

Each test runs in its own temporary directory. When it ends, its processes are killed, and the environment variables and
the umask are restored. A failure shows the logs of its processes."""

import contextlib
import ctypes
import os
import signal
import subprocess
import tempfile
from unittest import mock

import pytest

from cluster import Cluster
from node import Process, run, timeout_s
from programs import lockstep
from support import cluster_settings

max_logs, max_log_lines = 12, 100
processes = []  # All running processes, and the last ones that exited in this test.


def pytest_addoption(parser):
    parser.addoption("--rounds", type=int, default=3, help="the number of crashes in the tests that repeat one")
    parser.addoption("--update", action="store_true", help="write the expected output of the golden and guide tests")


def pytest_configure():
    os.environ.update(
        # Snapshots and checkpoints that depend on the machine's speed would make the tests depend on it too.
        # See the fixture `idle_checkpoints`.
        LOCKSTEP_SNAPSHOTS_EVERY_REPLAY_MS="0",
        LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS="86400000",
        # Most tests of crashes look at each exit. crash_restart_test.py covers the default.
        LOCKSTEP_NODE_RESTART_AFTER_CRASH="false",
        # Without this, a command could find the `dev` cluster of another test.
        LOCKSTEP_ADMIN="",
        # A command gives up just before the harness does, so that a failure shows the command's own error.
        LOCKSTEP_TIMEOUT_MS=str(min(timeout_s - 10, 600) * 1000),
    )

    def remember(process):
        exited = [each for each in processes if each.process.returncode is not None]
        processes[:] = [each for each in processes if each not in exited[:-max_logs]] + [process]

    Process.on_start = staticmethod(remember)
    if os.environ.get("TEST_COVERAGE"):
        Process.kill = kill_after_writing_line_counts


def kill_after_writing_line_counts(self):
    """See base/coverage.cpp. A process that is stopped or deadlocked loses its counts."""
    self.process.send_signal(signal.SIGRTMAX)
    with contextlib.suppress(subprocess.TimeoutExpired):
        self.process.wait(timeout=5)
    self.process.kill()
    self.process.wait()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport():
    report = (yield).get_result()
    for each in processes[-max_logs:] if report.failed else []:
        log = "\n".join([" ".join(map(str, each.process.args)), *each.log_text().splitlines()[-max_log_lines:]])
        report.sections.append((f"Log of {each.name}, process {each.process.pid}", log))


def pytest_terminal_summary(terminalreporter):
    """Names each skipped case, and reports the first failure of each case that ran again. .ci/run passes --reruns=1
    (pytest-rerunfailures). meson_tests.py reads both."""
    for report in terminalreporter.stats.get("skipped", []):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        terminalreporter.write_line(f"SKIPPED {report.nodeid}: {reason}")
    failed = {report.nodeid for outcome in ("failed", "error") for report in terminalreporter.stats.get(outcome, [])}
    for report in terminalreporter.stats.get("rerun", []):
        if report.nodeid not in failed:
            terminalreporter.write_line(f"FLAKY {report.nodeid}\n{report.longreprtext}")
            for title, text in report.sections:
                terminalreporter.write_line(f"--- {title}\n{text}")
            terminalreporter.write_line("END OF FLAKY")


def pytest_sessionfinish(session, exitstatus):
    """Exits with 77 if every test was skipped. Meson reports that status as a skip."""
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
def idle_checkpoints(work):
    """Lets the nodes of this test append a checkpoint record after an idle second, as they do by default."""
    del os.environ["LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS"]


@pytest.fixture
def private_network():
    """Enters a new network namespace if possible, and returns whether it did. Only its loopback device is up."""
    libc, clone_newnet = ctypes.CDLL(None), 0x40000000
    with open("/proc/thread-self/ns/net") as original:
        if entered := libc.unshare(clone_newnet) == 0:
            run("ip", "link", "set", "lo", "up")
        yield entered
        assert not entered or libc.setns(original.fileno(), clone_newnet) == 0


@pytest.fixture
def rounds(pytestconfig):
    return pytestconfig.getoption("rounds")
