# SPDX-License-Identifier: Apache-2.0
"""Each trap and crash names the innermost line of the user's code, with unoptimised and optimised handlers."""

import json
import re
import shutil
from signal import SIGABRT, SIGSEGV

import pytest

from gdb_script import check
from node import capture, run
from programs import root, trapping as builds
from support import run_json, send_request, serve

faults = ["throw", "throw_int", "std_at", "null", "null_call", "divide", "convert", "assert", "library", "after_catch"]
faults += ["rethrow", "first_at", "second_at", "swallowed", "fiber"]
traps = [("request", how) for how in faults]
traps += [(where, how) for where in ("send", "invoked", "hosted", "query") for how in ("std_at", "null")]
traps += [("send", "refuse"), ("invoked", "recurse"), ("timer", "throw")]
each_build = pytest.mark.parametrize("program", builds, ids=["O0", "O2"])
hint = "; compile with -g to see the source line"


def line(how):
    """Returns FILE:LINE of the comment that marks a fault."""
    path = root / "tests/programs/trapping" / ("library.cpp" if how == "library" else "trapping.cpp")
    text = path.read_text()
    number = text[: text.index(f"// line: {how}\n")].count("\n") + 1
    return f"{path.name}:{number}"


def named_lines(text):
    return re.findall(r"; at /[^;\n]*/([^/;\s]+:\d+)", text)


def send(node, where, how):
    if where == "query":
        capture(*node.client_command("query", "worker/1", "trapping.Probe", json.dumps({"how": how})), status=None)
    else:
        send_request(node, "worker/1", "trapping.Fail", {"where": where, "how": how}, status=None)


def record(program, data, *requests):
    """Sends the requests to a node, and returns its log. The log has only the first four traps of each kind."""
    with serve(program, data) as node:
        for request in requests:
            send(node, *request)
        node.stop()
    return node.log_text()


@each_build
@pytest.mark.parametrize("where, how", traps)
def test_the_log_the_trace_and_the_kit_name_the_line_of_a_trap(program, where, how):
    with serve(program, "data") as node:
        send(node, "request", "caught")
        send(node, where, how)
        log = node.wait_log(" trap ")
        node.stop()
    assert named_lines(log)[0] == line(how), log

    if where != "query":
        trace = run(program, "replay", "trace", "start..end", "--data", "data")
        assert set(named_lines(trace)) == {line(how)}, trace

    kit = capture(program, "kit", where, how)
    assert kit.stdout.splitlines()[0].endswith("/" + line(how)), kit.stdout
    assert named_lines(kit.stdout) == [line(how)], kit.stdout
    assert named_lines(kit.stderr) == ([] if where == "query" else [line(how)]), kit.stderr


@each_build
def test_the_log_names_the_line_of_a_failed_save(program):
    assert set(named_lines(record(program, "data", ("hosted", "save")))) == {line("save")}


@each_build
def test_equal_traps_in_two_lines_are_logged_separately(program):
    order = ["first_at", "second_at"] * 3
    log = record(program, "data", *(("request", how) for how in order))
    assert sorted(named_lines(log)) == sorted([line("first_at"), line("second_at")] * 2), log
    assert log.count("suppressed 2 traps") == 2, log

    trees = run_json(program, "replay", "trace", "start..end", "--data", "data")["trees"]
    assert re.findall(r'"source": "[^"]*/([^/"]+)"', json.dumps(trees)) == list(map(line, order))


@each_build
@pytest.mark.parametrize("how", ["wild", "overflow"])
def test_the_first_line_of_a_crash_report_names_the_line(program, how):
    with serve(program, "data") as node:
        send(node, "request", "none")
        send(node, "query", how)
        assert named_lines(node.wait_log("was abandoned")) == [line(how)]
        command = node.client_command("send", "worker/1", "trapping.Fail")
        capture(*command, json.dumps({"where": "request", "how": how}), "--timeout-ms", "2000", status=None)
        node.finish(status=-SIGSEGV)

    trace = capture(program, "replay", "trace", "start..end", "--data", "data", status=None)
    kit = capture(program, "kit", "request", how, status=-SIGSEGV)
    for report in node.log_text(), trace.stderr, kit.stderr:
        assert named_lines(re.search("crashed the program.*", report)[0]) == [line(how)], report


