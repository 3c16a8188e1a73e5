# SPDX-License-Identifier: Apache-2.0
"""Compares every report of a running Site with the table in runtime/core/conditions.cpp."""

import contextlib
import dataclasses
import http.client
import json
import os
import re
import socket
import uuid

from node import Redis, wait_until
from programs import root
from raw_session import RawSession, http_request

probes = {"live": "/livez", "ready": "/readyz", "quorum": "/quorumz"}


@dataclasses.dataclass
class Row:
    state: str
    failed_checks: set
    client_error: str


def read_table():
    """Returns the rows by name, the most serious first."""
    source = (root / "runtime/core/conditions.cpp").read_text()
    source = re.sub(r'"\s*\n\s*"', "", source)
    for group, members in re.findall(r"uint8_t (\w+_checks) = (.*);", source):
        source = source.replace(group, members)

    def row(text):
        fields = dict(re.findall(r'\.(\w+) =\s+("[^"]*"|[^,}]*)', text))
        state = fields.get("state", "needs_operator").removeprefix("MemberState::")
        checks = set(re.findall(r"(\w+)_check", fields.get("failed_checks", "")))
        return fields["name"].strip('"'), Row(state, checks, fields.get("client_error", "").strip('"'))

    return dict(map(row, source.split("{.condition = ")[1:]))


table = read_table()


def failed_checks(names):
    return set().union(*(table[name].failed_checks for name in names))


def names_in(report):
    return [condition["name"] for condition in report.get("conditions", [])]


def eventually(description, check):
    """Repeats `check` until it passes, and returns its result. The reports change one after the other."""
    result = failure = None

    def passes():
        nonlocal result, failure
        try:
            result = check()
        except (AssertionError, OSError, http.client.HTTPException) as caught:
            failure = caught
            return False
        return True

    wait_until(description, passes, lambda: f"{type(failure).__name__}: {failure}", max_interval_s=0.3)
    return result


def check_summary(report, names, source):
    """Checks the status page of a node, or its row in `cluster status`."""
    assert names_in(report) == names, f"{source} shows {report.get('conditions')}, and not {names}"
    assert all(condition["detail"] for condition in report.get("conditions", [])), f"{source} lacks a detail: {report}"
    state = table[names[0]].state if names else "serving"
    expected = state, None if state == "serving" else names[0]
    assert (report["state"], report.get("reason")) == expected, f"{source} does not show {expected}: {report}"


def check_admin_port(site, i, is_expected):
    """Checks /status, the probes and the metrics of a host. Returns its conditions."""
    code, page = site.get(i, "/status")
    assert code == 200, f"/status of host {i} returns {code}: {page}"
    status = json.loads(page)
    names = names_in(status)
    assert is_expected(names), f"host {i} has the conditions {status.get('conditions')}"
    check_summary(status, [name for name in table if name in names], "/status")

    for check, path in probes.items():
        code, reason = site.get(i, path)
        assert code == (503 if check in failed_checks(names) else 200), f"with {names}, {path} is {code}: {reason}"

    samples = dict(re.findall(r'(?m)^lockstep_condition\{name="(\w+)"\} (\S+)$', site.get(i, "/metrics")[1]))
    raised = [name for name in table if float(samples.get(name, 0)) == 1]
    assert raised == names, f"with {names}, the metrics show {raised}"
    assert samples.keys() >= table.keys() - {"unreachable"}, f"the metrics have only {list(samples)}"
    return names


def member_row(site, report, i):
    rows = [row for row in report["members"] if row["admin"] == site.admin(i) or row.get("node") == i + 1]
    assert len(rows) == 1, f"the report does not list host {i} once: {report}"
    return rows[0]


def check_subject_row(site, report, names, source):
    """The command adds `behind` if the leader says so. A row of `unreachable` replaces the peers' `disconnected`."""
    row = member_row(site, report, site.subject)
    expected = set(names)
    if "behind" in names_in(row) and ("ready" in failed_checks(names) or "unreachable" in names):
        expected.add("behind")
    if any("unreachable" in names_in(other) for other in report["members"]):
        expected.discard("disconnected")
    check_summary(row, [name for name in table if name in expected], source)


def check_cluster_status(site, names):
    """Checks the subject's row. --strict and --quorum must follow from the rows of all members. They also fail if the
    command does so without them, which it may for a fenced or halted member."""
    has_failed = site.command("cluster", "status").returncode != 0
    for flag, check in ("--strict", "strict"), ("--quorum", "quorum"):
        done = site.command("cluster", "status", "--json", flag)
        assert done.stdout, f"`cluster status` has failed: {done}"
        report = json.loads(done.stdout)
        check_subject_row(site, report, names, "`cluster status`")

        present = {name for row in report["members"] for name in names_in(row)} - {"learner"}
        must_fail = check in failed_checks(present) or "unreachable" in present
        must_fail |= has_failed and bool(present & {"fenced", "halted"})
        # A learner never passes /quorumz, so --quorum requires it to be ready.
        must_fail |= any("ready" in failed_checks(names_in(member_row(site, report, i))) for i in site.learners)
        assert (done.returncode != 0) == must_fail, f"with {present}, {flag} exits with {done.returncode}: {report}"


