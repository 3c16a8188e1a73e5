# SPDX-License-Identifier: Apache-2.0
"""Helpers shared by the end-to-end tests, the demos and the benchmarks. They do not need pytest."""

import contextlib
import ctypes
import glob
import json
import os
import re
import shutil
import signal
import struct
import tempfile
import unittest
import uuid
from pathlib import Path

from journal_reader import digest, stored_offset

from cluster import write_config
from node import Node, Process, Redis, capture, run
from programs import root

# Use the smallest segments. Every start preallocates segments, which causes most of a test's disk traffic.
node_settings = {"journal.segment_bytes": 16 << 20}
# Use a long election timeout, so that scheduling delays on a loaded machine do not trigger elections.
cluster_settings = node_settings | {"cluster.election_ms": 1000}
any_ports = ("--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0")
with_resp = ("--resp", "127.0.0.1:0")
# Options of `openssl req`.
new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
for_loopback = ("-addext", "subjectAltName=IP:127.0.0.1")


class Dev(Process):
    """Runs the `dev` command, and waits until it is ready."""

    def __init__(self, program, *arguments):
        super().__init__(program, "dev", "--json", *arguments)
        self.ready = self.event("ready")
        self.nodes = self.ready["nodes"]

    def event(self, name, condition=lambda _: True):
        def find():
            events = map(json.loads, self.output().split("\n")[:-1])
            return next((event for event in events if event["event"] == name and condition(event)), None)

        self.wait(f"dev reports '{name}'", find)
        return find()

    def curl(self):
        retries = f" -fsS --retry 20 --retry-delay 1 -H 'Idempotency-Key: {uuid.uuid4()}'"
        return json.loads(run("sh", "-c", self.ready["curl"] + retries))


def private_mounts():
    """Moves this process into its own mount namespace, so that its mounts end with it and concurrent tests cannot keep
    them busy. Returns whether it succeeded."""
    clone_newns = 0x00020000
    return ctypes.CDLL(None).unshare(clone_newns) == 0 and capture("mount", "--make-rprivate", "/").returncode == 0


def serve(program, data, *arguments, settings=None, **options):
    """Starts a standalone node with node_settings and `settings`."""
    with tempfile.NamedTemporaryFile(suffix=".toml") as config:
        write_config(config.name, node_settings, settings or {})
        return Node(program, data, "--config", config.name, *arguments, **options)


def reload(node, outcome="reloaded the credentials"):
    """Sends SIGHUP and waits until the node logs `outcome`."""
    before = node.log_text().count(outcome)
    node.process.send_signal(signal.SIGHUP)
    node.wait(f"the node logs '{outcome}'", lambda: node.log_text().count(outcome) > before)


