# SPDX-License-Identifier: Apache-2.0
"""Checks the files that ./dev package writes. It packs the programs that are in the build directory."""

import hashlib
import json
import shutil
import subprocess
from pathlib import Path

import pytest

from programs import build, root


def test_a_package_passes_lintian_and_has_checksums_and_components():
    if not (shutil.which("lintian") and shutil.which("patchelf")):
        pytest.skip("a package needs Debian, and the group deb of packages.list")
    package = Path(subprocess.check_output([root / "deploy/debian/build.sh", build, "out"], text=True).strip())
    components = package.with_suffix(".cdx.json")

    digests = {file: hashlib.sha256(file.read_bytes()).hexdigest() for file in (package, components)}
    assert Path("out/SHA256SUMS").read_text() == "".join(f"{value}  {file.name}\n" for file, value in digests.items())

    document = json.loads(components.read_text())
    assert document["metadata"]["component"]["hashes"] == [{"alg": "SHA-256", "content": digests[package]}]
    listed = {each["bom-ref"]: each for each in document["components"]}
    assert listed["embedded/raft"]["purl"] == "pkg:github/cowsql/raft@v0.22.1"
    assert {"embedded/boost", "embedded/libstdc++", "embedded/preact", "dependency/libc6"} <= listed.keys()
    assert all(each["version"] for each in listed.values())
