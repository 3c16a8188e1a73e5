# SPDX-License-Identifier: Apache-2.0
"""Generates Python classes, checks them with mypy, and uses them with a real node."""

import importlib
import json
import os
import re
import sys
from decimal import Decimal
from pathlib import Path

import lockstep
import pytest

from client_packages import python_env
from node import run
from programs import canvas, matching_engine, root
from support import fails, serve

package = root / "clients/python"
python = "env", f"PYTHONPATH={python_env['PYTHONPATH']}:.", sys.executable, "-B"


def generate(program, edit=lambda document: document):
    """Writes the module PROGRAM_api to the working directory."""
    Path("openapi.json").write_text(edit(run(program, "manifest", "--openapi")))
    run(*python, "-m", "lockstep.generate", "openapi.json", "--output", f"{os.path.basename(program)}_api.py")


def guide_example():
    return re.search(r"(?s)### Typed calls.*?```python\n(.*?)```", (root / "docs/guides/clients.md").read_text())[1]


def test_mypy_accepts_correct_calls_and_rejects_mistakes():
    generate(canvas)
    generate(matching_engine)
    Path("guide.py").write_text(guide_example())
    run("mypy", "--strict", "--cache-dir", os.devnull, package / "lockstep", package / "test", *Path().glob("*.py"))


def test_example_of_the_guide():
    generate(matching_engine)
    with serve(matching_engine, "data", "--http", "127.0.0.1:0") as node:
        printed = run(*python, "-c", guide_example().replace("127.0.0.1:8080", node.addresses["http"]))
    assert printed.split() == ["2.2500", "Reason.NotFunded", "[]"]


def test_every_type_reaches_a_node_and_returns():
    generate(canvas)
    with serve(canvas, "data", "--http", "127.0.0.1:0") as node:
        run(*python, package / "test/calls.py", "http://" + node.addresses["http"])


def test_classes_of_an_earlier_release(work, monkeypatch):
    def remove_a_field_and_an_enumerator(text):
        document = json.loads(text)
        fields = document["components"]["schemas"]["catalog.Item"]["properties"]
        del fields["lambda"]
        fields["state"]["enum"].remove("name")
        return json.dumps(document)

    generate(canvas, remove_a_field_and_an_enumerator)
    monkeypatch.syspath_prepend(work)
    api = importlib.import_module("canvas_api")
    with serve(canvas, "data", "--http", "127.0.0.1:0") as node:
        client = lockstep.Client("http://" + node.addresses["http"])
        shelf, later = api.ShelfActor(client, "a"), {"from": "later", "state": "name"}
        seq = client.request("catalog.Shelf", "a", "catalog.Item", later).seq
        with pytest.raises(lockstep.UnknownMessage, match="cannot hold this catalog.Item") as raised:
            shelf.request(api.catalog_Item(from_="later", state="name"))
        assert raised.value.executed == "yes" and raised.value.seq > seq and raised.value.body["state"] == "name"
        assert shelf.request(api.catalog_Item(from_="earlier")).body.from_ == "earlier"
        with shelf.subscribe("items", start="oldest") as items:
            for _ in range(2):
                pytest.raises(lockstep.UnknownMessage, next, items)
            assert next(items).body.from_ == "earlier"


def test_a_dict_can_hold_a_decimal():
    with serve(matching_engine, "data", "--http", "127.0.0.1:0") as node:
        client = lockstep.Client("http://" + node.addresses["http"])
        name, body = client.request("Account", 1, "DepositCash", {"amount": Decimal("900719925474099.312500")})
        assert (name, body["available"]) == ("matching.Holdings", "900719925474099.3125")


def test_the_generator_rejects_other_input():
    Path("other.json").write_text('{"openapi": "3.1.0"}')
    fails(
        1, ["other.json is not an OpenAPI document"], *python, "-m", "lockstep.generate", "other.json", "-o", "api.py"
    )
    fails(1, ["missing.json"], *python, "-m", "lockstep.generate", "missing.json", "-o", "api.py")
    assert not Path("api.py").exists()
