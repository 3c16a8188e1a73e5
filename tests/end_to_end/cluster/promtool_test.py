# SPDX-License-Identifier: Apache-2.0
"""Runs the unit tests of the alert rules, and parses each query of the dashboard. `./dev test --all` installs promtool."""

import json
import re
import shutil
import tempfile

import pytest

from node import run
from programs import root

deploy = root / "deploy"
pytestmark = pytest.mark.skipif(
    not shutil.which("promtool"), reason="promtool is missing; install the package prometheus"
)


def test_each_alert_fires_in_a_test():
    rules, tests = deploy / "prometheus/alerts.yml", deploy / "prometheus/alerts_test.yml"
    untested = set(re.findall(r"alert: (\w+)", rules.read_text())) - set(
        re.findall(r'alertname="(\w+)"', tests.read_text())
    )
    assert not untested, untested
    run("promtool", "check", "rules", str(rules))
    run("promtool", "test", "rules", str(tests))


def test_dashboard_queries_parse():
    panels = json.loads((deploy / "grafana/dashboard.json").read_text())["panels"]
    queries = [
        target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel.get("targets", [])
    ]
    assert queries
    rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
    with tempfile.NamedTemporaryFile("w") as file:
        print(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}), file=file, flush=True)
        run("promtool", "check", "rules", file.name)
