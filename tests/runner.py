#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the stages of ./dev test and ./dev torture. `./dev test --help` describes the arguments.

usage: runner.py test ARGUMENT...
       runner.py torture SUITE

The functions of ./dev install the packages and configure the build trees, because they must work without Python."""

import os
import platform
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import meson_tests
import passes
import stages

CORES = len(os.sched_getaffinity(0))
IS_CHECKOUT = (passes.ROOT / ".git").exists()


class StageError(Exception):
    """A build or Meson itself has failed, and has printed the reason."""


def log(text):
    print(f"==> {text}", file=sys.stderr, flush=True)


def die(text):
    sys.exit(f"dev: {text}")


def status_of(*command, **options):
    """Lets an interrupted command stop its processes, and only then raises KeyboardInterrupt."""
    interrupts = []
    usual_handler = signal.signal(signal.SIGINT, lambda *_: interrupts.append(True))
    status = subprocess.call(command, **options)
    signal.signal(signal.SIGINT, usual_handler)

    if interrupts:
        raise KeyboardInterrupt
    return status


def succeeds(*command, **options):
    return status_of(*command, **options) == 0


def require(*command):
    if not succeeds(*command):
        raise StageError


def output_of(*command):
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        raise StageError
    return done.stdout


def dev(function, *arguments):
    """Returns the command that calls a function of ./dev."""
    return ["bash", "-c", 'source ./dev; "$@"', "dev", function, *arguments]


def prepare(function, *arguments):
    """Calls a function of ./dev without which no stage can run."""
    if not succeeds(*dev(function, *arguments)):
        sys.exit(1)


def use_whole_units():
    prepare("use_whole_units")
    os.environ["WHOLE_UNITS"] = "1"


def cpu_seconds():
    """Returns the CPU time of the finished children."""
    times = os.times()
    return times.children_user + times.children_system


@dataclass
class Results:
    passed: int = 0
    skipped: list[str] = field(default_factory=list)
    flaky: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)

    def summary(self):
        totals = f"{self.passed} passed, {len(self.failed)} failed"
        if self.skipped:
            totals += f", {len(self.skipped)} skipped"
        skipped = [f"SKIPPED {text}" for text in self.skipped]
        return [*skipped, *self.flaky, *(f"FAILED {text}" for text in self.failed), totals]


class StageRun:
    """Builds and runs the tests of one stage, and adds their outcomes to `results`."""

    def __init__(self, name, results, arguments):
        self.name, self.results, self.arguments = name, results, arguments
        self.recorder = []  # The command that runs a test and remembers its pass. See passes.py.
        self.build_s = 0

    def start_recording(self, snapshot, reuses):
        if not IS_CHECKOUT or self.name in ("one", "format", "coverage"):
            return
        if succeeds(passes.__file__, "snapshot", snapshot, self.name):
            self.recorder = [passes.__file__, "reuse" if reuses else "run", snapshot]
        else:
            log(f"no pass of the stage {self.name} is remembered")

    def build_with(self, function, *arguments):
        started = time.monotonic()
        try:
            require(*dev(function, *arguments))
        finally:
            self.build_s += time.monotonic() - started

    def build(self, tree, *targets):
        self.build_with("build", tree, *targets)

    def build_tests(self, tree, suites=(), names=()):
        require(*dev("refresh", tree))
        if targets := meson_tests.targets_of(f"build/{tree}", suites, names):
            self.build(tree, *targets)

    def check(self, description, *command, **options):
        """Runs a command as one test."""
        if succeeds(*self.recorder, *command, **options):
            self.results.passed += 1
        else:
            self.results.failed.append(description)

    def skip(self, reason):
        self.results.skipped.append(reason)

    def run_meson(self, tree, *arguments, environment={}):
        # Meson appends the name of the wrapper to that of each log.
        logs = Path(f"build/{tree}/meson-logs")
        links = {logs / f"testlog-{self.name}.{kind}": f"testlog-{self.name}-env.{kind}" for kind in ("json", "txt")}
        for link, target in links.items():
            link.unlink(missing_ok=True)
            (logs / target).unlink(missing_ok=True)

        options = ["--no-rebuild", f"--logbase=testlog-{self.name}", "--print-errorlogs", "--timeout-multiplier=4"]
        wrapper = f"--wrapper={shlex.join(['env', *self.recorder])}"
        command = ["meson", "test", "-C", f"build/{tree}", *options, wrapper, *arguments]
        has_passed = succeeds(*command, env=os.environ | environment)

        for link, target in links.items():
            link.symlink_to(target)
        self.count(tree, logs / f"testlog-{self.name}.json", has_passed)

    def count(self, tree, test_log, has_meson_passed):
        outcomes = list(meson_tests.outcomes_in(test_log)) if test_log.exists() else []
        earlier_failures = len(self.results.failed)
        for result, text in outcomes:
            match result:
                case "OK":
                    self.results.passed += 1
                case "SKIP":
                    self.skip(f"{tree}: {text}")
                case "FLAKY":
                    self.results.flaky.append(text)
                case _:
                    self.results.failed.append(f"{tree}: {text}")

        has_failed_test = len(self.results.failed) > earlier_failures
        if not outcomes or not (has_meson_passed or has_failed_test):
            raise StageError

    def run_suites(self, tree, *suites, environment={}):
        # Tests of real processes often wait, so two of them share a core.
        often_waits = any(suite.startswith("end_to_end") or suite == "readme" for suite in suites)
        processes = 2 * CORES if often_waits else CORES

        self.build_tests(tree, suites)
        selection = [f"--suite={suite}" for suite in suites]
        self.run_meson(tree, f"--num-processes={processes}", *selection, environment=environment)


# The stages.


def run_format(run):
    if IS_CHECKOUT:
        run.check("formatting; run ./dev fmt", "./dev", "fmt", "--check")
    else:
        run.skip("formatting: this is not a git checkout")


def run_one(run):
    subject, *arguments = run.arguments
    names = [subject]
    if re.search(r"[./]", subject):
        file = find_test_file(subject)
        require(*dev("refresh", "main"))
        if program := meson_tests.program_of("build/main", file):
            run.build("main", program)
            owner = meson_tests.test_of("build/main", program)
            place = {"cwd": owner["workdir"] or "build/main", "env": os.environ | owner["env"]}
            return run.check(file, os.path.abspath(f"build/main/{program}"), *arguments, **place)
        names = meson_tests.names_of("build/main", file)

    prepare("test_packages", *meson_tests.needs_of(names))
    run.build_tests("main", names=names)
    run.run_meson("main", *names, "--verbose", f"--test-args={shlex.join(arguments)}")


def find_test_file(given):
    """`given` is relative to the caller's directory or to the repository."""
    nearby = Path(os.environ["DEV_CALLER_DIRECTORY"], given)
    file = Path(os.path.relpath(nearby.resolve())) if nearby.is_file() else Path(given)
    if not file.is_file():
        die(f"there is no file {given}; pass a test file, or a name from ./dev test --list")

    if file.suffix in (".cpp", ".hpp") and not file.name.endswith("_test.cpp"):
        file = file.with_name(f"{file.stem}_test.cpp")
    if not file.is_file():
        die(f"{given} has no {file.name} beside it; pass a test file, or a name from ./dev test --list")
    return str(file)