def check_console(site, names):
    """Checks the data of the console's page for the cluster, if the build has a console and a node can show it."""

    def has_console(i):
        is_open = site.nodes[i] and site.nodes[i].ready() and os.path.exists(f"{site.data(i)}/admin.token")
        return is_open and site.get(i, "/ui/")[0] == 200

    hosts = [site.subject] if "not_a_member" in names else [*site.other_voters(), site.subject]
    if (i := next(filter(has_console, hosts), None)) is None:
        return

    job = wait_until("the job ends", lambda: finished_job(site.nodes[i]))
    assert job.get("output"), f"the console's command has failed: {job}"
    check_subject_row(site, json.loads(job["output"]), names, "the console")


def finished_job(node):
    job = json.loads(node.get("/ui/api/cluster?job=test"))
    return not job["running"] and job


def check_recover(site, name, names):
    """Returns the sentences that `recover` prints about the condition."""
    done = site.command("recover", "--json")
    assert done.stdout, f"`recover` has failed: {done}"
    report = json.loads(done.stdout)
    faults = [fault for fault in report["faults"] if fault["kind"] == name]
    if "recover" in table[name].failed_checks:
        assert faults and done.returncode == 5, f"`recover` lists no such fault: {report}"
        assert all(fault["description"] and fault["remedies"] and fault["risk"] for fault in faults), faults
        return [remedy for fault in faults for remedy in fault["remedies"]]

    if table[names[0]].state == "needs_operator" and table[name].state == "catching_up":
        assert not faults, f"`recover` must not list it as a fault: {report}"
        return []  # It names only the more serious condition.

    if table[name].state == "catching_up":
        phrase = "is catching up: " + name.replace("_", " ")
    else:
        conditions = json.loads(site.get(site.subject, "/status")[1])["conditions"]
        phrase = next((each["detail"] for each in conditions if each["name"] == name), name)
    notes = [note for note in report["notes"] if phrase in note]
    assert notes and not faults, f"`recover` has no note with '{phrase}': {report}"
    return notes


def first_answer(address, request, is_complete):
    """Returns what a client port sends in answer to `request`. Returns None if it is closed or silent."""
    host, port = address.split(":")
    answer = b""
    with contextlib.suppress(OSError), socket.create_connection((host, int(port)), timeout=1) as connection:
        connection.sendall(request)
        while not is_complete(answer) and (more := connection.recv(1 << 16)):
            answer += more
    return answer if is_complete(answer) else None


def native_error(address):
    host, port = address.split(":")
    with contextlib.suppress(OSError), socket.create_connection((host, int(port)), timeout=1) as connection:
        session = RawSession(connection)
        answer = session.sign_in("") or session.ask("/v1/patient/1/Strike", b'{"how": "none"}', key=uuid.uuid4().hex)
        return "error" in answer and json.dumps(answer).encode()
    return None


def client_errors(site):
    """Sends a request to each client port of the subject. Returns the errors by protocol."""
    i = site.subject
    strike = http_request("POST /v1/patient/1/Strike", body=b'{"how": "none"}')
    web = first_answer(site.http(i), strike, lambda got: got.rstrip().endswith(b"}"))
    redis = first_answer(site.resp(i), Redis.encode("STRIKE"), lambda got: got.endswith(b"\r\n"))
    errors = {
        "native": native_error(site.address(i)),
        "HTTP": web and web.startswith(b"HTTP/1.1 5") and web,
        "Redis": redis and redis.startswith(b"-") and redis,
    }
    return {protocol: text.decode(errors="replace") for protocol, text in errors.items() if text}


def check_clients(site, names, rejects):
    """A node may also serve a client, refer it to the leader or let it wait, unless it `rejects` all clients."""
    expected = next(filter(None, (table[name].client_error for name in names)), None)
    if expected is None:
        return

    errors = client_errors(site)
    assert not rejects or len(errors) == 3, f"the node must reject the clients of all protocols: {errors}"
    for protocol, text in errors.items():
        is_referral = not rejects and "not the leader" in text
        assert expected in text or is_referral, f"with {names}, a {protocol} client gets {text!r}"


def expect(site, name, besides=(), rejects=False):
    """Waits until all reports show the condition on the subject. Returns the sentences of `recover` about it.

    Another condition would hide a wrong report if it were more serious, or failed another check. The subject may have
    such a condition only if `besides` names it."""

    def is_hiding(other):
        is_more_serious = list(table).index(other) < list(table).index(name)
        return is_more_serious or not table[other].failed_checks <= table[name].failed_checks

    def is_expected(names):
        return name in names and not any(map(is_hiding, set(names) - {"learner", *besides}))

    def check():
        names = [name] if name == "unreachable" else check_admin_port(site, site.subject, is_expected)
        check_cluster_status(site, names)
        advice = check_recover(site, name, names)
        check_console(site, names)
        check_clients(site, names, rejects)
        return advice

    advice = eventually(f"all reports show {name}", check)
    site.seen.add(name)
    return advice


def expect_cleared(site, name):
    """Waits until the subject lacks one condition, whatever others it has."""
    eventually(f"{name} clears", lambda: check_admin_port(site, site.subject, lambda names: name not in names))


def expect_healthy(site):
    """Waits until no report shows a condition, except that a learner is one."""

    def remaining(i):
        return ["learner"] if i in site.learners else []

    def check():
        for i in site.hosts:
            check_admin_port(site, i, lambda names: names == remaining(i))
        check_cluster_status(site, remaining(site.subject))
        check_console(site, remaining(site.subject))
        done = site.command("recover", "--json")
        assert done.returncode == 0 and not json.loads(done.stdout)["faults"], f"`recover` still has a fault: {done}"

    eventually("all reports show a healthy site", check)
