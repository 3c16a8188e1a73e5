#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Stores the history of ledger.Ledger in SQLite, and then lets the ledger evict those transfers."""

import argparse
import json
import sqlite3

import stream_worker

BATCH_EVENTS = 4096  # The most that one Release may evict.
CREATE_TABLE = """
CREATE TABLE IF NOT EXISTS transfers (
    number INTEGER PRIMARY KEY,   -- Of the event.
    id     TEXT NOT NULL UNIQUE,  -- In decimal. SQLite's integers have only 64 bits.
    posted TEXT NOT NULL          -- The event as JSON.
)
"""


def to_row(event):
    wide = event.body["transfer"]["id"]
    transfer_id = int(wide["high"]) << 64 | int(wide["low"])
    return event.position.number, str(transfer_id), json.dumps(event.body)


def store(database, previous, events):
    """Stores those of the events that are new, in one transaction. The others must equal the stored rows."""
    rows = [to_row(event) for event in events]
    first, last = rows[0][0], rows[-1][0]

    with database:
        (stored,) = database.execute("SELECT coalesce(max(number), 0) FROM transfers").fetchone()
        if stored < previous.number:
            raise stream_worker.FatalError(
                f"the database lacks events {stored + 1} to {previous.number}; pass the database that has them"
            )

        database.executemany("INSERT OR IGNORE INTO transfers VALUES (?, ?, ?)", rows)
        select = "SELECT * FROM transfers WHERE number BETWEEN ? AND ? ORDER BY number"
        if database.execute(select, (first, last)).fetchall() != rows:
            raise stream_worker.FatalError(
                f"events {first} to {last} differ from those in the database; check that it belongs to this ledger, "
                "and that the ledger was not restored from a backup"
            )


def work(options):
    database = sqlite3.connect(options.database)
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("PRAGMA synchronous = FULL")
    database.execute(CREATE_TABLE)
    ledger = stream_worker.Actor(stream_worker.connect(options.nodes), "ledger.Ledger")

    def deliver(previous, events):
        store(database, previous, events)

    def release(events, _result):
        ledger.request("ledger.Release", {"position": str(events[-1].position)})

    stream_worker.HeldStream(ledger, "history", "ledger.GetRange").follow(deliver, release, BATCH_EVENTS)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, epilog=stream_worker.TOKEN_HELP)
    parser.add_argument("nodes", help=stream_worker.NODES_HELP)
    parser.add_argument("database", help="SQLite file, which is created if it does not exist")
    stream_worker.run(work, parser.parse_args(), errors=(sqlite3.Error,))
