# SPDX-License-Identifier: Apache-2.0
"""Command output: binary messages are dumped losslessly, JSON is always valid, and a failed write to stdout is an error."""

import base64
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess

import pytest

from node import Process, Redis, run, timeout_s, wait_until
from programs import bank, kv, lockstep
from support import load, serve, with_resp

every_byte = bytes(range(256))


def decode_field(value):
    """Decodes a string field from `journal dump --json` to bytes."""
    return base64.b64decode(value["base64"], validate=True) if isinstance(value, dict) else value.encode()


def run_on_terminal(*command):
    """Returns the output of a command whose stdout is a terminal. Turns off the command's own colours."""
    reader, terminal = os.openpty()
    subprocess.run(command, stdout=terminal, env=os.environ | {"NO_COLOR": "1"}, check=True, timeout=timeout_s)
    os.close(terminal)
    output = b""
    with open(reader, "rb", buffering=0) as file, contextlib.suppress(OSError):  # The end of the output is an EIO.
        while part := file.read(4096):
            output += part
    return output.decode()


def watch_progress(command, pattern, stop):
    """Runs a command whose stderr is a terminal, and calls `stop` with it once the terminal shows `pattern`.
    Returns the process and everything that the terminal has received."""
    reader, terminal = os.openpty()
    os.set_blocking(reader, False)
    shown = bytearray()
    with open(reader, "rb", buffering=0) as file, open(terminal, "wb", buffering=0) as writer:

        def shows(expected):
            shown.extend(file.read(4096) or b"")
            return re.search(expected, shown.decode(errors="replace"))

        process = Process("sh", "-c", f'exec "$@" 2>{os.ttyname(terminal)}', "sh", *command)
        process.wait("the progress is shown", lambda: shows(pattern))
        stop(process)
        wait_until("the command exits", lambda: shows("") and not process.running())
        writer.write(b"\0")
        wait_until("all output is read", lambda: shows("\0"))
    return process, shown[:-1].decode()


def test_a_terminal_shows_a_progress_bar_that_is_erased_at_the_end():
    with serve(bank, "data") as node:
        command = bank, "bench", "--connect", node.addresses["listen"], "--count", "100000", "--rate", "100"
        bar = r"\r\x1b\[Kloading [━─]{32} +\d+%  [1-9][\d,]*/100,000 requests .* ETA \d+ s"
        command = "env", "LOCKSTEP_TIMEOUT_MS=3000", *command, "--json"
        bench, shown = watch_progress(command, bar, lambda _: node.stop())
    assert shown.endswith("\r\x1b[K"), shown
    assert "\n" not in re.sub(r"\r\x1b\[Kwaiting for .*\n", "", shown), shown
    assert json.loads(bench.finish(7))["replied"] > 0


def test_a_terminal_shows_the_progress_of_a_search():
    command = bank, "dev", "explore", "--seed", "7", "--seconds", "1000", "--jobs", "1", "--json"
    line = r"\r\x1b\[Kexploring with seed 7: [\d,]+ runs? in \d+ s; Ctrl-C stops"
    search, shown = watch_progress(command, line, lambda search: search.process.send_signal(signal.SIGINT))
    assert shown.endswith("\r\x1b[K") and "\n" not in shown, shown
    assert json.loads(search.output())["seed"] == 7


@pytest.fixture
def small_journal(work):
    with serve(kv, work + "/bytes", *with_resp) as node:
        assert Redis(node.port("resp")).ask("SET", "key", every_byte) == "OK"
        node.stop()


def test_dump_is_lossless(work):
    data = work + "/bytes"
    values = [
        b"plain",
        every_byte,
        b"\xff",
        b'quote" \\x41 \\ \x00\x01\x7f',
        "Grüße, 🙂".encode(),
        "🙂".encode() + b"\x80",
        b"\xed\xa0\x80",
        b"",
    ]
    with serve(kv, data, *with_resp) as node:
        client = Redis(node.port("resp"))
        for number, value in enumerate(values):
            client.send(Redis.encode("SET", b"key%d" % number, value) + Redis.encode("SET", b"\xfe" + value, "v"))
            assert client.read() == "OK" and client.read() == "OK"
        selection = "--type", "kv.Set", "--last", "1000", "--limit", str(2 * len(values))
        followed = run(lockstep, "journal", "dump", "--follow", data, *selection, "--json")
        node.stop()
    dumped = run(lockstep, "journal", "dump", data, "--type", "kv.Set", "--json")
    assert followed == dumped
    bodies = [json.loads(line)["body"] for line in dumped.splitlines()]
    assert [decode_field(body["value"]) for body in bodies[::2]] == values, bodies
    assert [decode_field(body["key"]) for body in bodies[1::2]] == [b"\xfe" + value for value in values], bodies
    assert bodies[0]["value"] == "plain" and bodies[8]["value"] == "Grüße, 🙂" and "base64" in bodies[2]["value"], (
        bodies
    )
    assert base64.b64encode(every_byte).decode() in run(lockstep, "journal", "dump", data)


