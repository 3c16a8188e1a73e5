#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Runs ninja, and shows one line of progress instead of its output, which goes to a log.

usage: progress.py BUILD JOBS TARGET...

The steps of a unity build take between milliseconds and minutes, so their number says little. The estimate therefore
guesses each step's time from the size of its sources, and scales that by the speed of the steps that have finished.
On a terminal, the line is redrawn every second. Elsewhere, it is printed once a minute.

The longest steps start first, so that no core is idle while the last of them ends."""

import re
import subprocess
import sys
import time
from pathlib import Path

COMPILE_STEP = re.compile(r"^\[\d+/\d+\] (?:Compiling \S+ object|Precompiling header) (.+)$", re.MULTILINE)
# Fitted to g++ 12 on a 2.0 GHz Xeon.
SECONDS_PER_STEP = 5
SECONDS_PER_SOURCE_BYTE = 1.1e-4
# Until the finished steps are guessed to take about this long, the estimate relies mostly on the guesses.
TRUSTED_SECONDS = 40


def guess_seconds(build, output):
    """Meson compiles a unit from a file that includes its sources."""
    unit = build / output.replace("meson-generated_", "").removesuffix(".o")
    if "-unity" not in unit.name or unit.suffix != ".cpp" or not unit.is_file():
        return SECONDS_PER_STEP

    sources = [build / name for name in re.findall(r"#include ?<(.+)>", unit.read_text())]
    # A source that is generated later is mostly data, which compiles quickly.
    size = sum(
        source.stat().st_size for source in sources if source.is_file() and build not in source.resolve().parents
    )
    return SECONDS_PER_STEP + SECONDS_PER_SOURCE_BYTE * size


def write_longest_first(build, guesses):
    """Writes a copy of build.ninja in which the longest steps come first, and returns its name.
    ninja starts the steps that are ready in the order of the file. Every unit waits for a precompiled header."""

    def rank(statement):
        output = re.match(r"build ([^:]+):|", statement)[1] or ""
        is_unit = output in guesses and not output.startswith("base/pch/")
        return (1, -guesses[output]) if is_unit else (0, 0)

    statements = (build / "build.ninja").read_text().split("\n\n")
    (build / "longest_first.ninja").write_text("\n\n".join(sorted(statements, key=rank)) + "\n")
    return "longest_first.ninja"


def describe(total_s, finished_s, elapsed_s, jobs):
    """`total_s` and `finished_s` are the guessed CPU times of all steps and of those that have finished."""
    speed = (finished_s + TRUSTED_SECONDS * jobs) / max(elapsed_s * jobs, 1) if elapsed_s > TRUSTED_SECONDS else 1
    done_s = max(finished_s, min(elapsed_s * jobs * speed, 0.99 * total_s))
    left_s = (total_s - done_s) / jobs / speed
    left = f"about {round(left_s / 60)} min left" if left_s >= 60 else "less than a minute left"
    return f"{min(int(100 * done_s / max(total_s, 1)), 99)}%, {left}"


def show(text, end=""):
    print(f"\r\033[K{text}" if sys.stderr.isatty() else text, end=end if sys.stderr.isatty() else "\n", file=sys.stderr)
    sys.stderr.flush()


def follow(ninja, log, guesses, jobs):
    """Shows the progress until ninja ends."""
    started = time.monotonic()
    interval_s = 1 if sys.stderr.isatty() else 60
    while True:
        finished_s = sum(guesses.get(output, 0) for output in COMPILE_STEP.findall(log.read_text(errors="replace")))
        state = describe(sum(guesses.values()), finished_s, time.monotonic() - started, jobs)
        if guesses:
            show(f"==> building: {state} (log: {log})")
        try:
            return ninja.wait(interval_s)
        except subprocess.TimeoutExpired:
            continue


def main():
    build, jobs, targets = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
    log = build / "build.log"
    command = ["ninja", "-C", str(build), f"-j{jobs}", *targets]
    planned = subprocess.run([*command, "-n"], capture_output=True, text=True).stdout
    guesses = {output: guess_seconds(build.resolve(), output) for output in COMPILE_STEP.findall(planned)}
    command += ["-f", write_longest_first(build, guesses)]

    started = time.monotonic()
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT) as ninja:
        try:
            status = follow(ninja, log, guesses, jobs)
        except KeyboardInterrupt:  # ninja has the signal too.
            show("==> the build was interrupted; run the same command to resume it", "\n")
            sys.exit(130)

    if status != 0:
        text = log.read_text(errors="replace")
        show(f"{text[max(text.find('FAILED: '), 0) :]}==> the build failed (log: {log})", "\n")
        sys.exit(1)
    minutes, seconds = divmod(round(time.monotonic() - started), 60)
    show(f"==> built in {minutes} min {seconds} s (log: {log})" if guesses else "==> the build is up to date", "\n")


if __name__ == "__main__":
    main()
