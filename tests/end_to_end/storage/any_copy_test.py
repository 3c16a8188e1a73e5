# SPDX-License-Identifier: Apache-2.0
"""Runs each reading command and each query of the console on every kind of copy of one history, at the requests before,
at and after each of its events. The oracle is what the clients were told. A result must be right, or be refused
because the copy lacks that position. Each command that an output suggests must work too."""

import hashlib
import itertools
import json
import os
import re
import shlex
import shutil
import urllib.parse
import urllib.request
from pathlib import Path

import pytest

from chronicle import Chronicle, actor, install
from node import Process, capture, run, wait_until
from programs import lockstep
from support import journal_records, run_json

kinds = ["whole", "pruned", "refilled", "backup", "cut", "foreign cut", "no snapshots", "bundle"]
total_path = f"{actor}.total"


@pytest.fixture(scope="module")
def history(module_work):
    return Chronicle(module_work)


class Reader:
    """Runs commands on one copy. The programs take turns, and are not beside the releases, so each command must find
    the other executables through the copy."""

    def __init__(self, history, kind):
        self.history, self.kind, self.data = history, kind, history.copies[kind]
        programs = [shutil.copy(each, f"program{i}") for i, each in enumerate(history.programs)]
        self.programs = itertools.cycle([*map(os.path.abspath, programs), lockstep])
        self.tried = set()

        is_foreign = kind in ("backup", "foreign cut", "no snapshots")
        digests = [hashlib.sha256(Path(each).read_bytes()).hexdigest() for each in history.programs]
        self.flags = ["--trust", ",".join(digests)] if is_foreign else []

        info = run_json(lockstep, "info", self.data)
        positions = info["ranges"][0] if kind == "backup" else info["positions"]
        self.first, self.last = positions["first"]["seq"], positions["last"]["seq"]

    def has(self, seq):
        return self.first < seq <= self.last

    def capture(self, *arguments):
        source = [self.data] if arguments[0] == "restore" else ["--data", self.data]
        return capture(next(self.programs), *map(str, arguments), *source, *self.flags)

    def run(self, *arguments, status=0, mentions_break=None):
        done = self.capture(*arguments)
        text = done.stdout + done.stderr
        assert done.returncode == status, f"{shlex.join(done.args)}\n{text}"
        assert mentions_break in (None, "may differ from what clients were told" in text), (
            f"{shlex.join(done.args)}\n{text}"
        )
        self.follow_suggestions(text)
        return done.stdout

    def json(self, *arguments, **expected):
        return json.loads(self.run(*arguments, "--json", **expected))

    def rows(self, query, *arguments, **expected):
        return [
            json.loads(line) for line in self.run("state", "sql", query, *arguments, "--json", **expected).splitlines()
        ]

    def follow_suggestions(self, text):
        for suggestion in re.findall(r"(?m)^(?:next|to [a-z ]+): (/.*)", text):
            program, *arguments = shlex.split(suggestion)
            if tuple(arguments) in self.tried or arguments[0] in ("serve", "dev"):
                continue
            self.tried.add(tuple(arguments))
            done = capture(program, *arguments, *(["--gdb", "true"] if "gdb" in arguments else []))
            assert done.returncode == 0, f"{suggestion}\n{done.stdout}{done.stderr}"


def changes(history, after, last):
    return [each for each in history.requests if each.told is not None and after < each.seq <= last]


def blamed(result):
    return [int(each["message"]["fields"]["amount"]) for each in result["invocations"]]


def check_state(reader, request):
    at = "--at", request.seq
    shown = reader.run("state", "show", total_path, *at, mentions_break=request.is_in_break)
    assert f" = {request.total}\n" in shown

    table = "Counter" if request.seq < reader.history.renamed_seq else "Meter"
    rows = reader.rows(f"select total from {table}", *at, mentions_break=request.is_in_break)
    assert rows == [{"total": request.total}]


