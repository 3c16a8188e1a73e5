# SPDX-License-Identifier: Apache-2.0
"""Runs the history example, and compares its table with `state export --events`.

The cases with "postgresql" or "kill" in their names belong to the suite `campaign`."""

import contextlib
import http.client
import itertools
import json
import signal
import sys
import tempfile
import time
from decimal import Decimal
from random import Random
from unittest.mock import Mock

import lockstep
import pytest

from example_workers import run_guide, start_worker, stream_worker
from node import free_ports, run, timeout_s, wait_until
from postgresql import PostgreSQL
from programs import accounts, root
from support import serve

sys.path.append(f"{root}/examples/history")
import event_table
import history
from database import open_database

actor = ("accounts.Ledger", 0)
# A double cannot tell the last two apart.
account_numbers = [0, 7, 2**63, 2**64 - 2, 2**64 - 1]
set_aside = """
CREATE TABLE undone_events AS SELECT * FROM events WHERE number >= 3;
DELETE FROM events WHERE number >= 3;
"""


class Ledger:
    """A client of the nodes at the HTTP `addresses`, and the commands of history.py for one database."""

    def __init__(self, addresses, location):
        self.urls = ",".join(f"http://{address}" for address in addresses)
        self.client = lockstep.Client(self.urls, timeout=timeout_s)
        self.location = location
        self.database = open_database(location)
        self._offset = 0
        self._port = free_ports(1)[0]

    def post(self, amount, account=7):
        self.client.request(*actor, "accounts.Post", {"account": account, "amount": str(amount)})

    def post_many(self, random, count):
        """Sends one request, in which an overdraft causes a Rejected event. Returns whether all events had room."""
        records = []
        for offset in range(self._offset, self._offset + count):
            amount = Decimal(random.randrange(-9001, 10000, 2)) / 100
            records.append({"offset": offset, "entry": {"account": random.choice(account_numbers), "amount": amount}})
        reply = self.client.request(*actor, "accounts.Apply", {"topic": "in", "records": records})
        self._offset = int(reply.body["next"])
        return self._offset > records[-1]["offset"]

    def held(self):
        reply = self.client.query(*actor, "accounts.GetRange").body
        return int(reply["end"].split("-")[1]) - int(reply["oldest"].split("-")[1])

    def start(self, *arguments, **options):
        return start_worker("history/history.py", *arguments, "--database", self.location, **options)

    def start_copy(self, **options):
        worker = self.start("copy", self.urls, **options)
        worker.wait_log("copying from event")
        return worker

    def wait_released(self, worker):
        wait_until("all events are released", lambda: worker.check_running() or self.held() == 0, worker.log_text)

    def copy_all(self):
        worker = self.start_copy()
        self.wait_released(worker)
        worker.stop()

    def start_import(self, lines):
        importer = self.start("import")
        importer.process.stdin.write("\n".join(lines).encode())
        return importer

    def start_server(self):
        server = self.start("serve", self.urls, "--port", str(self._port))
        server.wait_log("serving statements")
        return server

    def get(self, path):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=timeout_s)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return {"status": response.status} | json.load(response)

    def statement(self, path="/accounts/7/statement"):
        """Repeats the request while the cluster answers too late for the server, as it may on a busy machine."""

        def attempt():
            reply = self.get(path)
            return reply if reply.get("behind", 0) is not None else None

        return wait_until("the server reaches the cluster", attempt)

    def sql(self, statement):
        with self.database.transaction() as sql:
            return sql(statement)

    def stored(self):
        return self.sql("SELECT count(*) FROM events")[0][0]

    def check_equal(self, lines):
        """Requires each column of each row to equal the lines of an export. Returns the number of events."""
        events = [json.loads(line, parse_float=str) for line in lines]
        rows = self.sql("SELECT * FROM events ORDER BY number")
        assert len(rows) == len(events)
        for (number, time_ns, event_type, *posting, fields), event in zip(rows, events):
            seconds = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time_ns // 10**9))
            assert (number, event_type) == (event["number"], event["type"])
            assert f"{seconds}.{time_ns % 10**9:09}Z" == event["time"]
            expected = as_text(event["fields"])
            assert as_text(json.loads(fields)) == expected
            assert list(map(str, posting)) == [str(expected.get(name)) for name in ("account", "amount", "balance")]
        return len(events)


def as_text(fields):
    """Quotes all numbers. A subscription quotes 64-bit integers, but an export does not."""
    return {name: str(value) for name, value in fields.items()}


def export(data):
    return run(accounts, "state", "export", "--data", data, "--events", "accounts.Ledger/0.events").splitlines()


def check_error(process, text):
    process.finish(1)
    assert text in process.log_text() and "Traceback" not in process.log_text()


def amounts(statement):
    return [posting["amount"] for posting in statement["postings"]]


@pytest.fixture(scope="module")
def postgresql():
    with tempfile.TemporaryDirectory(prefix="lockstep-") as directory:
        yield PostgreSQL(directory)


