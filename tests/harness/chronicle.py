# SPDX-License-Identifier: Apache-2.0
"""Writes histories of tests/programs/chronicle, and records what its clients were told."""

import json
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

from backups import BackupRun, end_of
from cluster import Cluster
from journal_reader import blocks, seal_block
from node import capture, run
from programs import chronicle, lockstep
from support import cluster_settings, flip_bit, journal_records, run_json

actor = "chronicle.Counter/1"
block_header_bytes = 256
member_variables = {"LOCKSTEP_BATCHES_IDLE_CHECKPOINT_MS": "20", "LOCKSTEP_NODE_RESTART_AFTER_CRASH": "true"}
pruning = {f"snapshots.{name}": 0 for name in ("journal_bytes", "journal_hours", "history_bytes")} | {
    "backup.keep_bytes": 0
}


def install(directory, release, fixed=False):
    """Returns the path of a build that declares `release`. A fixed build survives the request that crashes."""
    build = bytes.fromhex(run_json(chronicle, "--version")["build"])
    image = Path(chronicle).read_bytes().replace(b"release=1 fixed=0", b"release=%d fixed=%d" % (release, fixed))
    os.makedirs(directory, exist_ok=True)
    path = Path(directory, f"chronicle-{release}").absolute()
    path.write_bytes(image.replace(b"GNU\0" + build, b"GNU\0" + bytes([release, fixed]) + build[2:]))
    path.chmod(0o700)
    return str(path)


def send(program, address, amount, crashes=False, **flags):
    """Returns the total that the client is told, or None if the request fails."""
    message = json.dumps({"amount": amount} | flags)
    kind = "chronicle.Crash" if crashes else "chronicle.Add"
    done = capture(program, "send", actor, kind, message, "--connect", address, "--json")
    return int(json.loads(done.stdout)["body"]["total"]) if done.returncode == 0 else None


def seqs_by_amount(data):
    """A client may have sent a request again, so the first record counts."""
    records = journal_records(lockstep, data, "--actor", actor, "--type", "chronicle.")
    return {int(record["body"]["amount"]): record["seq"] for record in reversed(records)}


@dataclass
class Request:
    amount: int
    told: int | None
    total: int  # The state after it, as the cluster has kept it.
    seq: int = 0

    @property
    def is_in_break(self):
        return self.told not in (None, self.total)