def check_trace(reader, request):
    text = reader.run("replay", "trace", request.seq, mentions_break=request.is_in_break)
    assert f'"amount": {request.amount}' in text
    assert (f'"total": {request.total}' in text) == (request.told is not None)


def check_blame(reader, request):
    if expected := changes(reader.history, reader.first, request.seq)[-3:]:
        result = reader.json("replay", "blame", total_path, "--to", request.seq, "--last", 3)
        assert blamed(result) == [each.amount for each in expected]
    reader.run(
        "replay", "blame", total_path, "--from", request.seq, "--to", request.seq, mentions_break=request.is_in_break
    )


def check_row(reader, row, request):
    assert (row["seq"], row["outcome"]) == (request.seq, "trap" if request.told is None else "reply")
    if request.told is not None:
        assert json.loads(row["reply"])["total"] == request.total

    has_evidence = reader.kind == "pruned"  # That member has answered the client.
    told = f'chronicle.Total {{"total": {request.told}}}' if has_evidence else "unknown"
    assert row["told"] == (told if request.is_in_break else None)


def check_requests(reader, request):
    one = "--requests", "--from", request.seq, "--to", request.seq
    (row,) = reader.rows("select seq, outcome, reply, told from requests", *one, mentions_break=request.is_in_break)
    check_row(reader, row, request)


def check_difference(reader, request):
    earlier = changes(reader.history, reader.first, request.seq - 1)[-2:]
    if request.told is not None and earlier:
        text = reader.run("state", "diff", earlier[0].seq, request.seq, total_path, status=1)
        assert f"{earlier[0].total} -> {request.total}" in text


def check_other_replays(reader, request):
    one = "--from", request.seq, "--to", request.seq
    reader.run("replay", "profile", *one, mentions_break=request.is_in_break)
    reader.run("verify", "--invariants", *one, mentions_break=request.is_in_break)
    reader.run("replay", "gdb", "--at", request.seq, "--gdb", "true", mentions_break=request.is_in_break)


def check_new_cut(reader, request):
    out = f"cut{request.seq}"
    reader.run("journal", "cut", f"{request.seq}..{request.seq + 1}", "--new-snapshot", "--out", out)
    done = capture(reader.history.programs[0], "state", "show", total_path, "--at", str(request.seq), "--data", out)
    assert f" = {request.total}\n" in done.stdout, done
    assert ("may differ from what clients were told" in done.stderr) == request.is_in_break
    shutil.rmtree(out)


def check_restore(reader, request):
    out = f"restored{request.seq}"
    done = capture(
        next(reader.programs), "restore", reader.data, "--before", str(request.seq + 1), "--data", out, *reader.flags
    )
    assert done.returncode == 0, done
    assert not list(Path(out).glob("executable*"))
    assert f" = {request.total}\n" in run(lockstep, "state", "show", total_path, "--data", out)
    shutil.rmtree(out)


def check_test_kit(reader, request):
    """A test has no option for consent, so it finds the executables beside its own."""
    events = run_json(lockstep, "info", reader.history.copies["whole"])["events"]
    release = [each["release"] for each in events if "release" in each and each["first_seq"] < request.seq][-1]
    program = reader.history.programs[(0, 1, 2, 1)[release - 1]]
    assert run(program, "test", reader.data, str(request.seq)) == f"{request.total}\n"


checks = (
    check_test_kit,
    check_state,
    check_trace,
    check_blame,
    check_requests,
    check_difference,
    check_other_replays,
    check_new_cut,
    check_restore,
)


def check_refusal(reader, request):
    for arguments in ("state", "show", "--at", request.seq), ("replay", "trace", request.seq):
        done = reader.capture(*arguments)
        assert done.returncode in (2, 5) and "the available positions are from" in done.stderr, done


