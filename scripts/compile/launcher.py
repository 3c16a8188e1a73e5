#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Runs a compiler through ccache, for the build trees of ./dev.

usage: launcher.py COMPILER ARGUMENT...

All checkouts share the cached objects, because neither the inputs nor the cached output name the checkout.

A source that differs from git's HEAD is compiled outside its unit, and `ld -r` joins the parts. From its second edit on,
the rest of the unit therefore comes from the cache. The directory OBJECT.parts exists as long as OBJECT is such a split
unit. Splitting changes what the compiler inlines, so WHOLE_UNITS=1 in the environment disables it."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Stands for ROOT in cached debug information. It is long, so that ROOT can replace it without moving other data.
ROOT_PLACEHOLDER = "/checkout".ljust(1024, "_")
# Each part parses the headers again, so many parts would take longer than the whole unit.
MAX_SOURCES_ALONE = 4
CCACHE_SETTINGS = {
    "CCACHE_BASEDIR": str(ROOT),
    "CCACHE_NOHASHDIR": "1",
    "CCACHE_PCH_EXTSUM": "1",
    "CCACHE_SLOPPINESS": "locale,pch_defines,time_macros",
}


class Job:
    """A compile command of Meson: COMPILER FLAG... -MD -MQ OUTPUT -MF DEPFILE -o OUTPUT -c SOURCE."""

    def __init__(self, command):
        self.compiler, *self.flags = command[: command.index("-MD")]
        self.depfile = Path(command[command.index("-MF") + 1])
        self.output = Path(command[command.index("-o") + 1])
        self.source = Path(command[-1])
        self.has_debug_info = "-g" in self.flags
        if self.has_debug_info:
            self.flags += [f"-fdebug-prefix-map={ROOT}={ROOT_PLACEHOLDER}", "-gdwarf-5", "-gz=none"]

    def command(self, source, output):
        return [self.compiler, *self.flags, "-MD", "-MQ", self.output, "-MF", self.depfile, "-o", output, "-c", source]


def precompile(job):
    """A precompiled header differs in every build, and clang stores absolute paths in it. Each build tree therefore
    compiles its own, and ccache identifies it by HEADER.sum, a checksum of the preprocessed text."""
    text = subprocess.check_output([job.compiler, *job.flags, "-E", "-dD", "-w", job.source])
    checksum = hashlib.sha256(text.replace(bytes(ROOT), b""))
    Path(f"{job.output}.sum").write_text(checksum.hexdigest())
    subprocess.check_call(job.command(job.source, job.output))


def restore_root(object_file):
    """Makes the debug information name this checkout, where gdb and `lint` read the sources. DWARF 5 refers to each path
    by its offset in a string table, so a path may be followed by unused bytes."""

    def restore(path):
        return (bytes(ROOT) + path[1]).ljust(len(path[0]), b"\0")

    if len(bytes(ROOT)) > len(ROOT_PLACEHOLDER):
        sys.exit(f"cannot compile in {ROOT}; move it to a path of at most {len(ROOT_PLACEHOLDER)} bytes")
    contents = re.sub(ROOT_PLACEHOLDER.encode() + rb"([^\0]*)", restore, object_file.read_bytes())
    object_file.unlink()  # It may be a hard link into the cache.
    object_file.write_bytes(contents)


def compile_file(job, source, output):
    subprocess.check_call(["ccache", *job.command(source, output)], env=os.environ | CCACHE_SETTINGS)
    if job.has_debug_info:
        restore_root(output)


def compile_together(job, sources, output):
    """Compiles `sources`, which are relative to ROOT, as one file. Returns the dependencies as a rule of make."""
    listing = output.with_suffix(".sources" + job.source.suffix)
    listing.write_text("".join(f"#include <{source}>\n" for source in sources))
    compile_file(job, listing, output)

    # ninja would repeat a job that has written one of its own dependencies.
    return job.depfile.read_text().replace(f" {listing}", "")


def edited_among(sources):
    """Returns the most recently edited of the sources that differ from HEAD, in their order in the unit."""
    if os.environ.get("WHOLE_UNITS") or len(sources) == 1 or not (ROOT / ".git").exists() or not shutil.which("git"):
        return []

    # If git fails, it says why, and the unit stays whole.
    status = ["git", "--no-optional-locks", "status", "--porcelain", "-z", "--no-renames", "-uall", "--", *sources]
    entries = subprocess.run(status, cwd=ROOT, stdout=subprocess.PIPE, text=True).stdout.split("\0")
    edited = [entry[3:] for entry in entries if (ROOT / entry[3:]).is_file()]
    edited.sort(key=lambda source: (ROOT / source).stat().st_mtime_ns)
    return [source for source in sources if source in edited[-MAX_SOURCES_ALONE:]]


def compile_unit(job):
    # Meson lists the sources by absolute paths, which would make the unit differ between checkouts.
    sources = [os.path.relpath(path, ROOT) for path in re.findall(r"#include ?<(.*)>", job.source.read_text())]
    job.flags.append(f"-I{os.path.relpath(ROOT)}")

    directory = Path(f"{job.output}.parts")
    job.output.unlink(missing_ok=True)
    shutil.rmtree(directory, ignore_errors=True)

    edited = edited_among(sources)
    if not edited:
        job.depfile.write_text(compile_together(job, sources, job.output))
        return

    # The edited sources come first, so that their errors appear at once.
    parts = {directory / f"{source.replace('/', '-')}.o": [source] for source in edited}
    parts[directory / "rest.o"] = [source for source in sources if source not in edited]
    directory.mkdir()
    rules = [compile_together(job, members, output) for output, members in parts.items()]
    subprocess.check_call([job.compiler, "-r", "-nostdlib", "-Wl,--build-id=none", "-o", job.output, *parts])
    job.depfile.write_text("".join(rules))


def main(command):
    if "-MD" not in command:  # Meson is linking, or testing the compiler.
        os.execvp(command[0], command)

    job = Job(command)
    if job.output.suffix in (".gch", ".pch"):
        precompile(job)
    elif re.search(r"-unity\d+$", job.source.stem):
        compile_unit(job)
    else:
        compile_file(job, job.source, job.output)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (subprocess.CalledProcessError, KeyboardInterrupt):
        sys.exit(1)  # The compiler has printed its errors.