def run_lint(run, description, target):
    """ninja remembers what it has checked."""
    try:
        run.build_with("run_lint", target)
        run.results.passed += 1
    except StageError:
        run.results.failed.append(description)


def run_sanitized(run, *suites):
    environment = {
        "ASAN_OPTIONS": "detect_stack_use_after_return=1:strict_string_checks=1",
        "UBSAN_OPTIONS": "halt_on_error=1:print_stacktrace=1",
    }
    run.run_suites("asan", *suites, environment=environment)


def run_tsan(run):
    run.build("tsan", "tests/threads_test")
    run.run_meson("tsan", "threads", environment={"TSAN_OPTIONS": "halt_on_error=1:second_deadlock_stack=1"})


def run_coverage(run):
    usual_suites = "node unit simulation readme tools end_to_end end_to_end_rest campaign".split()
    require(*dev("configure", "coverage"))
    use_whole_units()
    for counts in Path("build/coverage").rglob("*.gcda"):
        counts.unlink()
    run.run_suites("coverage", *(run.arguments[1:] or usual_suites), environment={"TEST_COVERAGE": "1"})

    report = "build/coverage/report"
    shutil.rmtree(report, ignore_errors=True)
    os.mkdir(report)
    log(f"writing {report}/index.html")
    product = "(actors|backup|base|clients|cluster|history|journal|protocols|replay|runtime|server|test_kit|tools)/"
    files = [f"--filter={product}", r"--exclude=.*(_test\.cpp|/testing/)"]
    outputs = ["--print-summary", f"--html-details={report}/index.html", f"--txt={report}/lines.txt"]
    # Threads can lose each other's increments, and gcov then derives negative counts. Debian's gcovr also warns of
    # each branch that gcov 16 reports as never executed.
    command = ["gcovr", "build/coverage", "--root=.", f"-j{CORES}", *files, *outputs, "--gcov-ignore-parse-errors"]
    with open(f"{report}/gcovr.log", "w") as warnings:
        if not succeeds(*command, stderr=warnings):
            log(f"gcovr has failed; see {warnings.name}")
            raise StageError


