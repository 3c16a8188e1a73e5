# SPDX-License-Identifier: Apache-2.0
"""Connections without a credential, and a cluster on whose every port they can be tried. Strangers and clients share one
address, as they do behind a load balancer."""

import contextlib
import http.client
import resource
import select
import socket
import ssl

from cluster import Cluster
from node import timeout_s
from support import for_loopback, run_json, write_certificate

ports = ("native", "http", "peer", "admin", "monitoring")
probes = ("/livez", "/quorumz", "/metrics")


class Strangers(contextlib.AbstractContextManager):
    """Keeps `count` connections to a port, and replaces those that end. The method of each kind starts a connection."""

    kinds = ("silent", "short_lived", "slow")

    def __init__(self, port, kind, count, uses_tls):
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        self._port, self._kind, self._count = port, kind, count
        self._unfinished = b"\x16\x03\x01\x3f\x00" if uses_tls else b"GET /metrics HTTP/1.0\r\nA: "
        self._held, self._events = {}, select.poll()
        self.opened = self.sent_bytes = 0

    def __exit__(self, *_):
        for connection in self._held.values():
            connection.close()

    def step(self):
        """Opens up to 64 connections. Waits for at most 50 ms if all are open."""
        is_full = len(self._held) == self._count
        for descriptor, _ in self._events.poll(50 if is_full else 0):
            self._events.unregister(descriptor)
            self._held.pop(descriptor).close()

        if is_full and self._kind == "slow":
            for connection in self._held.values():
                self._send(connection, b"a")

        for _ in range(min(64, self._count - len(self._held))):
            with contextlib.suppress(ConnectionResetError):
                getattr(self, self._kind)(socket.create_connection(("127.0.0.1", self._port), timeout_s))
            self.opened += 1

    def _send(self, connection, data):
        with contextlib.suppress(ConnectionError):
            self.sent_bytes += connection.send(data)

    def silent(self, connection):
        """Connections that send nothing, on every port."""
        self._held[connection.fileno()] = connection
        self._events.register(connection, select.POLLIN)

    def short_lived(self, connection):
        """Connections that are closed at once, or after the start of a request, on every port."""
        with connection:
            if self.opened % 2:
                self._send(connection, self._unfinished)

    def slow(self, connection):
        """Connections that send a request byte by byte, on every port."""
        self._send(connection, self._unfinished)
        self.silent(connection)


class GuardedCluster(Cluster):
    """Three members of the bank that forward, with TLS for clients and between members. `token` is that of a service."""

    def __init__(self, bank, work, settings):
        write_certificate(f"{work}/node", "node", *for_loopback, "-days", "365")
        write_certificate(f"{work}/member", "member", "-days", "365")
        self.token = run_json(bank, "credentials", "add", f"{work}/credentials", "--principal", "1")["token"]
        self._tls = ssl.create_default_context(cafile=f"{work}/node.pem")
        guards = {
            "http.listen": "127.0.0.1:0",
            "node.monitoring": "127.0.0.1:0",
            "clients.forward": True,
            "clients.credentials": f"{work}/credentials",
            "clients.certificate": f"{work}/node.pem",
            "clients.certificate_key": f"{work}/node.key",
            "cluster.certificate": f"{work}/member.pem",
            "cluster.certificate_key": f"{work}/member.key",
            "cluster.authority": f"{work}/member.pem",
        }
        super().__init__(bank, work, guards | settings)

    def host_of(self, role):
        return self.leader() if role == "leader" else (self.leader() + 1) % 3

    def strangers(self, i, port, kind, count):
        address = self.peers[i] if port == "peer" else self.nodes[i].addresses["listen" if port == "native" else port]
        return Strangers(int(address.rsplit(":", 1)[1]), kind, count, port not in ("admin", "monitoring"))

    def connect(self, i):
        """Returns a connection of the service. It opens at its first request, and only once."""
        return ServiceConnection(self.nodes[i].port("http"), self._tls, self.token)

    def failed_probes(self, i, seconds=timeout_s):
        """Sends each probe to the admin port and to the monitoring port, and describes those that fail."""
        failures = []
        for port in "admin", "monitoring":
            for path in probes:
                with contextlib.closing(
                    http.client.HTTPConnection(self.nodes[i].addresses[port], timeout=seconds)
                ) as link:
                    try:
                        link.request("GET", path)
                        response = link.getresponse()
                        outcome = response.status, response.read()[:200]
                    except (OSError, http.client.HTTPException) as error:
                        outcome = 0, error
                if outcome[0] != 200:
                    failures.append(f"{path} on the {port} port: {outcome}")
        return failures


class ServiceConnection(contextlib.AbstractContextManager):
    def __init__(self, port, tls, token):
        self._link = http.client.HTTPSConnection("127.0.0.1", port, timeout=timeout_s, context=tls)
        self._headers = {"Authorization": "Bearer " + token}

    def __exit__(self, *_):
        self._link.close()

    def deposit(self):
        """Returns True if the cluster has accepted the deposit."""
        try:
            self._link.request("POST", "/v1/Branch/3/Deposit", '{"account": 3, "amount": 1}', self._headers)
            response = self._link.getresponse()
            response.read()
            return response.status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            self._link.auto_open = False
