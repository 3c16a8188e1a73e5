# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo. Runs the bank on three nodes, kills the leader under load, compares state hashes and replays a
journal. Checks every result that it prints, and removes its processes and files on exit.
usage: demo.py BUILD [--requests N]"""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import time

from cluster import Cluster
from node import ExactlyOnceClient, Process

stop_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def bold(text):
    return f"\033[1m{text}\033[0m" if sys.stdout.isatty() else text


def heading(text):
    print("\n" + bold(text))


def show(cluster, program, *arguments):
    """Prints a command and runs it in the cluster's directory."""
    print("$", os.path.basename(program), *arguments)
    subprocess.run([program, *arguments], cwd=cluster.work, timeout=600, check=True)


def start(cluster):
    heading("1. Start a three-node cluster")
    print("Each node runs the bank example. A request is acknowledged once two nodes have synced it to disk.")
    cluster.start(0, 1, 2)
    leader = cluster.leader()
    for i in range(3):
        print(f"  node {i + 1}: clients {cluster.address(i)}, peers {cluster.peers[i]}, admin {cluster.admin(i)}"
              + (" (leader)" if i == leader else ""))


def kill_leader(cluster, clients, requests):
    """Kills the leader under load, restarts it and returns its host. `clients` is the directory of the bank clients."""
    heading("2. Kill the leader while two clients send requests")
    with (ExactlyOnceClient(f"{clients}/exactly_once_client", cluster.ports, requests) as client,
          Process(f"{clients}/failover_probe", ",".join(map(str, cluster.ports))) as probe):
        probe.wait("the probe gets a reply", probe.output)
        client.wait_sent(requests // 2)
        killed = cluster.leader()
        term = cluster.status(killed)["term"]
        killed_ns = cluster.kill(killed)
        print(f"Sent SIGKILL to node {killed + 1}, the leader in term {term}.")
        status = cluster.status(cluster.leader())
        print(f"Node {status['node']} is the new leader in term {status['term']}.")
        client.finish()
        # The probe sends one request at a time, so only a new leader can acknowledge one sent after the kill.
        probe.wait("the probe reaches the new leader", lambda: request_times(probe)[-1][0] > killed_ns)
        restarted = time.monotonic()
        cluster.start(killed)
        probe.finish()
    batch = cluster.wait_converged()
    print(f"Restarted node {killed + 1}. It caught up to batch {batch:,} in {time.monotonic() - restarted:.1f} s.")

    times = request_times(probe)
    assert times[0][1] < killed_ns, "no request was acknowledged before the kill"
    failover_ns = next(replied for sent, replied in times if sent > killed_ns) - killed_ns
    slowest_ns = max(replied - sent for sent, replied in times)
    print(bold(f"Failover took {failover_ns / 1e6:.0f} ms") + ", from the kill until a new request was acknowledged. "
          f"The slowest request took {slowest_ns / 1e6:.0f} ms.")
    print(f"The clients checked the balances: none of their {requests + len(times):,} requests was lost or executed twice.")
    return killed


def request_times(probe):
    """Returns (sent_ns, replied_ns) for each complete line of the probe's output."""
    return [tuple(map(int, line.split())) for line in probe.output().split("\n")[:-1]]


def measure(cluster, requests):
    heading(f"3. Send {requests:,} deposits, withdrawals and cross-shard transfers")
    bench = [cluster.program, "bench", "--connect", cluster.address(cluster.leader()), "--requests"]
    print("Throughput at full speed:")
    show(cluster, *bench, str(requests * 9 // 10))
    print("\nLatency at a fixed rate, measured from each request's scheduled send time:")
    show(cluster, *bench, str(requests // 10), "--rate", "10000", "--depth", "1024")


def compare(cluster):
    heading("4. Compare the running nodes")
    print("Each node independently hashes its state (root), its outputs (effects) and its journal (chain).")
    show(cluster, cluster.tool, "hash", "compare", *cluster.admins())


def replay(cluster, killed):
    heading("5. Stop the cluster and replay the killed node's journal")
    cluster.stop()
    directories = [os.path.basename(cluster.data(i)) for i in range(3)]
    show(cluster, cluster.tool, "hash", "compare", *directories)
    show(cluster, cluster.tool, "journal", "info", directories[killed])
    print(f"\nThe hashes must not depend on the number of executor threads. This machine has {os.cpu_count()} cores.")
    for executors in ("1", "2", "4"):
        show(cluster, cluster.program, "replay", "verify", "--data", directories[killed], "--executors", executors)


def exit_on_signal(number, _frame):
    """Raises SystemExit so that cleanup runs. Ignores later signals, which would interrupt the cleanup."""
    for each in stop_signals:
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def request_count(text):
    if not re.fullmatch("[1-9][0-9]*", text) or int(text) < 50_000:
        raise argparse.ArgumentTypeError(f"must be a number of at least 50000, not '{text}'")
    return int(text)


def main():
    parser = argparse.ArgumentParser(prog="./dev demo", usage="./dev demo [--requests N]", add_help=False)
    parser.add_argument("build", type=os.path.abspath)
    parser.add_argument("--requests", type=request_count, default=1_000_000)
    options = parser.parse_args()
    bank, lockstep = f"{options.build}/examples/bank/bank", f"{options.build}/tools/lockstep"
    # The data goes into the build directory because /tmp may be a tmpfs, where syncs cost nothing.
    with (tempfile.TemporaryDirectory(prefix="demo-", dir=options.build) as work,
          Cluster(bank, work, tool=lockstep, start=False) as cluster):
        start(cluster)
        killed = kill_leader(cluster, f"{options.build}/tests/end_to_end/bank_clients", options.requests // 5)
        measure(cluster, options.requests)
        compare(cluster)
        replay(cluster, killed)
    heading("Success: all three nodes and all three replays reached the same state.")
    print(f"The programs are {os.path.relpath(bank)} and {os.path.relpath(lockstep)}.")
    print("Next, write an actor (docs/guides/first-application.md) or run a cluster (docs/guides/operations.md).")


def run_demo(demo):
    sys.stdout.reconfigure(line_buffering=True)
    for each in stop_signals:
        signal.signal(each, exit_on_signal)
    try:
        demo()
    except (AssertionError, subprocess.SubprocessError, OSError) as failure:
        sys.exit(f"FAIL: {failure}")


if __name__ == "__main__":
    run_demo(main)
