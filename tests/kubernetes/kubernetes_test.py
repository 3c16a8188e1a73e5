# SPDX-License-Identifier: Apache-2.0
"""Runs the manifests in deploy/kubernetes on real kubelets, with the commands of deploy/README.md. A client behind the
Service checks every deposit. `./dev test --kubernetes` first installs Kubernetes in build/kubernetes.

The manifests and the Containerfile are changed only in these ways: the members request less CPU, and the image gets
executables that are already built. The longest outage of each event is written to build/kubernetes/outages.txt."""

import contextlib
import ctypes
import http.client
import itertools
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import pytest

from node import capture, run, wait_until
from programs import build, find_libstdcxx, lockstep, root
from support import readme_commands

here = Path(__file__).parent
prepared = root / "build/kubernetes"
releases = [f"{build}/tests/kubernetes/till-{release}" for release in (1, 2, 3)]
nodes = 5
patience_s = 900


class Client(threading.Thread):
    """Sends one deposit after the other, each with its own idempotency key and on a new connection. Each reply must have
    the next count, so no deposit is lost or runs twice."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.address = cluster.kubectl("get service bank-clients -o jsonpath={.spec.clusterIP}")
        self.tls = ssl.create_default_context(cafile=cluster.work / "tls.crt")
        self.token = (cluster.work / "client.token").read_text().strip()
        self.deposits = 0
        self.reply_times = [time.monotonic()]
        self.last_error = self.violation = None
        self.may_send = threading.Lock()
        self.is_stopping = False

    def post(self, message, body="{}", key=None):
        """Returns the status and the body. The status is 0 if the connection fails."""
        headers = {"Authorization": f"Bearer {self.token}"} | ({"Idempotency-Key": key} if key else {})
        connection = http.client.HTTPConnection("bank-clients.default.svc")
        try:
            with self.cluster.network():
                plain = socket.create_connection((self.address, 8080), timeout=1)
            plain.settimeout(10)
            connection.sock = self.tls.wrap_socket(plain, server_hostname=connection.host)
            connection.request("POST", f"/v1/Till/1/{message}", body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)
        finally:
            connection.close()

    def deposit(self):
        status, body = self.post("Deposit", key=f"deposit-{self.deposits + 1}")
        if status != 200:
            self.last_error = status, body
            return False

        self.deposits += 1
        self.reply_times.append(time.monotonic())
        if int(json.loads(body)["body"]["deposits"]) != self.deposits:
            self.violation = self.violation or f"deposit {self.deposits} got the reply {body}"
        return True

    def run(self):
        while not self.is_stopping:
            with self.may_send:
                while not self.deposit() and not self.is_stopping:
                    time.sleep(0.05)
            time.sleep(0.05)

    def wait_for_deposits(self, count=20):
        target = self.deposits + count
        wait_until("deposits succeed", lambda: self.deposits >= target, lambda: self.last_error, patience_s)
        assert not self.violation, self.violation

    @contextlib.contextmanager
    def event(self, name):
        first = len(self.reply_times) - 1
        yield
        self.wait_for_deposits()

        outage_s = max(after - before for before, after in itertools.pairwise(self.reply_times[first:]))
        line = f"{name}: longest outage {outage_s:.1f} s; {self.deposits} deposits so far"
        print(line, flush=True)
        with open(prepared / "outages.txt", "a") as report:
            print(line, file=report)


class Cluster:
    """A Kubernetes cluster in its own namespaces, and an operator's shell in the directory `work`."""

    def __init__(self, work):
        self.work = work
        self.environment = os.environ | {
            "WORK": str(work),
            "KUBECONFIG": f"{work}/kubeconfig",
            "KUBECACHEDIR": f"{work}/kubectl-cache",
            "PATH": f"{os.path.dirname(lockstep)}:{os.environ['PATH']}:{prepared}/conda/bin",
        }

    def confined(self, name, *command, **options):
        words = "setpriv", "--pdeathsig", "TERM", here / "confine.sh", name, *command
        return subprocess.Popen(words, env=self.environment | options)

    @property
    def namespace(self):
        return f"/proc/{(self.work / 'control.pid').read_text().strip()}/ns/net"

    @contextlib.contextmanager
    def network(self):
        """Moves the calling thread into the cluster's network."""
        libc = ctypes.CDLL(None)
        with open("/proc/thread-self/ns/net") as original, open(self.namespace) as inside:
            assert libc.setns(inside.fileno(), 0) == 0
            try:
                yield
            finally:
                assert libc.setns(original.fileno(), 0) == 0

    def attempt(self, command):
        words = "nsenter", f"--net={self.namespace}", "bash", "-ec", command
        return subprocess.run(
            words, cwd=self.work, env=self.environment, capture_output=True, text=True, timeout=patience_s
        )

    def shell(self, command):
        deadline = time.monotonic() + patience_s
        # Status 5 of the lockstep tool means that the command should be repeated.
        while (done := self.attempt(command)).returncode == 5 and time.monotonic() < deadline:
            time.sleep(2)
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def kubectl(self, arguments):
        return self.shell(f"kubectl {arguments}")

    def wait_for(self, command):
        def succeeds():
            return self.attempt(command).returncode == 0 or time.sleep(2)

        wait_until(f"`{command}` succeeds", succeeds, lambda: self.attempt(command), patience_s)

    def follow(self, heading):
        for command in readme_commands(heading):
            self.shell(command)

    def edit_manifests(self, pattern, replacement):
        for path in (self.work / "deploy/kubernetes").iterdir():
            path.write_text(re.sub(pattern, replacement, path.read_text()))

    def wait_until_healthy(self, members=3):
        self.wait_for(f"kubectl wait --for=jsonpath={{.status.readyReplicas}}={members} statefulset/bank")
        self.wait_for("kubectl exec bank-1 -- lockstep cluster status --strict")

    def status(self):
        return json.loads(self.kubectl("exec bank-1 -- lockstep cluster status --json"))

    def leader_pod(self):
        return f"bank-{self.status()['leader']}"

    def pod_ids(self):
        pods = json.loads(self.kubectl("get pods -l app.kubernetes.io/name=bank -o json"))["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}

    def node_of(self, pod):
        return self.kubectl(f"get pod {pod} -o jsonpath={{.spec.nodeName}}")

    def releases(self):
        page = "curl -s localhost:9100/metrics"
        pages = "".join(self.kubectl(f"exec {pod} -- {page}") for pod in self.pod_ids())
        return set(map(int, re.findall(r"(?m)^lockstep_release (\d+)", pages)))

    def save_logs(self):
        logs = prepared / "logs"
        shutil.copytree(self.work / "logs", logs)
        for pod in self.attempt("kubectl get pods -o name").stdout.split():
            self.attempt(f"kubectl logs --all-containers {pod} >{logs}/{os.path.basename(pod)}")
        self.attempt(f"kubectl describe pods >{logs}/pods")


def write_context(context):
    """Writes the shipped Containerfile, with a build stage that copies the executables instead of compiling them."""
    (context / "shlibs/debian").mkdir(parents=True)
    (context / "shlibs/debian/control").touch()
    (context / "usr/share/licenses/lockstep").mkdir(parents=True)
    run("install", "-D", "--strip", lockstep, f"{context}/usr/bin/lockstep")
    run("install", "-D", "--strip", find_libstdcxx(), f"{context}/usr/lib/lockstep/libstdc++.so.6")
    for number, program in enumerate(releases, 1):
        run("install", "--strip", program, f"{context}/bank-{number}")
    run(
        "env",
        "-C",
        f"{context}/shlibs",
        "dpkg-shlibdeps",
        "--ignore-missing-info",
        "-Tsubstvars",
        releases[0],
        lockstep,
    )

    stage = "FROM scratch AS build\nCOPY shlibs /shlibs\nCOPY usr /usr\nARG RELEASE\nCOPY bank-$RELEASE /build/bank\n\n"
    shipped = (root / "deploy/container/Containerfile").read_text()
    (context / "Containerfile").write_text(re.sub(r"(?s)FROM \$BUILDER AS build.*?\n\n", lambda _: stage, shipped))


def create_volumes(cluster):
    """Creates a default storage class with three local volumes on each node."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    items = [
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": default},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
    ]

    for node, letter in itertools.product(range(1, nodes + 1), "abc"):
        path = cluster.work / f"volumes/node{node}{letter}"
        (path / "lost+found").mkdir(parents=True)
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [f"node{node}"]}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "32Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        }
        items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec})

    (cluster.work / "volumes.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    cluster.kubectl("create -f volumes.json")


@pytest.fixture
def cluster():
    if not (prepared / "debian.tar").exists():
        pytest.skip("./dev test --kubernetes installs Kubernetes")
    (prepared / "outages.txt").unlink(missing_ok=True)
    shutil.rmtree(prepared / "logs", ignore_errors=True)

    # /var is private inside, and the paths of Unix sockets must be short.
    with tempfile.TemporaryDirectory(prefix="lockstep-", dir="/tmp") as work:
        cluster = Cluster(Path(work))
        probe = capture("env", f"WORK={work}", str(here / "confine.sh"), "probe", "ls", str(here))
        if probe.returncode != 0:
            pytest.skip(f"confinement needs root, cgroups of version 1 and a checkout outside /var: {probe.stderr}")

        write_context(cluster.work / "context")
        images = cluster.confined("images", here / "build_images.sh", prepared / "debian.tar", SHARE_NETWORK="1")
        assert images.wait() == 0

        shutil.copytree(root / "deploy/kubernetes", cluster.work / "deploy/kubernetes")
        cluster.edit_manifests(r'cpu: ("2"|500m)', "cpu: 100m")
        (cluster.work / "logs").mkdir()
        (cluster.work / "rclone.conf").write_text("[store]\ntype = webdav\nurl = http://10.200.0.1:8000\n")

        control = cluster.confined("control", here / "control_plane.sh", str(nodes))
        try:
            wait_until("the nodes start", (cluster.work / f"node{nodes}.started").exists, seconds=patience_s)
            cluster.wait_for(f"kubectl wait --for=condition=Ready node/node{{1..{nodes}}}")
            create_volumes(cluster)
            yield cluster
            cluster.save_logs()
        finally:
            control.terminate()
            control.wait()


def delete_leader(cluster):
    cluster.kubectl(f"delete pod {cluster.leader_pod()}")
    cluster.wait_until_healthy()


def drain_leader(cluster):
    """Returns the node. Its member cannot move, because its volume is local."""
    node = cluster.node_of(cluster.leader_pod())
    cluster.kubectl(f"drain {node} --pod-selector app.kubernetes.io/name=bank --delete-emptydir-data")
    return node


def roll_out_beside_missing_member(cluster, drained_node):
    running = {pod: uid for pod, uid in cluster.pod_ids().items() if cluster.node_of(pod)}
    assert len(running) == 2
    for pod in running:
        options = "--pod-selector app.kubernetes.io/name=bank --delete-emptydir-data --timeout 3s"
        refused = cluster.attempt(f"kubectl drain {cluster.node_of(pod)} {options}")
        assert "disruption budget" in refused.stderr, refused
        cluster.kubectl(f"uncordon {cluster.node_of(pod)}")

    cluster.kubectl("rollout restart statefulset/bank")
    cluster.kubectl("replace --force -f deploy/kubernetes/rollout.yaml")
    cluster.wait_for("kubectl logs job/bank-rollout | grep 'only 2 of 3 members are ready'")
    assert running.items() <= cluster.pod_ids().items()

    cluster.kubectl(f"uncordon {drained_node}")
    cluster.wait_for("kubectl wait --for=condition=Complete job/bank-rollout")
    assert not running.items() & cluster.pod_ids().items()


def roll_out_broken_template(cluster):
    """The first pod with a wrong setting stops the rollout, and does not block the corrected one."""
    before = cluster.pod_ids()
    cluster.kubectl("set env statefulset/bank LOCKSTEP_NODE_DURABILITY=wrong")
    cluster.kubectl("replace --force -f deploy/kubernetes/rollout.yaml")
    cluster.wait_for(
        "kubectl get pod bank-3 -o json | jq --exit-status '.status.containerStatuses[0].restartCount > 0'"
    )
    assert len(before.items() & cluster.pod_ids().items()) == 2

    cluster.kubectl("set env statefulset/bank LOCKSTEP_NODE_DURABILITY-")
    cluster.wait_for("kubectl wait --for=condition=Complete job/bank-rollout")


def crash(cluster, client, message):
    def is_skipped():
        return '"trap":"skipped"' in client.post(message, key=message)[1]

    wait_until("the request is skipped", is_skipped, lambda: client.post(message, key=message), patience_s, 1)
    cluster.wait_until_healthy()


def ship(cluster, release):
    cluster.edit_manifests(r"image: bank:\d", f"image: bank:{release}")
    cluster.follow("Roll out a change")
    assert cluster.releases() == {release}


def diverge_and_fix(cluster, client):
    fenced = next(pod for pod in cluster.pod_ids() if pod != cluster.leader_pod())
    body = json.dumps({"member": fenced[-1]})
    wait_until("the request runs", lambda: 200 <= client.post("Diverge", body, "diverge")[0] < 300, seconds=patience_s)
    cluster.wait_for(f"kubectl exec {fenced} -- curl -s localhost:9100/readyz | grep fenced")

    ship(cluster, 3)
    cluster.kubectl("exec bank-1 -- lockstep recover unfence")
    cluster.wait_until_healthy()


def restore(cluster, client):
    """The client pauses until the backup has its last deposit, because a restore loses what the backup lacks."""
    with client.may_send:
        committed = max(member["committed_batch"] for member in cluster.status()["members"])
        info = "kubectl exec deployment/bank-backup -- lockstep info store:bucket/bank --json"
        cluster.wait_for(f"{info} | jq --exit-status '.end.batch >= {committed}'")
        cluster.kubectl("delete pods -l app.kubernetes.io/name=bank --wait=false")
        cluster.kubectl("scale statefulset/bank --replicas 0")
        cluster.kubectl("wait --for=delete pods -l app.kubernetes.io/name=bank --timeout 5m")
    cluster.follow("Restore")
    cluster.wait_until_healthy()


def lose_quorum(cluster, client):
    """The Service must reach the remaining member although that is not ready."""
    cluster.kubectl("scale statefulset/bank --replicas 1")
    cluster.kubectl("wait --for=delete pod/bank-2 pod/bank-3 --timeout 5m")
    cluster.wait_for("kubectl wait --for=condition=Ready=false pod/bank-1")

    def is_told_why():
        status, body = client.last_error
        return status == 503 and "leader" in body

    client.last_error = 0, "no attempt has failed since the member became unready"
    wait_until("the client is told why nobody serves", is_told_why, lambda: client.last_error, patience_s)

    cluster.kubectl("scale statefulset/bank --replicas 3")
    cluster.wait_until_healthy()


def grow_with_learner(cluster):
    """Grows to five members, but leaves the last one a learner."""
    for command in readme_commands("Grow to five members"):
        cluster.shell(command + " --learner" if "cluster add 5" in command else command)
    cluster.wait_until_healthy(4)
    cluster.wait_for("kubectl exec bank-5 -- curl --fail -s localhost:9100/readyz")


def roll_out_beside_learner(cluster):
    options = "--pod-selector app.kubernetes.io/name=bank --delete-emptydir-data --timeout 3s"
    refused = cluster.attempt(f"kubectl drain {cluster.node_of('bank-1')} {options}")
    assert "disruption budget" in refused.stderr, refused
    cluster.kubectl(f"uncordon {cluster.node_of('bank-1')}")

    before = cluster.pod_ids()
    cluster.kubectl("rollout restart statefulset/bank")
    cluster.follow("Roll out a change")
    assert not before.items() & cluster.pod_ids().items()
    assert cluster.status()["voters"] == 4


def test_no_deposit_is_lost(cluster):
    cluster.follow("Create the cluster")
    cluster.follow("Back up")
    client = Client(cluster)
    client.start()

    try:
        client.wait_for_deposits()
        with client.event("deleted leader"):
            delete_leader(cluster)
        with client.event("drain"):
            node = drain_leader(cluster)
        with client.event("rollout beside a missing member"):
            roll_out_beside_missing_member(cluster, node)
        with client.event("rollout of a broken template"):
            roll_out_broken_template(cluster)
        for message in "CrashA", "CrashB", "CrashC":
            with client.event(f"crashing request {message}"):
                crash(cluster, client, message)
        with client.event("upgrade"):
            ship(cluster, 2)
        with client.event("divergence and its fix"):
            diverge_and_fix(cluster, client)
        with client.event("lost quorum"):
            lose_quorum(cluster, client)
        with client.event("restore"):
            restore(cluster, client)
        with client.event("growth to four voters and a learner"):
            grow_with_learner(cluster)
        with client.event("rollout beside a learner"):
            roll_out_beside_learner(cluster)
        with client.event("promotion of the learner"):
            cluster.kubectl("exec bank-1 -- lockstep cluster add 5")
            cluster.wait_until_healthy(5)
    finally:
        client.is_stopping = True
        client.join()