def run_instructions(run):
    run.build_with("build_gate")
    match status_of(*run.recorder, "bench/instructions/instructions.py", "--check"):
        case 0:
            run.results.passed += 1
        case 77:
            run.skip("instruction gate: no values are recorded for this compiler")
        case _:
            run.results.failed.append("instruction gate")


def run_compilers(run):
    run.build("main", "examples/bank/bank", "tests/determinism/particles", "tests/programs/sdk")
    run.check("floating-point comparison", "tests/determinism/floats.sh", "build/main")

    trees = ["main", "asan", "tsan"]
    for tree in trees:
        run.build(tree, "tests/determinism/replay_probe")
    builds = [f"build/{tree}" for tree in trees]
    run.check("compiler comparison", "tests/determinism/compilers.sh", "build/main", *builds)


def run_benchmarks(run):
    """Runs the compile commands of bench/ without generating code."""
    require(*dev("configure", "bench"))
    headers = output_of(*dev("generated_headers", "bench")).split()
    run.build("bench", *(f"base/pch/{prefix}pch_ready.h" for prefix in ("", "actor_", "cold_")), *headers)

    commands = output_of("ninja", "-C", "build/bench", "-t", "commands")
    checks = re.findall(r"(?m)^(.*) -MD -MQ bench/.* -c (.*)$", commands)
    if not checks:
        raise StageError
    script = Path("build/bench/syntax-checks")
    script.write_text("".join(f"{compiler} -fsyntax-only -c {source}\n" for compiler, source in checks))
    in_parallel = ["xargs", f"--arg-file={script.name}", "--delimiter=\n", "-n1", f"-P{CORES}", "sh", "-c"]
    run.check("compilation of the benchmarks", "env", "-C", "build/bench", *in_parallel)


def find_mirror():
    return output_of("scripts/install/debian_mirror.sh").strip()


def run_vm(run):
    has_apt = succeeds(*dev("can_install")) and succeeds("scripts/install/debian_mirror.sh", stdout=subprocess.DEVNULL)
    if platform.machine() != "x86_64" or not has_apt:
        return run.skip("vm: the guests need a Debian host on x86-64, and root or sudo")

    log("preparing the images in build/vm (a few minutes the first time)")
    os.makedirs("build/vm", exist_ok=True)
    guest_packages = re.findall(r"(?m)^(?:build|test|guest) +(\S+)", Path("packages.list").read_text())
    require(*dev("as_root", "tests/vm/image.sh", "build/vm", find_mirror(), *guest_packages))

    run.build_with("command_package")
    os.environ["WHOLE_UNITS"] = "1"
    run.run_suites("main", "vm")


def why_no_kubernetes():
    """Returns what this host lacks for that stage, or None."""
    if not succeeds(*dev("uses_apt")) or os.geteuid() != 0:
        return "the nodes need a Debian host, and root"
    if not os.path.exists("/sys/fs/cgroup/cpu/cgroup.procs"):
        return "the nodes can be confined only with cgroups of version 1"
    if not shutil.which("micromamba"):
        return "Kubernetes comes from conda-forge; install micromamba"
    return None


def run_kubernetes(run):
    if reason := why_no_kubernetes():
        return run.skip(f"kubernetes: {reason}")

    log("preparing build/kubernetes (a few minutes the first time)")
    os.makedirs("build/kubernetes", exist_ok=True)
    require("tests/kubernetes/prepare.sh", "build/kubernetes", find_mirror())
    run.run_suites("main", "kubernetes")

    outages = Path("build/kubernetes/outages.txt")
    if outages.exists():
        print(outages.read_text(), end="", flush=True)


@dataclass
class Stage:
    packages: str  # A function of ./dev that installs what the stage needs, and its arguments.
    run: Callable[[StageRun], None]


def suites(tree, names):
    return lambda run: run.run_suites(tree, *names.split())


CLANG = "build_packages test clang"
LINT = "build_packages count peers lint"
STAGES = {
    "one": Stage("build_packages", run_one),
    "format": Stage("packages format", run_format),
    "default": Stage("build_packages test gdb", suites("main", "node unit simulation source readme")),
    "end-to-end": Stage("end_to_end_packages", suites("main", "tools end_to_end")),
    "instructions": Stage("build_packages count", run_instructions),
    "end-to-end-rest": Stage("end_to_end_packages alerts", suites("main", "end_to_end_rest")),
    "asan": Stage(CLANG, lambda run: run_sanitized(run, "node")),
    "campaigns": Stage("end_to_end_packages deb ffi sql libraries ssh", suites("main", "campaign")),
    "asan-rest": Stage(CLANG, lambda run: run_sanitized(run, "unit", "tools", "simulation", "campaign")),
    "tsan": Stage(CLANG, run_tsan),
    "compilers": Stage(CLANG, run_compilers),
    "fuzz": Stage(CLANG, suites("fuzz", "fuzz")),
    "benchmarks": Stage("build_packages peers", run_benchmarks),
    "includes": Stage(LINT, lambda run: run_lint(run, "compilation of each source alone", "includes")),
    "vm": Stage("build_packages test deb vm", run_vm),
    "kubernetes": Stage("build_packages test kubernetes", run_kubernetes),
    "lint": Stage(LINT, lambda run: run_lint(run, "clang-tidy", "tidy")),
    "fresh": Stage("packages fresh", lambda run: run.check("a new Debian 12 host", "./dev", "fresh", "bookworm")),
    "coverage": Stage("test_packages gdb e2e cmake node typescript oidc ffi sql libraries ssh coverage", run_coverage),
}
CI = ["format", "default", "end-to-end", "instructions"]
ALL = [name for name in STAGES if name not in ("one", "lint", "fresh", "coverage")]


