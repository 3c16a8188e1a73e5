# SPDX-License-Identifier: Apache-2.0
"""Runs real nodes from the files in deploy/, and follows the commands in deploy/README.md. The test plays the part of
Kubernetes and systemd. It moves the files' paths into a temporary directory, and their addresses to loopback."""

import contextlib
import json
import os
import re
import shlex
import shutil
import socket
import tempfile
import urllib.request
from pathlib import Path

import pytest
import yaml

from cluster import Loopback
from node import Process, capture, run, timeout_s, wait_until
from programs import bank, lockstep, root
from support import readme_commands

deploy = root / "deploy"
objects = {each["kind"]: each for each in yaml.safe_load_all((deploy / "kubernetes/bank.yaml").read_text())}
stateful_set = objects["StatefulSet"]["spec"]
pod = stateful_set["template"]["spec"]
(container,) = pod["containers"]
ports = {port["name"]: port["containerPort"] for port in container["ports"]}
small_node = {"LOCKSTEP_JOURNAL_SEGMENT_BYTES": str(16 << 20)}


class Kubernetes(contextlib.ExitStack):
    """Runs the container of each pod as a process, with its volumes below the directory work/ORDINAL."""

    def __init__(self, work):
        super().__init__()
        self.work, self.network, self.pods = work, Loopback(), {}
        self.stored = {("configmap", objects["ConfigMap"]["metadata"]["name"]): objects["ConfigMap"]["data"]}
        self.ordinals = range(
            stateful_set["ordinals"]["start"], stateful_set["ordinals"]["start"] + stateful_set["replicas"]
        )

    def localize(self, text, ordinal):
        mounts = {mount["mountPath"]: f"{self.work}/{ordinal}/{mount['name']}" for mount in container["volumeMounts"]}
        text = re.sub(rf'(?<![^"])({"|".join(mounts)})\b', lambda found: mounts[found[1]], text)
        text = re.sub(r"0\.0\.0\.0:(\d+)", lambda found: self.network.address(ordinal, int(found[1])), text)
        return re.sub(
            rf"{objects['StatefulSet']['metadata']['name']}-(\d)\.{stateful_set['serviceName']}\.default\.svc:(\d+)",
            lambda found: self.network.address(int(found[1]), int(found[2])).replace("127.0.0.1", "localhost"),
            text,
        )

    def environment(self, ordinal):
        fields = {"metadata.namespace": "default", "metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal)}
        variables = {}
        for source in (each["configMapRef"] for each in container["envFrom"]):
            assert source["optional"]
            variables |= self.stored.get(("configmap", source["name"]), {})
        for each in container["env"]:
            value = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[each["name"]] = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], value)
        return small_node | {name: self.localize(value, ordinal) for name, value in variables.items()}

    def start(self, ordinal):
        for volume in pod["volumes"]:
            directory = Path(self.work, str(ordinal), volume["name"])
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)
            files = (
                self.stored["secret", volume["secret"]["secretName"]]
                if "secret" in volume
                else self.stored["configmap", volume["configMap"]["name"]]
                if "configMap" in volume
                else {}
            )
            for name, text in files.items():
                (directory / name).write_text(self.localize(text, ordinal))
                # Drop the group read permission. A pod needs it because root owns the file, but here the node is the
                # owner.
                (directory / name).chmod(volume.get("secret", {}).get("defaultMode", 0o644) & ~0o040)
        Path(self.work, str(ordinal), "data/lost+found").mkdir(parents=True, exist_ok=True)
        command = [self.localize(word, ordinal) for word in container["command"]]
        assert command[0] == "app"
        self.pods[ordinal] = self.enter_context(Process(bank, *command[1:], env=self.environment(ordinal)))

    def get(self, ordinal, path, port):
        """Returns the page, or None if the request fails."""
        with contextlib.suppress(OSError):
            url = f"http://{self.network.address(ordinal, ports[port])}{path}"
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=timeout_s) as response:
                return response.read().decode() or "empty"

    def wait_for_probe(self, ordinal, probe):
        self.pods[ordinal].wait(f"{probe} succeeds", lambda: self.get(ordinal, **container[probe]["httpGet"]))

    def kubectl(self, *words):
        match words:
            case "create", "secret", "generic", name, *sources:
                files = (source.removeprefix("--from-file=").split("=") for source in sources)
                self.stored["secret", name] = {file[0]: Path(self.work, file[-1]).read_text() for file in files}
            case "create", "configmap", name, literal:
                self.stored["configmap", name] = dict([literal.removeprefix("--from-literal=").split("=")])
            case "delete", "configmap", name:
                del self.stored["configmap", name]
            case "apply", "-f", "deploy/kubernetes/bank.yaml":
                for ordinal in self.ordinals:
                    self.start(ordinal)
            case "wait", "--for=jsonpath={.status.readyReplicas}=3", "statefulset/bank", *_:
                for ordinal in self.ordinals:
                    self.wait_for_probe(ordinal, "readinessProbe")
            case "delete", claim, name if claim == f"pvc/data-{name.removeprefix('pod/')}":
                self.pods[int(name[-1])].kill()
                shutil.rmtree(f"{self.work}/{name[-1]}/data")
                self.start(int(name[-1]))
            case "exec", name, "--", "lockstep", *arguments:
                variables = map("=".join, self.environment(int(name[-1])).items())
                command = ["env", *variables, lockstep, *(self.localize(word, 0) for word in arguments)]
                # Status 5 means that the command should be repeated, for example after an election.
                wait_until(
                    f"{arguments} succeeds",
                    lambda: capture(*command).returncode == 0,
                    lambda: f"{capture(*command)}" + "".join(each.log_text() for each in self.pods.values()),
                )
            case _:
                raise AssertionError(f"the test does not know `kubectl {' '.join(words)}`")

    def follow(self, heading):
        for command in readme_commands(heading):
            if command.startswith("kubectl "):
                self.kubectl(*shlex.split(command)[1:])
            else:
                run(
                    "env",
                    "-C",
                    self.work,
                    f"PATH={os.path.dirname(lockstep)}:{os.environ['PATH']}",
                    "bash",
                    "-ec",
                    command,
                )

    def deposit(self, ordinal):
        """Adds 50 to an account, and returns its balance."""
        send = bank, "send", "bank.Branch/3", "bank.Deposit", '{"account": 3, "amount": 50}'
        address = self.network.address(ordinal, ports["native"])
        tls = "--tls-ca", f"{self.work}/tls.crt", "--tls-server-name", "localhost"
        reply = run(*send, "--json", "--connect", address, "--token-file", f"{self.work}/client.token", *tls)
        return json.loads(reply)["body"]["amount"]


