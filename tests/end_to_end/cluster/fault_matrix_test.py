# SPDX-License-Identifier: Apache-2.0
"""Crosses each real fault with each kind of invocation. Nodes restart by themselves, and no operator acts.
tests/simulation/fault_simulation_test.cpp runs the same actor, with a larger model."""

import collections
import hashlib
import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from lockstep import Client, OutcomeUnknown, RequestFailed

from cluster import write_config
from node import Node, run, timeout_s, wait_until
from programs import fault_matrix
from support import node_settings
from tokens import first_user

crashes = ["WildPointer", "StackOverflow", "EndlessLoop"]
traps = {"Trap": "exception", "Abort": "aborted"}
query_traps = {"WildPointer": "query_crashed", "StackOverflow": "query_crashed", "EndlessLoop": "query_timeout"}
peer_key = 1001  # See fault_matrix/worker.hpp.

# `totals` grow by the amount of a harmless job. The other fields describe a job that traps: the totals that still
# grow, its reply, and what the status lists.
Row = collections.namedtuple("Row", "totals totals_after_trap reply problem")
rows = {
    "Request": Row(["begun"], [], "trapped {}", None),
    "Transaction": Row(["begun", "peer worked"], [], "trapped {}", None),
    "Call": Row(["begun", "peer worked"], ["begun", "failed"], "failed {}", None),
    "Outcome": Row(["begun", "peer worked"], ["begun", "peer worked"], "pending {}", "stuck answered {}"),
    "Send": Row(["begun", "peer worked"], ["begun"], "incomplete {}", "lost fault_matrix.Work {}"),
    "Timer": Row(["begun", "worked"], ["begun"], "scheduled", "stuck on {}"),
    "Upgraded": Row(["begun"], ["begun"], None, "stuck upgraded {}"),
    "HostedChange": Row(["begun", "hosted"], [], "trapped {}", None),
    "Query": Row(["begun"], [], None, None),
}


class Model:
    """Predicts the results of harmless jobs and one faulty job, all of one kind."""

    def __init__(self, kind):
        self.kind, self.row = kind, rows[kind]
        self.totals, self.problems, self.skips = collections.Counter(), [], 0
        self._done, self._rejection = collections.Counter(), None

    def submit(self, user, amount, fault="None"):
        """Returns the reply to a job."""
        if self._rejection:
            return self._rejection

        if fault in crashes:
            self.skips += 1
            if self.kind not in ("Timer", "Upgraded"):
                return "trapped skipped"

        trap = traps.get(fault, "skipped")
        is_faulty = fault != "None"
        self.totals.update(dict.fromkeys(self.row.totals_after_trap if is_faulty else self.row.totals, amount))
        if is_faulty and self.row.problem:
            self.problems.append(self.row.problem.format(trap))
        if is_faulty and self.row.reply:
            return self.row.reply.format(trap)

        self._done[user] += amount
        return "scheduled" if self.kind == "Timer" else f"done {self._done[user]}"

    def upgrade(self):
        self._rejection = "trapped upgrade_failed"


def reply_of(function, *arguments, **options):
    try:
        reply = function(*arguments, **options)
    except (RequestFailed, OutcomeUnknown) as error:
        failure = error if isinstance(error, RequestFailed) else error.__cause__
        return f"{failure.code} {failure.trap}" if isinstance(failure, RequestFailed) else str(error)
    return " ".join([reply.type.removeprefix("fault_matrix.").lower(), *reply.body.values()])


def totals_of(node):
    """Returns the totals that are not zero, from the node's own state."""
    totals = {}
    with Client("http://" + node.addresses["http"], discover=False, timeout=timeout_s) as client:
        for prefix, key in ("", 1), ("peer ", peer_key):
            try:
                body = client.query("worker", key, "fault_matrix.Read", stale=True).body
            except RequestFailed as error:
                assert error.code == "no_actor"
                continue
            totals |= {prefix + name: int(value) for name, value in body.items() if int(value)}
    return totals


def problems_of(node):
    status = json.loads(node.get("/status?details=yes"))
    stuck = status.get("stuck_calls", {}).get("first", [])
    problems = [f"stuck {each['handler']} {each['trap']}" for each in stuck]
    return problems + [f"lost {each['message']} {each['trap']}" for each in status["losses"]]


