# SPDX-License-Identifier: Apache-2.0
"""Opens the data directories that each version of lockstep wrote. See docs/reference/compatibility.md.

A version's folder holds `data.tar.gz`, with the directories of a standalone node and of three members,
`backup.tar.gz`, with the backup of another node, and `recorded.json`, with the values that their clients saw. The nodes
run with a fake clock, so that sessions do not expire and timers fire only when a test wants them to."""

import contextlib
import http.client
import json
import re
import socket
import struct
import time
from pathlib import Path

import pytest

from backups import BackupRun, end_of
from cluster import write_config
from hostile import name_id
from node import run, timeout_s
from programs import depot, lockstep as tool
from support import fails, flip_bit, forget_boot, patched_build, run_json, serve, set_clock

HERE = Path(__file__).resolve().parent
OWN = run_json(depot, "--version")
WRITTEN_AT, DAY = 1_767_225_600, 86_400  # 2026-01-01
GENESIS = {
    "genesis.shards": 4,
    "genesis.seed": 1,
    "genesis.checkpoint_interval": 16,
    "genesis.session_expiry_ms": 30 * DAY * 1000,
    "genesis.idempotency_window_ms": 30 * DAY * 1000,
}
HTTP = {"http.listen": "127.0.0.1:0"}
# Item N has the count N. Items 1 to 60 and the removal of item 7 precede the snapshot.
BEFORE_SNAPSHOT, ITEMS, TAKEN = 60, 80, (7, 70)
STORED = sum(range(1, ITEMS + 1))
REPORT = {
    "items": ITEMS - 2,
    "total": STORED - sum(TAKEN),
    "crates": STORED - sum(TAKEN),
    "labels": STORED,
    "history": STORED,
    "recent": 76 + 77 + 78 + 79 + 80,
    "fine": sum(range(1, ITEMS + 1, 2)),
    "worth": "810.00",
    "last_label": "a label that is too long to be stored inline: 80",
    "receipts": STORED,
    "reminders": 0,
    "ticks": 0,
}


def request(node, message, body, key=None, status=200):
    with contextlib.closing(http.client.HTTPConnection(node.addresses["http"], timeout=timeout_s)) as connection:
        connection.request("POST", f"/v1/Depot/1/{message}", json.dumps(body), {"Idempotency-Key": key} if key else {})
        response = connection.getresponse()
        reply = json.load(response)
    assert response.status == status, reply
    return reply.get("body")


def store(node, item):
    label = f"a label that is too long to be stored inline: {item}" if item % 4 == 0 else f"label {item % 9}"
    return request(
        node,
        "Store",
        {"item": item, "count": item, "label": label, "grade": ["Plain", "Fine"][item % 2]},
        key=f"store-{item}",
    )


def audit(node):
    return {"reminders": 0, "ticks": 0} | request(node, "Audit", {})


def events(node, start, count):
    subscribe = node.client_command("subscribe", "depot.Depot/1", "arrivals")
    lines = run(*subscribe, "--from", start, "--count", str(count), "--json")
    return [json.loads(line) for line in lines.splitlines()]


def take_in_session(node, item, session=bytes(16)):
    """Sends Take as request 1 of a session, as a client of protocol version 2 does. Leaves the session open.
    Returns the session's ID and secret, and the reply."""
    with (
        socket.create_connection(("127.0.0.1", node.port("listen")), timeout_s) as peer,
        peer.makefile("rb") as replies,
    ):

        def exchange(kind, payload, number=0, message=0, actor=0, key=0):
            peer.sendall(struct.pack("<IBxxxQIIQ", len(payload), kind, number, message, actor, key) + payload)
            length, reply_kind = struct.unpack_from("<IB", replies.read(32))
            reply = replies.read(length)
            assert reply_kind != 6, f"the node replied with the error {reply}"
            return reply

        hello_ok = exchange(1, b"LOCKSTEP" + struct.pack("<HHI", 2, 2, 3) + session + bytes(16))
        stock = exchange(3, struct.pack("<I", item), 1, name_id("depot.Take"), name_id("depot.Depot"), 1)
    return hello_ok[16:32], list(struct.unpack("<ii", stock))


def clock_at(work, seconds_after_writing):
    return set_clock(work, f"{int(WRITTEN_AT + seconds_after_writing - time.time()):+d}")


@contextlib.contextmanager
def three_members(new_cluster, program, work, env, settings):
    with new_cluster(program, HTTP | settings, start=False) as cluster:
        cluster.env = dict.fromkeys(range(3), env)
        cluster.start(0, 1, 2)
        yield cluster


