# SPDX-License-Identifier: Apache-2.0
"""Each cause of nondeterminism in causes.cpp is prevented, or is caught with its handler named."""

import platform
from pathlib import Path

import pytest

from cluster import Cluster
from node import capture, run
from programs import bank, corpus, corpus_second as second, kv, matching_engine
from support import contents, fails, load, record_corpus, run_json, serve, with_resp

examples = [bank, kv, matching_engine]
pytestmark = pytest.mark.skipif(
    platform.machine() != "x86_64" or not {"avx2", "fma"} <= set(Path("/proc/cpuinfo").read_text().split()),
    reason="some variations require x86-64 with AVX2 and FMA",
)

# The compiler options of the SDK prevent Fma.
DETERMINISTIC = ["Control", "Harmless", "Fma"]
FORBIDDEN_CALLS = {
    "Backpressure": "used a file",
    "Clock": "read the clock",
    "ClockDays": "read the clock",
    "CoreCount": "read the environment",
    "CycleCounter": "read the clock (rdtsc)",
    "Entropy": "use cx.random()",
    "File": "used a file",
    "Threads": "started a thread",
    "TimeZone": "read the environment",
    "Variable": "read the environment",
}
VARIATIONS = {
    "repeat": {"Clock", "CycleCounter", "Entropy"},
    "calls": set(FORBIDDEN_CALLS),
    "addresses": {"AddressValue"},
    "heap-order": {"AddressOrder"},
    "heap-fill": {"UninitialisedHeap"},
    "stack-fill": {"UninitialisedStack"},
    "executors": set(),
    "restore": {"HashHistory", "Static", "ThreadLocal"},
    "cpu-features": {"Libm"},
    "build": {"Fee"},
}
# These causes differ only with another compiler or standard library.
LINT_RULES = {
    "ArgumentOrder": "argument-order",
    "ErrorText": "compiler-text",
    "HashOrder": "hash-order",
    "SortTies": "unstable-sort",
}


def record(work, name, causes, rounds=4):
    return record_corpus(corpus, f"{work}/{name}", causes, rounds)


def matrix(program, data, *arguments, status):
    report = run_json(program, "verify", "--replay", "--matrix", "--data", data, *arguments, status=status)
    return {variation["name"]: variation for variation in report["variations"]}


def only(name):
    return "--skip", ",".join(VARIATIONS.keys() - {name})


def by_cause(variation):
    return {finding["handler"].removeprefix("request corpus."): finding for finding in variation["findings"]}


def test_each_variation_names_its_causes(work):
    data = record(work, "all", sorted(set(DETERMINISTIC).union(*VARIATIONS.values())))
    before = contents(data)
    results = matrix(corpus, data, "--with", second, status=1)
    assert contents(data) == before and results["node"]["verdict"] == "diverged"
    found = {name: by_cause(results[name]).keys() for name in VARIATIONS}
    # A container can force random addresses on every process.
    everywhere = found["repeat"] & {"AddressValue"}
    # A race, or midnight, can affect any variation.
    possible = everywhere | {"Threads", "ClockDays"}
    for name, expected in VARIATIONS.items():
        assert expected - everywhere <= found[name] <= expected | possible, (name, results[name])
    assert by_cause(results["heap-fill"])["UninitialisedHeap"]["results"][0]["other"] == str(0xA5A5A5A5A5A5A5A5)


def test_builds_agree_on_a_null_dereference_or_the_matrix_reports_it(work):
    data = record(work, "null", ["UnusedNull"])
    assert run_json(corpus, "verify", "--replay", "--data", data)["traps"] == 4
    if capture(second, "verify", "--replay", "--data", data).returncode != 0:
        assert by_cause(matrix(corpus, data, "--with", second, *only("build"), status=1)["build"]).keys() == {
            "UnusedNull"
        }


def test_deterministic_programs_give_no_finding(work):
    data = record(work, "clean", DETERMINISTIC)
    assert matrix(corpus, data, "--with", second, status=0).keys() == {"node", *VARIATIONS}
    run(corpus, "verify", "--replay", "--checked", "--data", data, "--log", f"{work}/log")
    run(corpus, "replay", "diff", "--data", data, "--with", second)
    for program in examples:
        data = f"{work}/{Path(program).name}"
        is_kv = Path(program).name == "kv"
        with serve(program, data, *(with_resp if is_kv else ())) as node:
            for _ in range(2):
                if is_kv:
                    run(
                        "redis-benchmark", "-p", str(node.port("resp")), "-t", "set,incr,mset", "-n", "200", "-r", "500"
                    )
                else:
                    load(node, 600)
            node.stop()
        matrix(program, data, status=0)


