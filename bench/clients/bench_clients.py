# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank tests/programs/typescript
"""Measures the rate of one Python process and one Node.js process, each at its best concurrency. They send deposits to one
bank node with durability fsync, and share this host's CPUs with it.

The yardstick is the same client with an idempotency key on each request.
With --earlier, it is the clients of another version instead."""

import collections
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

import node
from goals import Run
from programs import root
from servers import fatal

node.timeout_s = 3600
Sample = collections.namedtuple("Sample", "rate requests")
python_load = sys.executable, "-B", f"{root}/bench/clients/load.py"
node_load = "node", f"{root}/bench/clients/load.mjs"
http_concurrency, thread_concurrency, session_concurrency = (1, 2, 4, 8, 16, 32, 64), (4, 16, 64, 256), (64, 256, 1024)


def measure(run, work, command, *flags):
    """Runs `command(url)` against a new node, and checks that the balances add up to the number of requests."""
    bank = run.example("bank")
    with (
        tempfile.TemporaryDirectory(dir=work) as directory,
        node.Node(bank, f"{directory}/data", "--http", "127.0.0.1:0", *flags) as server,
    ):
        result = json.loads(node.run(*map(str, command("http://" + server.addresses["http"]))))
        rejected = sum(value for name, value in server.metrics().items() if name.startswith("lockstep_rejections"))
        query = bank, "query", "--connect", server.addresses["listen"]
        # A branch that has had no deposit does not exist, and its query fails.
        replies = [node.capture(*query, f"bank.Branch/{key}", "bank.GetTotal", "--json") for key in range(16)]
        total = sum(json.loads(reply.stdout)["body"]["amount"] for reply in replies if reply.returncode == 0)
    if total != result["requests"] or rejected:
        fatal(f"{result['requests']} requests were sent, {total} executed and {rejected:.0f} rejected")
    return Sample(result["requests"] / result["seconds"], total)


def best_rates(run, work, name, load, cases):
    """Returns the highest rate of each case, which is a label with a package, a mode and the concurrencies to try."""

    def sampler(package, mode, concurrency):
        return lambda: measure(run, work, lambda url: (*load, package, url, mode, concurrency, run.options.seconds))

    rates = {(label, each): sampler(*case[:2], each) for label, case in cases.items() for each in case[2]}
    rates = {key: sample.rate for key, sample in zip(rates, run.alternate(rates.values()))}
    run.report.table(
        name, ("Client", "Concurrency", "Requests/s"), [(*key, round(rate)) for key, rate in rates.items()]
    )
    return [max(rates[label, each] for each in case[2]) for label, case in cases.items()]


def yardstick(run, package, concurrency, earlier_package):
    """Returns the label and the case to compare with."""
    if run.options.earlier:
        return "earlier version", (earlier_package(), "plain", http_concurrency)
    return "idempotency keys", (package, "keyed", concurrency)


def python(run, work):
    """One Python process."""
    package = f"{root}/clients/python"
    label, reference = yardstick(run, package, thread_concurrency, lambda: f"{run.options.earlier}/python")
    cases = {
        "asyncio": (package, "asyncio", session_concurrency),
        "threads": (package, "plain", thread_concurrency),
        label: reference,
    }
    with_tasks, _, theirs = best_rates(run, work, "python", python_load, cases)
    run.compare("Python", "/s", with_tasks, label, theirs, at_least=5 if run.options.earlier else 1)


def typescript(run, work):
    """One Node.js process."""
    compiled = Path(run.options.build, "tests/programs/typescript").resolve()
    if not (compiled / "dist").is_dir():
        fatal("the npm packages are missing; ./dev bench installs them")

    def compile_earlier():
        copy = Path(shutil.copytree(run.options.earlier / "typescript", f"{work}/earlier"))
        (copy / "node_modules").symlink_to(compiled / "node_modules")
        node.run(f"{copy}/node_modules/.bin/tsc", "--project", str(copy))
        return copy / "dist/index.js"

    label, reference = yardstick(run, compiled / "dist/index.js", session_concurrency, compile_earlier)
    cases = {"session": (compiled / "dist/index.js", "plain", session_concurrency), label: reference}
    ours, theirs = best_rates(run, work, "typescript", node_load, cases)
    run.compare("Node.js", "/s", ours, label, theirs, at_least=5 if run.options.earlier else 1)


def one_principal(run, work):
    """One Python client with a token sends --requests requests, and none may be rejected."""
    os.environ["LOCKSTEP_TOKEN"] = node.run(
        run.example("bank"), "credentials", "add", f"{work}/credentials", "--principal", "7"
    ).strip()
    arguments = "asyncio", 1024, "inf", run.options.requests
    sample = measure(
        run,
        work,
        lambda url: (*python_load, f"{root}/clients/python", url, *arguments),
        *("--credentials", f"{work}/credentials"),
    )
    del os.environ["LOCKSTEP_TOKEN"]
    run.compare("requests without a rejection", "", sample.requests, "goal", 5_000_000, at_least=1)


def add_options(parser):
    parser.add_argument("--seconds", type=float, default=5, help="duration of each sample (default: 5)")
    parser.add_argument("--requests", type=int, default=5_000_000, help="for one-principal (default: 5000000)")
    parser.add_argument("--earlier", type=Path, metavar="DIR", help="the folder `clients` of another version")


if __name__ == "__main__":
    Run("clients", __doc__, [python, typescript, one_principal], add_options).execute()