def check_metrics(pages):
    named = set(
        re.findall(
            r"lockstep_\w+",
            "".join((deploy / name).read_text() for name in ("prometheus/alerts.yml", "grafana/dashboard.json")),
        )
    )
    # These metrics exist only with an actor log or a backup, during a repair, or with TLS between members. docs_test.py checks that
    # the source code defines them.
    named -= {
        "lockstep_actor_log_failed",
        "lockstep_backup_lag_seconds",
        "lockstep_repairing",
        "lockstep_certificate_expiry_timestamp_seconds",
    }
    named = {
        name for name in named if not name.startswith(("lockstep_link_", "lockstep_shadow_"))
    }  # Nodes do not serve these.
    exported = set(re.findall(r"(?m)^lockstep_\w+", "".join(pages)))
    assert named and named <= exported, named - exported


def check_backups(cluster):
    """Runs the commands of the backup's pod and unit against the Kubernetes cluster."""
    _, deployment = yaml.safe_load_all((deploy / "kubernetes/backup.yaml").read_text())
    unit = (deploy / "systemd/bank-backup.service").read_text().replace("\\\n", "")
    commands = (
        " ".join(deployment["spec"]["template"]["spec"]["containers"][0]["command"]),
        re.search("ExecStart=(.*)", unit)[1],
    )
    os.environ |= {"RCLONE_CONFIG": os.devnull, "RCLONE_CONFIG_STORE_TYPE": "local"}
    for command in commands:
        command = re.sub(r"10\.0\.0\.(\d)", r"bank-\1.bank.default.svc", command).replace("$(NAMESPACE)", "default")
        command = re.sub(
            r"(%d|/etc/backup)/", f"{cluster.work}/", re.sub(r"ca\.crt|authority\.pem", "tls.crt", command)
        )
        with Process(lockstep, *cluster.localize(command, 0).split()[1:]) as backup:
            backup.wait(
                "the backup can restore",
                lambda: capture(lockstep, "info", "store:bucket/bank").returncode == 0,
            )
            backup.stop()
        shutil.rmtree("bucket")


