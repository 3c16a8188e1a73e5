#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Prints the components of a Debian package of lockstep, as CycloneDX 1.6 JSON (https://cyclonedx.org/docs/1.6/json).

usage: components.py PACKAGE

The list has the code that is compiled into the package, and the Debian packages that it depends on. The versions are
those of this host, so run it where PACKAGE was built."""

import configparser
import datetime
import hashlib
import json
import os
import platform
import re
import subprocess
import sys
import uuid
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parents[2]
# The Debian packages whose headers or static libraries are compiled in, with their licenses, by their names in NOTICE.
FROM_DEBIAN = {
    "boost": ("libboost-dev", "BSL-1.0"),
    "CLI11": ("libcli11-dev", "BSD-3-Clause"),
    "flatbuffers": ("libflatbuffers-dev", "Apache-2.0"),
    "fmt": ("libfmt-dev", "MIT"),
    "liburing": ("liburing-dev", "MIT"),
    "nlohmann_json": ("nlohmann-json3-dev", "MIT AND Apache-2.0"),
    "tomlplusplus": ("libtomlplusplus-dev", "MIT"),
    "xxhash": ("libxxhash-dev", "BSD-2-Clause"),
}


def output_of(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def library(name, version, purl, license_expression=None):
    """A component with a license is a part of the package. One without is installed beside it."""
    origin = "embedded" if license_expression else "dependency"
    component = {"type": "library", "bom-ref": f"{origin}/{name}", "name": name, "version": version, "purl": purl}
    component["properties"] = [{"name": "lockstep:origin", "value": origin}]
    if license_expression:
        component["licenses"] = [{"expression": license_expression}]
    return component


def debian_purl(name, version, architecture):
    system = platform.freedesktop_os_release()
    distribution = f"{system['ID']}-{system.get('VERSION_ID', 'sid')}"
    return f"pkg:deb/{system['ID']}/{quote(name)}@{quote(version)}?arch={architecture}&distro={distribution}"


def debian_library(name, package, license_expression=None):
    installed = output_of("dpkg-query", "--show", "--showformat=${Version} ${Architecture}\n", package)
    version, architecture = installed.splitlines()[0].split()
    return library(name, version, debian_purl(package, version, architecture), license_expression)


def raft_library():
    wrap = configparser.ConfigParser()
    wrap.read(ROOT / "subprojects/raft.wrap")
    version = wrap["wrap-file"]["directory"].removeprefix("raft-")
    license_expression = "LGPL-3.0-only WITH LGPL-3.0-linking-exception"
    return library("raft", version, f"pkg:github/cowsql/raft@v{version}", license_expression)


def runtime_library():
    version = output_of("g++", "-dumpfullversion")
    return library("libstdc++", version, f"pkg:generic/gcc@{version}", "GPL-3.0-or-later WITH GCC-exception-3.1")


def console_libraries():
    locked = json.loads((ROOT / "tools/console/web/package-lock.json").read_text())["packages"]
    packages = {path.rpartition("node_modules/")[2]: package for path, package in locked.items() if path}
    return [
        library(name, package["version"], f"pkg:npm/{quote(name)}@{package['version']}", package["license"])
        for name, package in packages.items()
    ]


def embedded_libraries():
    libraries = [debian_library(name, *row) for name, row in FROM_DEBIAN.items()]
    libraries += [raft_library(), runtime_library(), *console_libraries()]

    noticed = re.findall(r"(?m)^Files: (\S+)/\*$", (ROOT / "scripts/install/licenses/NOTICE").read_text())
    if differing := set(noticed) ^ {each["name"] for each in libraries}:
        sys.exit(f"components: {', '.join(sorted(differing))} must be in both NOTICE and components.py; add the entry")
    return libraries


def describe(package):
    name, version, architecture, depends = (
        output_of("dpkg-deb", "--field", package, field) for field in ("Package", "Version", "Architecture", "Depends")
    )
    needed = sorted({dependency.split()[0] for dependency in depends.split(",")})
    components = embedded_libraries() + [debian_library(each, each) for each in needed]

    digest = hashlib.sha256(package.read_bytes()).hexdigest()
    built_at = datetime.datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), datetime.UTC)
    subject = {
        "type": "framework",
        "bom-ref": name,
        "name": name,
        "version": version,
        "purl": debian_purl(name, version, architecture),
        "licenses": [{"expression": "Apache-2.0"}],
        "hashes": [{"alg": "SHA-256", "content": digest}],
    }
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "serialNumber": uuid.uuid5(uuid.NAMESPACE_OID, digest).urn,
        "version": 1,
        "metadata": {"timestamp": built_at.isoformat(), "component": subject},
        "components": components,
        "dependencies": [{"ref": name, "dependsOn": [each["bom-ref"] for each in components]}],
    }


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print(json.dumps(describe(Path(sys.argv[1])), indent=2))