def check_whole_range(reader):
    history = reader.history
    expected = changes(history, reader.first, reader.last)
    assert blamed(reader.json("replay", "blame", total_path, mentions_break=True)) == [each.amount for each in expected]
    assert reader.json("verify", "--replay", mentions_break=True)["verdict"] == "equal"
    assert reader.json("verify", "--invariants")["verdict"] == "holds"

    rows = reader.rows(
        "select seq, outcome, reply, told from requests where outcome != 'retry' order by seq", "--requests"
    )
    for row, request in zip(rows, (each for each in history.requests if reader.has(each.seq)), strict=True):
        check_row(reader, row, request)
    events = reader.rows("select seq from events", "--events", f"{actor}.additions")
    assert [row["seq"] for row in events] == [each.seq for each in expected]

    reader.run("replay", "trace", "start..end", "--perfetto", "trace.json")
    slices = [each for each in json.loads(Path("trace.json").read_text())["traceEvents"] if each["ph"] == "X"]
    additions = [each["ts"] for each in slices if each["name"] == "chronicle.Add"]
    assert len(additions) == len(expected) and additions == sorted(additions)


@pytest.mark.quick
def test_info_lists_the_events(history):
    everything = ["release", "skip", "release", "break", "release", "release"]
    for kind in "whole", "backup", "cut", "foreign cut", "no snapshots":
        events = run_json(lockstep, "info", history.copies[kind])["events"]
        assert [each["kind"] for each in events] == everything, kind
        assert [each["release"] for each in events if "release" in each] == [1, 2, 3, 4]

        crash, changed = history.requests[1], next(each for each in history.requests if each.is_in_break)
        assert events[1]["first_seq"] <= crash.seq <= events[1]["last_seq"]
        assert kind == "backup" or "of chronicle.Counter" in events[1]["text"]  # The name before the rename.
        assert events[3]["first_seq"] <= changed.seq <= events[3]["last_seq"]

        # The first release and the skip had no operator. A backup's listing has no names.
        if kind in ("whole", "no snapshots"):
            assert [each.get("operator") for each in events] == [None, None] + ["local"] * 4, kind

    named = {each["type"] for each in journal_records(lockstep, history.copies["whole"]) if each["operator"] == "local"}
    assert named == {"membership", "freeze", "activate", "compact", "break"}

    for kind in "pruned", "refilled", "bundle":
        assert run_json(lockstep, "info", history.copies[kind])["events"][0]["kind"] == "gap"


@pytest.mark.quick
@pytest.mark.parametrize("kind", kinds)
def test_a_sample(history, kind):
    """Each check meets another request on each copy."""
    reader = Reader(history, kind)
    requests = [each for each in history.requests if reader.has(each.seq)]
    for number, check in enumerate(checks):
        check(reader, requests[(3 * kinds.index(kind) + 5 * number) % len(requests)])
    check_requests(reader, next(each for each in requests if each.is_in_break))
    if kind in ("backup", "pruned"):
        check_whole_range(reader)


@pytest.mark.parametrize("kind", kinds)
def test_every_command_at_every_request(history, kind):
    reader = Reader(history, kind)
    for request in history.requests:
        for check in checks if reader.has(request.seq) else [check_refusal]:
            check(reader, request)
    check_whole_range(reader)


@pytest.mark.parametrize("kind", kinds)
def test_every_position_around_an_event_has_a_state(history, kind):
    reader = Reader(history, kind)
    records = journal_records(lockstep, history.copies["whole"])
    events = [
        each["seq"] for each in records if re.search("freeze|activate|skip|break|compact|membership", json.dumps(each))
    ]
    assert len(events) > 10

    for seq in sorted({event + step for event in events for step in (-1, 0, 1)}):
        totals = [each.total for each in history.requests if each.seq <= seq]
        if reader.has(seq) and totals:
            assert f" = {totals[-1]}\n" in reader.run("state", "show", total_path, "--at", seq)
        elif reader.has(seq):
            assert ": 0 actors" in reader.run("state", "show", "--at", seq)


