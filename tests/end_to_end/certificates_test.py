# SPDX-License-Identifier: Apache-2.0
"""Three members that talk TLS, with certificates made as docs/internals/cluster.md says: a client's requests run once each while one
of them gets a new certificate; whoever has none, or talks in plain, is kept out, and both sides' logs say why.
usage: certificates_test.py BANK TOOL CUSTOMER"""

import os
import subprocess
import sys
import tempfile
import urllib.request

from cluster import Cluster
from node import run

bank, tool, customer = sys.argv[1:4]
requests = 6000
new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


class Authority:
    def __init__(self, directory):
        self.path = directory + "/authority"
        run("openssl", "req", "-x509", *new_key, "-keyout", self.path + ".key", "-out", self.path + ".pem",
            "-days", "3650", "-subj", "/CN=members of test")

    def issue(self, name, days):
        """A certificate, as lines of [cluster]."""
        run("openssl", "req", *new_key, "-keyout", name + ".key", "-out", name + ".csr", "-subj", "/CN=a member")
        run("openssl", "x509", "-req", "-in", name + ".csr", "-CA", self.path + ".pem", "-CAkey", self.path + ".key",
            "-CAcreateserial", "-days", str(days), "-out", name + ".pem")
        return f'certificate = "{name}.pem"\ncertificate_key = "{name}.key"\nauthority = "{self.path}.pem"\n'


def await_line(cluster, which, text):
    cluster.wait(f"a line says '{text}'", lambda: any(text in cluster.nodes[i].log_text() for i in which))


def another_key(cluster, i):
    """Whoever has it is kept out, and told so."""
    with open(cluster.work + "/another", "w") as file:
        file.write("a key that nobody shares")
    os.chmod(cluster.work + "/another", 0o600)
    with open(cluster.config(i)) as file:
        text = file.read()
    with open(cluster.config(i), "w") as file:
        file.write(text.replace("/key\"", "/another\""))


def restart(cluster, i, settings):
    cluster.nodes[i].stop()
    cluster.configure(i, settings)
    cluster.start(i)


with tempfile.TemporaryDirectory() as work:
    authority = Authority(work)
    cluster = Cluster(bank, work, lambda i: authority.issue(f"{work}/member{i + 1}", days=10))
    try:
        cluster.leader()
        assert "member1.pem: it, or who signed it, expires in " in cluster.nodes[0].log_text(), cluster.logs()
        with urllib.request.urlopen(f"http://{cluster.admin(0)}/metrics", timeout=10) as answer:
            assert "lockstep_certificate_expiry_timestamp_seconds" in answer.read().decode()

        cluster.begin_requests(customer, requests)
        restart(cluster, 2, authority.issue(f"{work}/renewed", days=100))
        assert "expires in" not in cluster.nodes[2].log_text(), cluster.logs()
        cluster.finish_requests()
        cluster.wait_converged()

        subprocess.run(["openssl", "s_client", "-tls1_3", "-connect", cluster.peers[0]], stdin=subprocess.DEVNULL,
                       stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=30)
        await_line(cluster, [0], "peer did not return a certificate")

        restart(cluster, 2, "")
        await_line(cluster, [2], "it talks TLS, and this node has no certificate")
        await_line(cluster, [0, 1], "either all have a certificate, or none")
        restart(cluster, 2, authority.issue(f"{work}/again", days=100))
        cluster.wait_converged()

        cluster.nodes[0].stop()
        another_key(cluster, 0)
        cluster.start(0)
        await_line(cluster, [0], "it refuses this node, and its log says why")
        await_line(cluster, [1, 2], "node 1 has another cluster key")
        restart(cluster, 0, authority.issue(f"{work}/last", days=100))
        cluster.wait_converged()
        cluster.stop()
    finally:
        cluster.end()
    run(tool, "hash", "compare", *[cluster.data(i) for i in range(3)])
    print(f"{requests} requests ran once each over members that talk TLS")
