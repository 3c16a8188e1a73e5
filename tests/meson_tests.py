# SPDX-License-Identifier: Apache-2.0
"""Reads Meson's descriptions of the tests and their results, for runner.py."""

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
SUITES = {*STAGE_OF_SUITE, "torture", "torture_short"}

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


def names_of(build, file):
    """Returns the tests of ./dev test that run `file`."""
    programs = {target["filename"][0] for target in targets_with(file, build)} | {os.path.realpath(file)}
    names = [test["name"] for test in staged_tests(build) if programs & set(map(os.path.normpath, test["cmd"]))]
    if not names:
        sys.exit(f"no test runs {file}; pass a test file that a meson.build lists, or a name from ./dev test --list")
    return names


def program_of(build, file):
    """Returns the ninja target of the program that has only `file`, or None. See one_file/meson.build."""
    targets = [target for target in targets_with(file, build) if target["name"].endswith(f"-{Path(file).stem}")]
    return ninja_name(targets[0], build) if targets else None


def test_of(build, program):
    """Returns the test in whose directory and environment such a program runs."""
    return next(test for test in introspect(build, "tests") if test["name"] == Path(program).name.partition("-")[0])


def needs_of(selected):
    """Returns what must be installed for the tests with these names."""
    return [word for needs, names in NEEDS.items() if set(selected) & set(names.split()) for word in needs.split()]


def staged_tests(build):
    """Leaves out the tests of ./dev torture."""
    return [test for test in introspect(build, "tests") if suites_of(test) & set(STAGE_OF_SUITE)]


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


def targets_of(build, suites, names):
    """Returns the ninja targets that the tests of these suites, and those with these names, need."""
    tests = introspect(build, "tests")
    check_names(tests, names)

    needed = set()
    for test in tests:
        if not suites_of(test) & SUITES:
            sys.exit(
                f"./dev would never run the test {test['name']}; give it one of the suites {', '.join(sorted(SUITES))}"
            )
        if test["name"] in names or suites_of(test) & set(suites):
            needed.update(test["depends"])
    return [ninja_name(target, build) for target in introspect(build, "targets") if target["id"] in needed]


def outcomes_in(log):
    """Yields (result, text) for each test in Meson's JSON log, and for each skipped or flaky case."""
    for test in map(json.loads, Path(log).read_text().splitlines()):
        output = test.get("stdout", "") + test.get("stderr", "")
        # The start of the error lets the end of a long log show the cause.
        errors = [line[:200] for line in re.findall(r"(?m)^(?:E  |.*ERROR: ).*", output)[:8]]
        skipped_cases = re.findall(r"(?m)^SKIPPED ([^(].*)", output)
        for case in skipped_cases:
            yield "SKIP", f"{test['name']}: {case}"
        if test["result"] != "SKIP" or not skipped_cases:
            yield test["result"], "\n  ".join([f"{test['name']} ({test['result']})", *errors])
        # See pytest_terminal_summary in conftest.py.
        for report in re.findall(r"(?ms)^FLAKY .*?^END OF FLAKY$", output):
            yield "FLAKY", report.removesuffix("END OF FLAKY").rstrip()
