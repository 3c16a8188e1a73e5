# SPDX-License-Identifier: Apache-2.0
"""The installed files and the examples have Debian's hardening options."""

import platform
import re

import pytest

from node import run
from programs import bank, sdk_prefix


@pytest.mark.parametrize("file", ["bin/lockstep", "lib/liblockstep_client.so.0", bank], ids=["tool", "client", "bank"])
def test_a_program_is_hardened(file):
    path = str(sdk_prefix() / file)
    imports = run("readelf", "--wide", "--dyn-syms", path)
    assert "__stack_chk_fail" in imports
    assert re.search(r"__\w+_chk@", imports)

    headers = run("readelf", "--wide", "--file-header", "--program-headers", "--dynamic", path)
    assert re.search(r"Type: +DYN", headers)
    assert "GNU_RELRO" in headers and "BIND_NOW" in headers
    assert re.search(r"GNU_STACK.* RW ", headers)


def test_each_object_of_the_library_protects_its_branches():
    objects = run("readelf", "--notes", str(sdk_prefix() / "lib/liblockstep.a")).split("\nFile: ")[1:]
    feature = "IBT" if platform.machine() == "x86_64" else "BTI"
    assert any("raft" in each.splitlines()[0] for each in objects)
    assert [each.splitlines()[0] for each in objects if feature not in each] == []


def test_pkg_config_hardens_the_link_of_an_application():
    options = run("pkg-config", "--libs", str(sdk_prefix() / "lib/pkgconfig/lockstep.pc")).split()
    assert {"-Wl,-z,relro", "-Wl,-z,now"} <= set(options)
