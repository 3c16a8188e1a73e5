# SPDX-License-Identifier: Apache-2.0
"""Runs the TypeScript client of client_scenario_test.py in Chromium."""

import base64
import contextlib
import hashlib
import tempfile
from pathlib import Path

from browser import Browser
from client_packages import PageServer
from node import run, wait_until

start_script = """
const [url, account, clients] = arguments;
const state = (window.scenario = { lines: [], outcome: null });
const token = async () => (await fetch("/token")).text();
import("/test/scenario_steps.js")
  .then(({ runScenario }) => runScenario(url, { token }, account, Number(clients), (line) => state.lines.push(line)))
  .then(() => (state.outcome = "done"), (error) => (state.outcome = `${error.stack ?? error}`));
"""


def trust_flag(certificate):
    """Returns the flag that makes Chromium accept the key of this certificate."""
    key = base64.b64decode("".join(run("openssl", "x509", "-in", certificate, "-noout", "-pubkey").splitlines()[1:-1]))
    return "--ignore-certificate-errors-spki-list=" + base64.b64encode(hashlib.sha256(key).digest()).decode()


class BrowserDriver:
    """Has the functions of a Process that the scenario uses. The members must allow the origin of `page_port`."""

    def __init__(self, package, page_port, url, account, clients, authority, token_file):
        self._output, self._outcome = "", None
        with contextlib.ExitStack() as stack:
            page = stack.enter_context(PageServer(package, page_port, Path(token_file).read_text))
            profile = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
            self._browser = stack.enter_context(Browser(profile, trust_flag(authority)))
            self._browser.open(page.url)
            self._browser.driver.execute_script(start_script, url, account, clients)
            self._resources = stack.pop_all()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._resources.close()

    def output(self):
        self._poll()
        return self._output

    def check_running(self):
        assert self._poll() is None, f"the script in Chromium ended early: {self._outcome}"

    def finish(self):
        wait_until("the script in Chromium ends", self._poll)
        assert self._outcome == "done", self._outcome
        return self._output

    def _poll(self):
        """Collects the new lines, and returns the outcome if the script has ended."""
        lines, self._outcome = self._browser.driver.execute_script(
            "return [scenario.lines.splice(0), scenario.outcome]"
        )
        self._output += "".join(line + "\n" for line in lines)
        return self._outcome