def test_stateful_set_runs_a_cluster(work):
    with Kubernetes(work) as cluster:
        cluster.follow("Create the cluster")
        for ordinal in cluster.ordinals:
            cluster.wait_for_probe(ordinal, "livenessProbe")
        assert int(cluster.deposit(1)) == 50
        check_metrics(cluster.get(ordinal, "/metrics", "monitoring") for ordinal in cluster.ordinals)

        check_backups(cluster)

        cluster.pods[2].stop()
        cluster.start(2)
        cluster.wait_for_probe(2, "readinessProbe")
        assert "bootstrap" not in cluster.pods[2].wait_log("serving")

        cluster.pods[3].kill()
        shutil.rmtree(f"{work}/3/data")
        cluster.start(3)
        cluster.pods[3].finish(2)
        assert "the data directory is empty" in cluster.pods[3].log_text()
        cluster.follow("Replace a member that lost its volume")
        assert int(cluster.deposit(3)) == 100

        # The rules of the rollout read the real output of `cluster status`.
        cluster.kubectl("exec", "bank-1", "--", "lockstep", "cluster", "remove", "3", "--force-below-three")
        cluster.kubectl("create", "configmap", "bank-first-start", "--from-literal=LOCKSTEP_CLUSTER_JOIN=true")
        cluster.kubectl("delete", "pvc/data-bank-3", "pod/bank-3")
        add = "cluster", "add", "3", "bank-3.bank.default.svc:7100", "--learner"
        cluster.kubectl("exec", "bank-1", "--", "lockstep", *add)
        status = "env", *map("=".join, cluster.environment(1).items()), lockstep, "cluster", "status", "--json"
        wait_until(
            "a rollout would finish beside the learner",
            lambda: next_step("new new new,unready", json.loads(capture(*status).stdout)) == "finish",
            lambda: capture(*status),
        )


def pod_of(node, words):
    state = {"waiting": {}} if "stopped" in words else {"running": {}}
    is_ready = not words & {"unready", "stopped", "learner"} or "counted" in words
    labels = {"controller-revision-hash": "old" if "old" in words else "new"}
    return {
        "metadata": {
            "name": f"bank-{node}",
            "labels": labels,
            "deletionTimestamp": "now" if "leaving" in words else None,
        },
        "status": {
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
            "containerStatuses": [{"state": state, "restartCount": int("restarted" in words)}],
        },
    }


def members_of(description):
    """Yields the node ID and the words of each member. Spaces separate the members, and commas the words."""
    return enumerate((set(member.split(",")) for member in description.split()), 1)


def status_of(description):
    rows = [
        {
            "node": node,
            "role": "learner" if "learner" in words else "follower",
            "state": "catching_up" if "behind" in words else "serving",
            "reason": "files_gone" if "erased" in words else None,
            "error": "unreachable" if words & {"stopped", "silent", "missing"} else None,
        }
        for node, words in members_of(description)
    ]
    voters = [row for row in rows if row["role"] != "learner"]
    return {"leader": 1, "voters": len(voters), "reachable": sum(not row["error"] for row in voters), "members": rows}