# Writing.


def fill(node, all_nodes):
    """Sends the requests, and returns the values that the test cannot compute."""
    sessions = {}
    for items, taken in (range(1, BEFORE_SNAPSHOT + 1), TAKEN[0]), (range(BEFORE_SNAPSHOT + 1, ITEMS + 1), TAKEN[1]):
        for item in items:
            store(node, item)
        request(node, "Fail", {}, status=500)
        session, reply = take_in_session(node, taken)
        sessions[taken] = {"session": session.hex(), "reply": reply}
        if taken == TAKEN[0]:
            for each in all_nodes:
                run(tool, "cluster", "snapshot", each.addresses["admin"])
    return {
        "sessions": sessions,
        "lottery": audit(node)["lottery"],
        "position": events(node, "oldest", 50)[-1]["position"],
    }


def pack(archive, work, *names):
    run(
        "tar",
        "-C",
        work,
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        f"--mtime=@{WRITTEN_AT}",
        "--exclude=admin.token",
        "-I",
        "gzip -9n",
        "-cf",
        str(archive),
        *names,
    )


def write_backup(folder, program, work, env):
    with serve(program, f"{work}/backed_up", settings=GENESIS | HTTP, env=env) as node:
        fill(node, [node])
        backup = BackupRun(tool, [node.addresses["admin"]], f"{work}/backup")
        backup.wait_for_seq(end_of(tool, f"{work}/backed_up")["seq"])
        backup.wait("the backup has the snapshot", lambda: list(Path(work, "backup").glob("snapshot-*.zst")))
        backup.stop()
    pack(folder / "backup.tar.gz", work, "backup")


def write(new_cluster, work):
    folder = HERE / OWN["version"]
    assert not folder.exists(), (
        f"{folder} exists; raise the version first, because a published archive must never change"
    )
    # Another build ID makes every later start verify the hashes, even if the program is built from the same source.
    build_id = re.search(r"Build ID: (\w+)", run("readelf", "-n", depot))[1]
    program, env = patched_build(depot, build_id, f"{work}/depot"), clock_at(work, 0)
    recorded = {"written_by": run_json(program, "--version")}
    with serve(program, f"{work}/standalone", settings=GENESIS | HTTP, env=env) as node:
        recorded["standalone"] = fill(node, [node])
        node.stop()
    with three_members(new_cluster, program, work, env, GENESIS) as cluster:
        recorded["cluster"] = fill(cluster.nodes[cluster.leader()], cluster.nodes)
        cluster.wait_converged()
        cluster.stop()
    for name in ("standalone", "data1", "data2", "data3"):
        forget_boot(f"{work}/{name}")
    folder.mkdir()
    pack(folder / "data.tar.gz", work, "standalone", "data1", "data2", "data3")
    write_backup(folder, program, work, env)
    (folder / "recorded.json").write_text(json.dumps(recorded, indent=2) + "\n")
    print(f"wrote {folder}")


def test_this_version_has_an_archive(new_cluster, work, pytestconfig):
    if pytestconfig.getoption("update"):
        write(new_cluster, work)
    assert (HERE / OWN["version"]).is_dir(), (
        f"version {OWN['version']} has no archive; run `./dev test golden --update`"
    )


# Checking.


@pytest.fixture(params=sorted({OWN["version"], *(folder.name for folder in HERE.glob("[0-9]*"))}))
def recorded(work, request):
    """Extracts the archive of each version into `work`, and returns its recorded values."""
    run("tar", "-C", work, "-xzf", str(HERE / request.param / "data.tar.gz"))
    return json.loads((HERE / request.param / "recorded.json").read_text())


@pytest.fixture
def same_execution_version(recorded):
    if recorded["written_by"]["execution_version"] != OWN["execution_version"]:
        series = recorded["written_by"]["version"].rpartition(".")[0] + "."
        assert not OWN["version"].startswith(series), "a patch version must not change the execution version"
        pytest.skip("only an upgrade can open the data of an earlier execution version")


def check_files(data):
    """Checks each file by itself, because a node would silently do without a corrupt snapshot."""
    run(tool, "verify", "--files", data)


