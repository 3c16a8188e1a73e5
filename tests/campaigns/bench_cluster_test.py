# SPDX-License-Identifier: Apache-2.0
"""Runs the cluster benchmark against three SSH servers, each in its own network namespace."""

import contextlib
import csv
import http.client
import os
import shutil
import signal
import socket
import ssl
import sys
import tempfile
from pathlib import Path

import pytest

from cluster import write_config
from node import Process, run, wait_until
from programs import bank, build, root
from rounds.network import Namespaces, clients, enable_namespaces, members
from support import cluster_settings, fails


class Hosts:
    """The hosts host0 to host2. They share the directory `data`."""

    def __init__(self, work, data):
        self.work = work
        self.data = data
        self.network = Namespaces()
        self.addresses = [self.network.address(i, 22).split(":")[0] for i in members]

        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key")
        Path("known_hosts").write_text("* " + Path("key.pub").read_text())
        aliases = "".join(f"Host host{i}\nHostName {self.addresses[i]}\n" for i in members)
        Path("ssh_config").write_text(f"IdentityFile {work}/key\nUserKnownHostsFile {work}/known_hosts\n{aliases}")
        self.servers = [self._start_server(i) for i in members]

    def _start_server(self, i):
        self.set_login(i, "echo a greeting; exec")
        settings = {
            "HostKey": f"{self.work}/key",
            "AuthorizedKeysFile": f"{self.work}/key.pub",
            "AuthenticationMethods": "publickey",
            "KexAlgorithms": "curve25519-sha256",
            "StrictModes": "no",
            "PidFile": "none",
            "SetEnv": f"HOME={self.work}",
            "ForceCommand": f"exec sh {self.work}/login{i}",
        }
        flags = [f"-o{key}={value}" for key, value in settings.items()]
        with self.network.inside(i):
            server = Process("setpriv", "--pdeathsig=KILL", shutil.which("sshd"), "-De", "-f", "/dev/null", *flags)
        server.wait_log("Server listening on 0.0.0.0")
        return server

    def set_login(self, i, prefix):
        Path(f"login{i}").write_text(f'{prefix} /bin/sh -c "$SSH_ORIGINAL_COMMAND"\n')

    def bench(self, *arguments):
        script = sys.executable, "-B", f"{root}/bench/cluster/bench_cluster.py", build, "--out", "out"
        hosts = "--hosts", "host0,host1,host2", "--ssh", "ssh -F ssh_config", "--data", self.data
        load = "--seconds", "1", "--rates", "100,1000000000", "--config", write_config("node.toml", cluster_settings)
        env = {"PYTHONPATH": f"{root}/bench/support:{root}/tests/harness"}
        with self.network.inside(clients):
            return Process(*script, *hosts, *load, *arguments, env=env)

    def leftovers(self):
        """Returns the files in `data`, and the processes that work there."""
        found = os.listdir(self.data)
        for pid in filter(str.isdecimal, os.listdir("/proc")):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/{pid}/cwd").startswith(self.data):
                    found.append(pid)
        return found

    def expect_error(self, phrases, *arguments):
        bench = self.bench(*arguments)
        bench.finish(1)

        log = bench.log_text()
        assert all(phrase in log for phrase in phrases) and "Traceback" not in log, log
        assert not self.leftovers()


@pytest.fixture(scope="module")
def private_run_directory():
    reason = enable_namespaces() if os.geteuid() == 0 else "sshd in network namespaces needs root"
    if reason:
        pytest.skip(reason)

    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    os.mkdir("/run/sshd", 0o755)


@pytest.fixture
def hosts(private_run_directory, work):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as data:  # /tmp may be on tmpfs.
        yield Hosts(work, data)


def column(table, name):
    return [row[name] for row in csv.DictReader(Path(f"out/{table}.csv").read_text().splitlines())]


def test_a_run_writes_its_report_and_leaves_nothing(hosts):
    hosts.bench("--client", "host2").finish()

    assert column("checks", "Result") == ["passed", "passed"]
    assert column("failover", "Killed leader") != column("failover", "New leader")
    assert (len(column("disks", "MB/s")), len(column("network", "MB/s"))) == (3, 6)
    for table in "writes", "reads":
        assert float(column(table, "p50 µs")[0]) > 0
        assert column(table, "Remarks")[1] == "skipped: above the peak"
    assert float(column("failover", "Deposits/s")[0]) > 0
    report = Path("out/report.html").read_text()
    assert report.count("<img") == 6 and "with durability fsync" in report
    assert not hosts.leftovers()


def test_strangers_are_rejected_and_an_interrupt_leaves_nothing(hosts):
    bench = hosts.bench("--port", "7000", "--rates", ",".join(map(str, range(1, 100))))
    bench.wait_log("opening the accounts")
    assert hosts.leftovers()

    certificate = str(next(Path(hosts.data).glob("*/node.pem")))
    with hosts.network.inside(clients):
        connect = "--connect", f"{hosts.addresses[1]}:7000", "--tls-ca", certificate
        fails(2, ["token"], bank, "query", "bank.Branch/0", "bank.GetTotal", *connect)

        context = ssl.create_default_context(cafile=certificate)
        with contextlib.closing(http.client.HTTPSConnection(hosts.addresses[1], 7002, context=context)) as admin:
            admin.request("GET", "/status")
            assert admin.getresponse().status == 401

    bench.process.send_signal(signal.SIGINT)
    bench.finish(130)
    assert not hosts.leftovers()


def test_a_host_that_is_cut_off_cleans_up_by_itself(hosts):
    bench = hosts.bench("--timeout-ms", "6000")
    bench.wait_log("opening the accounts")
    links = (clients, 2), (2, clients)
    hosts.network.cut(*links)

    bench.finish(1)
    assert "lost the connection to host2" in bench.log_text()
    assert column("checks", "Result") == ["NOT CHECKED"] * 2
    wait_until("the host cleans up", lambda: not hosts.leftovers(), hosts.leftovers)

    hosts.network.heal(*links)  # Lets sshd end the session.


def test_an_unreachable_host_is_named(hosts):
    hosts.servers[1].kill()
    hosts.expect_error(["cannot start on host1", "Connection refused"])


def test_a_host_without_python_is_named(hosts):
    hosts.set_login(0, "PATH=/nowhere")
    hosts.expect_error(["cannot start on host0", "install python3"])


def test_another_architecture_is_named(hosts):
    hosts.set_login(0, "setarch linux32")
    hosts.expect_error(["host0 has the architecture"])


def test_an_unusable_library_is_named(hosts):
    Path("liburing.so.2").touch()
    hosts.set_login(0, f"LD_LIBRARY_PATH={hosts.work}")
    hosts.expect_error(["does not run on host0", "liburing.so.2"])


def test_an_unusable_port_or_address_is_named(hosts):
    with hosts.network.inside(0), socket.create_server((hosts.addresses[0], 7001)):
        hosts.expect_error(["host0: cannot listen", "7001", "--port"], "--port", "7000")
    hosts.expect_error(["host0: cannot listen on 192.0.2.1", "HOST=ADDRESS"], "--hosts", "host0=192.0.2.1,host1,host2")


def test_an_unusable_data_directory_is_named(hosts):
    hosts.expect_error(["host0: cannot write to /run/missing"], "--data", "/run/missing")
    hosts.expect_error(["host0: /run is on tmpfs"], "--data", "/run")
    assert not list(Path("/run").glob("lockstep-*"))