def next_step(description, status):
    manifests = yaml.safe_load_all((deploy / "kubernetes/rollout.yaml").read_text())
    rules = next(each for each in manifests if each["kind"] == "ConfigMap")["data"]["next_step.jq"]
    pods = {"items": [pod_of(node, words) for node, words in members_of(description) if "missing" not in words]}
    current = {
        "metadata": {"generation": 1},
        "spec": {"replicas": len(description.split())},
        "status": {"observedGeneration": 1, "updateRevision": "new"},
    }
    inputs = {"pods": pods, "set": current, "cluster": status}
    arguments = [word for name, value in inputs.items() for word in ("--argjson", name, json.dumps(value))]
    return run("jq", "--null-input", "--raw-output", *arguments, f"$pods | {rules}").strip()


@pytest.mark.parametrize(
    ("members", "step"),
    [
        ("old old old", "evict bank-3"),
        ("old old new", "evict bank-2"),
        ("new new new", "finish"),
        ("old old old,leaving", "wait only 2 of 3"),
        ("old old missing", "wait only 2 of 3"),
        ("old old new,unready", "wait only 2 of 3"),
        ("old old,stopped new,stopped", "wait bank-3 does not run"),
        ("old old new,unready,restarted", "wait bank-3 does not run"),
        ("old old,unready old", "delete bank-2"),
        ("old old,unready old,unready", "wait only 1 of 3"),
        ("old old,unready old,stopped", "delete bank-3"),
        ("old,unready old,unready old,unready", "delete bank-1"),
        ("old,unready,silent old,unready old,unready", "delete bank-2"),
        ("old,unready,silent new,unready new,unready", "wait bank-1 does not answer"),
        ("old,unready,erased old,unready old,unready", "wait a member's files are gone"),
        # The learner goes first, and must run with the new template before a voter goes.
        ("old,learner old old old", "delete bank-1"),
        ("old old old old,learner,stopped", "delete bank-4"),
        ("old old old missing,learner", "wait only 3 of 4"),
        ("old old old new,learner,silent", "wait only 3 of 4"),
        ("old old old new,learner,behind", "wait only 3 of 4"),
        ("old old old new,learner,stopped", "wait bank-4 does not run"),
        ("old old old new,learner,silent,restarted", "wait bank-4 does not run"),
        ("old old old new,learner,restarted", "delete bank-3"),
        ("old old old old,learner new,learner,silent", "wait only 4 of 5"),
        # A voter goes only while all voters are ready, and the others are a quorum.
        ("old old old new,learner", "delete bank-3"),
        ("old old old,leaving new,learner", "wait only 3 of 4"),
        ("old old new,unready new,learner", "wait only 3 of 4"),
        ("old old new,stopped new,learner", "wait bank-3 does not run"),
        ("old,silent old new new,learner", "wait only 2 of 3 voters answer"),
        ("old old,unready old new,learner", "delete bank-2"),
        ("old old,unready new,unready new,learner", "wait only 2 of 4"),
        ("old old new,learner", "wait the quorum needs each of the 2 voters; run `lockstep cluster add 3`"),
        ("new new new,learner", "finish"),
        ("new new new new,learner", "finish"),
        # The learner of an earlier version is ready, so the budget allows a drain.
        ("old old old new,learner,counted", "evict bank-3"),
        ("old old new,learner,counted", "wait the quorum needs"),
    ],
)
def test_rollout_chooses_its_next_step(members, step):
    assert next_step(members, status_of(members)).startswith(step)


