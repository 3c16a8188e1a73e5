# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo. Runs the bank on three nodes, kills the leader under load, compares state hashes and replays a
journal. Uses only the programs' own commands and the Python client, and checks every result that it prints.
usage: demo.py BUILD [--requests N] [--keep]"""

import argparse
import ctypes
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

root = Path(__file__).resolve().parents[2]
sys.path[1:1] = [f"{root}/tests/harness", f"{root}/clients/python"]
import lockstep

stop_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def bold(text):
    return f"\033[1m{text}\033[0m" if sys.stdout.isatty() else text


def heading(text):
    print("\n" + bold(text))


def wait_for(description, condition):
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.02)
    return result


def end_with_parent():
    pr_set_pdeathsig = 1
    ctypes.CDLL(None).prctl(pr_set_pdeathsig, signal.SIGTERM)


class LocalCluster:
    """Runs `EXAMPLE dev --nodes 3` in the background."""

    def __init__(self, build, example, *flags, outlives_demo=False, free_ports=False):
        self.name, self.program = example, f"{build}/examples/{example}/{example}"
        self._output, self._shown = tempfile.TemporaryFile("a"), 0
        print(f"$ {example} dev --nodes 3", *flags)
        # The data goes into the build directory because /tmp may be a tmpfs, where syncs cost nothing.
        command = [self.program, "dev", "--nodes", "3", *flags, *(["--free-ports"] if free_ports else [])]
        self.process = subprocess.Popen(
            command,
            env=os.environ | {"TMPDIR": build},
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=self._output,
            start_new_session=True,
            preexec_fn=None if outlives_demo else end_with_parent,
        )

    def read_until(self, pattern):
        """Returns the new output of `dev`, up to the end of the first line that matches."""

        def find():
            is_running = self.process.poll() is None
            text = os.pread(self._output.fileno(), 1 << 20, self._shown).decode()
            found = re.search(f"{pattern}.*\n", text)
            assert found or is_running, f"`{self.name} dev` has exited:\n{text}"
            return found and text[: found.end()]

        text = wait_for(f"'{pattern}' from `{self.name} dev`", find)
        self._shown += len(text.encode())
        return text

    def wait_ready(self):
        self.summary = self.read_until("Ctrl-C").rpartition("\n\n")[0]
        self.data = Path(re.search(r"data and logs +(.+) \(", self.summary)[1])
        self.nodes = [json.loads((self.data / f"node{node}.json").read_text()) for node in (1, 2, 3)]

    def addresses(self, port):
        return [node[port] for node in self.nodes]

    def show(self, *arguments):
        """Prints a command and runs it in the cluster's directory."""
        print("$", self.name, *arguments)
        subprocess.run([self.program, *arguments], cwd=self.data, timeout=600, check=True)

    def wait_caught_up(self):
        """Waits until all nodes have executed the same batches."""

        def is_caught_up():
            done = subprocess.run(
                [self.program, "cluster", "status", "--strict", "--json", "--admin", *self.addresses("admin")],
                capture_output=True,
            )
            page = done.returncode == 0 and json.loads(done.stdout)
            return page and len({member["applied_batch"] for member in page["members"]}) == 1

        wait_for("the nodes to catch up", is_caught_up)

    def stop(self):
        self.process.terminate()
        return self.process.wait()


def deposit_until(bank, account, times, is_done):
    """Deposits 1 at a time and checks each new balance. Appends (sent, replied) to `times` for each request."""
    with lockstep.Client([f"http://{address}" for address in bank.addresses("http")]) as client:
        while not is_done():
            sent = time.monotonic()
            reply = client.request("bank.Branch", account % 16, "bank.Deposit", {"account": account, "amount": 1})
            times.append((sent, time.monotonic()))
            assert reply.body.get("amount") == str(len(times)), f"deposit {len(times)} to {account} returned {reply}"


