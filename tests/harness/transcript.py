# SPDX-License-Identifier: Apache-2.0
"""Runs the console blocks of a guide and compares their output.

Each `$ command` runs in bash. The expected output includes stderr, and ends with `[exit N]` if the command fails.
`...` matches any text within a line or, on its own line, any number of lines."""

import os
import re
import shlex
import subprocess

from node import Process
from programs import bank, root
from support import serve

BLOCK = re.compile(r"(?<=^```console\n).*?(?=^```$)", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)


def matches(expected, output):
    pattern = "".join(
        r"(?:.*\n)*" if line.strip() == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n"
        for line in expected.splitlines()
    )
    return re.fullmatch(pattern, output) is not None


def shell_output(command):
    done = subprocess.run(
        ["bash", "-c", command],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        timeout=600,
    )
    lines = done.stdout.splitlines() + ([f"[exit {done.returncode}]"] if done.returncode else [])
    return "".join(line.rstrip() + "\n" for line in lines)


def check_output(command, expected, output):
    """Returns whether the output matches, and prints both versions if it does not. A command that fails matches only
    if the guide shows its exit status."""
    output = re.sub(r"(?m)^waiting for a member that can serve: .*\n", "", output)  # Only after a slow election.
    if matches(expected, output) and ("[exit " in expected or not re.search(r"(?m)^\[exit -?\d+\]\n\Z", output)):
        return True
    print(f"$ {command}\n--- the guide shows\n{expected}--- the command printed\n{output}")
    return False


def check_curl_commands(page):
    """Runs the console blocks of a page that use curl, against a new node of the bank."""
    os.environ["no_proxy"] = "*"
    blocks = re.findall(r"```console\n(.*?)```", (root / page).read_text(), re.DOTALL)
    start, *steps = re.split(r"(?m)^\$ ", "".join(block for block in blocks if "curl" in block))[1:]
    assert steps and start == "build/main/examples/bank/bank serve --data /tmp/bank --http 127.0.0.1:8080 &\n"
    with serve(bank, "data", "--http", "127.0.0.1:0") as node:
        for step in steps:
            command, expected = (
                step.replace("127.0.0.1:8080", node.addresses["http"]).replace("\\\n", "").split("\n", 1)
            )
            pattern = re.compile(".*".join(map(re.escape, expected.split("..."))), re.DOTALL)
            with Process(*shlex.split(command)) as curl:
                curl.wait(f"{command} prints {expected}", lambda: pattern.match(curl.output()))
