# SPDX-License-Identifier: Apache-2.0
"""Runs nodes under the limits and conventions of a host: CPU sets, rlimits, log rotation, stalled logs and systemd."""

import contextlib
import json
import os
import resource
import signal
import socket
import tempfile
from pathlib import Path

import pytest

from cluster import write_config
from node import Node, Redis, capture, free_ports, run, timeout_s, wait_until
from programs import poison as program
from support import any_ports, fails, reload, serve, threads, with_resp


def start(work, *arguments, **options):
    return serve(program, tempfile.mkdtemp(dir=work), *with_resp, *arguments, **options)


def add(node, value):
    return Redis(node.port("resp")).ask("ADD", value)


def test_cpu_set(work):
    cpu = max(os.sched_getaffinity(0))
    for layout, expected in (("auto", "shared"), ("dedicated", "dedicated")):
        with start(
            work, "--threads", layout, settings={"threads.pin": True}, launcher=("taskset", "-c", str(cpu))
        ) as node:
            assert add(node, 1) == 1
            for thread, name in threads(node).items():
                with contextlib.suppress(ProcessLookupError):
                    assert name.startswith("iou-") or os.sched_getaffinity(thread) == {cpu}
            assert node.status()["threads"] == expected


def test_io_uring_features(work):
    cpus = os.sched_getaffinity(0)
    with start(work) as node:
        status = node.status()
        node.stop()
    if status["io"] != "io_uring":
        pytest.skip("io_uring is unavailable")
    limit = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    assert status["registered_buffers"] or 0 <= limit < 1 << 30 and "ulimit -l" in node.log_text(), node.log_text()
    polled = {
        "threads.sqpoll_cpu": max(cpus),
        "threads.executors": 1,
        "threads.perimeters": 1,
        "threads.layout": "shared",
    }
    on_one_cpu = "taskset", "-c", str(max(cpus))
    config = "--config", write_config(work + "/polled.toml", polled)
    fails(2, ["needs a dedicated CPU"], *on_one_cpu, program, "serve", "--data", work + "/never", *any_ports, *config)
    if len(cpus) > 1:
        with start(work, settings=polled) as node:
            assert add(node, 1) == 1
            (poller,) = (thread for thread, name in threads(node).items() if name.startswith("iou-sqp"))
            assert os.sched_getaffinity(poller) == {max(cpus)}
            node.stop()


def test_rlimits(work):
    limits = ["--nofile=64:256", f"--fsize={20 << 20}", f"--stack={256 << 10}", "--memlock=0"]
    memory = [f"--as={512 << 20}", f"--data={384 << 20}"]
    if capture("prlimit", *memory, program, "--version").returncode == 0:  # Sanitizers need more address space.
        limits += memory
    launcher = "env", f"LOCKSTEP_GENESIS_REPLY_BYTES={384 << 20}", "prlimit", *limits
    with Node(program, work + "/limited", *with_resp, launcher=launcher) as node:
        redis = Redis(node.port("resp"))
        assert redis.ask("ADD", 1) == 1
        crowd = [Redis(node.port("resp")) for _ in range(300)]
        run(program, "cluster", "snapshot", node.addresses["admin"])
        node.wait_log("max_connections is lowered from 4096 to 64")
        if memory[0] in limits:
            node.wait_log("can need twice [genesis] reply_bytes")
        crowd.clear()
        node.stop()
    for limit, advice in (("--nofile=40", "ulimit -n"), ("--fsize=1000000", "ulimit -f")):
        fails(2, [advice], "prlimit", limit, program, "serve", "--data", work + "/never", *any_ports)


def test_fresh_volumes(work):
    data, restored, cut = volumes = [f"{work}/volume{i}" for i in range(3)]
    for volume in volumes:
        os.makedirs(volume + "/lost+found", mode=0)
    fails(7, ["192.0.2.1"], program, "serve", "--data", data, "--listen", "192.0.2.1:1", "--allow-anonymous")
    assert os.listdir(data) == ["lost+found"]
    with serve(program, data, *with_resp, launcher=("env", "-u", "HOME")) as node:
        assert add(node, 7) == 7
        run(program, "cluster", "snapshot", node.addresses["admin"])
        node.stop()
    run(program, "restore", str(next(Path(data).glob("*.snp"))), "--data", restored)
    run(program, "journal", "cut", data, "1..2", "-o", cut)
    with serve(program, restored, *with_resp) as node:
        assert add(node, 1) == 8


def test_environment(work):
    config = Path(work, "node.toml")
    config.write_text("[threads]\nexecutors = 2\nperimeters = 2\nspin_us = 2\n")
    variables = "LOCKSTEP_THREADS_EXECUTORS=3", "LOCKSTEP_THREADS_PERIMETERS=3", "LOCKSTEP_THREADS_PIN=true"
    text = run("env", f"LOCKSTEP_CONFIG={config}", *variables, program, "serve", "--executors", "4", "--dump-config")
    assert all(line in text for line in ("executors = 4", "perimeters = 3", "spin_us = 2", "pin = true")), text
    fails(2, ["LOCKSTEP_LOG_LEVEL: must be one of"], "env", "LOCKSTEP_LOG_LEVEL=loud", program, "serve")
    links = ("PORT", "SERVICE_HOST", "ADMIN_PORT", "NODE_PORT_7070_TCP_ADDR", "CLUSTER_SERVICE_PORT")
    variables = {"LOCKSTEP_" + name: "tcp://10.0.0.1:7070" for name in (*links, "NODE_LISTN")}
    with start(work, env=variables | {"LOCKSTEP_LOG_LEVEL": "warning"}) as node:
        node.stop()
        log = node.log_text()
        assert log.count("ignoring") == 1 and "LOCKSTEP_NODE_LISTN" in log and " info " not in log, log