@pytest.fixture(params=["sqlite", "postgresql"])
def database_server(request, work):
    """The running server, or None for SQLite."""
    if request.param == "sqlite":
        return None
    server = request.getfixturevalue("postgresql")
    server.start()
    request.addfinalizer(server.stop)
    with open_database(server.url).transaction() as sql:
        sql("DROP TABLE IF EXISTS events, undone_events")
    return server


@pytest.fixture
def location(database_server):
    location = database_server.url if database_server else "history.db"
    event_table.create(open_database(location, create=True))
    return location


@pytest.fixture
def node():
    return serve(accounts, "data", "--http", "127.0.0.1:0")


@pytest.fixture
def ledger(node, location):
    return Ledger([node.addresses["http"]], location)


def test_guide():
    run_guide("history", accounts)


def test_statements_are_paged_exact_and_say_how_current_they_are(node, ledger):
    server = ledger.start_server()
    assert ledger.statement() == {"status": 200, "as_of": "0", "behind": 0, "postings": [], "next": None}
    for amount in 1, 2, 3, -4:
        ledger.post(amount)
    large = {2**64 - 1: "92233720368547758.07", 2**64 - 2: "0.10"}
    for account, amount in large.items():
        ledger.post(amount, account)
    ledger.copy_all()
    for account, amount in large.items():
        assert amounts(ledger.statement(f"/accounts/{account}/statement")) == [amount]

    ledger.post(5)
    first = ledger.statement("/accounts/7/statement?limit=2")
    assert (amounts(first), first["as_of"], first["behind"]) == (["-4.00", "3.00"], "6", 1)
    ledger.copy_all()
    second = ledger.statement(first["next"])
    assert (amounts(second), second["next"], second["behind"]) == (["2.00", "1.00"], None, 0)

    for query in "limit=0", "limit=1001", "limit=", "before=-1", f"before={2**63}", "after=1":
        assert ledger.get(f"/accounts/7/statement?{query}")["status"] == 400, query
    assert ledger.get(f"/accounts/{2**64}/statement")["status"] == 400
    assert ledger.get("/")["status"] == 404

    node.stop()
    unchecked = ledger.get("/accounts/7/statement")
    assert (len(unchecked["postings"]), unchecked["as_of"], unchecked["behind"]) == (5, "7", None)
    server.stop()
    assert ledger.check_equal(export("data")) == 7


def test_a_full_stream_refuses_postings_until_two_workers_empty_it(ledger):
    random = Random(1)
    while ledger.post_many(random, 500):
        pass
    held = ledger.held()
    for amount, reason in (1, "Busy"), (0, "ZeroAmount"), (-(10**9), "InsufficientFunds"):
        with pytest.raises(lockstep.RequestFailed) as failure:
            ledger.post(amount)
        assert failure.value.refusal["body"] == {"reason": reason}
    workers = [ledger.start("copy", ledger.urls) for _ in range(2)]
    ledger.wait_released(workers[0])
    ledger.post(1)
    for worker in workers:
        worker.wait_log("copying from event")
        ledger.wait_released(worker)
        worker.stop()
    assert ledger.check_equal(export("data")) == held + 1


@pytest.mark.parametrize("commits", [False, True])
def test_a_commit_with_an_unknown_outcome_is_repeated(ledger, monkeypatch, commits):
    def connect():
        connection = ledger.database.connect()

        def commit():
            if commits or sleep.called:
                connection.commit()
            if not sleep.called:
                assert ledger.held() == 1
                raise faulty.driver.OperationalError("the connection is lost")

        return Mock(wraps=connection, commit=commit)

    faulty, sleep = open_database(ledger.location), Mock()
    faulty.connect = connect
    monkeypatch.setattr(history, "open_database", lambda _: faulty)
    monkeypatch.setattr(history, "check_history", Mock())
    monkeypatch.setattr(stream_worker, "time", Mock(sleep=sleep))
    monkeypatch.setattr(stream_worker.Actor, "request", Mock(side_effect=SystemExit))  # The release ends the worker.
    ledger.post(1)
    with pytest.raises(SystemExit):
        history.copy(Mock(nodes=ledger.urls))
    assert sleep.called
    assert ledger.check_equal(export("data")) == 1


def test_a_restored_database_stops_the_worker_until_the_events_are_imported(ledger):
    worker = ledger.start_copy()
    for account in reversed(account_numbers):
        ledger.post("0.10", account)
    ledger.wait_released(worker)
    ledger.sql("DELETE FROM events WHERE number > 1")
    error = "the database lacks events 2 to 5"
    check_error(ledger.start("copy", ledger.urls), error)
    ledger.post(6)
    check_error(worker, error)
    ledger.start_server()
    refused = ledger.statement()
    assert refused["status"] == 503 and error in refused["error"]

    lines = export("data")
    check_error(ledger.start_import(lines[3:]), "lacks events 2 to 3")
    assert (ledger.stored(), ledger.held()) == (1, 1)
    ledger.start_import(lines).finish()
    ledger.copy_all()
    assert ledger.check_equal(export("data")) == 6
    assert amounts(ledger.statement()) == ["6.00", "0.10"]


