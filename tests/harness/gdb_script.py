# SPDX-License-Identifier: Apache-2.0
"""Runs `replay gdb` with a list of commands."""

import re
import subprocess


def check(program, options, first_output, *steps):
    """Each step is a gdb command and the text that it must print. `...` matches any text."""
    commands = [word for command, _ in steps for word in ("-ex", "echo (gdb)\\n", "-ex", command)]
    commands += ["-iex", "set auto-solib-add off"]  # Reading the symbols of libc is the slowest part of a restart.
    output = subprocess.run(
        [program, "replay", "gdb", *options, "--", "-nx", "-batch", *commands],
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=240,
    ).stdout
    assert "Python Exception" not in output and output.count("(gdb)\n") == len(steps), output
    for (command, expected), printed in zip([("start", first_output), *steps], output.split("(gdb)\n")):
        assert re.search(".*".join(map(re.escape, expected.split("..."))), printed, re.DOTALL), (
            f"{output}\n{program}: `{command}` must print {expected}"
        )
