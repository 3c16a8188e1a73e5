# SPDX-License-Identifier: Apache-2.0
"""Runs a cluster as child processes, for the end-to-end tests, the demo and the benchmarks."""

import collections
import contextlib
import http.client
import json
import os
import signal
import time
from pathlib import Path

from node import Node, capture, free_ports, run, timeout_s, wait_until

# Port numbers before the network maps them. A member listens for peers on peer_port plus its node ID.
client_port, resp_port, peer_port = 7070, 6379, 7100


def write_config(path, *layers):
    """Writes a TOML file from {"section.key": value} dictionaries. Later layers override earlier ones."""
    settings = {key: value for layer in layers for key, value in layer.items()}
    Path(path).write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    return path


class Loopback:
    """The default network. Maps each (host, port) pair to a reserved loopback port. See also campaigns/rounds/network.py."""

    can_partition = False

    def __init__(self):
        self._ports = collections.defaultdict(lambda: free_ports(1)[0])

    def address(self, host, port):
        return f"127.0.0.1:{self._ports[host, port]}"

    def inside(self, _host):
        return contextlib.nullcontext()


class Cluster:
    """Three members of `program`, with their data, configuration and logs in the directory `work`.

    Methods take a host index i, counted from 0. Host i runs node ID i + 1 until join() replaces that member.
    `settings` apply to all members. Changes to `program`, `overrides[i]`, `env[i]` and `launchers[i]` apply from the
    next start. Use a `with` block or call end(), which kills the remaining processes."""

    def __init__(self, program, work, settings=None, *, tool=None, network=None, resp=False, start=True):
        self.program, self.work, self.tool, self.network = program, work, tool, network or Loopback()
        self.nodes = [None] * 3  # None while a member is down.
        self.ids = {i: i + 1 for i in range(3)}
        self.peers = {i: self.network.address(i, peer_port + i + 1) for i in range(3)}
        self.initial_members = {self.ids[i]: self.peers[i] for i in range(3)}
        self.overrides, self.env, self.launchers = collections.defaultdict(dict), {}, {}
        self._settings, self._resp, self._paused = settings or {}, resp, set()
        self.write_key("key", "the shared key of the test cluster")
        if start:
            try:
                self.start(0, 1, 2)
            except BaseException:
                self.end()
                raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end()

    # Files and addresses.

    def write_key(self, name, key):
        path = f"{self.work}/{name}"
        Path(path).write_text(key)
        os.chmod(path, 0o600)
        return path

    def config(self, i):
        return f"{self.work}/{i + 1}.toml"

    def data(self, i):
        return f"{self.work}/data{i + 1}"

    def address(self, i):
        return self.network.address(i, client_port)

    def port(self, i):
        return int(self.address(i).rsplit(":", 1)[1])

    @property
    def ports(self):
        return [self.port(i) for i in self.ids]

    def admin_to_bind(self, _i):
        return "127.0.0.1:0"

    def admin(self, i):
        return self.nodes[i].addresses["admin"]

    def admins(self):
        return [self.admin(i) for i in self.running()]

    # Processes.

    def launch(self, i):
        """Starts a member without waiting until it is ready."""
        members = self.initial_members | {self.ids[i]: self.peers[i]}
        identity = {
            "cluster.node": self.ids[i],
            "cluster.name": "test",
            "cluster.key_file": f"{self.work}/key",
            "cluster.members": " ".join(f"{node}={address}" for node, address in members.items()),
            "cluster.bootstrap" if self.ids[i] in self.initial_members else "cluster.join": True,
        }
        arguments = ["--config", write_config(self.config(i), identity, self._settings, self.overrides[i])]
        if not self.address(i).startswith("127."):
            arguments += ["--allow-anonymous"]
        if self._resp:
            arguments += ["--resp", self.network.address(i, resp_port)]
        self.nodes[i] = Node(
            self.program,
            self.data(i),
            *arguments,
            listen=self.address(i),
            env=self.env.get(i),
            admin=self.admin_to_bind(i),
            wait=False,
            namespace=lambda: self.network.inside(i),
            launcher=self.launchers.get(i, ()),
        )

    def start(self, *hosts):
        for i in hosts:
            self.launch(i)
        for i in hosts:
            self.nodes[i].wait_ready()

    def start_with_http(self, port):
        """Starts the three members with HTTP listeners, and returns the addresses of those."""
        addresses = [self.network.address(i, port) for i in range(3)]
        for i, address in enumerate(addresses):
            self.overrides[i] = {"http.listen": address}
        self.start(0, 1, 2)
        return addresses

    def stop(self, *hosts):
        """Stops the given members, or all of them, and requires clean exits."""
        for i in hosts or self.running():
            self.nodes[i].stop()
            self.wait_exit(i)

    def restart(self, i, overrides):
        self.stop(i)
        self.overrides[i] = overrides
        self.start(i)

    def kill(self, i):
        """Sends SIGKILL and returns the time.monotonic_ns() of the signal."""
        killed_ns = time.monotonic_ns()
        self.nodes[i].kill()
        self.wait_exit(i)
        return killed_ns

    def kill_and_restart_leader(self):
        leader = self.leader()
        self.kill(leader)
        self.start(leader)

    def wait_exit(self, i):
        """Waits for an expected exit, saves the member's log and returns its Node."""
        node = self.nodes[i]
        node.process.wait(timeout=timeout_s)
        self.nodes[i] = None
        self._paused.discard(i)
        with open(f"{self.work}/log{i + 1}", "a") as log:
            log.write(node.log_text())
        return node

    def restart_exited(self):
        for i in self.running():
            if not self.nodes[i].running():
                self.wait_exit(i)
                self.launch(i)

    def wait_halted(self):
        """Restarts crashing members until a majority has halted. Returns their hosts."""

        def halted():
            self.restart_exited()
            statuses = {i: self.nodes[i].try_status() for i in self.running()}
            hosts = [i for i, status in statuses.items() if "halted" in status]
            return all(statuses.values()) and len(hosts) >= 2 and hosts

        return wait_until("a majority halts", halted, self.logs)

    def pause(self, i):
        self.nodes[i].process.send_signal(signal.SIGSTOP)
        # Signal delivery is asynchronous: wait until every thread has stopped.
        os.waitid(os.P_PID, self.nodes[i].process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self._paused.add(i)

    def resume(self, i):
        self.nodes[i].process.send_signal(signal.SIGCONT)
        self._paused.discard(i)

    def end(self):
        for i, node in enumerate(self.nodes):
            if node:
                self.kill(i)

    # Membership.

    def join(self, i, node_id, address=None):
        """Starts a new node on host i, whose data directory must be empty. The node waits to be added."""
        if i == len(self.nodes):
            self.nodes.append(None)
        self.ids[i], self.peers[i] = node_id, address or self.network.address(i, peer_port + node_id)
        self.start(i)

    def change(self, *arguments):
        """Runs `lockstep cluster ARGUMENTS` on the leader. Retries while the tool reports an incomplete operation,
        as it does during an election or while a learner is catching up."""
        done = None

        def attempt():
            nonlocal done
            leader = self.leader()
            with self.network.inside(
                leader
            ):  # If the leader changes, the command times out, and the next attempt follows.
                done = capture(
                    self.tool, "cluster", *map(str, arguments), "--timeout-ms", "20000", "--admin", self.admin(leader)
                )
            assert done.returncode in (0, 5), f"{done}\n{self.logs()}"
            return done.returncode == 0

        wait_until("the change is committed", attempt, lambda: f"{done}\n{self.logs()}")

    def add_voter(self, i, node_id, address=None):
        self.join(i, node_id, address)
        self.change("add", node_id, self.peers[i])

    # Observation.

    def running(self):
        return [i for i, node in enumerate(self.nodes) if node and i not in self._paused]

    def check_running(self):
        for i in self.running():
            self.nodes[i].check_running()

    def logs(self):
        return "\n".join(f"--- node {self.ids[i]}\n{node.log_text()}" for i, node in enumerate(self.nodes) if node)

    def status(self, i):
        """Waits if the member is reopening, as a new member does once it has the hash secret."""
        return self.wait("the member answers", self.nodes[i].try_status)["cluster"]

    def wait(self, description, condition, seconds=timeout_s):
        """Like wait_until, but fails at once if a member exits without the condition being met."""
        return wait_until(
            description,
            lambda: condition() or self.check_running(),
            lambda: f"{[self.nodes[i].try_status() for i in self.running()]}\n{self.logs()}",
            seconds,
        )

    def wait_log(self, text, *hosts):
        self.wait(f"a log contains '{text}'", lambda: any(text in self.nodes[i].log_text() for i in hosts))

    def leader(self, among=None, seconds=timeout_s):
        """Waits until a member accepts requests and returns its host. If several do, the highest term wins."""

        def leaders():
            statuses = {i: self.nodes[i].try_status().get("cluster") for i in among or self.running()}
            return [(status["term"], i) for i, status in statuses.items() if status and status["accepts_requests"]]

        return max(self.wait("a leader is elected", leaders, seconds))[1]

    def wait_converged(self):
        """Waits until every running member has stored, committed and executed the whole log. Returns the last batch."""

        def last_batch():
            batches = set()
            for i in self.running():
                if not (status := self.nodes[i].try_status()):
                    return None
                batches.add(status["batch_executed"])
                batches.update(status["cluster"][key] for key in ("last_batch", "durable_batch", "committed_batch"))
            return len(batches) == 1 and batches.pop()

        return self.wait("the members converge", last_batch)

    def wait_healthy(self):
        """Waits until `lockstep cluster status` shows three healthy voters without lag, and returns its report."""

        def healthy():
            done = capture(self.tool, "cluster", "status", "--json", "--admin", *self.admins())
            report = json.loads(done.stdout)
            return (
                done.returncode == 0
                and report["healthy"]
                and report["voters"] == report["reachable"] == 3
                and all(row.get("lag") == 0 and row["applied_batch"] == row["last_batch"] for row in report["members"])
                and report
            )

        return self.wait("the cluster is healthy", healthy)

    def request_checkpoint(self):
        """Asks the leader for a snapshot, which starts with a checkpoint record. Does not wait."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            self.nodes[self.leader()].post("/snapshot")

    def stop_and_verify(self, replay=True, max_executors=64):
        """Stops all members and compares their hashes. Replays each journal with a different number of executors."""
        directories = [self.data(i) for i in self.running()]

        def comparable():
            return capture(self.tool, "cluster", "compare", *directories).returncode != 5

        self.wait("the members have a checkpoint in common", lambda: comparable() or self.request_checkpoint())
        self.stop()
        run(self.tool, "cluster", "compare", *directories)
        for executors, data in enumerate(directories, 1):
            # Some tests leave a corrupt snapshot, which gives a nonzero exit status although the journal is valid.
            verified = capture(self.tool, "verify", "--files", data, "--json")
            assert json.loads(verified.stdout or "{}").get("valid"), verified
            if replay:
                self.verify_by_replay(data, min(executors, max_executors))

    def verify_by_replay(self, data, executors):
        """Only a break may keep the replay from reproducing a part, and then it must reproduce the rest."""
        command = self.program, "verify", "--replay", "--data", data, "--executors", str(executors)
        done = capture(*command, "--json")
        left_out = json.loads(done.stdout or "{}").get("left_out", [])
        if done.returncode == 5 and left_out and all("confirmed in a break" in each["reason"] for each in left_out):
            done = capture(*command, "--from", str(left_out[-1]["last_seq"] + 1))
        assert done.returncode == 0, done