def test_rollout_takes_an_unconfirmed_learner_for_a_voter():
    members = "old old old new,learner"
    for status in None, status_of(members) | {"leader": 0}, status_of(members) | {"voters": 4}:
        assert next_step(members, status) == "wait only 3 of 4 members are ready"
    assert next_step("old,unready old,unready old,unready", None).startswith("wait bank-1 does not answer")


@pytest.mark.parametrize(
    "confirmed, arguments", [(None, "upgrade 12"), ("1", "upgrade 12"), ("12", "upgrade 12 --confirm")]
)
def test_rollout_confirms_only_the_release_that_it_names(confirmed, arguments):
    manifests = {each["kind"]: each for each in yaml.safe_load_all((deploy / "kubernetes/rollout.yaml").read_text())}
    variables = manifests["Job"]["spec"]["template"]["spec"]["containers"][0]["env"]
    default = next(each["value"] for each in variables if each["name"] == "CONFIRMED_RELEASE")
    last_step = manifests["ConfigMap"]["data"]["rollout.sh"].rpartition("\ndone\n")[2]

    os.symlink("/releases/bank-12", "app")
    script = last_step.replace("/usr/local/bin/app", "app").replace("exec lockstep", "exec echo")
    assert run("env", f"CONFIRMED_RELEASE={confirmed or default}", "bash", "-euc", script).strip() == arguments


def test_clients_reach_a_member_that_is_not_ready():
    manifests = yaml.safe_load_all((deploy / "kubernetes/bank.yaml").read_text())
    assert all(each["spec"]["publishNotReadyAddresses"] for each in manifests if each["kind"] == "Service")


def test_unit_starts_reloads_and_stops_a_node(work):
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", (deploy / "systemd/bank.service").read_text().replace("%N", "bank")))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        network = Loopback()

        def localize(text):
            text = (
                text.replace("/etc/bank", work)
                .replace("/usr/local/lib/bank", work)
                .replace(f"/var/lib/{unit['StateDirectory']}/", f"{work}/")
            )
            return re.sub(r"([\d.]+):(\d+)", lambda found: network.address(*found.groups()), text)

        def wait_for(notification):
            while notification not in manager.recv(4096).decode().split():
                pass

        command = localize(unit["ExecStart"]).replace("/usr/local/bin/bank", bank).split()
        # The configuration file is still missing. It may arrive later, so systemd must try again.
        assert str(capture(*command, status=2).returncode) not in unit["RestartPreventExitStatus"].split()
        config = (deploy / "systemd/bank.toml").read_text()
        Path(work, "bank.toml").write_text(localize(config))
        run(
            "env",
            "-C",
            work,
            "sh",
            "-ec",
            f"""umask 077
            openssl rand -hex 32 >cluster.key; openssl rand -hex 32 >token; openssl rand -hex 32 >backup.token
            {lockstep} credentials add credentials --principal 1
            for name in node admin; do
                openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bank -keyout $name.key -out $name.pem
            done""",
        )
        manager.bind(f"{work}/notify")
        manager.settimeout(timeout_s)
        variables = {"NOTIFY_SOCKET": f"{work}/notify", "WATCHDOG_USEC": f"{unit['WatchdogSec']}000000"}
        with Process(*command, env=small_node | variables) as node:
            wait_for("READY=1")  # The other members are not running, so `systemctl start` must not wait for them.
            wait_for("WATCHDOG=1")
            run("env", f"MAINPID={node.process.pid}", "sh", "-c", unit["ExecReload"])
            wait_for("RELOADING=1")
            wait_for("READY=1")
            node.stop()


def test_settings_are_valid_beyond_loopback():
    """Validates the configuration files with their real addresses. The other cases substitute loopback addresses, which
    need neither TLS nor credentials."""
    with tempfile.NamedTemporaryFile("w") as file:
        print(objects["ConfigMap"]["data"]["node.toml"], file=file, flush=True)
        for config in file.name, str(deploy / "systemd/bank.toml"):
            run(bank, "serve", "--config", config, "--dump-config")
