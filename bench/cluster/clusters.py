# SPDX-License-Identifier: Apache-2.0
"""Runs the compared clusters, each as three processes on loopback. Every cluster provides:

    leader()           Returns the index of the leader.
    port(i)            Returns the client port of member i.
    kill(i), start(i)  Kill or restart a member. kill returns the time of the signal.
    converged(slack)   Returns True if no member lags by more than `slack` entries.
    probe()            Starts a client that detects failover.
    check()            Exits if the cluster stores fewer than `acknowledged` writes.
"""

import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../tests/end_to_end"))
from cluster import Cluster  # noqa: E402
from node import free_ports  # noqa: E402

TICKS = os.sysconf("SC_CLK_TCK")
START_S = 60


def fatal(message):
    raise SystemExit(f"bench_cluster: {message}")


def run(*command, timeout=200):
    try:
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, timeout=timeout)
    except subprocess.TimeoutExpired:
        fatal(f"{' '.join(command)} timed out after {timeout} s")
    if done.returncode != 0:
        fatal(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(condition, what, timeout_s=START_S):
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            fatal(f"timed out after {timeout_s} s waiting for {what}")
        time.sleep(0.02)


def cpu_seconds(pids):
    total = 0
    for pid in pids:
        with open(f"/proc/{pid}/stat") as file:
            fields = file.read().rsplit(")", 1)[1].split()
        total += int(fields[11]) + int(fields[12])
    return total / TICKS


class Probe:
    """Sends one small write at a time. `replies` holds the send and acknowledgement times in CLOCK_MONOTONIC ns.
    A write is retried after 100 ms: on the same connection if `reuse_connection` is set, otherwise on the next member."""

    def __init__(self, ports, handshake, ask, reuse_connection):
        self.ports, self.handshake, self.ask, self.reuse_connection = ports, handshake, ask, reuse_connection
        self.replies, self.stopped, self.member, self.connection = [], False, 0, None
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self):
        while not self.stopped:
            sent = time.monotonic_ns()
            try:
                if self.connection is None:
                    self.connect()
                if self.ask(self.connection):
                    self.replies.append((sent, time.monotonic_ns()))
                    continue
            except TimeoutError:
                if self.reuse_connection and self.connection is not None:
                    continue
            except OSError:
                pass
            self.close()
            self.member = (self.member + 1) % len(self.ports)
            time.sleep(0.002)
        self.close()

    def connect(self):
        self.connection = socket.create_connection(("127.0.0.1", self.ports[self.member]), timeout=0.1)
        self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection.sendall(self.handshake)

    def close(self):
        if self.connection is not None:
            self.connection.close()
        self.connection = None

    def end(self):
        self.stopped = True
        self.thread.join()


class LockstepProbe:
    """A Probe that uses lockstep's client library."""

    def __init__(self, program, ports, work):
        with open(f"{work}/probe", "w") as output:
            self.process = subprocess.Popen([program, "failover", ",".join(map(str, ports))], stdin=subprocess.PIPE,
                                            stdout=output, stderr=subprocess.PIPE, text=True)
        self.file, self.rest, self.read = open(f"{work}/probe"), "", []

    @property
    def replies(self):
        *lines, self.rest = (self.rest + self.file.read()).split("\n")
        self.read += [tuple(int(word) for word in line.split()) for line in lines]
        return self.read

    def end(self):
        _, errors = self.process.communicate(timeout=70)
        if self.process.returncode != 0:
            fatal(f"the failover probe failed: {errors}")

    def kill(self):
        self.process.kill()
        self.process.wait()


class Lockstep:
    """Runs an example: kv for throughput and latency, or bank for failover and follower lag."""

    name = "lockstep"
    per_sample = 150_000
    connections, depth = 16, 256
    rates = (100, 1000, 5000, 20_000)

    def __init__(self, build, program, work):
        os.mkdir(work)
        self.build, self.work, self.acknowledged = build, work, 0
        self.cluster = Cluster(f"{build}/examples/{program}/{program}", work)
        self.start, self.kill, self.leader, self.end = (self.cluster.start, self.cluster.kill, self.cluster.leader,
                                                        self.cluster.end)
        self.syncs = f"durability {self.cluster.nodes[0].status()['durability']}, on each member before acknowledging"

    def pids(self):
        return [node.process.pid for node in self.cluster.nodes]

    def port(self, i):
        return self.cluster.ports[i]

    def converged(self, slack=0):
        committed = [self.cluster.status(i)["committed_batch"] for i in range(3)]
        return max(committed) - min(committed) <= slack

    def is_idle(self):
        """Returns True if no member is preallocating segments, which slows syncs for a few seconds after startup."""
        before = [set(os.listdir(self.cluster.data(i))) for i in range(3)]
        time.sleep(0.5)
        after = [set(os.listdir(self.cluster.data(i))) for i in range(3)]
        return before == after and not any(name.endswith(".tmp") for names in after for name in names)

    def probe(self):
        return LockstepProbe(f"{self.build}/tests/end_to_end/bank_clients/bank_client", self.cluster.ports, self.work)

    def check(self):
        """Verifies that the state hashes match and that the journal covers all acknowledged writes."""
        self.cluster.wait_converged()
        self.cluster.stop()
        tool = f"{self.build}/tools/lockstep"
        run(tool, "hash", "compare", *[self.cluster.data(i) for i in range(3)])
        info = json.loads(run(tool, "journal", "info", "--json", self.cluster.data(0)))
        if info["last_seq"] < self.acknowledged:
            fatal(f"lockstep acknowledged {self.acknowledged} messages but stores {info['last_seq']}")
        self.cluster.nodes = [None] * 3


