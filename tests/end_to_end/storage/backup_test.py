# SPDX-License-Identifier: Apache-2.0
"""`backup` survives kills, failovers and a failing target, and `verify` finds damage. A remote is rclone's
WebDAV server on loopback."""

import contextlib
import glob
import hashlib
import http.client
import http.server
import os
import re
import select
import shutil
import signal
import socket
import socketserver
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from backups import BackupRun, end_of
from full_disk_test import fill, small_disk
from node import Process, capture, free_ports, run
from programs import bank, lockstep
from support import fails, load, run_json, serve, wait_idle_checkpoint


@contextlib.contextmanager
def remote(directory):
    """Serves `directory` as the remote "dav:"."""
    os.makedirs(directory, exist_ok=True)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    os.environ |= {
        "RCLONE_CONFIG": os.devnull,
        "RCLONE_CONFIG_DAV_TYPE": "webdav",
        "RCLONE_CONFIG_DAV_URL": f"http://{address}",
        "NO_PROXY": "127.0.0.1",
    }
    ends_with_parent = "setpriv", "--pdeathsig", "KILL"
    webdav = "rclone", "serve", "webdav", directory, "--addr", address, "--dir-cache-time", "0"
    with Process(*ends_with_parent, *webdav) as server:
        server.wait(
            "the remote answers", lambda: capture("rclone", "lsf", "--low-level-retries", "1", "dav:").returncode == 0
        )
        yield server


@pytest.fixture(params=["directory", "remote"])
def location(request):
    """A backup whose files are in ./store/bank."""
    with remote("store") if request.param == "remote" else contextlib.nullcontext():
        yield "dav:bank" if request.param == "remote" else "store/bank"


def start_backup(node, location, *options, **more):
    return BackupRun(lockstep, [node.addresses["admin"]], location, *options, **more)


def snapshot(node):
    run(lockstep, "cluster", "snapshot", node.addresses["admin"])


def objects(kind):
    return sorted(glob.glob(f"store/bank/{kind}-*.zst"))


def last_seq(path):
    return int(os.path.basename(path).split("-")[3])


def exported(data, at):
    return run(bank, "state", "export", "--data", data, "--at", at)


def check_restores_all(backup, data):
    """Requires that the backup gets all of the idle node in `data`, and restores its state."""
    backup.wait_for_seq(end_of(lockstep, data)["seq"])
    backup.stop()
    assert run_json(bank, "verify", backup.location)["verdict"] == "equal"
    end = run_json(bank, "restore", backup.location, "--data", "restored")["end"]
    assert exported("restored", "end") == exported(data, end["time"]) != ""


def test_two_processes_follow_a_cluster_through_failovers(new_cluster):
    with new_cluster(bank, start=False) as cluster:
        cluster.admin_to_bind = lambda i: cluster.network.address(i, 7171)
        cluster.start(0, 1, 2)
        first, second = (BackupRun(lockstep, cluster.admins(), "store/bank") for _ in range(2))
        for i in range(3):
            load(cluster.nodes[cluster.leader()], 5000)
            snapshot(cluster.nodes[cluster.leader()])
            cluster.kill(i)
            load(cluster.nodes[cluster.leader()], 5000)
            first.wait_for_seq(end_of(lockstep, cluster.data(cluster.leader()))["seq"])
            cluster.start(i)
        cluster.wait_converged()
        cluster.wait(
            "no member sees a lag",
            lambda: all(node.metrics().get("lockstep_backup_lag_seconds") == 0 for node in cluster.nodes),
        )
        second.stop()
        check_restores_all(first, cluster.data(0))


@pytest.mark.parametrize("call", ["sendfile", "fdatasync", "rename", "fsync", "unlink"])
def test_kill_at_each_step_of_a_directory(call):
    """Kills the process before the system calls that store and remove an object. It uploads logs and snapshots, and
    removes those that expire."""
    with serve(bank, "data") as node:
        for count in 1, 2:
            calls = "/^" + call
            traced = ["-f", "-o", os.devnull, "-e", f"trace={calls}", "-e", f"inject={calls}:signal=KILL:when={count}"]
            backup_run = lockstep, "backup", "store/bank", "--admin", node.addresses["admin"]
            doomed = Process("strace", *traced, *backup_run, "--keep-days", "1e-9")
            doomed.wait("the process is killed", lambda: not doomed.running() or (load(node, 2000) and snapshot(node)))
            if "PTRACE" in doomed.log_text():
                pytest.skip("ptrace is not permitted")
            assert doomed.process.returncode == -signal.SIGKILL
        load(node, 2000)
        check_restores_all(start_backup(node, "store/bank"), "data")


