# SPDX-License-Identifier: Apache-2.0
"""Takes tests/programs/shop through releases that change more than fields."""

import contextlib
import json
import os
import random
import re
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lockstep import Client

from backups import BackupRun, end_of
from cluster import Cluster, write_config
from node import Node, Process, capture, run, timeout_s
from programs import lockstep, shop
from support import cluster_settings, fails, journal_records, node_settings, run_json, serve, serve_fails

installed = "--releases", "releases"
harmful = 9


def install(release, variant=None):
    variant = variant or release
    build = bytes.fromhex(run_json(shop, "--version")["build"])
    image = Path(shop).read_bytes().replace(b"variant=1", b"variant=%d" % variant)
    os.makedirs("releases", exist_ok=True)
    path = Path(f"releases/shop-{release}").absolute()
    path.unlink(missing_ok=True)
    path.write_bytes(image.replace(b"GNU\0" + build, b"GNU\0" + bytes([variant, 0]) + build[2:]))
    path.chmod(0o700)
    return str(path)


def deposit_command(program, node, actor, cents):
    connect = "--connect", node.addresses["listen"]
    return program, "send", actor, "shop.Deposit", json.dumps({"cents": cents}), *connect


def deposit(*arguments):
    return {name: int(value) for name, value in run_json(*deposit_command(*arguments)).get("body", {}).items()}


class Customers:
    """Clients that know only release 1. Each compares every reply with its model of some wallets."""

    def __init__(self, urls, count=4):
        self.model = {key: {"cents": 0, "points": 0} for key in range(10 * count)}
        self.replies = [0] * count
        self._urls, self._stops = urls, threading.Event()

    def _shop(self, customer):
        choices = random.Random(customer)
        with Client(self._urls, timeout=timeout_s) as client:
            while not self._stops.wait(0.005):
                key, cents = 10 * customer + self.replies[customer] % 10, choices.randint(1, 5)
                reply = client.request("shop.Wallet", key, "shop.Deposit", {"cents": cents})
                assert {name: int(value) for name, value in reply.body.items()} == self.expect(key, cents)
                self.replies[customer] += 1

    def expect(self, key, cents):
        self.model[key] = {"cents": self.model[key]["cents"] + cents, "points": self.model[key]["points"] + 1}
        return self.model[key]

    @contextlib.contextmanager
    def shopping(self):
        with ThreadPoolExecutor(len(self.replies)) as pool:
            self._tasks = [pool.submit(self._shop, customer) for customer in range(len(self.replies))]
            try:
                yield
            finally:
                self._stops.set()
        self._check()

    def _check(self):
        for task in self._tasks:
            if task.done():
                task.result()

    def wait_for_all_wallets(self, cluster):
        goals = [count + 10 for count in self.replies]
        cluster.wait("each wallet replies", lambda: self._check() or all(map(int.__ge__, self.replies, goals)))


class Shop(Cluster):
    def admin_to_bind(self, i):
        """Survives a restart, so that a running `upgrade` command finds the member again."""
        return self.network.address(i, 9000)


def upgrade_command(cluster, release):
    return lockstep, "upgrade", str(release), "--max-pause", "100", "--admin", ",".join(cluster.admins())


def upgrade_and_kill_leader(cluster, release, step):
    """Kills the leader when it logs `step`. Repeats the upgrade if that has abandoned it."""

    def is_connected():
        return all(member.get("connected", True) for member in cluster.status(cluster.leader())["members"])

    def has_release():
        return all(node.try_status().get("release") == release for node in cluster.nodes)

    cluster.wait("all members are connected", is_connected)
    leader = cluster.leader()
    earlier = len(cluster.nodes[leader].log_text())
    with Process(*upgrade_command(cluster, release)) as command:
        cluster.wait(f"the leader logs '{step}'", lambda: step in cluster.nodes[leader].log_text()[earlier:])
        cluster.kill(leader)
        cluster.start(leader)
        cluster.wait("the command ends", lambda: not command.running())
    cluster.wait("the upgrade completes", lambda: has_release() or not capture(*upgrade_command(cluster, release)))


def audits(client, key):
    return {name: int(value) for name, value in client.query("shop.Wallet", key, "shop.GetAudits").body.items()}


