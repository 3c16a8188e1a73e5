# SPDX-License-Identifier: Apache-2.0
"""Installs the Python and TypeScript packages, and checks the OpenAPI documents and the types generated from them."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from client_packages import TypeScriptPackage
from node import run
from programs import bank, canvas, kv, matching_engine, outbox, root

programs = [bank, kv, matching_engine, outbox, canvas]


@pytest.fixture(scope="module", autouse=True)
def typescript(module_work):
    return TypeScriptPackage(module_work)


def test_python_package_installs(work):
    source = shutil.copytree(root / "clients/python", f"{work}/python")
    run(sys.executable, "-m", "pip", "install", "--no-index", "--no-build-isolation", f"--target={work}/site", source)
    run("env", "-C", f"{work}/site", sys.executable, "-S", "-c", "from lockstep import Client")


def test_typescript_package_installs(work, typescript):
    run("npm", "install", "--offline", "--install-links", "--prefix", f"{work}/app", typescript.path)
    run(
        "env",
        "-C",
        f"{work}/app",
        "node",
        "--input-type=module",
        "--eval",
        'import { Client } from "lockstep-client";',
    )
    assert '"resolved"' not in (root / "clients/typescript/package-lock.json").read_text(), "the lock file has URLs"


def test_validator_accepts_the_documents(typescript):
    for path in map(typescript.write_document, programs):
        assert json.loads(typescript.tool("validate-api", path))["valid"]
    Path(path).write_text(Path(path).read_text().replace('"requestBody"', '"request"'))
    typescript.tool("validate-api", path, status=1)


def test_wrong_names_and_fields_do_not_compile(typescript):
    typescript.compile("types", *programs)
