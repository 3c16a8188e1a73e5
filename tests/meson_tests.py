#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Reads Meson's descriptions of tests, for ./dev.

usage: meson_tests.py names BUILD FILE        prints the tests that run FILE, one per line
       meson_tests.py program BUILD FILE      prints the ninja target of the program that has only FILE, if there is one
       meson_tests.py run BUILD PROGRAM ARGUMENT...   runs such a program
       meson_tests.py needs NAME...           prints what must be installed for these tests, one per line; see NEEDS
       meson_tests.py targets BUILD WORD...   prints the ninja targets of each SUITE and each --test NAME, one per line
       meson_tests.py results TESTLOG.json    prints "RESULT TEXT" for each test and each skipped or flaky case, each ended by a NUL"""

import argparse
import json
import os
import re
import sys
from pathlib import Path

STAGE_OF_SUITE = {
    "node": "default",
    "unit": "default",
    "simulation": "default",
    "source": "default",
    "readme": "default",
    "tools": "end-to-end",
    "end_to_end": "end-to-end",
    "end_to_end_rest": "end-to-end-rest",
    "campaign": "campaigns",
    "fuzz": "fuzz",
    "vm": "vm",
    "kubernetes": "kubernetes",
}
SUITES = set(STAGE_OF_SUITE)

CONDITION_ROLES = "conditions_standalone conditions_leader conditions_follower conditions_learner"

# What must be installed besides the groups build and test, and the tests that need it. A word on the left is a package
# or a group of packages.list, or one of PREPARED_BY_DEV.
NEEDS = {
    "alerts": "promtool",
    "box2d": "game hosted_world",
    "chromium chromium-driver chromium-sandbox python3-selenium": (
        "client_scenario console earlier_version exchange_demo game samples typescript_client"
    ),
    "cmake make": "sdk",
    "console": f"any_copy any_copy_rest console samples tutorial {CONDITION_ROLES}",
    "deb": "package",
    "e2fsprogs": "health power_cut",
    "ffi": "go_and_java",
    "gdb": "corpus debugging_guide gdb launcher readme sdk transactions",
    "iproute2": "admin_access cluster_rounds_bank cluster_rounds_kv dev strangers",
    "jq": "deploy",
    "kubernetes": "kubernetes",
    "libfaketime": f"clock golden personal_data conditions {CONDITION_ROLES}",
    "libraries": "libraries",
    "mount": f"addresses backup cluster_rounds_bank cluster_rounds_kv full_disk health poison power_cut conditions {CONDITION_ROLES}",
    "mypy": "typed_python",
    "nginx-light python3-websockets": "websocket",
    "node-redis redis-server": "redis",
    "node": "identity_providers redis",
    "oidc": "identity_providers",
    "openssl": (
        "admin_access authentication c_client certificates client_limits client_scenario deploy fair_shares groups ipc "
        "blocking earlier_version identity_providers one_address public_port retries signed_tokens strangers "
        "typescript_client users websocket"
    ),
    "python3-confluent-kafka": "kafka kafka_campaign",
    "python3-pip python3-setuptools python3-wheel": "client_packages",
    "python3-redis": "authentication redis",
    "python3-yaml": "deploy groups",
    "rclone": "backup",
    "redis-tools": "authentication corpus kv_commands kv_crash",
    "sql": "history_campaign",
    "ssh iproute2 mount openssl": "bench_cluster",
    "strace": "backup quiet_executor",
    "typescript": (
        "client_packages client_scenario earlier_version exchange_demo game identity_providers keyed_clients "
        "retries samples session_clients typescript_client websocket"
    ),
    "vm": "vm_kernel vm_large_host vm_memory vm_systemd",
}
PREPARED_BY_DEV = {
    "cmake",
    "console",  # A build with the web console and lockstep-client.js.
    "node",
    "oidc",  # The npm packages in build/oidc.
    "typescript",  # Node.js, npm and the packages in build/npm.
}


def introspect(build, subject):
    return json.loads(Path(build, f"meson-info/intro-{subject}.json").read_text())


def ninja_name(target, build):
    return os.path.relpath(target["filename"][0], os.path.realpath(build))


def sources_of(target):
    for group in target["target_sources"]:
        for path in group.get("sources", []) + group.get("generated_sources", []):
            # Meson 1.0 lists a unit instead of its sources.
            is_unit = re.search(r"-unity\d+\.cpp$", path)
            yield from re.findall(r"#include ?<(.*)>", Path(path).read_text()) if is_unit else [path]


def targets_with(file, build):
    path = os.path.realpath(file)
    return [target for target in introspect(build, "targets") if path in map(os.path.normpath, sources_of(target))]


def print_names(build, file):
    programs = {target["filename"][0] for target in targets_with(file, build)} | {os.path.realpath(file)}
    names = [test["name"] for test in introspect(build, "tests") if programs & set(map(os.path.normpath, test["cmd"]))]
    if not names:
        sys.exit(f"no test runs {file}; pass a test file that a meson.build lists, or a name from ./dev test --list")
    print(*names, sep="\n")


def print_program(build, file):
    """See one_file/meson.build."""
    for target in targets_with(file, build):
        if target["name"].endswith(f"-{Path(file).stem}"):
            print(ninja_name(target, build))


def run_program(build, program, *arguments):
    path = Path(build, program).resolve()
    test = next(test for test in introspect(build, "tests") if test["name"] == path.name.partition("-")[0])
    os.chdir(test["workdir"] or build)
    os.execve(path, [path, *arguments], os.environ | test["env"])


def print_needs(*selected):
    for needs, names in NEEDS.items():
        if set(selected) & set(names.split()):
            print(*needs.split(), sep="\n")


def suites_of(test):
    return {suite.partition(":")[2] for suite in test["suite"]} - {""}


def check_names(tests, selected):
    """Exits if `selected` or NEEDS names a test that does not exist."""
    names = {test["name"] for test in tests}
    if unknown := set(selected) - names:
        sys.exit(f"there is no test named {', '.join(sorted(unknown))}; see ./dev test --list")
    # The trees of the sanitizers have no end-to-end tests.
    is_complete = any("end_to_end" in suites_of(test) for test in tests)
    unknown = set(" ".join(NEEDS.values()).split()) - names
    if is_complete and unknown:
        sys.exit(f"there is no test named {', '.join(sorted(unknown))}; correct NEEDS in tests/meson_tests.py")


def print_targets(build, *words):
    parser = argparse.ArgumentParser(prog="meson_tests.py targets BUILD")
    parser.add_argument("suites", nargs="*")
    parser.add_argument("--test", action="append", default=[], dest="names")
    selected = parser.parse_intermixed_args(words)
    tests = introspect(build, "tests")
    check_names(tests, selected.names)
    needed = set()
    for test in tests:
        if not suites_of(test) & SUITES:
            sys.exit(
                f"./dev would never run the test {test['name']}; give it one of the suites {', '.join(sorted(SUITES))}"
            )
        if test["name"] in selected.names or suites_of(test) & set(selected.suites):
            needed.update(test["depends"])
    for target in introspect(build, "targets"):
        if target["id"] in needed:
            print(ninja_name(target, build))


def print_results(log):
    for test in map(json.loads, Path(log).read_text().splitlines()):
        output = test.get("stdout", "") + test.get("stderr", "")
        # The start of the error lets the end of a long log show the cause.
        errors = [line[:200] for line in re.findall(r"(?m)^(?:E  |.*ERROR: ).*", output)[:8]]
        skipped_cases = re.findall(r"(?m)^SKIPPED ([^(].*)", output)
        for case in skipped_cases:
            print("SKIP", f"{test['name']}: {case}", end="\0")
        if test["result"] != "SKIP" or not skipped_cases:
            print(test["result"], "\n  ".join([f"{test['name']} ({test['result']})", *errors]), end="\0")
        # See pytest_terminal_summary in conftest.py.
        for report in re.findall(r"(?ms)^FLAKY .*?^END OF FLAKY$", output):
            print(report.replace("\0", "").removesuffix("END OF FLAKY"), end="\0")


if __name__ == "__main__":
    commands = {
        "names": print_names,
        "program": print_program,
        "run": run_program,
        "needs": print_needs,
        "targets": print_targets,
        "results": print_results,
    }
    commands[sys.argv[1]](*sys.argv[2:])