@pytest.mark.parametrize("kind", kinds)
def test_comparisons_cover_each_release(history, kind):
    reader = Reader(history, kind)
    for request in changes(history, reader.first, reader.last)[2::2]:
        one = "--from", request.seq, "--to", request.seq
        matrix = reader.json("verify", "--matrix", "--skip", "restore,calls", *one)
        assert matrix["from"]["seq"] < request.seq <= matrix["to"]["seq"]

    # The last executable cannot run the first release, and the first release has a skip.
    diff = json.loads(reader.capture("replay", "diff", "--with", history.programs[2], "--json").stdout)
    assert (diff["verdict"] == "equal") == (kind == "bundle"), diff
    assert diff["differing_invocations"] == 0


class Console(Process):
    def __init__(self, program, *arguments):
        super().__init__(program, "ui", *arguments)
        self.wait("the console has printed its URL", lambda: self.output().endswith("\n"))
        self.url, self.token = re.match(r"(http://[^/]+)/.*token=(\w+)", self.output()).groups()

    def query(self, name, status=0, **parameters):
        url = f"{self.url}/ui/api/{name}?{urllib.parse.urlencode(parameters | {'job': 'test'})}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.token}"})

        def finished():
            with urllib.request.urlopen(request) as response:
                return not (job := json.load(response))["running"] and job

        job = wait_until("the job ends", finished)
        assert job["status"] == status, job
        return job["output"]


def check_console(history, kind, step):
    reader = Reader(history, kind)
    releases = ["--releases", os.path.dirname(history.programs[0])] if reader.flags else []
    with Console(next(reader.programs), reader.data, *releases) as console:
        events = json.loads(console.query("range"))["events"]
        assert any(each["kind"] == "break" for each in events)

        for seq in (each["first_seq"] for each in events if reader.has(each["first_seq"])):
            total = [each.total for each in history.requests if each.seq <= seq][-1]
            assert json.loads(console.query("state", at=seq, path=total_path))["value"] == total

        for request in [each for each in history.requests if reader.has(each.seq)][::step]:
            state = json.loads(console.query("state", at=request.seq, path=total_path))
            assert state["value"] == request.total
            assert ("breaks" in state["source"]["verification"]) == request.is_in_break

            trace = json.loads(console.query("trace", at=request.seq))
            assert len(trace["trees"]) == 1 and ("breaks" in trace["verification"]) == request.is_in_break

            newest = changes(history, reader.first, request.seq)[-2:]
            assert blamed(json.loads(console.query("blame", path=total_path, to=request.seq, last=2))) == [
                each.amount for each in newest
            ]

            one = {"from": request.seq, "to": request.seq}
            check_row(
                reader, json.loads(console.query("sql", query="select * from requests", requests=1, **one)), request
            )
            assert json.loads(console.query("messages", range=request.seq))["seq"] == request.seq


@pytest.mark.quick
def test_a_sample_of_the_console(history):
    check_console(history, "cut", step=3)


@pytest.mark.parametrize("kind", kinds)
def test_the_console_at_every_request(history, kind):
    check_console(history, kind, step=1)


@pytest.mark.quick
@pytest.mark.parametrize("kind", ["backup", "foreign cut"])
def test_an_executable_that_came_with_the_data_needs_consent(history, kind):
    data, (first, second, _) = history.copies[kind], history.programs
    program = install("elsewhere", 3)
    digest, other_digest = (hashlib.sha256(Path(each).read_bytes()).hexdigest() for each in (first, second))
    at = str(history.requests[0].seq)

    for command in (
        ("state", "show", total_path, "--at", at),
        ("replay", "trace", at),
        ("replay", "profile", "--to", at),
    ):
        for consent in (), ("--trust", other_digest):
            done = capture(program, *command, "--data", data, *consent, status=5)
            assert f"add --trust {digest}" in done.stdout + done.stderr
        run(program, *command, "--data", data, "--trust", digest)

    with Console(program, data) as console:
        assert "came with the data" in console.query("trace", at=at, status=5)