def test_log_rotation(work):
    log, actors = Path(work, "node.log"), Path(work, "actors.log")
    with start(work, "--log-file", str(log), "--log-format", "json", settings={"log.actor_file": str(actors)}) as node:
        add(node, 1)
        node.wait("both logs are written", lambda: actors.read_text() and "serving" in log.read_text())
        log.rename(work + "/old.log")
        actors.unlink()
        node.process.send_signal(signal.SIGHUP)
        node.wait("both logs are reopened", lambda: log.exists() and actors.exists())
        add(node, 2)
        node.stop()
    assert actors.read_text().count("adds") == 1 and "adds 2 to 1" in actors.read_text()
    last = [json.loads(line) for line in log.read_text().splitlines()][-1]
    assert last.pop("time") and last == {"level": "info", "subject": "node", "message": "stopped"}, last
    assert json.loads(capture(program, "serve", "--log-format", "json", status=2).stderr)["level"] == "error"


@contextlib.contextmanager
def node_with_full_pipe(work):
    path = tempfile.mktemp(dir=work)
    os.mkfifo(path)
    with (
        open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as pipe,
        start(work, "--log-level", "debug", launcher=("sh", "-c", f'exec "$0" "$@" >{path} 2>&1')) as node,
    ):
        while pipe.write(b"\n" * 8):
            pass
        node.wait(
            "lines are dropped",
            lambda: node.get("/" + "x" * 8000, 404) or node.metrics()["lockstep_log_dropped_lines_total"],
        )
        assert add(node, 1) == 1
        yield node, pipe


def test_stalled_log(work):
    with node_with_full_pipe(work) as (node, pipe):
        node.stop()
    with node_with_full_pipe(work) as (node, pipe), contextlib.closing(Redis(node.port("resp"))) as redis:
        redis.send(Redis.encode("ADD", 666))
        node.finish(-signal.SIGSEGV)
    with node_with_full_pipe(work) as (node, pipe):
        text = bytearray()
        node.wait("the loss is logged", lambda: text.extend(pipe.read() or b"") or b"warning log: dropped" in text)
        pipe.close()
        node.stop()


def test_a_flood_of_lines_displaces_no_change_and_no_backup(work):
    with node_with_full_pipe(work) as (node, pipe):
        # Fill the rest of the queue with lines that are shorter than those in question.
        metric = "lockstep_log_dropped_lines_total"
        for _ in range(200):
            node.get("/", 307)
        dropped = node.metrics()[metric]
        assert node.metrics()[metric] > dropped

        node.post("/snapshot")
        node.get("/backup")
        text = bytearray()
        node.wait("the loss is logged", lambda: text.extend(pipe.read() or b"") or b"warning log: dropped" in text)
        for request in b"POST /snapshot", b"GET /backup":
            assert b'operator local at 127.0.0.1: "%s"' % request in text


def test_blocked_actor_log(work):
    path = work + "/blocked.log"
    with start(work, settings={"log.actor_file": path, "node.shutdown_timeout_ms": 1000}) as node:
        os.unlink(path)
        os.mkfifo(path)  # The FIFO has no reader, so reopening the log blocks forever.
        reload(node)
        assert add(node, 1) == 1
        node.stop()
        assert "the actor log's file is blocked" in node.log_text(), node.log_text()


def test_systemd(work):
    def expect(*prefixes):
        for prefix in prefixes:
            wait_until(f"{prefix} is sent", lambda: manager.recv(4096).decode().startswith(prefix))

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" + work)
        manager.settimeout(timeout_s)
        # This FIFO is the actor log. Opening it blocks recovery until the test opens it for reading.
        os.mkfifo(fifo := work + "/fifo")
        (port,) = free_ports(1)
        variables = {"NOTIFY_SOCKET": "@" + work, "WATCHDOG_USEC": "2000000", "LOCKSTEP_LOG_ACTOR_FILE": fifo}
        with Node(program, work + "/notifies", "--monitoring", f"127.0.0.1:{port}", env=variables, wait=False) as node:
            expect("STATUS=recovering", "EXTEND_TIMEOUT_USEC=")
            node.wait_log("monitoring on")
            node.addresses = {"admin": f"127.0.0.1:{port}"}
            assert node.get("/livez") == "ok\n" and "recovering" in node.get("/readyz", 503)
            with open(fifo):
                expect("READY=1", "WATCHDOG=1")
                reload(node)
                expect("RELOADING=1\nMONOTONIC_USEC=", "READY=1")
                node.stop()
                expect("STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC=")
