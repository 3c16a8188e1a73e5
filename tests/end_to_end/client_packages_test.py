#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Installs the Python and TypeScript packages, and checks the OpenAPI documents and the types generated from them.

usage: client_packages_test.py BANK PROGRAM..."""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from client_packages import TypeScriptPackage, root
from node import run
from support import run_cases

programs = sys.argv[1:]


def python_package_installs():
    source = shutil.copytree(root / "clients/python", f"{work}/python")
    run(sys.executable, "-m", "pip", "install", "--no-index", "--no-build-isolation", f"--target={work}/site", source)
    run("env", "-C", f"{work}/site", sys.executable, "-S", "-c", "from lockstep import Client")


def typescript_package_installs():
    run("npm", "install", "--offline", "--install-links", "--prefix", f"{work}/app", typescript.path)
    run("env", "-C", f"{work}/app", "node", "--input-type=module", "--eval",
        'import { Client } from "lockstep-client"; import { tlsFetch } from "lockstep-client/node";')
    assert '"resolved"' not in (root / "clients/typescript/package-lock.json").read_text(), "the lock file has URLs"


def validator_accepts_the_documents():
    for path in map(typescript.write_document, programs):
        assert json.loads(typescript.tool("validate-api", path))["valid"]
    Path(path).write_text(Path(path).read_text().replace('"requestBody"', '"request"'))
    typescript.tool("validate-api", path, status=1)


def wrong_names_and_fields_do_not_compile():
    typescript.compile("types", *programs)


with tempfile.TemporaryDirectory() as work:
    typescript = TypeScriptPackage(work)
    run_cases(python_package_installs, typescript_package_installs, validator_accepts_the_documents,
              wrong_names_and_fields_do_not_compile)