def wait_for_model(nodes, model):
    seen = {}

    def agrees(node):
        node.check_running()
        status = node.try_status()
        if not status.get("ready") or len(status["skips"]) != model.skips:
            return False
        seen.update(totals=totals_of(node), problems=problems_of(node))
        return seen == {"totals": model.totals, "problems": model.problems}

    wait_until(
        "each node agrees with the model",
        lambda: all(map(agrees, nodes)),
        lambda: f"{seen}\n{vars(model)}\n{[node.try_status() for node in nodes]}",
    )


def start(new_cluster, size, fault):
    """Returns the nodes. The token of a user is its name."""
    digests = [hashlib.sha256(user.encode()).hexdigest() for user in ("culprit", "bystander")]
    Path("credentials").write_text("".join(f"{first_user + i} token:{each}\n" for i, each in enumerate(digests)))
    os.chmod("credentials", 0o600)
    del os.environ["LOCKSTEP_NODE_RESTART_AFTER_CRASH"]

    timeout_ms = 300 if fault == "EndlessLoop" else 100_000
    settings = node_settings | {
        "clients.credentials": os.path.abspath("credentials"),
        "clients.allow_anonymous": True,
        "node.releases": os.path.dirname(fault_matrix[0]),
        "threads.handler_timeout_ms": timeout_ms,
        "threads.query_timeout_ms": timeout_ms,
    }
    if size == 1:
        config = write_config("node.toml", settings, {"http.listen": "127.0.0.1:0"})
        return [Node(fault_matrix[0], "data", "--config", config)]

    cluster = new_cluster(fault_matrix[0], settings | {"cluster.election_ms": 500}, start=False)
    cluster.start_with_http(8080)
    return cluster.nodes


def cells():
    """Yields all cells for one node. Three members get each kind with one crash, and each crash of a query."""
    quick = {(1, "Send", "StackOverflow"), (1, "Upgraded", "WildPointer"), (1, "Query", "Abort")}
    for i, kind in enumerate(rows):
        for size, faults in (1, [*traps, *crashes]), (3, crashes if kind == "Query" else [crashes[i % 3]]):
            for fault in faults:
                yield pytest.param(size, kind, fault, marks=[pytest.mark.quick] if (size, kind, fault) in quick else [])


@pytest.mark.parametrize("size, kind, fault", list(cells()))
def test_a_fault_has_the_results_of_the_model(new_cluster, size, kind, fault):
    nodes, model = start(new_cluster, size, fault), Model(kind)
    urls = ["http://" + node.addresses["http"] for node in nodes]
    culprit, bystander = (Client(urls, token=user, timeout=timeout_s) for user in ("culprit", "bystander"))

    def submit(user, amount, fault="None"):
        job = {"kind": kind, "fault": fault, "amount": amount}
        return reply_of(user.request, "worker", 1, "fault_matrix.Submit", job)

    with culprit, bystander, ThreadPoolExecutor() as pool:
        assert submit(culprit, 1) == model.submit(culprit, 1)
        assert submit(bystander, 2) == model.submit(bystander, 2)
        wait_for_model(nodes, model)

        concurrent_reply = pool.submit(submit, bystander, 4)
        if kind == "Query":
            reply = reply_of(culprit.query, "worker", 1, "fault_matrix.Read", {"fault": fault})
            assert reply == "trapped " + (traps | query_traps)[fault]
        else:
            assert submit(culprit, 8, fault) == model.submit(culprit, 8, fault)
        assert concurrent_reply.result() == model.submit(bystander, 4)

        if kind == "Upgraded":
            admins = ",".join(node.addresses["admin"] for node in nodes)
            run(fault_matrix[0], "upgrade", "2", "--max-pause", "100", "--admin", admins)
            model.upgrade()
        wait_for_model(nodes, model)

        assert submit(bystander, 16) == model.submit(bystander, 16)
        wait_for_model(nodes, model)

    has_restarted = any("the process has restarted itself after a crash" in node.log_text() for node in nodes)
    assert has_restarted == (model.skips != 0)
