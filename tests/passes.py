#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Remembers which tests have passed for which sources, so that ./dev test need not repeat them.

usage: passes.py snapshot SNAPSHOT STAGE      describes the sources in the file SNAPSHOT; call it before the stage builds
       passes.py run SNAPSHOT COMMAND...      runs a test, and remembers whether it has passed
       passes.py reuse SNAPSHOT COMMAND...    does the same, unless it has passed; then adds a line to SNAPSHOT.reused

Each pass is a file in build/passed, which is written as soon as the test ends. Its name is a hash of the stage, the
command, the settings, the host and the test's inputs. Every file of the checkout is an input, except for the scripts
of other tests, and for the manual if the test's scripts do not mention it."""

import hashlib
import json
import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PASSED = ROOT / "build/passed"
# These stages check the sources themselves, so every file is their input.
READS_EVERYTHING = {"default", "fresh"}


def git_paths(command, *arguments):
    return subprocess.check_output(["git", command, "-z", *arguments], cwd=ROOT, text=True).split("\0")[:-1]


def source_paths():
    paths = git_paths("ls-files", "--cached", "--others", "--exclude-standard")
    return sorted(path for path in paths if (ROOT / path).is_file())


def is_test_script(path):
    return path.startswith("tests/") and path.endswith("_test.py")


def is_manual(path):
    return path.startswith("docs/") or (path.endswith(".md") and "/" not in path)


@cache
def text_of(script):
    return (ROOT / script).read_text()


@cache
def modules_named_in(script):
    text = text_of(script)
    return {*re.findall(r"(?m)^ *(?:from|import) (\w+)", text), *re.findall(r"\b(\w+)\.py\b", text)}


def scripts_run_by(command, paths):
    """Returns the Python files in `command`, and those of tests/ that they import or name, directly or not."""
    modules = {
        path: os.path.basename(path)[:-3] for path in paths if path.startswith("tests/") and path.endswith(".py")
    }
    pending = {os.path.relpath(word, ROOT) for word in command if word.endswith(".py")}.intersection(paths)
    found = set()
    while pending:
        found |= pending
        names = set().union(*map(modules_named_in, pending))
        pending = {path for path, name in modules.items() if name in names} - found
    return found


def inputs_of(command, snapshot):
    paths = list(snapshot["hashes"])
    if snapshot["stage"] in READS_EVERYTHING:
        return paths

    scripts = scripts_run_by(command, paths)
    reads_manual = any(re.search(r"\.md\b|\bdocs\b", text_of(script)) for script in scripts)
    paths = [path for path in paths if path in scripts or not is_test_script(path)]
    return [path for path in paths if reads_manual or not is_manual(path)]


def changed_ns(path):
    try:
        return os.stat(ROOT / path).st_ctime_ns
    except FileNotFoundError:
        return None


def describe_host():
    """The user and the installed packages decide which cases a test skips."""
    package_lists = [
        Path(os.environ.get("DPKG_ADMINDIR", "/var/lib/dpkg"), "status"),
        Path(os.environ.get("CONDA_PREFIX", "/"), "conda-meta/history"),
    ]
    packages = [hashlib.sha256(each.read_bytes()).hexdigest() for each in package_lists if each.exists()]
    return [os.geteuid(), subprocess.check_output(["g++", "--version"], text=True), packages]


def write_snapshot(file, stage):
    try:
        paths = source_paths()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"git cannot list the sources in {ROOT}: {error}; check that `git status` works there")

    snapshot = {
        "stage": stage,
        "host": describe_host(),
        "changed_ns": {path: changed_ns(path) for path in paths},
        "hashes": {path: hashlib.sha256((ROOT / path).read_bytes()).hexdigest() for path in paths},
    }
    Path(file).write_text(json.dumps(snapshot))


def record_of(command, snapshot, inputs):
    """Returns the file that exists if the test has passed."""
    settings = sorted(item for item in os.environ.items() if item[0].startswith(("LOCKSTEP_", "TEST_")))
    # .ci/run adds --reruns. That changes no remembered result, because a flaky pass is not remembered.
    options = [word for word in os.environ.get("PYTEST_ADDOPTS", "").split() if not word.startswith("--reruns=")]
    hashes = {path: snapshot["hashes"][path] for path in inputs}
    key = json.dumps([snapshot["stage"], snapshot["host"], command, settings, options, hashes])
    return PASSED / hashlib.sha256(key.encode()).hexdigest()


def run_and_copy_output(command):
    """Returns the exit status as a shell reports it, and the standard output."""
    output = bytearray()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        while chunk := process.stdout.read1():
            sys.stdout.buffer.write(chunk)
            sys.stdout.buffer.flush()
            output += chunk
    status = process.returncode if process.returncode >= 0 else 128 - process.returncode
    return status, output.decode(errors="replace")


def run_test(file, command, reuses):
    """Returns the test's exit status. meson_tests.py reads the lines SKIPPED and FLAKY."""
    snapshot = json.loads(Path(file).read_text())
    inputs = inputs_of(command, snapshot)
    record = record_of(command, snapshot, inputs)

    def are_inputs_unchanged():
        return all(changed_ns(path) == snapshot["changed_ns"][path] for path in inputs)

    if reuses and record.exists() and are_inputs_unchanged():
        with open(f"{file}.reused", "a") as reused:
            print(record.name, file=reused)
        print(f"this test has passed for the same sources\n{record.read_text()}", end="")
        return 0

    record.unlink(missing_ok=True)
    status, output = run_and_copy_output(command)

    is_flaky = re.search(r"(?m)^FLAKY ", output)
    if status == 0 and not is_flaky and are_inputs_unchanged():
        PASSED.mkdir(parents=True, exist_ok=True)
        unfinished = record.with_suffix(f".{os.getpid()}")
        unfinished.write_text("".join(re.findall(r"(?m)^SKIPPED .*\n", output)))
        unfinished.rename(record)
    return status


def main(action, file, *arguments):
    if action == "snapshot":
        return write_snapshot(file, *arguments)
    return run_test(file, arguments, reuses=action == "reuse")


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
