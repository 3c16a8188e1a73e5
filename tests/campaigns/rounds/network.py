# SPDX-License-Identifier: Apache-2.0
"""A network that can be partitioned. Each member has its own network namespace, and a bridge in the clients' namespace
connects them. The namespaces are anonymous, so they disappear with the test and concurrent tests cannot collide.

To cut a link, the sender's neighbour entry is set to an unused MAC address. Packets are then dropped silently, as by a
faulty switch. A blackhole route would report an error to the sender, and iptables may not be installed."""

import contextlib
import ctypes
import os
import shutil
import subprocess
import sys

from support import private_mounts

members, clients = (0, 1, 2), 3  # Host indexes. All clients share one host.
clone_newnet = 0x40000000
unused_mac = "02:00:00:00:de:ad"
_libc = ctypes.CDLL(None, use_errno=True)


def _call(function, *arguments):
    if function(*arguments) != 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))


def _own_namespace():
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def _new_namespace():
    original = _own_namespace()
    _call(_libc.unshare, clone_newnet)
    created = _own_namespace()
    _call(_libc.setns, original, clone_newnet)
    os.close(original)
    return created


def enable_namespaces():
    """Prepares this process to create namespaces and private mounts. A non-root process re-executes itself in a user
    namespace. Returns None on success, otherwise the reason for the failure."""
    if shutil.which("ip") is None:
        return "ip (package iproute2) is missing"
    if os.geteuid() != 0:
        wrap = ["unshare", "--user", "--map-root-user", "--net", "--mount"]
        if (
            shutil.which("unshare") is None
            or subprocess.run([*wrap, "true"], stderr=subprocess.DEVNULL).returncode != 0
        ):
            return "user namespaces are unavailable and the user is not root"
        os.execvp(wrap[0], [*wrap, sys.executable, *sys.argv])
    if not private_mounts():
        return "cannot create a mount namespace"
    try:
        os.close(_new_namespace())
    except OSError as error:
        return f"cannot create a network namespace: {error}"
    return None


class Namespaces:
    can_partition = True

    def __init__(self):
        self.hosts = (*members, clients)
        self.files = [_new_namespace() for _ in self.hosts]
        self._ip(clients, "link add bridge type bridge", f"link set bridge address {self._mac(clients)}")
        for member in members:
            port = f"/proc/{os.getpid()}/fd/{self.files[member]}"
            self._ip(
                clients,
                f"link add port{member} type veth peer name wire netns {port}",
                f"link set port{member} master bridge up",
            )
            self._ip(member, f"link set wire address {self._mac(member)}")
        for host in self.hosts:
            device = self._device(host)
            self._ip(
                host,
                "link set lo up",
                f"link set {device} up",
                f"addr add {self._ip_address(host)}/24 dev {device}",
                *(self._neighbour(host, other, self._mac(other)) for other in self.hosts if other != host),
            )

    @staticmethod
    def _ip_address(host):
        return f"10.77.0.{host + 1}"

    @staticmethod
    def address(host, port):
        return f"{Namespaces._ip_address(host)}:{port}"

    @contextlib.contextmanager
    def inside(self, host):
        """Moves the calling thread to `host`. Sockets and processes created meanwhile stay in that namespace."""
        original = _own_namespace()
        _call(_libc.setns, self.files[host], clone_newnet)
        try:
            yield
        finally:
            _call(_libc.setns, original, clone_newnet)
            os.close(original)

    def cut(self, *links):
        """Drops all packets on each (sender, receiver) link."""
        for sender, receiver in links:
            self._ip(sender, self._neighbour(sender, receiver, unused_mac))

    def heal(self, *links):
        for sender, receiver in links:
            self._ip(sender, self._neighbour(sender, receiver, self._mac(receiver)))

    def supports_delay(self):
        if shutil.which("tc") is None:
            return False
        try:
            self.delay(1, 1, 0)
        except subprocess.CalledProcessError:
            return False
        self.remove_delay(1)
        return True

    def delay(self, member, milliseconds, loss_percent):
        """Adds delay, jitter and loss to the member's outgoing packets."""
        netem = "netem", "delay", f"{milliseconds}ms", f"{milliseconds // 2}ms", "loss", f"{loss_percent}%"
        with self.inside(member):
            subprocess.run(
                ["tc", "qdisc", "replace", "dev", "wire", "root", *netem], check=True, stderr=subprocess.DEVNULL
            )

    def remove_delay(self, member):
        with self.inside(member):
            subprocess.run(["tc", "qdisc", "del", "dev", "wire", "root"], check=True)

    @staticmethod
    def _mac(host):
        return f"02:00:00:00:00:{host + 1:02x}"

    @staticmethod
    def _device(host):
        return "bridge" if host == clients else "wire"

    def _neighbour(self, host, other, mac):
        return f"neigh replace {self._ip_address(other)} lladdr {mac} dev {self._device(host)} nud permanent"

    def _ip(self, host, *commands):
        with self.inside(host):
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)