def test_checked_mode_prints_a_backtrace(work):
    for cause, what in FORBIDDEN_CALLS.items():
        fails(1, [f"the handler of corpus.{cause} at seq 2", what, "causes.cpp:"], corpus, "kit", cause)
    for cause in DETERMINISTIC:
        run(corpus, "kit", cause)
    fails(1, ["corpus.UninitialisedStack"], corpus, "kit", "UninitialisedStack")
    data = record(work, "checked", ["Control", "CycleCounter"])
    call = run_json(second, "verify", "--replay", "--checked", "--executors", "2", "--data", data, status=1)[
        "forbidden_call"
    ]
    assert call["actor"] == "corpus.Actor/1" and "causes.cpp:" in call["backtrace"][0], call


def test_checked_mode_does_not_stop_a_debugger():
    debug = ("gdb", "-nx", "-batch", "-readnever", "-return-child-result", "-ex", "run", "--args", corpus, "kit")
    assert "exited normally" in run(*debug, "Harmless")
    fails(1, ["read the clock"], *debug, "Clock")


def test_a_variation_that_fails_is_not_equal(work):
    data = record(work, "short", ["CrashOnGarbage"], rounds=1)
    crashed = matrix(corpus, data, *only("heap-fill"), status=1)["heap-fill"]
    assert "corpus.CrashOnGarbage" in crashed["reason"] and "segmentation fault" in crashed["reason"], crashed
    assert matrix(corpus, data, *only("restore"), status=5)["restore"]["verdict"] == "incomplete"
    for other, status, reason in [
        ("/bin/true", 4, "did not replay"),
        (examples[0], 4, "corpus.Actor"),
        ("/none", 7, "ENOENT"),
    ]:
        assert reason in matrix(corpus, data, *only("build"), "--with", other, status=5)["build"]["reason"]
        fails(status, [reason], corpus, "replay", "diff", "--data", data, "--with", other)
    fails(2, ["heap-order"], corpus, "verify", "--replay", "--matrix", "--skip", "heap", "--data", data)
    fails(2, ["omits every"], corpus, "verify", "--replay", "--matrix", "--skip", ",".join(VARIATIONS), "--data", data)
    fails(2, ["--matrix"], corpus, "verify", "--replay", "--with", second, "--data", data)


def test_diff_lists_replies_and_fields(work):
    diff = (corpus, "replay", "diff", "--data", record(work, "fee", ["Control", "Fee"]), "--with", second)
    report = run_json(*diff, "--limit", "1", status=1)
    assert report["differing_results"] == {"field": 2, "reply": 2} and report["not_listed"] == 1, report
    (first,) = report["differences"]
    reply, field = first["results"]
    assert field == {"kind": "field", "name": "sum", "baseline": "30", "other": "27"} and "27" in reply["other"], first
    assert run_json(*diff, "--replies", status=1)["differences"][0]["results"] == [reply]
    run(*diff, "--to", str(first["seq"] - 1))


def test_lint_names_the_remaining_causes():
    findings = run_json(corpus, "dev", "lint", status=1)["findings"]
    found = {(handler.rpartition(".")[2], finding["rule"]) for finding in findings for handler in finding["handlers"]}
    assert LINT_RULES.items() <= found, found


@pytest.mark.parametrize("program", [corpus, bank], ids=["with_libm", "without_libm"])
def test_members_warn_if_the_program_uses_libm_and_its_results_differ(program, tmp_path):
    with Cluster(program, str(tmp_path), start=False) as cluster:
        cluster.env[2] = {"GLIBC_TUNABLES": "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX,-AVX2,-AVX512F"}
        cluster.start(0, 1, 2)
        cluster.leader()
        if program == corpus:
            cluster.nodes[0].wait_log("libm gives other results on node 3")
            cluster.nodes[2].wait_log("libm gives other results on node 1")
            assert "libm gives other results on node 2" not in cluster.nodes[0].log_text()
        else:
            assert not any("libm gives" in node.log_text() for node in cluster.nodes)