@pytest.mark.parametrize(
    "how, finding", [("overrun_by_copy", "buffer overflow detected"), ("overrun_by_index", "stack smashing detected")]
)
def test_an_overrun_of_the_stack_is_a_crash_and_no_trap(how, finding):
    with serve(builds[1], "data") as node:
        command = node.client_command("send", "worker/1", "trapping.Fail")
        capture(*command, json.dumps({"where": "request", "how": how}), "--timeout-ms", "2000", status=None)
        node.finish(status=-SIGABRT)

    log = node.log_text()
    assert finding in log and "crashed the program" in log, log
    if how == "overrun_by_copy":
        assert named_lines(log) == [line(how)], log


def test_a_halt_and_a_skip_name_the_line_of_their_crash():
    program = builds[1]
    with serve(program, "data") as node:
        command = node.client_command("send", "worker/1", "trapping.Fail")
        capture(*command, json.dumps({"where": "send", "how": "wild"}), "--timeout-ms", "2000", status=None)
        node.finish(status=-SIGSEGV)
    invocation = re.search(r"invocation (\S+) .* crashed", node.log_text())[1]
    run(program, "serve", "--data", "data", "--listen", "127.0.0.1:0", status=-SIGSEGV)
    assert line("wild") in run(program, "recover", "--data", "data", status=5)

    with serve(program, "data", settings={"node.on_crash": "halt"}) as node:
        assert node.status()["halted"]["source"].endswith(line("wild"))
        node.stop()
    with serve(program, "data") as node:
        assert line("wild") in node.status()["skips"][0]
        node.stop()
    for target in "start..end", invocation:
        assert line("wild") in run(program, "replay", "trace", target, "--data", "data")


@each_build
def test_gdb_stops_at_each_trap(program):
    stops = [("request", how) for how in ("second_at", "std_at", "after_catch", "rethrow", "assert", "null")]
    stops += [("invoked", "throw"), ("send", "refuse"), ("request", "first_at")]
    record(program, "data", ("request", "caught"), *stops)
    steps = [step for _, how in stops for step in (("continue", f" here:...{line(how)}"), ("frame", line(how)))]
    check(
        program,
        ["--data", "data"],
        '"caught"',
        ("sharedlibrary libstdc", ""),  # check() loads no libraries, but an exception begins in this one.
        *steps,
        ("lockstep goto start", '"caught"'),
        ("lockstep next 3", '"after_catch"'),
        ("continue", line("after_catch")),
    )


def test_a_program_without_debug_information_says_so_and_compares_equal(work, monkeypatch):
    monkeypatch.setenv("LD_LIBRARY_PATH", builds[1].rpartition("/")[0])
    stripped = work + "/stripped"
    run("strip", "--strip-debug", "-o", stripped, builds[1])
    assert hint in record(stripped, "data", ("request", "second_at"))
    assert hint in run(stripped, "replay", "trace", "start..end", "--data", "data")
    assert hint in run(stripped, "kit", "request", "second_at")
    run(builds[0], "replay", "diff", "--data", "data", "--with", stripped)


def test_a_node_names_the_line_after_its_executable_is_replaced(work, monkeypatch):
    monkeypatch.setenv("LD_LIBRARY_PATH", builds[1].rpartition("/")[0])
    program = shutil.copy(builds[1], work + "/program")
    with serve(program, "data") as node:
        shutil.move(shutil.copy(builds[0], work + "/next"), program)
        send(node, "request", "throw")
        assert named_lines(node.wait_log(" trap ")) == [line("throw")]
