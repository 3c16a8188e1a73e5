# SPDX-License-Identifier: Apache-2.0
"""Checks the direction of #include dependencies between folders, and that no two types have the same name.

A folder may include its own headers and those of earlier layers. Folders in the same layer are independent.
Test code (*_test.cpp and testing/) may include anything, and only test code may include it.
The precompiled headers may include anything.
"""

import pathlib
import re

ROOT = pathlib.Path(__file__).resolve().parent.parent
INCLUDE_PATH = [ROOT, ROOT / "actors", ROOT / "base/include", ROOT / "clients/cpp/include"]

# For each parent folder: the layers of its subfolders, lowest first.
LAYERS = {
    "": [
        "base schemas",
        "actors journal",
        "clients runtime",
        "cluster protocols",
        "replay",
        "backup",
        "history",
        "test_kit",
        "server",
        "tools",
        "examples",
        "tests bench demos",
    ],
    "journal": ["disk", "format", "read", "snapshot", "write", "repair"],
    "replay": ["core", "debugger", "checks export"],
    "protocols": ["json", "http"],
    "runtime": [
        "ring",
        "memory",
        "io",
        "log",
        "core",
        "sequencer",
        "crash",
        "authentication",
        "perimeter",
        "executor",
        "queries",
        "apply",
        "storage",
        "upgrade",
    ],
    "server": ["config", "host", "startup", "upgrade", "recovery", "admin", "node"],
}
# The Raft engine has no I/O and no clock, so it may include only base/.
ENGINE = "cluster/consensus/"


def is_test_code(path):
    return path.endswith("_test.cpp") or "/testing/" in path or path.startswith(("tests/", "bench/"))


def layer(parent, folder):
    for number, folders in enumerate(LAYERS[parent]):
        if folder in folders.split():
            return number
    raise LookupError(f"{parent}/{folder} is in no layer; add it to LAYERS in {__file__}")


def may_include(source, header):
    if source.startswith("base/pch/"):
        return True
    if is_test_code(source) or is_test_code(header):
        return is_test_code(source)
    if source.startswith(ENGINE):
        return header.startswith((ENGINE, "base/"))
    parent = ""
    for ours, theirs in zip(source.split("/"), header.split("/")):
        if ours != theirs:
            return parent not in LAYERS or layer(parent, theirs) < layer(parent, ours)
        parent = f"{parent}/{ours}".lstrip("/")
    return True


def includes():
    """Yields (source, header) for each include of a file in this repository."""
    for folder in " ".join(LAYERS[""]).split():
        for source in sorted((ROOT / folder).rglob("*.[ch]pp")):
            for name in re.findall(r'^#include ["<](.+)[">]', source.read_text(), re.MULTILINE):
                for directory in [source.parent, *INCLUDE_PATH]:
                    if (directory / name).is_file():
                        yield str(source.relative_to(ROOT)), str((directory / name).resolve().relative_to(ROOT))
                        break


def types_in(text):
    """Yields the qualified name of each class or enum with external linkage that formatted source text defines."""
    namespaces = []
    for line in text.splitlines():
        if opened := re.fullmatch(r"namespace ?([\w:]*) \{", line):
            namespaces.append(opened[1])
        elif line.startswith("}  // namespace"):
            namespaces.pop()
        elif (defined := re.match(r"(?:class|struct|enum class) (\w+)(?: final)? (?:\{|:(?![^{]*;))", line)) and all(
            namespaces
        ):
            yield "::".join([*namespaces, defined[1]])


def test_rules():
    assert may_include("server/a.cpp", "journal/read/b.hpp")
    assert not may_include("runtime/core/a.cpp", "replay/b.hpp")
    assert not may_include("cluster/consensus/a.cpp", "journal/read/b.hpp")
    assert not may_include("runtime/core/a.cpp", "cluster/consensus/b.hpp")
    assert not may_include("journal/read/a.cpp", "journal/write/b.hpp")
    assert not may_include("server/a.cpp", "journal/testing/b.hpp")


def test_type_names_are_unique():
    """The linker silently merges the inline functions of two classes that have the same name."""
    defined_in = {}
    for folder in " ".join(LAYERS[""]).split():
        for source in sorted((ROOT / folder).rglob("*.[ch]pp")):
            path = str(source.relative_to(ROOT))
            if not path.startswith(("tests/", "bench/")):  # Those folders have separate programs.
                for name in types_in(source.read_text()):
                    assert defined_in.setdefault(name, path) == path, f"{name} is defined twice"
    assert "lockstep::DataDirectory" in defined_in


def test_tree():
    found = list(includes())
    assert ("base/log.cpp", "base/log.hpp") in found
    wrong = [f"{source} must not include {header}" for source, header in found if not may_include(source, header)]
    assert not wrong, "\n".join(wrong)


def dependents_of(header, edges):
    """Returns the files that include `header`, directly or not."""
    found, pending = set(), {header}
    while pending:
        pending = {source for source, included in edges if included in pending} - found
        found |= pending
    return found


def test_the_parts_of_the_executor_are_private():
    """A change to a part recompiles the unit of each file that depends on it."""
    edges = list(includes())
    assert 0 < len(dependents_of("runtime/executor/maintenance/compactor.hpp", edges)) <= 20

    outside = (
        "base/pch/",
        "protocols/",
        "replay/checks/",
        "replay/debugger/",
        "replay/export/",
        "server/",
        "tests/simulator/",
        "tools/",
    )
    users = dependents_of("runtime/executor/actor_host.hpp", edges)
    wrong = sorted(path for path in users if path.startswith(outside) and not path.endswith("_test.cpp"))
    assert not wrong, "these files depend on actor_host.hpp; use host_handle.hpp or executor_handle.hpp"


def test_prefetches_use_the_wrappers():
    """g++ can silently delete a bare __builtin_prefetch()."""
    sources = [source for folder in " ".join(LAYERS[""]).split() for source in (ROOT / folder).rglob("*.[ch]pp")]
    users = {source.name for source in sources if "__builtin_prefetch" in source.read_text()}
    assert users == {"cpu.hpp", "prefetch_line.hpp"}


def test_lockstep_never_ends_the_process_with_a_call_that_traps():
    """In a handler, these calls would turn a fault of one host into a trap, and the member would diverge."""
    call = re.compile(r"(?<![\w.>:])(?:(?:std)?::)?(?:abort\(\)|terminate\(\)|(?:assert|exit|quick_exit)\([^)])")
    assert call.search("std::abort();") and call.search("::exit(1);") and call.search("assert(ok);")

    wrong = []
    for folder in " ".join(LAYERS[""]).split():
        for source in sorted((ROOT / folder).rglob("*.[ch]pp")):
            path = str(source.relative_to(ROOT))
            if is_test_code(path) or path.startswith(("examples/", "demos/")):
                continue
            for number, line in enumerate(source.read_text().splitlines(), 1):
                code = re.sub(r'"(?:\\.|[^"\\])*"|//.*', "", line)
                if call.search(code) and not line.startswith('extern "C"'):
                    wrong.append(f"{path}:{number}")
    assert not wrong, "use abort_process(), LOCKSTEP_ASSERT or std::_Exit() instead"