def test_a_restored_cluster_stops_the_worker_until_the_undone_rows_are_set_aside(node, ledger):
    worker = ledger.start_copy()
    for amount in 1, 2, 3:
        ledger.post(amount)
        ledger.wait_released(worker)
    worker.stop()
    node.stop()
    run(accounts, "restore", "data", "--before", str(json.loads(export("data")[2])["seq"]), "--data", "restored")
    node = serve(accounts, "restored", "--http", "127.0.0.1:0")
    ledger = Ledger([node.addresses["http"]], ledger.location)

    error = "event 3 of the database is not in the ledger's history"
    check_error(ledger.start("copy", ledger.urls), error)
    for amount in 3, 4:  # The new event 3 differs from the old one only in its time.
        ledger.post(amount)
    check_error(ledger.start("copy", ledger.urls), error)
    assert (ledger.stored(), ledger.held()) == (3, 2)
    ledger.start_server()
    statement = ledger.statement()
    assert (amounts(statement), statement["behind"]) == (["2.00", "1.00"], 2)

    for command in set_aside.strip().splitlines():
        ledger.sql(command)
    ledger.copy_all()
    assert ledger.check_equal(export("data")[:2] + export("restored")) == 4

    ledger.sql("UPDATE events SET time_ns = time_ns + 1")  # As in the database of another cluster.
    assert "event 4 of the database is not in" in ledger.statement()["error"]


def test_an_upgrade_may_add_a_field_but_an_unknown_event_is_an_error(location):
    old = {"account": "7", "amount": "1.00", "balance": "1.00"}
    new = old | {"memo": "rent"}
    with open_database(location).transaction() as sql:
        event_table.append(sql, [event_table.to_row(1, 1, "accounts.Posted", old)])
        event_table.append(sql, [event_table.to_row(number, 1, "accounts.Posted", new) for number in (1, 2)])
        assert [json.loads(row.fields) for row in event_table.postings(sql, 7, 2, 10)] == [new, old]
    for event in ("accounts.Reversed", old), ("accounts.Posted", {"account": "7"}):
        with pytest.raises(stream_worker.FatalError, match="cannot convert event 3"):
            event_table.to_row(3, 1, *event)


def test_bad_input_gets_a_clear_error():
    check_error(start_worker("history/history.py", "copy", "http://127.0.0.1:1"), "create it with `history.py init`")
    check_error(start_worker("history/history.py", "init", "--database", "missing/a.db"), "cannot use missing/a.db")
    assert "postgresql://" in start_worker("history/history.py", "copy", "--help").finish()
    event = {"time": "2026-01-01T00:00:00Z", "type": "accounts.Rejected", "fields": {}}
    with_hole = [json.dumps(event | {"number": number}) for number in (1, 3)]
    for lines, error in ([], "no events"), (["actor,number"], "line 1 is not"), (with_hole, "3 follows event 1"):
        with pytest.raises(ValueError, match=error):
            list(history.read_export(lines))


def test_worker_killed_before_each_line(ledger):
    new_rows = []
    for line in itertools.count(1):
        ledger.post(line)
        with ledger.start_copy(kill_at_line=line) as worker:
            wait_until("the worker dies or releases the event", lambda: not worker.running() or ledger.held() == 0)
            if worker.running():
                break
            worker.finish(-signal.SIGKILL)
        new_rows.append(ledger.stored() - (line - 1))
        ledger.copy_all()
    assert ledger.check_equal(export("data")) == line
    assert set(new_rows) == {0, 1}, "the worker must die both before and after its commit"


def test_copy_equals_the_export_after_kills_of_worker_database_and_leader(
    new_cluster, database_server, location, rounds
):
    random = Random(7)
    cluster = new_cluster(accounts, start=False)
    addresses = cluster.start_with_http(8080)
    ledger = Ledger(addresses, location)
    workers = [ledger.start_copy() for _ in range(2)]

    def kill_workers(count=1):
        for _ in range(count):
            workers[0].check_running()
            workers.pop(0).kill()
        workers.extend(ledger.start_copy() for _ in range(count))

    def kill_database():
        if database_server:
            database_server.kill()
            database_server.start()
        else:  # SQLite runs inside the workers.
            kill_workers(len(workers))

    faults = [kill_workers, kill_database, cluster.kill_and_restart_leader] * rounds
    random.shuffle(faults)
    for fault in faults:
        # Pausing the idle workers gives them a backlog of three batches, so that the fault finds them at work.
        for worker in workers:
            worker.process.send_signal(signal.SIGSTOP)
        for _ in range(5):
            assert ledger.post_many(random, 500)
        for worker in workers:
            worker.process.send_signal(signal.SIGCONT)
        workers[0].wait("a batch is released", lambda: ledger.held() < 2500)
        print(f"{fault.__name__}: {ledger.held()} events are held")
        fault()
        for worker in workers:
            ledger.wait_released(worker)

    for worker in workers:
        worker.stop()
    cluster.wait_converged()
    cluster.stop_and_verify(replay=False)
    assert ledger.check_equal(export(cluster.data(0))) == 2500 * len(faults)