class Chronicle:
    """A history with a skip, a refilled member, pruning, two upgrades, a rename, a compaction, a break, a rollback and a
    repair. `copies` maps the name of each kind of copy to its path. `requests` lists all requests, in order."""

    def __init__(self, work):
        self.work, self.requests = work, []
        self.programs = [install(f"{work}/releases", release) for release in (1, 2, 3)]
        settings = cluster_settings | {"node.releases": f"{work}/releases"}

        with FixedAdmins(self.programs[0], work, settings, tool=lockstep, start=False) as self.cluster:
            for i in range(3):
                self.cluster.env[i] = member_variables | {"CHRONICLE_HOST": f"{work}/host{i}"}
            self.cluster.start(0, 1, 2)
            self.backup = BackupRun(lockstep, self.cluster.admins(), f"{work}/backup")
            self.write_events()
            self.finish()

        self.make_copies()

    def add(self, **flags):
        amount, total = 1000 + len(self.requests), self.requests[-1].total if self.requests else 0
        told = send(self.programs[0], self.cluster.address(self.cluster.leader()), amount, **flags)
        fails = flags.get("crashes") or flags.get("traps")
        assert (told is None) == bool(fails), self.cluster.logs()
        self.requests.append(Request(amount, told, total if fails else total + amount))

    def settle(self):
        """Lets the backup copy everything, so that it has no gap."""
        self.cluster.wait_healthy()
        self.backup.wait_for_seq(end_of(lockstep, self.cluster.data(self.cluster.leader()))["seq"])

    def let_lead(self, host):
        while (leader := self.cluster.leader()) != host:
            self.cluster.restart(leader, {})

    def upgrade(self, release):
        self.add()
        self.settle()
        run(lockstep, "upgrade", str(release), "--max-pause", "100", "--admin", *self.cluster.admins())
        self.add()

    def write_events(self):
        self.add()
        self.add(crashes=True)
        self.add()
        self.add(traps=True)
        self.prune_and_refill()

        self.upgrade(2)
        run(lockstep, "cluster", "compact", actor, "--admin", *self.cluster.admins())
        self.add()
        self.make_break()
        self.add()

        self.upgrade(3)
        self.repair()
        self.upgrade(2)

    def prune_and_refill(self):
        """Prunes the journal of host 1. A new member on host 2 then gets a snapshot from it."""
        cluster = self.cluster
        self.settle()
        cluster.restart(1, pruning)

        def is_pruned():
            self.add()
            run(lockstep, "cluster", "snapshot", cluster.admin(1))
            return run_json(lockstep, "info", "--quick", cluster.data(1))["positions"]["first"]["seq"] != 0

        cluster.wait("host 1 has pruned its journal", is_pruned)
        cluster.restart(1, {})
        self.let_lead(1)

        cluster.stop(2)
        shutil.rmtree(cluster.data(2))
        cluster.add_voter(2, 4)
        cluster.change("remove", 3)

    def repair(self):
        self.settle()
        self.cluster.stop(0)
        segment = str(min(Path(self.cluster.data(0)).glob("seg-*.jnl")))
        seal = next(block for block in blocks(Path(segment).read_bytes()) if block.kind == seal_block)
        flip_bit(segment, seal.offset + block_header_bytes)
        assert "rebuilt from its valid blocks" in run(lockstep, "recover", "journal", self.cluster.data(0))
        self.cluster.start(0)

    def make_break(self):
        """Host 1 tells a client another total than the majority computes. The majority's state is confirmed."""
        self.let_lead(1)
        self.settle()
        Path(f"{self.work}/host1").write_text("7")
        self.add(reads_host=True)
        assert self.requests[-1].is_in_break
        for i in 0, 1:
            self.cluster.wait_log("saved a divergence bundle", i)
        os.remove(f"{self.work}/host1")

        unfence = lockstep, "recover", "unfence", "--admin", *self.cluster.admins()
        self.cluster.wait(
            "the break is confirmed", lambda: capture(*unfence, "--source=1", "--confirm").returncode == 0
        )
        self.cluster.wait("host 1 discards its state", lambda: capture(*unfence).returncode == 0)
        self.cluster.wait_healthy()

    def finish(self):
        self.add()
        self.settle()
        self.backup.wait("the backup has all executables", lambda: self.backup_executables() == 4)
        self.backup.stop()
        self.cluster.stop()

    def backup_executables(self):
        return sum(
            "has its executable" in event["text"]
            for event in run_json(lockstep, "info", self.backup.location)["events"]
        )

    def make_copies(self):
        whole, work = self.cluster.data(0), self.work
        seqs = seqs_by_amount(whole)
        for request in self.requests:
            request.seq = seqs[request.amount]
        self.renamed_seq = journal_records(lockstep, whole, "--type", "activate")[0]["seq"]

        run(lockstep, "journal", "cut", whole, "start..end", "--out", f"{work}/cut", "--executables")
        self.copies = {
            "whole": whole,
            "pruned": self.cluster.data(1),
            "refilled": self.cluster.data(2),
            "backup": self.backup.location,
            "cut": f"{work}/cut",
            "foreign cut": shutil.copytree(f"{work}/cut", f"{work}/foreign"),
            "no snapshots": shutil.copytree(f"{work}/cut", f"{work}/bare", ignore=shutil.ignore_patterns("*.snp")),
            "bundle": str(min(Path(whole).glob("bundle-*"))),
        }


class FixedAdmins(Cluster):
    """`backup` and `upgrade` reconnect to a member after it restarts."""

    def admin_to_bind(self, i):
        return self.network.address(i, 7171)
