# SPDX-License-Identifier: Apache-2.0
"""Three members of a cluster as child processes on loopback, for end-to-end tests, the demo and the bench."""

import json
import os
import random
import socket
import subprocess
import time
import urllib.request

from node import Node


def free_ports(count):
    """Below those that the kernel gives to who asks for any: a member may start long after this."""
    probes = []
    while len(probes) < count:
        probe = socket.socket()
        try:
            probe.bind(("127.0.0.1", random.SystemRandom().randrange(10000, 32768)))
            probes.append(probe)
        except OSError:
            probe.close()
    ports = [probe.getsockname()[1] for probe in probes]
    for probe in probes:
        probe.close()
    return ports


class Cluster:
    """Members 0, 1, 2 of `program`, with their data and configuration below `work`; `settings` gives further lines of a
    member's [cluster]. Call end() when done."""

    def __init__(self, program, work, settings=lambda i: ""):
        self.program, self.work, self.client = program, work, None
        peers, self.ports = free_ports(3), free_ports(3)
        key = work + "/key"
        with open(key, "w") as file:
            file.write("a key that these three share")
        os.chmod(key, 0o600)
        self.peers = [f"127.0.0.1:{port}" for port in peers]
        for i in range(3):
            self.configure(i, settings(i))
        self.nodes = [None] * 3
        try:
            for i in range(3):
                self.start(i)
        except BaseException:
            self.end()
            raise

    def configure(self, i, settings=""):
        """From its next start on."""
        members = " ".join(f"{i + 1}={address}" for i, address in enumerate(self.peers))
        with open(self.config(i), "w") as file:
            file.write(f'[cluster]\nnode = {i + 1}\nname = "test"\nmembers = "{members}"\n'
                       f'key_file = "{self.work}/key"\nbootstrap = true\n{settings}')

    def configure_joining(self, i, node, address):
        """From its next start on, what is in member i's place is node `node`, which waits to be added."""
        with open(self.config(0)) as file:
            text = file.read()
        members = text.split('members = "')[1].split('"')[0]
        text = text.replace(members, f"{members} {node}={address}").replace("node = 1\n", f"node = {node}\n")
        with open(self.config(i), "w") as file:
            file.write(text.replace("bootstrap = true", "join = true"))

    def config(self, i):
        return f"{self.work}/{i + 1}.toml"

    def data(self, i):
        return f"{self.work}/data{i + 1}"

    def start(self, i):
        self.nodes[i] = Node(self.program, self.data(i), "--config", self.config(i), listen=f"127.0.0.1:{self.ports[i]}")

    def kill(self, i):
        """kill -9. When it was done, by time.monotonic_ns()."""
        at = time.monotonic_ns()
        self.nodes[i].kill()
        self.nodes[i] = None
        return at

    def admin(self, i):
        return self.nodes[i].addresses["admin"]

    def status(self, i):
        with urllib.request.urlopen(f"http://{self.admin(i)}/status", timeout=10) as answer:
            return json.load(answer)["cluster"]

    def begin_requests(self, customer, requests):
        """Has `customer` send so many to whoever leads, beside what the test does."""
        ports = ",".join(str(port) for port in self.ports)
        self.client = subprocess.Popen([customer, ports, str(requests)], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                       text=True)

    def finish_requests(self, patience_s=150):
        """Until each has run, once."""
        _, errors = self.client.communicate(timeout=patience_s)
        assert self.client.returncode == 0, errors + self.logs()

    def wait(self, what, holds, patience_s=30):
        deadline = time.monotonic() + patience_s
        while not holds():
            assert time.monotonic() < deadline, f"not within {patience_s} s: {what}\n{self.logs()}"
            time.sleep(0.05)

    def leader(self):
        """Who leads, once somebody does."""
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            for i in range(3):
                if self.nodes[i] is not None and self.status(i)["accepts_requests"]:
                    return i
            time.sleep(0.01)
        raise AssertionError("nobody leads:\n" + self.logs())

    def wait_converged(self, patience_s=30):
        """Until all have all there is; then their last batch."""
        deadline = time.monotonic() + patience_s
        while time.monotonic() < deadline:
            pages = [self.status(i) for i in range(3)]
            if len({page["committed_batch"] for page in pages}) == 1 and pages[0]["last_batch"] == pages[0]["committed_batch"]:
                return pages[0]["last_batch"]
            time.sleep(0.05)
        raise AssertionError(f"the members do not come to the same end: {pages}")

    def logs(self):
        return "\n".join(node.log_text() for node in self.nodes if node)

    def stop(self):
        """SIGTERM to each, which must end by itself, cleanly."""
        for node in self.nodes:
            node.stop()

    def end(self):
        for node in self.nodes:
            if node is not None:
                node.__exit__()
        if self.client is not None and self.client.poll() is None:
            self.client.kill()
            self.client.wait()