class Processes:
    """Process management shared by etcd and NATS."""

    def __init__(self, work):
        os.mkdir(work)
        self.work, self.processes, self.acknowledged = work, [None] * 3, 0

    def start_all(self):
        try:
            for i in range(3):
                self.start(i)
            wait_until(lambda: self.check_running() and self.responds(), f"the start of {self.name}")
            self.prepare()
            wait_until(lambda: self.leader_now() is not None and self.converged(), f"three members of {self.name}")
        except BaseException:
            self.end()
            raise

    def prepare(self):
        """Performs one-time setup after the cluster starts responding."""

    def start(self, i):
        with open(f"{self.work}/{i}.log", "ab") as log:
            try:
                self.processes[i] = subprocess.Popen(self.command(i), stdout=log, stderr=log)
            except FileNotFoundError:
                fatal(f"{self.command(i)[0]} is not installed; ./dev bench cluster installs it")

    def kill(self, i):
        at = time.monotonic_ns()
        self.processes[i].kill()
        self.processes[i].wait()
        self.processes[i] = None
        return at

    def pids(self):
        return [process.pid for process in self.processes]

    def check_running(self):
        for i in self.alive():
            if self.processes[i].poll() is not None:
                with open(f"{self.work}/{i}.log") as log:
                    fatal(f"{self.command(i)[0]} exited unexpectedly: {log.read()[-1000:]}")
        return True

    def alive(self):
        return [i for i in range(3) if self.processes[i] is not None]

    def port(self, i):
        return self.ports[i]

    def leader(self):
        wait_until(lambda: self.leader_now() is not None, f"a leader of {self.name}")
        return self.leader_now()

    def probe(self):
        return Probe(self.ports, self.handshake, self.ask, self.reuse_connection)

    def end(self):
        for process in self.processes:
            if process is not None:
                process.kill()
                process.wait()