def run_stage(name, stage, results, arguments, reuses):
    """Returns the stage's line of the summary."""
    run = StageRun(name, results, arguments)
    started_s, started_cpu_s = time.monotonic(), cpu_seconds()
    with tempfile.TemporaryDirectory() as directory:
        run.start_recording(f"{directory}/snapshot", reuses)
        try:
            stage.run(run)
        except StageError:
            results.failed.append(f"{name}: the build or the test runner failed")
        reused = Path(directory, "snapshot.reused")
        earlier = f"; {len(reused.read_text().splitlines())} passed earlier" if reused.exists() else ""

    wall_s, cpu_s = time.monotonic() - started_s, cpu_seconds() - started_cpu_s
    return f"{name:15} {wall_s:5.0f} s, of which {run.build_s:4.0f} s to build; {cpu_s:5.0f} CPU s{earlier}"


def run_stages(selected, arguments, reuses):
    """Runs the stages that `selected` maps their names to, and prints the summary. Returns the exit status."""
    results, report = Results(), []
    for name, stage in selected.items():
        try:
            report.append(run_stage(name, stage, results, arguments, reuses))
        except KeyboardInterrupt:
            log("interrupted; Meson lists the tests that were running as failures")
            if reuses and IS_CHECKOUT:
                log("the passes so far are kept; run the same command to resume")
            return 130
        if len(selected) > 1:
            log(report[-1])

    print(*report, *results.summary(), sep="\n")
    return 1 if results.failed else 0


def stages_since(commit):
    """Prints the stages that the changes since `commit` need, and returns their names."""
    if not IS_CHECKOUT:
        die("--since needs a git checkout; use ./dev test --all")
    prepare("build_packages", "git")
    prepare("refresh", "main")

    selection = output_of(stages.__file__, commit, "build/main")
    print(selection or f"no file has changed since {commit}\n", end="", flush=True)
    return [line.split()[0] for line in selection.splitlines()]


def list_tests():
    prepare("build_packages")
    prepare("refresh", "main")
    os.execvp("meson", ["meson", "test", "-C", "build/main", "--no-rebuild", "--list"])


def choose_stages(arguments):
    match arguments:
        case []:
            return ["default"]
        case ["--ci"]:
            return CI
        case ["--all"]:
            return ALL
        case ["--list"]:
            return list_tests()
        case ["--since", commit] if not commit.startswith("-"):
            return stages_since(commit)
        case ["--since", commit, "--list"] if not commit.startswith("-"):
            stages_since(commit)
            sys.exit(0)
        case ["--since", *_]:
            die("--since needs one commit, such as origin/main; see ./dev test --help")
        case ["--coverage", *_]:
            return ["coverage"]
        case [subject, *_] if not subject.startswith("-"):
            return ["one"]
        case [option] if option != "--one" and option.removeprefix("--") in STAGES:
            return [option.removeprefix("--")]
    die(f"unknown option {shlex.join(arguments)}; see ./dev test --help")


def test(*arguments):
    names = choose_stages(list(arguments))
    reuses = arguments[:1] in [("--all",), ("--since",)]
    if reuses and not IS_CHECKOUT:
        log("this is not a git checkout, so no pass is remembered")

    # Installing everything first keeps sudo from asking for a password in the middle of a long run.
    for name in names:
        if name != "kubernetes" or not why_no_kubernetes():
            prepare(*STAGES[name].packages.split())
    # Otherwise the gate would compile an edited unit a second time.
    if len(names) > 1:
        use_whole_units()
    return run_stages({name: STAGES[name] for name in names}, arguments, reuses)


def torture(suite):
    """See torture/meson.build."""
    if not IS_CHECKOUT:
        log("this is not a git checkout, so an interrupted run cannot resume")
    return run_stages({suite: Stage("", suites("main", suite))}, [], reuses=True)


if __name__ == "__main__":
    try:
        sys.exit({"test": test, "torture": torture}[sys.argv[1]](*sys.argv[2:]))
    except StageError:
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