def threads(node):
    """Returns the names of the node's threads by thread ID. Omits threads that exit meanwhile, such as io_uring workers."""
    names = {}
    for task in Path(f"/proc/{node.process.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            names[int(task.name)] = (task / "comm").read_text().strip()
    return names


def thread_named(node, name):
    """Returns the lowest ID of a thread with this name, or None. A new thread starts with the name of its creator."""
    return min((thread for thread, each in threads(node).items() if each == name), default=None)


def readme_commands(heading):
    """Returns the commands in a section of deploy/README.md."""
    section = (root / "deploy/README.md").read_text().partition(f"# {heading}\n")[2].partition("\n#")[0]
    commands = re.findall(r"(?m)^    (\S.*)", section.replace("\\\n", ""))
    assert commands
    return commands


def write_certificate(path, name, *options):
    """Writes PATH.pem and PATH.key for the common name `name`. The certificate is self-signed unless `options` name a CA."""
    files = "-keyout", f"{path}.key", "-out", f"{path}.pem"
    run("openssl", "req", "-x509", *new_key, "-subj", f"/CN={name}", *files, *options)


def set_clock(work, offset):
    """Sets the offset of the fake clock, and returns the environment of a process that uses that clock."""
    libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    if not libraries:
        raise unittest.SkipTest("libfaketime is missing")
    Path(work, "next").write_text(offset)
    Path(work, "next").rename(f"{work}/offset")
    return {
        "LD_PRELOAD": libraries[0],
        "FAKETIME_TIMESTAMP_FILE": f"{work}/offset",
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


def run_json(*command, status=0):
    return json.loads(run(*command, "--json", status=status))


def without_executables(data):
    """Returns a copy of a data directory that does not name the executables that wrote it."""
    copy = tempfile.mkdtemp(dir=".") + "/data"
    return shutil.copytree(data, copy, ignore=shutil.ignore_patterns("history.json"))


def fails(status, phrases, *command):
    """Requires the command to exit with `status` and to print each of `phrases`."""
    done = capture(*command, status=status)
    for phrase in phrases:
        assert phrase in done.stdout + done.stderr, f"{command}: expected '{phrase}' in\n{done.stdout}{done.stderr}"


def journal_records(program, data, *selection):
    """Returns the records that `journal dump` selects."""
    return [json.loads(line) for line in run(program, "journal", "dump", data, *selection, "--json").splitlines()]


def serve_fails(status, phrases, program, data, *arguments):
    """Requires a node on the directory `data` to exit with `status` and to print each of `phrases`."""
    fails(status, phrases, program, "serve", "--data", data, *any_ports, *arguments)


def send_request(node, actor, message, fields, status=0):
    """Runs the `send` command of the node's program. A `status` of None accepts any exit status."""
    capture(*node.client_command("send", actor, message, json.dumps(fields)), status=status)


def load(node, requests, *arguments, count_flag="--count"):
    """Runs the `bench` command of the node's program, and requires a reply to every request. Version 0.5 has another
    name for `count_flag`."""
    report = run_json(*node.client_command("bench"), count_flag, str(requests), *arguments)
    assert report["replied"] == requests and report["lost"] == 0, report
    return report


def wait_idle_checkpoint(node):
    """Waits until the node has hashed its last batch. No checkpoint follows until another record arrives.
    The test must use the fixture `idle_checkpoints`."""

    def is_hashed():
        done = capture(node.process.args[0], "cluster", "compare", "--last=1", "--json", node.addresses["admin"])
        return (
            done.returncode == 0 and json.loads(done.stdout)["checkpoints"][0]["batch"] == node.status()["batch_sealed"]
        )

    node.wait("the last batch is a checkpoint", is_hashed)


def contents(directory):
    return {path.name: path.read_bytes() for path in Path(directory).iterdir()}


def flip_bit(path, offset):
    """Flips one bit of a file. In a packed journal segment, `offset` is the position before the padding was removed."""
    with open(path, "r+b") as file:
        offset = stored_offset(file.read(), offset)
        (byte,) = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte ^ 1]), offset)


def forget_boot(data):
    """Erases the boot clock in a stopped node's hard state, as if the host had rebooted."""
    change_hard_state(data, 2320, bytes(16))


def change_hard_state(data, offset, value):
    with open(f"{data}/hardstate", "r+b") as file:
        state = bytearray(file.read(4096))
        state[offset : offset + len(value)] = value
        state[:16] = digest(bytes(state[16:]))
        for copy in (0, 1):
            struct.pack_into("<H", state, 26, copy)
            file.seek(copy * 65536)
            file.write(state)


def patched_build(program, build_id, path, *replacements):
    """Copies an executable to `path` with a different GNU build ID, and applies (old, new) byte replacements."""
    image, build = Path(program).read_bytes(), bytes.fromhex(build_id)
    for old, new in ((b"GNU\0" + build, b"GNU\0" + bytes(byte ^ 0xFF for byte in build)), *replacements):
        assert old in image, f"{program} does not contain {old}"
        image = image.replace(old, new)
    Path(path).write_bytes(image)
    os.chmod(path, 0o700)
    return path


def record_corpus(program, data, causes, rounds=4):
    """Runs each named handler of tests/divergence on its own actor in a real node. Returns `data`."""
    with serve(program, data, *with_resp) as node:
        redis = Redis(node.port("resp"))
        for _ in range(rounds):
            for key, cause in enumerate(causes):
                redis.ask("RUN", cause, key)
        node.stop()
    return data


def redis_benchmark(port, requests):
    """Returns a command that sends `requests` each of SET, GET, INCR and MSET, over 50 pipelined connections."""
    workload = "-t", "set,get,incr,mset", "-n", str(requests), "-P", "16", "-c", "50"
    return "redis-benchmark", "-p", str(port), *workload, "-q"