def check_clients(node, recorded):
    """Repeats old requests, which must return their first replies and change nothing. Then makes a new request."""
    assert store(node, 3) == {"items": 3, "total": 6}
    assert store(node, ITEMS) == {"items": ITEMS - 1, "total": STORED - TAKEN[0]}
    for item, first in recorded["sessions"].items():
        assert take_in_session(node, int(item), bytes.fromhex(first["session"]))[1] == first["reply"]
    assert (report := audit(node)) == REPORT | {"lottery": recorded["lottery"]}, report
    assert store(node, ITEMS + 1) == {"items": REPORT["items"] + 1, "total": REPORT["total"] + ITEMS + 1}
    assert [event["body"]["item"] for event in events(node, recorded["position"], 31)] == list(range(51, ITEMS + 2))


@pytest.mark.usefixtures("same_execution_version")
def test_replay_gives_the_recorded_hashes(work):
    data = f"{work}/standalone"
    check_files(data)
    run(depot, "verify", "--replay", "--data", data, "--executors", "3")  # Starts at batch 1.
    run(depot, "verify", "--replay", "--data", data, "--from", "end")  # Starts at the snapshot.


@pytest.mark.usefixtures("same_execution_version")
def test_node_serves(work, recorded):
    with serve(depot, f"{work}/standalone", settings=HTTP, env=clock_at(work, 3600)) as node:
        node.wait_log("checking that this build")
        check_clients(node, recorded["standalone"])
        node.stop()


@pytest.mark.usefixtures("same_execution_version")
def test_cluster_serves(new_cluster, work, recorded):
    for member in 1, 2, 3:
        check_files(f"{work}/data{member}")
    with three_members(new_cluster, depot, work, clock_at(work, 3600), GENESIS) as cluster:
        check_clients(cluster.nodes[cluster.leader()], recorded["cluster"])
        cluster.wait_converged()
        cluster.tool = tool
        cluster.stop_and_verify()


def test_upgrade_keeps_state_and_timers(work, recorded):
    data = f"{work}/standalone"
    changed_limit = write_config(f"{work}/upgrade.toml", {"genesis.checkpoint_interval": 32})
    env = clock_at(work, 3600)
    run("env", *map("=".join, env.items()), depot, "upgrade", "--data", data, "--config", changed_limit)
    with serve(depot, data, settings=HTTP, env=env) as node:
        assert node.status()["release"] == 2
        check_clients(node, recorded["standalone"])
        node.stop()
    forget_boot(data)
    with serve(depot, data, settings=HTTP, env=clock_at(work, 8 * DAY)) as node:
        node.wait(
            "the timers fire", lambda: audit(node).items() >= {"reminders": STORED + ITEMS + 1, "ticks": 1}.items()
        )


def test_backup_restores_at_its_snapshot_and_upgrades(work, recorded):
    run("tar", "-C", work, "-xzf", str(HERE / recorded["written_by"]["version"] / "backup.tar.gz"))
    backup, data, env = f"{work}/backup", f"{work}/restored", clock_at(work, 3600)
    if recorded["written_by"]["execution_version"] == OWN["execution_version"]:
        run(depot, "verify", backup)
    else:
        fails(4, ["execution version", "Use the executable of release 1"], depot, "restore", backup, "--data", data)
    run(tool, "journal", "cut", backup, "-1..end", "-o", f"{work}/cut")
    (snapshot,) = Path(work, "cut").glob("snap-*.snp")
    run(tool, "restore", str(snapshot), "--data", data)
    changed_limit = write_config(f"{work}/upgrade.toml", {"genesis.checkpoint_interval": 32})
    run("env", *map("=".join, env.items()), depot, "upgrade", "--data", data, "--config", changed_limit)
    with serve(depot, data, settings=HTTP, env=env) as node:
        total = sum(range(1, BEFORE_SNAPSHOT + 1)) - TAKEN[0]
        assert audit(node).items() >= {"items": BEFORE_SNAPSHOT - 1, "total": total, "crates": total}.items()
        assert store(node, 3) == {"items": 3, "total": 6}
        assert store(node, ITEMS) == {"items": BEFORE_SNAPSHOT, "total": total + ITEMS}


@pytest.mark.usefixtures("same_execution_version")
def test_damage_is_detected(work):
    for pattern, offset in ("seg-*1.jnl", 5 * 4096 + 300), ("snap-*.snp", 4096 + 100), ("hashlog", 128 + 50):
        file = max(Path(work, "standalone").glob(pattern))
        flip_bit(file, offset)
        try:
            test_replay_gives_the_recorded_hashes(work)
        except AssertionError:
            flip_bit(file, offset)
        else:
            raise AssertionError(f"a flipped bit in {file.name} was not detected")
    test_replay_gives_the_recorded_hashes(work)