def test_five_live_releases(work):
    programs = {release: install(release) for release in range(1, 7)}
    steps = {2: "switching to", 3: "paused writes", 4: "switching to", 5: "activating", 6: "starting a trial"}
    settings = cluster_settings | {"node.releases": f"{work}/releases"}
    idle_wallet = 1000

    with Shop(programs[1], work, settings, tool=lockstep, start=False) as cluster:
        urls = [f"http://{address}" for address in cluster.start_with_http(8080)]
        customers = Customers(urls)
        with customers.shopping(), Client(urls, timeout=timeout_s) as client:
            client.request("shop.Wallet", idle_wallet, "shop.Deposit", {"cents": 7})
            customers.wait_for_all_wallets(cluster)
            for release, step in steps.items():
                upgrade_and_kill_leader(cluster, release, step)
                customers.wait_for_all_wallets(cluster)
                fired = audits(client, idle_wallet)["firings"]
                if release < 6:
                    cluster.wait("the timer fires", lambda fired=fired: audits(client, idle_wallet)["firings"] > fired)
            assert all(audits(client, key)["timers"] == 1 for key in [idle_wallet, *customers.model])

        leader = cluster.nodes[cluster.leader()]
        assert deposit(programs[1], leader, f"shop.Wallet/{idle_wallet}", 1) == {"cents": 8, "points": 2}
        assert deposit(programs[6], leader, "shop.Account/1", 1) == customers.expect(1, 1)
        state = run(
            programs[6], "state", "show", f"shop.Account/{idle_wallet}", "--data", cluster.data(cluster.leader())
        )
        assert "shop.Audit" not in state, state
        with BackupRun(lockstep, cluster.admins(), "backup") as backup:
            backup.wait_for_seq(end_of(lockstep, cluster.data(cluster.leader()))["seq"])
        cluster.wait_converged()
        cluster.stop_and_verify(replay=False)

    for i in range(3):
        verified = run_json(
            programs[6], "verify", "--replay", "--data", cluster.data(i), *installed, f"--executors={i + 1}"
        )
        assert verified["verdict"] == "equal" and len(verified["releases"]) == 6, verified
    run(programs[6], "restore", "backup", "--data", "restored", *installed)
    with serve(programs[6], "restored") as node:
        for key in customers.model:
            assert deposit(programs[1], node, f"shop.Wallet/{key}", 1) == customers.expect(key, 1)


def test_each_check_rejects_a_hook_that_breaks_an_invariant():
    second, third = install(2), install(3, harmful)
    phrases = ['invariant "each point cost a cent" of shop.Wallet/1']
    with serve(second, "data") as node:
        deposit(second, node, "shop.Wallet/1", 7)
        node.stop()
    fails(4, phrases, third, "upgrade", "--check", max(Path("data").glob("snap-*.snp")))
    fails(4, phrases, third, "upgrade", "--data", "data")

    with Node(second, "data", "--config", write_config("node.toml", node_settings), *installed) as node:
        upgrade = lockstep, "upgrade", "3", "--max-pause", "100", "--admin", node.addresses["admin"]
        fails(5, phrases, *upgrade)
        install(3)
        run(*upgrade)
        assert deposit(second, node, "shop.Wallet/1", 1) == {"cents": 8, "points": 2}


def test_the_debugger_follows_a_renamed_type():
    before, after = install(4), install(5)
    with serve(before, "data") as node:
        deposit(before, node, "shop.Wallet/1", 7)
        node.stop()
    differences = run(before, "replay", "diff", "--with", after, "--data", "data", status=1)
    assert "field points" in differences and "runs only in" not in differences, differences
    serve_fails(4, ["actor shop.Wallet was renamed to shop.Account"], after, "data")

    run(after, "upgrade", "--data", "data")
    with serve(after, "data") as node:
        deposit(after, node, "shop.Account/1", 1)
        node.stop()
    for name in "shop.Wallet", "shop.Account":
        changes = run(after, "replay", "blame", f"{name}/1.mills", "--data", "data", *installed)
        assert "-> 70" in changes and "70 -> 80" in changes, changes


def test_a_split_keeps_the_points_until_they_have_moved():
    third, fourth, fifth = install(3), install(4), install(5)
    with serve(third, "data") as node:
        deposit(third, node, "shop.Wallet/1", 7)
        node.stop()
    run(fourth, "upgrade", "--data", "data")

    with serve(fourth, "data", env={"SHOP_FAILS_TO_MOVE": "1"}) as node:
        node.wait_log("the points cannot be moved")
        node.stop()
    fails(4, ["no longer handles the pending timer shop.Retry"], fifth, "upgrade", "--data", "data")

    with serve(fourth, "data") as node:
        node.wait("the points have moved", lambda: node.metrics().get('lockstep_actors{type="shop.Rewards"}') == 1)
        assert deposit(third, node, "shop.Wallet/1", 1) == {"cents": 8, "points": 2}


