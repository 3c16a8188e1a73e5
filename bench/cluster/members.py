# SPDX-License-Identifier: Apache-2.0
"""Runs a cluster of the bank on hosts. All commands and the load run on the client's host, so this machine needs to
reach only the SSH ports."""

import contextlib
import json
import secrets
import tempfile
import time
from pathlib import Path

from servers import fatal, run_load
from support import write_certificate

PORTS = "client", "peer", "admin"
CONNECTIONS = 16
DEPTH = 256
WAIT_S = 120

CLIENT_VARIABLES = {
    "LOCKSTEP_TOKEN_FILE": "client.token",
    "LOCKSTEP_TLS_CA": "node.pem",
    "LOCKSTEP_ADMIN_TOKEN_FILE": "operator.token",
    "LOCKSTEP_ADMIN_CA_FILE": "node.pem",
}


class Member:
    def __init__(self, node, host, address, first_port):
        self.node = node
        self.host = host
        self.address = address
        self.name = f"member {node} ({host.name})"
        self.ports = {
            name: host.call("reserve", address, first_port + offset if first_port else 0)
            for offset, name in enumerate(PORTS)
        }

    def endpoint(self, port):
        address = f"[{self.address}]" if ":" in self.address else self.address
        return f"{address}:{self.ports[port]}"


def create_credentials(bank, addresses):
    """Returns the contents of new credential files by name."""
    with tempfile.TemporaryDirectory() as work:
        names = ",".join(f"IP:{address}" for address in addresses)
        write_certificate(f"{work}/node", "bench", "-addext", f"subjectAltName={names}")
        token = run_load([bank, "credentials", "add", f"{work}/credentials", "--principal", "1"])
        files = {name: Path(work, name).read_bytes() for name in ("node.pem", "node.key", "credentials")}

    keys = {name: secrets.token_hex(32).encode() for name in ("cluster.key", "operator.token")}
    return files | keys | {"client.token": token.encode()}


class BankCluster:
    def __init__(self, members, client):
        self.members = members
        self.client = client
        self._running = []
        self._earlier_logs = {}
        self._connect = "--connect", ",".join(member.endpoint("client") for member in members)
        self._admin = "--admin", *(f"https://{member.endpoint('admin')}" for member in members)

    def install(self, bank, config):
        files = create_credentials(bank, {member.address for member in self.members})
        files["node.toml"] = config.encode()
        for host in self.client, *(member.host for member in self.members):
            host.install(bank)
            for name, content in files.items():
                host.write(name, content)

    def start(self, member):
        # Variables override the user's configuration file.
        settings = {
            "node_data": "data",
            "node_listen": member.endpoint("client"),
            "node_admin": member.endpoint("admin"),
            "clients_credentials": "credentials",
            "clients_certificate": "node.pem",
            "clients_certificate_key": "node.key",
            "clients_allow_anonymous": "false",
            "admin_token_file": "operator.token",
            "admin_certificate": "node.pem",
            "admin_certificate_key": "node.key",
            "cluster_node": str(member.node),
            "cluster_name": "bench",
            "cluster_key_file": "cluster.key",
            "cluster_members": " ".join(f"{each.node}={each.endpoint('peer')}" for each in self.members),
            "cluster_bootstrap": "true",
        }
        variables = {f"LOCKSTEP_{key.upper()}": value for key, value in settings.items()}
        member.host.start("member", "./bank", "serve", "--config", "node.toml", variables=variables)
        self._running.append(member)

    def kill(self, member):
        member.host.call("kill", "member")
        self._running.remove(member)
        self._earlier_logs[member] = member.host.finish("member").log

    def check_running(self):
        for member in self._running:
            if member.host.call("poll", "member") is not None:
                done = member.host.finish("member")
                last_lines = "\n".join(done.log.splitlines()[-10:])
                fatal(f"{member.name} exited with status {done.status}; its log ends with:\n{last_lines}")

    def save_logs(self, directory):
        logs = dict(self._earlier_logs)
        for member in self._running:
            if not member.host.can_call:
                continue
            with contextlib.suppress(SystemExit):  # The host may be lost.
                logs[member] = logs.get(member, "") + member.host.call("read", "member.log")

        for member, log in logs.items():
            Path(directory, f"member-{member.node}.log").write_text(log)

    def admin(self, *arguments):
        return self.client.run("./bank", "cluster", *arguments, *self._admin, variables=CLIENT_VARIABLES)

    def wait(self, goal, condition):
        """Polls `condition` until it returns a true value, and returns that value."""
        deadline = time.monotonic() + WAIT_S
        while True:
            self.check_running()
            result = condition()
            if result:
                return result

            if time.monotonic() > deadline:
                status = self.admin("status")
                fatal(f"waited {WAIT_S} s until {goal}; the status of the cluster is:\n{status.output}{status.log}")
            time.sleep(0.1)

    def leader(self):
        """Waits for a leader. Returns that member and its last batch."""

        def leaders():
            rows = json.loads(self.admin("status", "--json").output or "{}").get("members", [])
            return [row for row in rows if row.get("role") == "leader"]

        row = max(self.wait("a leader is elected", leaders), key=lambda row: row["term"])
        return self.members[row["node"] - 1], row["last_batch"]

    def durability(self):
        return json.loads(self.admin("status", "--json").output)["durability"]

    def request_checkpoint(self):
        """Asks the leader for a snapshot, which starts with a checkpoint."""
        leader, _ = self.leader()
        admin = f"https://{leader.endpoint('admin')}"
        self.client.run("./bank", "cluster", "snapshot", "--admin", admin, variables=CLIENT_VARIABLES)

    def query(self, actor, message):
        done = self.client.run("./bank", "query", actor, message, "--json", *self._connect, variables=CLIENT_VARIABLES)
        if done.status != 0:
            fatal(f"the query {message} of {actor} failed; see the members' logs:\n{done.log}")
        return json.loads(done.output)["body"]

    def start_load(self, *arguments):
        senders = max(1, min(CONNECTIONS, self.client.facts["cpus"] // 4))
        shape = "--connections", CONNECTIONS, "--depth", DEPTH, "--senders", senders
        command = "./bank", "bench", "--json", *self._connect, *shape, *arguments
        self.client.start("load", *command, variables=CLIENT_VARIABLES)

    def finish_load(self):
        """Returns the report of `bench`. Every request has then got a reply or an error."""
        done = self.client.finish("load")
        self.check_running()
        if not done.output:
            fatal(f"the load on {self.client.name} exited with status {done.status}:\n{done.log}")

        figures = json.loads(done.output)
        if figures["ended_by"]:
            fatal(f"the load on {self.client.name} ended early: {figures['ended_by']}")
        return figures
