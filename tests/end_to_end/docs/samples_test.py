# SPDX-License-Identifier: Apache-2.0
"""Compiles the sources that exist only for the documentation to quote, and runs the chat room of
docs/guides/browsers.md. See "Code samples" in CONTRIBUTING.md."""

import os
import re
import shutil
from pathlib import Path

import pytest

from browser import Browser
from client_packages import PageServer, TypeScriptPackage
from programs import bank, compiler, matching_engine, root, sdk_prefix
from sdk_test import STRICT, run, run_page
from support import Dev
from tokens import require_signed_tokens

SAMPLES = root / "tests/samples"


def pkg_config_path():
    return next(sdk_prefix().rglob("lockstep.pc")).parent


@pytest.fixture(scope="module")
def generated_headers(module_work):
    for schema in (*SAMPLES.glob("*.fbs"), root / "examples/bank/bank.fbs"):
        run(sdk_prefix() / "bin/lockstep-flatc", "-o", module_work, schema)
    return module_work


@pytest.mark.parametrize("name", sorted(path.name for path in SAMPLES.glob("*.cpp")))
def test_cpp_samples_compile(generated_headers, name):
    flags = run("pkg-config", "--cflags", "lockstep", PKG_CONFIG_PATH=pkg_config_path()).split()
    flags += [f"-I{generated_headers}", f"-I{root}/examples/bank"]
    # A sample may name a value only to explain it.
    flags += ["-Wno-unused", "-Wno-unused-parameter"]
    run(*compiler.split(), *STRICT.split(), *flags, "-fsyntax-only", SAMPLES / name)


def test_typescript_samples_compile(work):
    TypeScriptPackage(work).compile("samples", bank, matching_engine)


def test_chat_room(work):
    require_signed_tokens(bank)
    guide = "docs/guides/browsers.md"
    package = TypeScriptPackage(work)
    run_page(pkg_config_path(), guide, Path(work))
    chat = f"{work}/chat"
    _, page = re.findall(r"(?s)```html\n(.*?)```", (root / guide).read_text())
    # A busy machine can stall the browser for longer than the guide's timeout, which ends the session and its requests.
    page, count = re.subn("sessionTimeoutMs: 10_000", "sessionTimeoutMs: 60_000", page)
    assert count == 1
    os.environ.update(LOCKSTEP_CLUSTER_ELECTION_MS="1000", LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20))

    with PageServer(package) as server, Browser(work) as browser:
        os.environ["LOCKSTEP_HTTP_ORIGINS"] = server.url
        with Dev(chat, "--nodes", "3", "--free-ports", "--sign-in", "--data", "data") as dev:
            for port, node in enumerate(dev.nodes, 8080):
                page = page.replace(f"127.0.0.1:{port}", node["http"])
            Path(package.path, "chat.html").write_text(page)
            shutil.copy(sdk_prefix() / "share/lockstep/lockstep-client.js", package.path)

            def enter(user):
                Path(package.path, f"{user}.token").write_text(run(chat, "dev", "token", user, "--data", "data"))
                browser.open(f"{server.url}/chat.html?user={user}")
                browser.see("#online", "you")

            enter("alice")
            first_tab = browser.driver.current_window_handle
            browser.submit("text", "hello")
            browser.see("#messages", "alice: hello")

            browser.driver.switch_to.new_window("tab")
            enter("bob")
            second_tab = browser.driver.current_window_handle
            browser.see("#online", "alice")
            browser.see("#messages", "alice: hello")
            browser.submit("text", "x" * 201)
            browser.see("#error", "TooLong")

            browser.driver.switch_to.window(first_tab)
            browser.see("#online", "bob")
            browser.driver.close()
            browser.driver.switch_to.window(second_tab)
            browser.wait("alice has left", lambda: browser.texts("#online") == ["you"])
            assert browser.script_errors() == []

            browser.open(f"{server.url}/chat.html?user=nobody")
            browser.see("#error", "sign in first")
            assert browser.texts("#error") == ["no_token: sign in first"], "the call must fail without a timeout"