def test_no_command_prints_a_client_s_control_characters(work):
    data, hostile = work + "/controls", "\x1b[1m\x00\x07\x7f\u009b"
    with serve(kv, data, *with_resp) as node:
        assert Redis(node.port("resp")).ask("SET", hostile, hostile) == "OK"
        node.stop()
    seq = str(json.loads(run(lockstep, "journal", "dump", data, "--type", "kv.Set", "--json"))["seq"])
    actor = re.search(r"kv\.Database/\d+", run(kv, "replay", "trace", seq, "--data", data))[0]
    for command in (
        ("journal", "dump"),
        ("state", "export"),
        ("state", "sql", "select * from Database_entries"),
        ("state", "sql", "--requests", "select * from requests"),
        ("state", "show", f"{actor}.entries"),
        ("replay", "trace", seq),
        ("replay", "blame", f"{actor}.entries"),
    ):
        text = run_on_terminal(kv, *command, "--data", data)
        assert "[1m" in text and not set(text) & set("\x1b\x00\x07\x7f\u009b"), (command, text)
        text = run(kv, *command, "--data", data, *(() if "export" in command else ("--json",)))
        documents = [text] if command[0] == "replay" else text.split("\n")[:-1]
        assert [json.loads(each) for each in documents], command


@pytest.mark.usefixtures("small_journal")
def test_json_is_valid_for_any_path(work):
    """A path need not be UTF-8; JSON must be."""
    binary = os.fsencode(work) + b"/bad\xff"
    shutil.copytree(os.fsencode(work + "/bytes"), binary, ignore=shutil.ignore_patterns(b"snap-*"))
    missing = binary + b"/none"
    for status, command in (
        (0, [lockstep, "info", binary]),
        (0, [lockstep, "verify", "--files", binary]),
        (0, [lockstep, "cluster", "compare", "--last=1", binary]),
        (0, [lockstep, "cluster", "compare", binary, work + "/bytes"]),
        (5, [lockstep, "cluster", "compare", missing, binary]),
        (0, [kv, "verify", "--replay", "--data", binary]),
        (0, [lockstep, "info", "--quick", binary]),
        (0, [lockstep, "recover", "journal", binary]),
        (0, [lockstep, "journal", "cut", binary, "1..end", "-o", binary + b"/cut"]),
        (0, [lockstep, "doctor", "--data", binary]),
        (7, [kv, "verify", "--replay", "--data", missing]),
    ):
        done = subprocess.run([*command, "--json"], capture_output=True, timeout=timeout_s)
        assert done.returncode == status, (command, done)
        report = json.loads(done.stdout.decode("utf-8"))
        assert command[1] == "doctor" or "bad\N{REPLACEMENT CHARACTER}" in json.dumps(report, ensure_ascii=False), (
            report
        )
    with serve(kv, os.fsdecode(binary)) as node:
        for path in ("/status", "/snapshot", "/hash"):
            assert json.loads(node.get(path)), path
        node.stop()


@pytest.mark.usefixtures("small_journal")
def test_write_errors_are_reported(work):
    data = work + "/bytes"
    commands = (
        [lockstep, "journal", "dump", data],
        [lockstep, "journal", "dump", data, "1", "--json"],
        [lockstep, "info", data],
        [lockstep, "verify", "--files", data, "--json"],
        [lockstep, "journal", "dump", "--follow", data, "--limit", "1"],
        [lockstep, "journal", "dump", "--follow", data],
        [lockstep, "cluster", "compare", "--last=1", data],
        [kv, "verify", "--replay", "--data", data],
        [kv, "--help"],
        [kv, "serve", "--data", data, "--dump-config"],
        [lockstep, "--version"],
        [lockstep, "doctor"],
    )
    for command in commands:
        with open("/dev/full", "w") as full:
            done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=timeout_s)
        assert done.returncode == 7 and "cannot write to stdout" in done.stderr, (command, done)
        assert "No space left" in done.stderr and len(done.stderr.splitlines()) == 1, (command, done)
    # If stdout is closed, a file opened later must not reuse its descriptor and receive the output.
    for command in commands[:3]:
        done = subprocess.run(["sh", "-c", 'exec "$@" >&-', "sh", *command], stderr=subprocess.PIPE, text=True)
        assert done.returncode == 7 and "cannot write to stdout" in done.stderr, (command, done)
    # A failed write to stderr does not change the exit status.
    with open("/dev/full", "w") as full:
        assert subprocess.run([lockstep, "info", work + "/none"], stderr=full).returncode == 7
        assert subprocess.run([lockstep, "info"], stderr=full).returncode == 2


def test_broken_pipe_is_silent(work):
    data = work + "/many"
    with serve(bank, data) as node:
        load(node, 3000)
        node.stop()
    command = [lockstep, "journal", "dump", data, "--json"]
    dump = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    dump.stdout.readline()
    dump.stdout.close()
    errors = dump.stderr.read()
    assert dump.wait(timeout=timeout_s) == -13 and errors == b"", (dump.returncode, errors)