class Etcd(Processes):
    name = "etcd"
    per_sample = 6000
    connections, depth = 16, 32
    rates = (100, 1000)
    handshake, reuse_connection = b"", False

    def __init__(self, work):
        super().__init__(work)
        self.ports, self.peers = free_ports(3), free_ports(3)
        self.start_all()
        self.syncs = "WAL fsync on each member before acknowledging (not configurable)"

    def command(self, i):
        client, peer = f"http://127.0.0.1:{self.ports[i]}", f"http://127.0.0.1:{self.peers[i]}"
        members = ",".join(f"m{j}=http://127.0.0.1:{port}" for j, port in enumerate(self.peers))
        return ["etcd", "--name", f"m{i}", "--data-dir", f"{self.work}/data{i}", "--log-level", "error",
                "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
                "--initial-advertise-peer-urls", peer, "--initial-cluster", members]

    def post(self, i, path, body):
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports[i]}{path}", json.dumps(body).encode())
        with urllib.request.urlopen(request, timeout=2) as reply:
            return json.load(reply)

    def statuses(self):
        try:
            return {i: self.post(i, "/v3/maintenance/status", {}) for i in self.alive()}
        except OSError:
            return {}

    def responds(self):
        return self.leader_now() is not None

    def leader_now(self):
        for i, status in self.statuses().items():
            if status.get("leader") == status["header"]["member_id"]:
                return i
        return None

    def converged(self, slack=0):
        applied = [int(status.get("raftAppliedIndex", 0)) for status in self.statuses().values()]
        return len(applied) == 3 and max(applied) - min(applied) <= slack

    @staticmethod
    def ask(connection):
        body = b'{"key":"cHJvYmU=","value":"djQ="}'
        connection.sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: etcd\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        reply = b""
        while b"\r\n\r\n" not in reply:
            got = connection.recv(65536)
            if not got:
                return False
            reply += got
        head, body = reply.split(b"\r\n\r\n", 1)
        length = int(re.search(rb"Content-Length: (\d+)", head).group(1))
        while len(body) < length:
            body += connection.recv(65536)
        return head.startswith(b"HTTP/1.1 200")

    def check(self):
        """Checks for lost writes using the etcd revision, which each put increments."""
        found = self.post(self.leader(), "/v3/kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True})
        revision = int(found["header"]["revision"])
        if revision - 1 < self.acknowledged:
            fatal(f"etcd acknowledged {self.acknowledged} puts and is at revision {revision}")


class Nats(Processes):
    name = "NATS"
    per_sample = 30_000
    connections, depth = 16, 64
    rates = (100, 1000, 5000)
    handshake, reuse_connection = b'CONNECT {"verbose":false,"pedantic":false}\r\nSUB _INBOX.probe 1\r\n', True

    def __init__(self, work):
        super().__init__(work)
        self.ports, self.peers = free_ports(3), free_ports(3)
        self.interval = ", sync_interval: always"
        self.write_configs()
        rejected = subprocess.run([*self.command(0), "-t"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if rejected.returncode != 0 and "sync_interval" in rejected.stdout:
            self.interval = ""
            self.write_configs()
        self.syncs = self.interval.strip(", ") or "every two minutes, NOT before acknowledging (not configurable)"
        self.start_all()

    def responds(self):
        return self.request("$JS.API.INFO") is not None

    def prepare(self):
        self.api("STREAM.CREATE.BENCH", {"name": "BENCH", "subjects": ["bench.*"], "storage": "file", "retention": "limits",
                                         "num_replicas": 3})

    def write_configs(self):
        for i in range(3):
            routes = ", ".join(f"nats://127.0.0.1:{port}" for port in self.peers)
            with open(f"{self.work}/{i}.conf", "w") as file:
                file.write(f"server_name: m{i}\nlisten: 127.0.0.1:{self.ports[i]}\n"
                           f"jetstream {{ store_dir: \"{self.work}/data{i}\" {self.interval} }}\n"
                           f"cluster {{ name: bench, listen: 127.0.0.1:{self.peers[i]}, routes: [{routes}] }}\n")

    def command(self, i):
        return ["nats-server", "-c", f"{self.work}/{i}.conf"]

    def request(self, subject, payload=b""):
        """Returns the reply of the first reachable server, or None."""
        for i in self.alive():
            try:
                with socket.create_connection(("127.0.0.1", self.ports[i]), timeout=2) as connection:
                    connection.sendall(b'CONNECT {"verbose":false,"pedantic":false}\r\nSUB _INBOX.ask 1\r\n'
                                       b"PUB %s _INBOX.ask %d\r\n%s\r\n" % (subject.encode(), len(payload), payload))
                    with connection.makefile("rb") as lines:
                        for line in lines:
                            if line.startswith(b"MSG "):
                                return json.loads(lines.read(int(line.split()[-1])))
            except (OSError, ValueError):
                continue
        return None

    def api(self, what, body):
        deadline = time.monotonic() + START_S
        while True:
            reply = self.request(f"$JS.API.{what}", json.dumps(body).encode())
            if reply is not None and "error" not in reply:
                return reply
            if time.monotonic() > deadline:
                fatal(f"nats-server rejected {what}: {reply}")
            time.sleep(0.2)

    def stream(self):
        reply = self.request("$JS.API.STREAM.INFO.BENCH")
        return reply if reply is not None and "error" not in reply else None

    def leader_now(self):
        stream = self.stream()
        name = stream["cluster"].get("leader") if stream is not None else None
        leader = int(name[1:]) if name else None
        return leader if leader in self.alive() else None

    def converged(self, slack=0):
        stream = self.stream()
        replicas = stream["cluster"].get("replicas", []) if stream is not None else []
        return len(replicas) == 2 and all(replica["current"] and replica.get("lag", 0) <= slack for replica in replicas)

    @staticmethod
    def ask(connection):
        """Publishes one message and waits for any acknowledgement, even a late one for an earlier message."""
        connection.sendall(b"PUB bench.probe _INBOX.probe 1\r\nx\r\n")
        reply = b""
        while b'"seq":' not in reply:
            got = connection.recv(65536)
            if not got:
                return False
            reply += got
        return True

    def check(self):
        messages = self.stream()["state"]["messages"]
        if messages < self.acknowledged:
            fatal(f"nats-server acknowledged {self.acknowledged} messages but stores {messages}")