def test_an_upgrade_keeps_the_lost_messages():
    fourth, _, sixth = install(4), install(5), install(6)
    with Node(fourth, "data", "--config", write_config("node.toml", node_settings), *installed) as node:
        capture(*deposit_command(fourth, node, "shop.Wallet/1", -1))
        node.wait("the loss is listed", lambda: node.status()["losses"])
        losses = node.status()["losses"]

        run(lockstep, "upgrade", "5", "--max-pause", "100", "--admin", node.addresses["admin"])
        assert node.status()["losses"] == losses
        node.stop()

    run(sixth, "upgrade", "--data", "data")
    with serve(sixth, "data") as node:
        assert node.status()["losses"] == losses
    trace = run(sixth, "replay", "trace", losses[0]["first_invocation"], "--data", "data", *installed)
    assert "the wallet is overdrawn" in trace, trace


def stuck_id(node):
    node.wait("a handler is stuck", lambda: node.status().get("stuck_calls"))
    return json.loads(node.get("/status?details=yes"))["stuck_calls"]["first"][0]["id"]


def test_a_failed_timer_is_reported_traced_and_retried():
    program = install(2)
    with serve(program, "data") as node:
        admin = "--admin", node.addresses["admin"]
        run(*deposit_command(program, node, "shop.Wallet/1", -1))
        deposit(program, node, "shop.Wallet/2", 1)
        timer = stuck_id(node)
        fails(5, [f"timer {timer} is stuck", "1 stuck timer"], lockstep, "cluster", "status", "--strict", *admin)
        fails(2, ["is not a call"], lockstep, "recover", "resolve", timer, "--abandon", *admin)

        command = re.search("the audit is jammed; .*to see it, run: (.*)", node.wait_log("to see it")).group(1)
        (jam,) = journal_records(lockstep, "data", "--type", "Deposit", "--limit", "1")
        trace = run(*shlex.split(command))
        assert "shop.Wallet/1" in trace and "shop.Wallet/2" not in trace, trace
        assert re.search(rf"set by \S+ for seq {jam['seq']}\b", trace), trace

        run(*deposit_command(program, node, "shop.Wallet/1", 0))
        node.wait("the timer succeeds", lambda: not node.status()["alerts"])
        node.stop()
    assert run_json(program, "verify", "--replay", "--data", "data")["verdict"] == "equal"


def test_the_trace_of_a_timer_names_a_request_of_an_earlier_release():
    second, third, fourth = install(2), install(3), install(4)
    with serve(second, "data") as node:
        run(*deposit_command(second, node, "shop.Wallet/1", -1))
        node.stop()
    (jam,) = journal_records(lockstep, "data", "--type", "Deposit")
    for program in third, fourth:
        run(program, "upgrade", "--data", "data")
        with serve(program, "data") as node:
            command = re.search("the audit is jammed; .*to see it, run: (.*)", node.wait_log("to see it")).group(1)
            node.stop()

    trace = run(*shlex.split(command))
    assert re.search(rf"set by \S+ for seq {jam['seq']}\b", trace), trace

    os.remove(second)
    assert "only if the history has its journal and its executable" in run(*shlex.split(command))


def test_a_crash_in_the_trial_of_an_upgrade_is_quoted_from_its_first_line():
    first, second = install(1), install(2)
    config = write_config("node.toml", node_settings)
    with Node(first, "data", "--config", config, *installed, env={"SHOP_CRASHES_IN_UPGRADED": "1"}) as node:
        deposit(first, node, "shop.Wallet/1", 7)

        error = capture(second, "upgrade", "2", "--admin", node.addresses["admin"], status=5).stderr
        assert "upgraded() of shop.Wallet/1) crashed the program: segmentation fault" in error.splitlines()[0], error
        assert deposit(first, node, "shop.Wallet/1", 1) == {"cents": 8, "points": 2}


def test_a_failed_upgraded_is_reported_and_retried():
    first, second = install(1), install(2)
    with serve(first, "data") as node:
        deposit(first, node, "shop.Wallet/1", 7)
        node.stop()
    assert "upgraded() runs for each existing actor" in run(second, "upgrade", "--data", "data")

    with serve(second, "data", env={"SHOP_FAILS_TO_UPGRADE": "1"}) as node:
        status = lockstep, "cluster", "status", "--strict", "--admin", node.addresses["admin"]
        assert stuck_id(node) == "shop.Wallet/1#0"
        fails(5, ["upgraded() has failed for 1 actor"], *status)
        assert "upgrade_failed" in capture(*deposit_command(first, node, "shop.Wallet/1", 1)).stderr
        node.stop()

    with serve(second, "data") as node:
        capture(lockstep, "recover", "resolve", stuck_id(node), "--retry", "--admin", node.addresses["admin"])
        node.wait("upgraded() succeeds", lambda: not node.status()["alerts"])
        assert deposit(first, node, "shop.Wallet/1", 1) == {"cents": 8, "points": 2}
