# SPDX-License-Identifier: Apache-2.0
"""Checks that the links, paths, metrics, alerts and log messages in the documentation exist, and that the SDK
reference is complete."""

import re

from layers_test import LAYERS, ROOT, is_test_code

FOLDERS = " ".join(LAYERS[""]).split() + ["deploy", "docs"]
ALERTS = ROOT / "deploy/prometheus/alerts.yml"


def files(*patterns):
    return sorted(
        path
        for folder in FOLDERS
        for pattern in patterns
        for path in (ROOT / folder).rglob(pattern)
        if "node_modules" not in path.parts
    )


def read(path):
    return path.read_text(encoding="utf-8")


PAGES = sorted(ROOT.glob("*.md")) + files("*.md")
# The production sources, with adjacent string literals joined.
CODE = "".join(
    re.sub(r'"\s+"', "", read(path)) for path in files("*.[ch]pp") if not is_test_code(str(path.relative_to(ROOT)))
)


def anchors(page):
    """Returns the anchors that GitHub generates for the headings of a page."""
    text = re.sub(r"(?s)```.*?```", "", read(page))
    return {re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in re.findall(r"(?m)^#+ (.+)", text)}


def link_exists(page, link):
    name, _, anchor = link.partition("#")
    target = page.parent / name if name else page
    return target.exists() and (not anchor or anchor in anchors(target))


def path_exists(_, path):
    return link_exists(ROOT / "README.md", path)


def check(paths, pattern, exists):
    """Requires exists(path, match) for each match of the pattern, and at least one match."""
    found = [(path, match) for path in paths for match in re.findall(pattern, read(path))]
    assert found, f"nothing matches {pattern}"
    missing = [f"{path.relative_to(ROOT)}: cannot find {match}" for path, match in found if not exists(path, match)]
    assert not missing, "\n".join(missing)


def test_links():
    # "[](" and "[&](" start C++ lambdas.
    check(PAGES, r"(?m)(?:(?<![\[&])\]\(|^\[.+\]: )(?!https?:)([^\s)]+)", link_exists)


def test_repository_paths():
    check(PAGES, rf"`((?:{'|'.join(FOLDERS)})/[\w./-]*)`", path_exists)


def test_sources_name_existing_files():
    names = {path.name for path in files("*.[ch]pp")}
    check(files("*.[ch]pp"), r"//.*?\b(\w+\.[ch]pp)\b", lambda _, name: name in names)


def test_references_from_sources():
    sources = [
        ROOT / "dev",
        *files("*.[ch]pp", "*.py", "*.sh", "*.yml", "*.yaml", "*.toml", "*.service", "Containerfile", "meson.build"),
    ]
    check(sources, r"(?<![\w/])docs/[\w/-]+\.\w+(?:#[\w-]+)?", path_exists)


def test_metrics():
    # lockstep_add_schema is a CMake function, and the C API has the same prefix.
    c_names = set(re.findall(r"\w+", read(ROOT / "clients/c/include/lockstep/client.h")))
    check(
        [*PAGES, ALERTS],
        r"(?<![\w/])lockstep_(?!add_schema)\w+",
        lambda _, name: name in c_names or f'"{name.removesuffix("_bucket")}"' in CODE,
    )


def test_alerts():
    explained = re.findall(r"`(Lockstep\w+)`", read(ROOT / "docs/guides/operations.md"))
    assert sorted(explained) == sorted(re.findall(r"alert: (\w+)", read(ALERTS)))


def test_log_messages():
    # The log messages are quoted in the first column of the two-column tables.
    check(
        [ROOT / "docs/guides/troubleshooting.md"],
        r"(?m)^\| (`[^|]+`) \|[^|\n]+\|$",
        lambda _, cell: all(quote in CODE for quote in re.findall(r"`(.+?)`", cell)),
    )


def test_sdk_reference():
    reference = read(ROOT / "docs/reference/sdk.md")
    headers = [*(ROOT / "actors/lockstep").glob("*.hpp"), *(ROOT / "clients/cpp/include/lockstep").glob("*.hpp")]
    wanted = [rf"[`/]{header.name}" for header in headers]
    for header, name, variable in (
        ("context", "Context", "cx"),
        ("query", "Query", "q"),
        ("test_kit", "TestKitCore", "kit"),
    ):
        public = re.search(rf"(?s)\nclass {name} {{(.*?)\n private:", read(ROOT / f"actors/lockstep/{header}.hpp"))[1]
        functions = re.findall(r"(?m)^  (?![ /])[^(\n]* ([a-z_]+)\(", public)
        assert "now" in functions
        wanted += [rf"`{variable}\.{function}[(<]" for function in functions]
    assert [pattern for pattern in wanted if not re.search(pattern, reference)] == []
