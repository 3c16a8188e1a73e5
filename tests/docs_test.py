# SPDX-License-Identifier: Apache-2.0
"""Checks that the links, paths, metrics, alerts and log messages in the documentation exist, that the SDK
reference is complete, and that a test covers each code sample."""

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


def test_each_security_promise_names_its_test():
    page = read(ROOT / "SECURITY.md")
    for table in re.findall(r"(?m)^\|.*\| Test \|\n.*\n((?:\|.*\n)+)", page):
        for row in table.splitlines():
            assert re.search(r"`test_\w+`|_test\.(py|cpp)", row.split("|")[-2]), row

    tests = "".join(map(read, files("*_test.py")))
    assert [name for name in re.findall(r"`(test_\w+)`", page) if f"def {name}(" not in tests] == []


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


def test_each_alert_has_a_severity_a_summary_and_a_link():
    """test_references_from_sources() follows the links."""
    rules = read(ALERTS).split("- alert: ")[1:]
    details = re.compile(r'{severity: (critical|warning|info)}\s+annotations:\s+summary: ".+"\s+runbook_url: docs/')
    assert [rule for rule in rules if not details.search(rule)] == []

    paging = [rule.split()[0] for rule in rules if "severity: critical" in rule]
    marked = re.findall(r"`(Lockstep\w+)` \(pages\)", read(ROOT / "docs/guides/operations.md"))
    assert sorted(paging) == sorted(marked)
    assert len(paging) <= 10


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


# The languages of fenced blocks that are not program code.
NOT_CODE = {"console", "sh", "text", "toml", "json", "yaml"}
# The sources that a sample may quote. Tests compile or run all of them.
QUOTABLE = [
    "examples/*/*",
    "tools/new/template/*",
    "tests/samples/*",
    "tests/explore/*",
    "tests/programs/libraries/*",
    "tests/programs/shop/*",
    "clients/*/test/*",
    "tests/end_to_end/examples/history_test.py",
    "tests/end_to_end/clients/redis_test.py",
]
# The samples that a test in tests/end_to_end/ takes from their page: the page, a pattern for the block from its
# language on, the number of such blocks, and the test.
NAMED_FILE = r"\w+\n// \w+\.\w+\n"
EXTRACTED = [
    ("guides/actors.md", NAMED_FILE, 5, "sdk_test.py::test_actors_guide"),
    ("guides/browsers.md", NAMED_FILE, 2, "samples_test.py::test_chat_room"),
    ("guides/browsers.md", r"html\n.*chat\.Room", 1, "samples_test.py::test_chat_room"),
    ("guides/browsers.md", r"html\n.*bank\.Branch", 1, "exchange_demo_test.py::test_page_of_the_guide"),
    ("guides/browsers.md", r"nginx\n", 1, "websocket_test.py::test_clients_find_the_leader_through_nginx"),
    ("guides/clients.md", r"c\n", 1, "c_client_test.py::test_the_example_of_the_guide"),
    ("guides/clients.md", r"python\n.*bank\.Branch", 3, "python_client_test.py::test_examples_of_the_guide"),
    ("guides/clients.md", r"python\n.*matching_engine_api", 1, "typed_python_test.py::test_example_of_the_guide"),
    ("guides/existing-code.md", NAMED_FILE, 3, "existing_code_test.py::test_chipmunk"),
    ("guides/tutorial.md", r"diff\n", 4, "tutorial_test.py::test_tutorial"),
    ("reference/sdk.md", NAMED_FILE, 1, "sdk_test.py::test_cmake_project_and_pkg_config_client"),
]
MANUAL = [*sorted((ROOT / "docs").rglob("*.md")), ROOT / "examples/kv/README.md"]
FENCED = re.compile(r"(?ms)^ *```(.*?)^ *```$")


def without_spaces(text):
    return "".join(text.split())


def is_excerpt(code, sources):
    """Returns whether one of the sources, which have no white space, contains the code. A line `// ...` or `# ...`
    stands for any text."""
    parts = re.split(r"(?m)^ *(?://|#) \.\.\.$", code)
    pattern = re.compile(".*?".join(re.escape(without_spaces(part)) for part in parts if part.strip()))
    return any(pattern.search(source) for source in sources)


def test_excerpts():
    assert is_excerpt("  a();\n  // ...\n  c();\n", ["a();b();c();"])
    assert not is_excerpt("a();\nc();\n", ["a();b();c();"])
    assert not is_excerpt("c();\n// ...\na();\n", ["a();b();c();"])
    assert not is_excerpt("a();\n// ...\nc();\n", ["a();", "c();"])


def test_each_sample_is_tested():
    blocks = {page: FENCED.findall(read(page)) for page in MANUAL}
    for name, pattern, count, test in EXTRACTED:
        file, function = test.split("::")
        (test_file,) = ROOT.glob(f"tests/end_to_end/*/{file}")
        test_source = read(test_file)
        assert name in test_source and f"def {function}(" in test_source, f"{test} does not read {name}"
        page = ROOT / "docs" / name
        extracted = [block for block in blocks[page] if re.match(pattern, block, re.DOTALL)]
        assert len(extracted) == count, f"check that {test} covers each such sample of {name}, and update EXTRACTED"
        blocks[page] = [block for block in blocks[page] if block not in extracted]

    paths = [path for pattern in QUOTABLE for path in ROOT.glob(pattern) if path.is_file() and path.suffix != ".md"]
    sources = [without_spaces(read(path)) for path in paths]
    untested = []
    for page in MANUAL:
        for block in blocks[page]:
            language, _, code = block.partition("\n")
            if language not in NOT_CODE and not is_excerpt(code, sources):
                untested.append(f"{page.relative_to(ROOT)}: no tested source contains this sample:\n{code}")
    assert not untested, "\n".join([*untested, "see 'Code samples' in CONTRIBUTING.md"])


def test_program_code_is_fenced():
    """An indented block has no language, so test_each_sample_is_tested would miss it."""
    code_line = re.compile(r"(?m)^ {4,}(?:#include .*|import .*|[\w. =]+\.\w+\(.*\)|.*(?:;|; \}|\) \{)(?: +//.*)?)$")
    unfenced = [
        f"{page.relative_to(ROOT)}: put this code in a fenced block with its language: {line.strip()}"
        for page in MANUAL
        for line in code_line.findall(FENCED.sub("", read(page)))
    ]
    assert not unfenced, "\n".join(unfenced)
