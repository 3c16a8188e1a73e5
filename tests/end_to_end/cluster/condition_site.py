# SPDX-License-Identifier: Apache-2.0
"""Runs the nodes and the load of one case of conditions_test.py. The program is tests/programs/patient."""

import contextlib
import http.client
import json
import os
import shlex
import shutil
import threading
import time
import uuid
from pathlib import Path

import lockstep

from cluster import Cluster, resp_port, write_config
from node import Node, capture, timeout_s
from programs import patients
from support import cluster_settings, node_settings, run_json

admin_port, http_port = 7171, 8080
max_hosts = 5  # Three voters, a learner and a replacement.


class Sender(threading.Thread):
    """Sends a request `count` times, or until finish(). Repeats each with its idempotency key until it has a reply."""

    def __init__(self, site, request, count=None, check=lambda number, reply: None):
        super().__init__(daemon=True)
        self._site, self._request, self._count, self._check = site, request, count, check
        self._client, self._failure, self._is_abandoned = None, None, False
        self.acknowledged = 0
        site.cleanup.callback(self.abandon)
        self.start()

    def run(self):
        try:
            while self._count is None or self.acknowledged < self._count:
                key = uuid.uuid4().hex
                while (reply := self._attempt(key)) is None:
                    if self._is_abandoned:
                        return
                self.acknowledged += 1
                self._check(self.acknowledged, reply)
                time.sleep(0.005)
        except Exception as failure:
            self._failure = failure

    def _attempt(self, key):
        self._client = self._client or lockstep.Client(self._site.urls(), timeout=2, silence_timeout=1)
        try:
            return self._client.request(*self._request, idempotency_key=key).body
        except (lockstep.Unavailable, lockstep.OutcomeUnknown):
            self._client = None  # A client stays with its first cluster, and a restore makes a new one.
            return None

    def has_sent(self, count):
        if self._failure:
            raise self._failure
        return self.acknowledged >= count

    def wait_sent(self, more):
        count = self.acknowledged + more
        self._site.wait("requests are acknowledged", lambda: self.has_sent(count))

    def finish(self):
        """Waits for the remaining requests, or for the current one if there is no count."""
        self._count = self._count or 0
        self._site.wait("the last request is acknowledged", lambda: not self.is_alive())
        self.has_sent(0)

    def abandon(self):
        self._count, self._is_abandoned = 0, True