def kill_leader(bank):
    """Returns the ID of the killed node."""
    heading("2. Kill the leader while four clients make deposits")
    clients, is_done = [[] for _ in range(4)], False
    with ThreadPoolExecutor(len(clients)) as pool:
        # `bench` uses the accounts below 100,000.
        running = [
            pool.submit(deposit_until, bank, 100_000 + i, times, lambda: is_done) for i, times in enumerate(clients)
        ]

        def wait_for_replies(after):
            wait_for(
                "replies",
                lambda: (
                    any(client.done() for client in running)
                    or all(len(times) > 50 and times[-50][0] > after for times in clients)
                ),
            )

        try:
            wait_for_replies(0)
            pid = int((bank.data / "leader.pid").read_text())
            print(f"$ kill -9 {pid}")
            os.kill(pid, signal.SIGKILL)
            killed_at = time.monotonic()
            print(bank.read_until("is running again"), end="")
            wait_for_replies(killed_at)
        finally:
            is_done = True
        for client in running:
            client.result()
    times = sum(clients, [])
    slowest = max(replied - sent for sent, replied in times)
    print(
        bold(f"The slowest request took {slowest * 1000:.0f} ms") + ", including the election and the client's retries."
    )
    print(f"The clients checked every balance: none of their {len(times):,} deposits was lost or executed twice.")
    return [node["pid"] for node in bank.nodes].index(pid) + 1


def measure(bank, requests):
    heading(f"3. Send {requests:,} deposits, withdrawals and cross-shard transfers")
    bank.wait_caught_up()
    bench = ["bench", "--connect", bank.addresses("listen")[0], "--requests"]
    print("Throughput at full speed:")
    bank.show(*bench, str(requests * 9 // 10))
    print("\nLatency at a fixed rate, measured from each request's scheduled send time:")
    bank.show(*bench, str(requests // 10), "--rate", "10000", "--depth", "1024")


def compare(bank, killed):
    heading("4. Compare the running nodes")
    print("Each node independently hashes its state (root), its outputs (effects) and its journal (chain).")
    print("A snapshot makes all nodes record these hashes at the end of the journal.")
    bank.wait_caught_up()
    bank.show("snapshot", "take", bank.addresses("admin")[killed - 1])
    bank.wait_caught_up()
    bank.show("hash", "compare", *bank.addresses("admin"))


def replay(bank, killed):
    heading("5. Replay the journal of the node that was killed")
    bank.show("journal", "info", f"node{killed}")
    print(f"\nThe hashes must not depend on the number of executor threads. This machine has {os.cpu_count()} cores.")
    for executors in ("1", "2", "4"):
        bank.show("replay", "verify", "--data", f"node{killed}", "--executors", executors)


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
    parser = argparse.ArgumentParser(prog="./dev demo", usage="./dev demo [--requests N] [--keep]", add_help=False)
    parser.add_argument("build", type=os.path.abspath)
    parser.add_argument("--requests", type=request_count, default=1_000_000)
    parser.add_argument("--keep", action="store_true")
    parser.add_argument("--free-ports", action="store_true")  # For readme_test.py.
    options = parser.parse_args()
    heading("1. Start a three-node cluster")
    print("Each node runs the bank example. A request is acknowledged once two nodes have synced it to disk.")
    bank = LocalCluster(options.build, "bank", outlives_demo=options.keep, free_ports=options.free_ports)
    try:
        bank.wait_ready()
        print(bank.summary)
        killed = kill_leader(bank)
        measure(bank, options.requests)
        compare(bank, killed)
        replay(bank, killed)
    except BaseException:
        bank.stop()
        raise
    assert options.keep or bank.stop() == 0, bank.read_until("while stopping")
    heading("Success: all three nodes and all three replays reached the same state.")
    if options.keep:
        print("The cluster is still running.\n" + bank.summary.partition("\n\n")[2])
        print(f"stop it        kill {bank.process.pid}")
    else:
        print(f"To run the cluster yourself: {os.path.relpath(bank.program)} dev --nodes 3")
    print("To write your own application, follow docs/guides/tutorial.md.")


def run_demo(demo):
    sys.stdout.reconfigure(line_buffering=True)
    for each in stop_signals:
        signal.signal(each, exit_on_signal)
    try:
        demo()
    except (AssertionError, subprocess.SubprocessError, OSError, lockstep.Error) as failure:
        sys.exit(f"FAIL: {failure}")


if __name__ == "__main__":
    run_demo(main)
