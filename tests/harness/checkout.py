# SPDX-License-Identifier: Apache-2.0
"""A small git repository for the tests of the build and test scripts."""

import shutil
from pathlib import Path

import pytest

from node import run
from programs import root


class Checkout:
    def __init__(self, directory, copied, written):
        """Commits the files of lockstep that `copied` names, and those that `written` maps to their text."""
        if not shutil.which("git"):
            pytest.skip("git is missing")

        self.path = Path(directory).resolve()
        self.write(".gitignore", "/build/\n__pycache__/\n")
        for name in copied:
            self.write(name, (root / name).read_text())
            shutil.copymode(root / name, self.path / name)
        for name, text in written.items():
            self.write(name, text)

        self.git("init")
        self.commit()

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def git(self, *arguments):
        return run("env", "GIT_CONFIG_GLOBAL=/dev/null", "git", "-C", str(self.path), *arguments)

    def commit(self):
        self.git("add", "--all")
        self.git("-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--message=Change")
