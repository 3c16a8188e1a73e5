# SPDX-License-Identifier: Apache-2.0
"""Checks the configuration files and the command lines in docs/ against the real programs.

Many commands need several hosts or a failure, so this test does not run them. It looks up their subcommands and flags in
the output of --help."""

import functools
import re
import shlex
import textwrap
from pathlib import Path

import pytest

from node import capture, run
from programs import bank, kv, lockstep, root, tpcc
from transcript import COMMAND

PAGES = {path.relative_to(root): path.read_text(encoding="utf-8") for path in sorted((root / "docs").rglob("*.md"))}
# The programs whose own commands or flags appear in the docs. The bank stands in for every other application.
PROGRAMS = {Path(path).name: path for path in (lockstep, kv, tpcc)}
CODE_BLOCK = re.compile(r"(?m)^ *```(\w*).*\n((?:.*\n)*?) *```$|(?<=\n\n)((?: {4}.*\n+)+)")


def code_blocks(page):
    """Yields the language and the text of each fenced or indented block."""
    for language, fenced, indented in CODE_BLOCK.findall(page):
        yield language, textwrap.dedent(fenced or indented)


def shell_lines(page):
    """Yields the lines of the shell blocks, without the output of transcripts, and each inline command with a flag."""
    for language, text in code_blocks(page):
        if language in ("", "sh", "bash", "shell", "console"):
            script = "\n".join(command for command, _ in COMMAND.findall(text)) or text
            yield from script.replace("\\\n", " ").splitlines()
    yield from (span for span in re.findall(r"`([^`]+)`", CODE_BLOCK.sub("", page)) if " --" in span)


def calls(line, names):
    """Yields the name and the arguments of each call of a named program, including those within $() or --exec."""
    start = r"(?:^|[;&|(]|--exec '|\b(?:exec|until|do|sudo -u \w+) )\s*(?:\w+=\S+ +)*"
    program = rf"(?:[\w./~-]*/)?({'|'.join(names)})(?:-\d+)?"
    arguments = r"""(?:'[^']*'|"[^"]*"|\$\([^)]*\)|(?! #| \[?-- )[^'";&|)>])*"""
    for name, text in re.findall(rf"{start}{program} (?=({arguments}))", line):
        yield name, [word.strip("[]") for word in shlex.split(text)]


@functools.cache
def usage(*command):
    """Returns the subcommands and the flags of a command."""
    text = run(*command, "--help")
    subcommands = re.findall(r"(?m)^  ([a-z][a-z-]*)  ", text) if "SUBCOMMAND" in text else []
    declarations = " ".join(re.findall(r"(?m)^ {2,10}(-[\w-]+(?:, *-[\w-]+)*)", text))
    return subcommands, re.findall(r"-[\w-]+", declarations)


def unknown_words(command, arguments):
    """Returns the subcommand or the flags among the arguments that the command does not have."""
    subcommands, flags = usage(*command)
    if subcommands and arguments and not arguments[0].startswith("-"):
        first, *rest = arguments
        return unknown_words([*command, first], rest) if first in subcommands else [first]
    return [word for word in arguments if re.match(r"--?[a-z]", word) and word.partition("=")[0] not in flags]


def test_commands_and_flags_exist():
    lines = [(path, line) for path, page in PAGES.items() for line in shell_lines(page)]
    application = re.compile(r"(?:\S*/)?([\w-]+) (?:serve|dev|send|query|replay|explore|lint|openapi)(?: |$)")
    names = {found[1] for _, line in lines if (found := application.match(line))} | PROGRAMS.keys()
    names.discard("dev")  # ./dev is the build script.
    found = [(path, *call) for path, line in lines for call in calls(line, names)]
    assert len(found) > 200
    errors = [
        f"{path}: unknown {word} in: {name} {shlex.join(arguments)}"
        for path, name, arguments in found
        for word in unknown_words([PROGRAMS.get(name, bank)], arguments)
    ]
    assert not errors, "\n".join(errors)


@pytest.mark.parametrize(
    "page, expected",
    [
        ("    bank sevre --data data", "sevre"),
        ("    until bank cluster state; do sleep 1; done", "state"),
        ("    A=1 build/bank-2 serve \\\n        --dat data  # --comment", "--dat"),
        ("    bank dev --exec 'curl --fail $(bank dev token alice --nodes 3)'", "--nodes"),
        ("```console\n$ bank journal dump data [--first N] | head --lines 1\nbank output\n```", "--first"),
        ("Run `bank doctor --fix`.", "--fix"),
    ],
)
def test_a_wrong_word_is_found(page, expected):
    found = [arguments for line in shell_lines(f"\n\n{page}\n") for _, arguments in calls(line, ["bank"])]
    assert [word for arguments in found for word in unknown_words([bank], arguments)] == [expected]


def test_configurations_are_accepted():
    samples = [
        (path, text)
        for path, page in PAGES.items()
        for language, text in code_blocks(page)
        if language == "toml" or (not language and re.search(r"(?m)^\[[a-z]+\]$", text))
    ]
    assert len(samples) > 10
    errors = []
    for path, text in samples:
        Path("sample.toml").write_text(text, encoding="utf-8")
        done = capture(kv, "serve", "--config", "sample.toml", "--dump-config")
        if done.returncode != 0:
            errors.append(f"{path}: {done.stderr}{text}")
    assert not errors, "\n".join(errors)
