# SPDX-License-Identifier: Apache-2.0
"""The fixture `call`, which makes the same calls with the Python and the TypeScript client.
clients/typescript/test/driver.ts is the counterpart of python_driver()."""

import json
import threading

import lockstep
import pytest

from client_packages import TypeScriptPackage
from node import free_ports, run

closed_port = f"http://127.0.0.1:{free_ports(1)[0]}"
defaults = {
    "fields": {},
    "start": "end",
    "count": 0,  # Closes a subscription or a watch after this many items.
    "calls": 1,  # Repeats the call with the same client.
    "tokens": None,  # A function returns these tokens in turn, and then repeats the last one. It fails for None.
    "idempotency_key": None,
    "with_seq": False,
    "with_text": False,  # An error is reported as its `executed` and its text.
    "stale": False,
    "timeout": 100,
    "silence_timeout": 1000,
}


def python_driver(
    urls, method, name, fields, start, count, calls, tokens, idempotency_key, with_seq, with_text, stale, **options
):
    outcome = []

    def follow(items):
        for item in items:
            outcome.append(item.body or item.kind)
            if len(outcome) == count:
                threading.Timer(0.01, items.close).start()

    def call_once(client):
        if method == "subscribe":
            return follow(client.subscribe("bank.Branch", 15, name, start=start))
        if method == "watch":
            return follow(client.watch("bank.Branch", 15, name, fields))
        keyed = {"idempotency_key": idempotency_key} if idempotency_key else {}
        reply = getattr(client, method)("bank.Branch", 15, name, fields, **{"stale": True} if stale else keyed)
        outcome.extend([reply.body, reply.seq] if with_seq else [reply.body])

    def report(failure):
        if with_text:
            return outcome.extend([failure.executed, str(failure)])
        refusal = getattr(failure, "refusal", None) if name == "bank.Deposit" else None
        outcome.append(refusal["body"] if refusal else getattr(failure, "code", type(failure).__name__))
        if getattr(failure, "retry_after", None) is not None:
            outcome.append(round(failure.retry_after * 1000))
        if with_seq:
            outcome.append(failure.seq if str(failure).endswith(f"(seq {failure.seq})") else None)

    def next_token():
        if (token := left.pop(0) if len(left) > 1 else left[0]) is None:
            raise ConnectionError("no token")
        return token

    if tokens:
        left = list(tokens)
        options["token"] = next_token
    with lockstep.Client(urls, **options) as client:
        for _ in range(calls):
            try:
                call_once(client)
            except lockstep.Error as failure:
                report(failure)
    return outcome


@pytest.fixture(scope="module")
def typescript_driver(module_work):
    script = TypeScriptPackage(module_work).compile("driver")
    return lambda **arguments: json.loads(run("node", script, json.dumps(arguments)))


@pytest.fixture(params=["python", "typescript"])
def call(request):
    """A function that returns a list of the reply's body or the received items, followed by the error if there is one."""
    driver = python_driver if request.param == "python" else request.getfixturevalue("typescript_driver")

    def make_call(urls, method="request", name="bank.Deposit", **options):
        return driver(urls=urls, method=method, name=name, **defaults | options)

    return make_call
