# SPDX-License-Identifier: Apache-2.0
"""Runs the console blocks of a guide and compares their output.

Each `$ command` runs in bash. The expected output includes stderr, and ends with `[exit N]` if the command fails.
`...` matches any text within a line or, on its own line, any number of lines."""

import re
import subprocess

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
    if matches(expected, output) and ("[exit " in expected or not re.search(r"(?m)^\[exit -?\d+\]\n\Z", output)):
        return True
    print(f"$ {command}\n--- the guide shows\n{expected}--- the command printed\n{output}")
    return False