class KillingProxy(socketserver.ThreadingTCPServer):
    """Stands before the remote "dav:", and kills `victim` at its first request with the HTTP method `method`. If `when`
    is "before", the remote gets all of that request but its last byte. Otherwise it also answers."""

    daemon_threads = True

    def __init__(self, method, when):
        super().__init__(("127.0.0.1", 0), None)
        self.method, self.when, self.victim = method.encode(), when, None
        self.remote_port = int(os.environ["RCLONE_CONFIG_DAV_URL"].rsplit(":", 1)[1])
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client, _address):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.remote_port)) as server:
            is_fatal = False
            while data := (sender := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                is_fatal = is_fatal or (sender is client and data.startswith(self.method + b" "))
                if is_fatal and self.when == "before":
                    server.sendall(data[:-1])
                if is_fatal and (self.when == "before" or sender is server):
                    return self.victim.process.kill()
                (server if sender is client else client).sendall(data)


@pytest.mark.parametrize("method", ["PUT", "MOVE", "DELETE"])
def test_kill_at_each_step_of_a_remote(method):
    with remote("store"), serve(bank, "data") as node:
        for when in "before", "after":
            with KillingProxy(method, when) as proxy:
                url = {"RCLONE_CONFIG_DAV_URL": f"http://127.0.0.1:{proxy.server_address[1]}"}
                proxy.victim = doomed = start_backup(node, "dav:bank", "--keep-days", "1e-9", env=url)
                doomed.wait(
                    "the process is killed", lambda: not doomed.running() or (load(node, 2000) and snapshot(node))
                )
                proxy.shutdown()
            assert doomed.process.returncode == -signal.SIGKILL
        load(node, 2000)
        check_restores_all(start_backup(node, "dav:bank"), "data")


def test_uploads_share_one_rclone_until_it_dies(work):
    Path("rclone").write_text(f'#!/bin/sh\necho $$ "$@" >>{work}/starts\nexec {shutil.which("rclone")} "$@"')
    os.chmod("rclone", 0o700)

    def starts():
        return [line.split() for line in Path("starts").read_text().splitlines()]

    with remote("store"), serve(bank, "data") as node:
        backup = start_backup(node, "dav:bank", env={"PATH": f"{work}:{os.environ['PATH']}"})
        backup.wait("twenty logs are stored", lambda: load(node, 10) and len(objects("log")) >= 20)
        assert len(starts()) < 20
        (server,) = [int(pid) for pid, verb, *_ in starts() if verb == "rcd"]

        os.kill(server, signal.SIGKILL)
        load(node, 10)
        check_restores_all(backup, "data")


@contextlib.contextmanager
def proxy_that_fails_after_a_rename():
    """Stands before the remote "dav:". It performs the first rename, but reports a failure. Yields the renames."""
    address, renames = os.environ["RCLONE_CONFIG_DAV_URL"].removeprefix("http://"), []

    class Proxy(http.server.BaseHTTPRequestHandler):
        def forward(self):
            with contextlib.closing(http.client.HTTPConnection(address)) as upstream:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                upstream.request(self.command, self.path, body, dict(self.headers))
                response = upstream.getresponse()
                body = response.read()

            if self.command == "MOVE":
                renames.append(self.path)
            self.send_response_only(403 if self.command == "MOVE" and len(renames) == 1 else response.status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def __getattr__(self, name):
            """The server calls do_METHOD for each request."""
            if not name.startswith("do_"):
                raise AttributeError(name)
            return self.forward

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        os.environ["RCLONE_CONFIG_DAV_URL"] = f"http://127.0.0.1:{server.server_port}"
        try:
            yield renames
        finally:
            server.shutdown()


def test_an_upload_is_repeated_although_its_first_attempt_has_stored_the_object():
    with remote("store"), proxy_that_fails_after_a_rename() as renames, serve(bank, "data") as node:
        load(node, 10)
        backup = start_backup(node, "dav:bank")
        backup.wait("the first rename has failed", lambda: renames and "retrying" in backup.log_text())

        load(node, 2000)  # Enough for a checkpoint, which `verify` needs.
        check_restores_all(backup, "data")


def test_signal_during_the_first_listing(work):
    Path("rclone").write_text("#!/bin/sh\ntouch listing\nexec sleep 1000")
    os.chmod("rclone", 0o700)
    backup = BackupRun(lockstep, ["127.0.0.1:1"], "dav:bank", env={"PATH": f"{work}:{os.environ['PATH']}"})
    backup.wait("the listing has begun", lambda: os.path.exists("listing"))
    backup.process.terminate()
    backup.finish(0)


@pytest.mark.parametrize("has_bucket", [True, False])
def test_bucket_is_created_only_if_it_is_missing(has_bucket):
    """The S3 server denies the creation of a bucket that exists, as it does for a credential without that right."""
    stored = {"/bucket": b""} if has_bucket else {}

    class S3(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

        def answer(self, status, body=b"", content=b""):
            self.send_response(status)
            self.send_header("Content-Length", len(body or content if self.command == "HEAD" else body))
            self.send_header("Last-Modified", self.date_time_string())
            self.send_header("ETag", f'"{hashlib.md5(content).hexdigest()}"')
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

        def do_PUT(self):
            path, content = (
                self.path.split("?")[0].rstrip("/"),
                self.rfile.read(int(self.headers.get("Content-Length", 0))),
            )
            if (path == "/bucket") == ("/bucket" in stored):
                return self.answer(403, b"<Error><Code>AccessDenied</Code></Error>")
            stored[path] = content
            self.answer(200, content=content)

        def do_GET(self):
            path = self.path.split("?")[0].rstrip("/")
            if path not in stored:
                return self.answer(404, b"<Error><Code>NoSuchBucket</Code></Error>")
            self.answer(200, b"<ListBucketResult/>" if path == "/bucket" else stored[path], stored[path])

        do_HEAD = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), S3) as server, serve(bank, "data") as node:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        os.environ.pop("AWS_CA_BUNDLE", None)
        settings = {
            "RCLONE_CONFIG": os.devnull,
            "RCLONE_CONFIG_S3_TYPE": "s3",
            "RCLONE_CONFIG_S3_PROVIDER": "Other",
            "RCLONE_CONFIG_S3_ENDPOINT": f"http://127.0.0.1:{server.server_port}",
            "NO_PROXY": "127.0.0.1",
        }
        backup = start_backup(node, "s3:bucket/bank", env=settings)
        backup.wait("an upload has ended", lambda: len(stored) > 1 or "cannot store" in backup.log_text())
        assert any(path.startswith("/bucket/bank/log-") for path in stored)
        server.shutdown()


def test_stalled_remote_delays_no_commit():
    with remote("store") as server, serve(bank, "data") as node:
        backup = start_backup(node, "dav:bank", env={"RCLONE_TIMEOUT": "1s", "RCLONE_LOW_LEVEL_RETRIES": "1"})
        load(node, 1000)
        backup.wait_for_seq(1000)
        server.process.send_signal(signal.SIGSTOP)
        load(node, 20_000)
        backup.wait_log("cannot store batches")
        assert node.metrics()["lockstep_backup_lag_seconds"] > 0
        server.process.send_signal(signal.SIGCONT)
        check_restores_all(backup, "data")


def test_a_backup_lags_before_it_has_stored_anything():
    def lag_after_report(node, stored, time_ns):
        node.get(f"/backup?client=1&stored={stored}&time={time_ns}&restorable=1")
        return node.metrics()["lockstep_backup_lag_seconds"]

    with serve(bank, "data") as node:
        load(node, 10, "--depth", "1")
        assert lag_after_report(node, stored=0, time_ns=0) > 0

        hour_ago_ns = time.time_ns() - 3600 * 10**9
        assert lag_after_report(node, stored=1, time_ns=hour_ago_ns) > 3000


@pytest.mark.parametrize("is_remote", [False, True])
def test_full_target_loses_nothing(is_remote):
    with small_disk(64) as mount, remote(mount) if is_remote else contextlib.nullcontext(), serve(bank, "data") as node:
        backup = start_backup(node, "dav:bank" if is_remote else f"{mount}/bank", env={"RCLONE_LOW_LEVEL_RETRIES": "1"})
        load(node, 1000)
        backup.wait_for_seq(1000)
        backup.wait_log("stored the executable")  # A failed upload would free its space.
        fill(f"{mount}/filler")
        load(node, 20_000)
        backup.wait_log("cannot store batches")
        assert run_json(lockstep, "info", backup.location)["damaged"] == []
        os.unlink(f"{mount}/filler")
        check_restores_all(backup, "data")


@pytest.mark.parametrize("keep_bytes", [1 << 30, 1])
def test_node_keeps_batches_up_to_its_limit(keep_bytes):
    settings = {"snapshots.journal_bytes": 0, "snapshots.journal_hours": 0, "backup.keep_bytes": keep_bytes}
    with serve(bank, "data", settings=settings) as node:
        load(node, 1000)
        backup = start_backup(node, "store/bank")
        backup.wait_for_seq(1000)
        node.wait("the node knows of the backup", lambda: "lockstep_backup_lag_seconds" in node.metrics())
        backup.stop()
        snapshot(node)
        node.stop()
    with serve(bank, "data", settings=settings) as node:
        for _ in range(4):
            load(node, 200_000)
            snapshot(node)
        if keep_bytes == 1:
            node.wait("the journal is pruned", lambda: not os.path.exists("data/seg-0000000000000002.jnl"))
        backup = start_backup(node, "store/bank")
        check_restores_all(backup, "data")
    status = run_json(lockstep, "info", "store/bank")
    assert len(status["gaps"]) == len(status["ranges"]) - 1 == backup.log_text().count("has a gap") == (keep_bytes == 1)
    run(bank, "restore", "store/bank", "--before", "500", "--data", "early")
    if keep_bytes == 1:
        fails(5, ["the backup can restore"], bank, "restore", "store/bank", "--before", "100000", "--data", "in_gap")


def test_rolled_back_node_adds_nothing():
    with serve(bank, "data") as node:
        load(node, 1000)
        node.stop()
    shutil.copytree("data", "rolled_back")
    with serve(bank, "data") as node:
        load(node, 3000, "--depth", "1")
        check_restores_all(start_backup(node, "store/bank"), "data")
    stored = objects("*")
    with serve(bank, "rolled_back") as node:
        load(node, 10)
        snapshot(node)
        backup = start_backup(node, "store/bank")
        backup.wait_log("rolled back")
        node.wait("the node sees a lag", lambda: node.metrics().get("lockstep_backup_lag_seconds", 0) > 0)
        backup.wait("the backup stops", lambda: not backup.running() or not load(node, 3000, "--depth", "1"))
        backup.finish(4)
    assert objects("*") == stored


def record_three_parts(location):
    """Backs up three runs of 3,000 requests. The first two end with a snapshot. Returns the last log of each run."""
    logs = []
    with serve(bank, "data") as node:
        backup = start_backup(node, location)
        for part in range(3):
            load(node, 3000)
            if part == 2:
                wait_idle_checkpoint(node)  # The backup must end where the journal does.
            backup.wait_for_seq(end_of(lockstep, "data")["seq"])
            logs.append(objects("log")[-1])
            if part < 2:
                backup.wait(
                    "a later snapshot is stored",
                    lambda: (
                        max(map(last_seq, objects("snapshot")), default=0) > last_seq(logs[-1])
                        or (load(node, 1000) and snapshot(node))
                    ),
                )
        backup.stop()
    return logs


@pytest.mark.usefixtures("idle_checkpoints")
def test_damage_is_named_and_never_restored(location):
    _, middle, last = record_three_parts(location)
    end = run_json(lockstep, "info", location)["end"]
    expected = exported("data", end["time"])

    def flip(path, data):
        path.write_bytes(data[: len(data) // 2] + bytes([data[len(data) // 2] ^ 1]) + data[len(data) // 2 + 1 :])

    def truncate(path, data):
        path.write_bytes(data[:-1])

    def remove(path, _):
        path.unlink()

    newest_snapshot = objects("snapshot")[-1]
    for name, harm, phrase, is_needed in (
        (middle, flip, "altered", False),
        (middle, truncate, "truncated", False),
        (middle, remove, "MISSING", False),
        (newest_snapshot, flip, "altered", False),
        (last, flip, "altered", True),
    ):
        path, intact = Path(name), Path(name).read_bytes()
        harm(path, intact)
        fails(
            3,
            [path.name[: 16 if harm is remove else None], phrase, "restores   the start of the journal to"],
            bank,
            "verify",
            location,
        )
        if is_needed:
            fails(3, [path.name, "the backup can restore"], bank, "restore", location, "--data", "restored")
            assert not os.path.exists("restored")
        else:
            run(bank, "restore", location, "--data", "restored")
            assert exported("restored", "end") == expected
            shutil.rmtree("restored")
        if name == middle:
            fails(3, [], bank, "restore", location, "--before", str(last_seq(path) + 1), "--data", "restored")
        path.write_bytes(intact)

    # A new run copies a damaged last log again.
    truncate(Path(last), Path(last).read_bytes())
    with serve(bank, "data") as node:
        backup = start_backup(node, location)
        backup.wait_for_seq(end["seq"])
    run(bank, "restore", location, "--data", "restored")


@pytest.mark.usefixtures("idle_checkpoints")
def test_debugging_commands_fetch_only_what_they_need(location):
    first, _, _ = record_three_parts(location)
    seq = run(lockstep, "journal", "dump", "data", "--type", "Deposit", "--last", "500").split()[0]
    commands = (
        ["state", "show", "--at", seq],
        ["state", "diff", str(int(seq) - 5), seq],
        ["replay", "trace", seq],
        ["journal", "dump", seq],
        ["journal", "dump", seq, "--actor", "bank.Branch"],
        ["journal", "dump", "--last", "3"],
        ["replay", "blame", "bank.Branch/3", "--from", str(int(seq) - 99), "--to", seq],
        ["state", "export", "--requests", "--from", str(int(seq) - 99), "--to", seq],
    )
    assert run_json(bank, "verify", "--replay", "--data", location)["data"] == location
    run(bank, "journal", "cut", location, "100..200", "-o", "slice")
    for unneeded in first, objects("snapshot")[0]:
        Path(unneeded).write_bytes(bytes(os.path.getsize(unneeded)))
    os.environ["TMPDIR"] = os.path.abspath("scratch")
    os.mkdir("scratch")
    for command in commands:
        original, fetched = (capture(bank, *command, "--data", data) for data in ("data", location))
        assert (fetched.returncode, fetched.stdout) == (
            original.returncode,
            re.sub(r"\bdata$", location, original.stdout, flags=re.M),
        ), fetched.stderr
        assert fetched.stdout and not os.listdir("scratch")
    at_snapshot = str(last_seq(objects("snapshot")[-1]))
    assert run(lockstep, "state", "export", "--data", location, "--at", at_snapshot) == exported("data", at_snapshot)
    fails(5, ["can restore the start of the journal to"], bank, "state", "show", "--data", location, "--at", "99999999")
    assert "\nrestores   the start of the journal to" in run(lockstep, "info", location)


@pytest.mark.usefixtures("idle_checkpoints")
def test_retention_keeps_a_snapshot_and_the_later_logs():
    record_three_parts("store/bank")
    before = run_json(lockstep, "info", "store/bank")
    with serve(bank, "data") as node:
        backup = start_backup(node, "store/bank", "--keep-days", "1e-9")
        backup.wait_log("removed")
        check_restores_all(backup, "data")
    (only,) = run_json(lockstep, "info", "store/bank")["ranges"]
    assert only["first"]["batch"] >= before["snapshots"][-1]["batch"]


def test_backup_token_only_reads():
    for name in "backup.token", "wrong.token":
        Path(name).write_text(name * 4)
        os.chmod(name, 0o600)
    with serve(bank, "data", settings={"backup.token_file": os.path.abspath("backup.token")}) as node:
        load(node, 1000)
        start_backup(node, "store/bank", "--token-file", "wrong.token").finish(2)
        fails(2, ["rejected"], lockstep, "cluster", "snapshot", node.addresses["admin"], "--token-file", "backup.token")
        for path in "/backup", "/backup/log?from=1":
            with pytest.raises(urllib.error.HTTPError, match="401"):
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                    f"http://{node.addresses['admin']}{path}"
                )
        check_restores_all(start_backup(node, "store/bank", "--token-file", "backup.token"), "data")