class Site(Cluster):
    """A standalone node, or three voters and perhaps a learner. The host `subject` has the given role once open() has
    returned. The addresses of a host outlast its processes. `cleanup` runs after the nodes have ended."""

    def __init__(self, work, role, is_loaded):
        os.mkdir(f"{work}/releases")
        for program in patients:
            os.symlink(program, f"{work}/releases/{os.path.basename(program)}")
        self.settings = {"node.releases": f"{work}/releases", "node.shutdown_timeout_ms": 1000 * timeout_s}
        self.settings |= node_settings if role == "standalone" else cluster_settings
        super().__init__(patients[0], work, self.settings, tool=patients[0], resp=True, start=False)

        self.role, self.is_loaded = role, is_loaded
        self.subject = 3 if role == "learner" else 0
        self.hosts = [0] if role == "standalone" else [0, 1, 2]  # Those that the commands ask.
        self.learners = {3} if role == "learner" else set()
        self.directories = {}  # Replaces the data directory of a host.
        self.seen = set()  # The conditions whose reports were checked.
        self.cleanup, self.writer = contextlib.ExitStack(), None
        for i in range(max_hosts):
            self.overrides[i] = {"http.listen": self.http(i)}
            self.env[i] = {"PATIENT_HOST": f"{work}/host{i + 1}"}

    def __exit__(self, *_):
        self.end()
        self.cleanup.close()

    # Addresses.

    def data(self, i):
        return self.directories.get(i) or super().data(i)

    def admin_to_bind(self, i):
        return self.network.address(i, admin_port)

    admin = admin_to_bind

    def admins(self):
        return [self.admin(i) for i in self.hosts]

    def http(self, i):
        return self.network.address(i, http_port)

    def resp(self, i):
        return self.network.address(i, resp_port)

    def urls(self):
        return [f"http://{self.http(i)}" for i in self.hosts]

    @property
    def node(self):
        return self.nodes[self.subject]

    def other_voters(self):
        return [i for i in self.hosts if i != self.subject and i not in self.learners]

    # Processes.

    def launch(self, i):
        if self.role != "standalone":
            return super().launch(i)

        config = write_config(self.config(i), self.settings, self.overrides[i])
        addresses = {"listen": self.address(i), "admin": self.admin(i)}
        options = {"env": self.env[i], "launcher": self.launchers.get(i, ()), "wait": False}
        self.nodes[i] = Node(
            self.program, self.data(i), "--config", config, "--resp", self.resp(i), **addresses, **options
        )

    def open(self, settings=None, adds_learner=True):
        """Starts the nodes with these additional settings, and then the load."""
        self.settings |= settings or {}
        self.start(*self.hosts)
        if self.role == "learner" and adds_learner:
            self.start_new_node(3)
            self.change("add", 4, self.peers[3], "--learner")

        deposit = "regions.Branch", 1, "regions.Deposit", {"account": 1, "cents": 1}
        self.writer = Sender(self, deposit, None if self.is_loaded else 3, self._check_deposit)
        self.wait("the first deposits are acknowledged", lambda: self.writer.has_sent(3))
        self.give_role()

    def give_role(self):
        if self.role not in ("leader", "follower"):
            return

        leader = 0 if self.role == "leader" else 1
        self.change("transfer", leader + 1)
        self.wait("the subject has its role", lambda: self.leader() == leader)

    def start_new_node(self, i):
        self.nodes += [None] * (i - len(self.nodes))
        self.join(i, i + 1)
        self.hosts.append(i)

    def restart_subject(self):
        self.stop(self.subject)
        self.start(self.subject)

    def retire(self, i):
        """Ends a node that is no longer a member."""
        self.hosts.remove(i)
        self.learners.discard(i)
        if self.nodes[i]:
            self.kill(i)
        shutil.rmtree(self.data(i), ignore_errors=True)

    # Requests.

    @staticmethod
    def _check_deposit(number, reply):
        assert int(reply["cents"]) == number, f"a write was lost or repeated: deposit {number} has returned {reply}"

    def send(self, actor, key, message, **fields):
        """Starts to send one request, and returns its Sender."""
        return Sender(self, (actor, key, message, fields), 1)

    def strike(self, how, key=1):
        """Runs a handler of the actor `patient`, and waits until all nodes have executed it."""
        self.send("patient", key, "poison.Strike", how=how).finish()
        self.wait_executed()

    def wait_executed(self):
        """Waits until the running nodes have executed all that is acknowledged. This also ends under load."""
        batch = self.status(self.leader())["committed_batch"]
        for i in self.running():
            self.wait("the node executes", lambda: self.nodes[i].try_status().get("batch_executed", 0) >= batch)

    def send_ballast(self, mib=None):
        """Starts to fill the journal with requests that have no effect, and returns their Sender."""
        return Sender(self, ("patient", 1, "poison.Strike", {"how": "x" * (1 << 19)}), mib and 2 * mib)

    def read(self, i, actor, message, **fields):
        """Runs a stale query on one host, and returns the body of the reply."""
        options = "--stale", "--no-discover", "--connect", self.address(i)
        return run_json(self.program, "query", actor, message, json.dumps(fields), *options)["body"]

    @contextlib.contextmanager
    def host_fault(self, *faults, hosts=None):
        """Gives the subject's host these faults of patient.cpp. They take effect in the handler of strike "host"."""
        files = [Path(f"{self.work}/host{i + 1}-{fault}") for i in hosts or [self.subject] for fault in faults]
        for file in files:
            file.touch()
        yield
        for file in files:
            file.unlink()

    # Commands.

    def command(self, *words):
        """Runs a command on all hosts' admin ports, and returns it once it has finished."""
        return capture(self.tool, *words, "--admin", ",".join(self.admins()), "--timeout-ms", "5000")

    def printed_command(self, advice, words, **placeholders):
        """Returns the first command in `advice` that contains `words`, with the placeholders filled in."""
        start = f": {self.tool} "
        commands = [line[line.index(start) + 2 :] for line in advice if start in line]
        matches = [command for command in commands if words in command]
        assert matches, f"no printed command contains '{words}': {advice}"
        return [str(placeholders.get(word.replace(":", "_"), word)) for word in shlex.split(matches[0])]

    def follow(self, advice, words, *options, **placeholders):
        """Runs a printed command. Repeats it while it reports an incomplete operation, as during an election."""
        command = *self.printed_command(advice, words, **placeholders), *options
        deadline = time.monotonic() + timeout_s
        while (done := capture(*command)).returncode == 5 and time.monotonic() < deadline:
            time.sleep(0.2)
        assert done.returncode == 0, f"the remedy has failed: {done}"
        return done.stdout

    def upgrade(self, advice=None):
        """Upgrades to the release that fixes the program, by the printed command if there is `advice`."""
        own = [f"run: {self.tool} upgrade RELEASE --admin {','.join(self.admins())}"]
        self.follow(advice or own, "upgrade RELEASE", "--max-pause", "100", RELEASE=2)

    def get(self, i, path):
        """Returns the status and the body of an admin page, also before the node is ready."""
        with contextlib.closing(http.client.HTTPConnection(self.admin(i), timeout=timeout_s)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
