# SPDX-License-Identifier: Apache-2.0
"""Installs the SDK and builds examples/standalone outside the tree, as docs/guides/first-application.md describes.
usage: sdk_test.py BUILD SOURCE COMPILER"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from node import Node

build, source, compiler = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
STRICT = "-std=c++23 -O0 -Wall -Wextra -Werror"


def run(*command, **variables):
    environment = {**os.environ, "CXX": compiler, **variables}
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def copy_example(name):
    return shutil.copytree(source / "examples/standalone", work / name)


def check_installed_files():
    assert os.listdir(prefix / "include") == ["lockstep"]
    # Debug information has to name the source directory.
    run("strip", "--strip-debug", prefix / "bin/lockstep", *prefix.rglob("*.a"))
    for file in filter(Path.is_file, prefix.rglob("*")):
        for path in (f"{build}/", f"{source}/base", "/.cache/"):
            assert path.encode() not in file.read_bytes(), f"{file} names {path}"


def check_pkg_config():
    folder = copy_example("make")
    run("make", "-C", folder, f"CXX={compiler}", f"CXXFLAGS={STRICT}", "all", "test", PKG_CONFIG_PATH=pkg_config_path)
    shelf, data = str(folder / "shelf"), str(folder / "data")
    with Node(shelf, data) as node:
        lines = run(folder / "shelf_client", str(node.port("listen"))).splitlines()
        assert lines == ["add 5: 5 in stock", "take 2: 3 in stock", "take 9: rejected, 3 in stock",
                         "how many: 3 in stock"], lines
        node.stop()
    run(shelf, "replay", "verify", "--data", data, "--executors", "4")
    if os.uname().machine == "x86_64":
        run(shelf, "lint")
    stop = run(shelf, "replay", "gdb", "--data", data, "--", "-nx", "-batch")
    assert "Shelf::on" in stop, stop
    dump = run(shelf, "journal", "dump", data, "1..end")
    assert "shelf.Take" in dump and "HowMany" not in dump, dump


def check_cmake():
    folder = copy_example("cmake")
    run("cmake", "-S", folder, "-B", folder / "build", f"-DCMAKE_PREFIX_PATH={prefix}")
    run("cmake", "--build", folder / "build", "--target", "shelf")
    run(folder / "build/shelf", "replay", "verify", "--data", work / "make/data")


def check_meson_subproject():
    """Compiles the application but does not link it, because that would build all of lockstep again."""
    folder = copy_example("meson")
    (folder / "subprojects").mkdir()
    (folder / "subprojects/lockstep").symlink_to(source)
    run("meson", "setup", folder / "build", folder, "--buildtype=plain", "--force-fallback-for=lockstep",
        "-Dlockstep:cluster=false")
    run("ninja", "-C", folder / "build", "shelf.p/shelf.cpp.o")


def check_readme_example():
    (code,) = re.findall(r"```cpp\n(.*?)```", (source / "README.md").read_text(), re.DOTALL)
    (work / "bank.cpp").write_text(code)
    options, flags = (run("pkg-config", query, "lockstep", PKG_CONFIG_PATH=pkg_config_path).split()
                      for query in ("--variable=flatc_options", "--cflags"))
    run("flatc", *options, "-o", work, source / "examples/bank/bank.fbs")
    run(*compiler.split(), *STRICT.split(), "-fsyntax-only", *flags, work / "bank.cpp")


def check_actors_guide():
    """Saves the guide's files and runs its first commands, which build and run its test."""
    guide = (source / "docs/guides/actors.md").read_text()
    for name, code in re.findall(r"```\w+\n// (\S+)\n(.*?)```", guide, re.DOTALL):
        (work / name).write_text(code)
    commands = re.search(r"(?m)(^    .+\n)+", guide)[0].replace("g++", f"{compiler} {STRICT}").replace("-O2", "")
    for command in commands.splitlines():
        run("env", "-C", work, "sh", "-c", command, PKG_CONFIG_PATH=pkg_config_path)


with tempfile.TemporaryDirectory(prefix="lockstep-sdk-") as directory:
    work = Path(directory)
    # The staged files are not at their configured prefix, so this also checks that an installation can be moved.
    run("meson", "install", "-C", build, "--no-rebuild", "--destdir", work / "stage")
    prefix = next(work.rglob("bin/lockstep")).parent.parent
    pkg_config_path = next(prefix.rglob("lockstep.pc")).parent
    check_installed_files()
    check_pkg_config()
    check_cmake()
    check_meson_subproject()
    check_readme_example()
    check_actors_guide()
