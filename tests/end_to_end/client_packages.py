# SPDX-License-Identifier: Apache-2.0
"""Makes the Python and TypeScript clients available to tests, without writing to the source tree."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from node import run
from programs import build, root

python_env = {"PYTHONPATH": f"{root}/clients/python"}
sys.path.insert(0, python_env["PYTHONPATH"])
import lockstep


class TypeScriptPackage:
    """A copy of the compiled clients/typescript in the directory `work`."""

    def __init__(self, work):
        compiled = build / "tests/end_to_end/typescript"
        if not (compiled / "dist").is_dir():
            pytest.skip("the npm packages are missing; ./dev test --end-to-end installs them")
        self.path = shutil.copytree(compiled, f"{work}/typescript", symlinks=True)

    def tool(self, name, *arguments, status=0):
        return run(f"{self.path}/node_modules/.bin/{name}", *arguments, status=status)

    def write_document(self, program):
        """Saves the program's OpenAPI document and returns its path."""
        path = f"{self.path}/test/{os.path.basename(program)}.json"
        Path(path).write_text(run(program, "openapi"))
        return path

    def compile(self, name, *programs):
        """Compiles test/NAME.ts with the types of `programs`, and returns the path of the script."""
        for document in map(self.write_document, programs):
            self.tool("openapi-typescript", document, "--output", document.removesuffix("json") + "d.ts")
        self.tool(
            "tsc",
            "--strict",
            "--skipLibCheck",
            "--module",
            "NodeNext",
            "--target",
            "ES2022",
            "--typeRoots",
            f"{self.path}/node_modules/@types",
            f"{self.path}/test/{name}.ts",
        )
        return f"{self.path}/test/{name}.js"
