# SPDX-License-Identifier: Apache-2.0
"""What the demos share: their output, a local cluster and the handling of signals.
A demo imports this module first, because it puts tests/harness and the Python client on the path."""

import ctypes
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

root = Path(__file__).resolve().parents[1]
sys.path[1:1] = [f"{root}/tests/harness", f"{root}/clients/python"]
import lockstep
from node import run

stop_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def bold(text):
    return f"\033[1m{text}\033[0m" if sys.stdout.isatty() else text


def heading(text):
    print("\n" + bold(text))


def verdict(text):
    print(bold(f"OK: {text}"))


def show(program, *arguments):
    print("$", os.path.basename(program), " ".join(arguments).replace(f"{os.getcwd()}/", ""), flush=True)
    print(run(program, *arguments).replace(f"{os.getcwd()}/", ""), end="")


def wait_for(description, condition):
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.02)
    return result


def read_cpu_ticks():
    """Returns the first eight times in the line `cpu` of proc_stat(5): user, nice, system, idle, iowait and so on."""
    return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]


def describe_load(earlier_ticks, later_ticks):
    """Returns a warning if other work took over a quarter of the CPU time between two readings, or else None."""
    ticks = [later - earlier for earlier, later in zip(earlier_ticks, later_ticks)]
    busy_percent = 100 - 100 * (ticks[3] + ticks[4]) // sum(ticks) if sum(ticks) else 0
    if busy_percent <= 25:
        return None
    return (
        f"Warning: other work is using {busy_percent}% of this machine's CPU time, so the times and rates below say little\n"
        "about lockstep. The checks are still valid. For figures, run the demo again on an idle machine."
    )


def warn_if_busy():
    earlier_ticks = read_cpu_ticks()
    time.sleep(0.5)
    if warning := describe_load(earlier_ticks, read_cpu_ticks()):
        print(bold(warning))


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
        """Prints a command, runs it in the cluster's directory, and returns the output that it has printed."""
        print("$", self.name, shlex.join(arguments))
        done = subprocess.run([self.program, *arguments], cwd=self.data, timeout=600, stdout=subprocess.PIPE, text=True)
        print(done.stdout, end="")
        done.check_returncode()
        return done.stdout

    def wait_caught_up(self):
        """Waits until each node has executed the batches that any node had executed before."""

        def applied_batches():
            done = subprocess.run(
                [self.program, "cluster", "status", "--strict", "--json", "--admin", *self.addresses("admin")],
                capture_output=True,
            )
            page = done.returncode == 0 and json.loads(done.stdout)
            return page and [member["applied_batch"] for member in page["members"]]

        latest = max(wait_for("all nodes to be healthy", applied_batches))
        wait_for("the nodes to catch up", lambda: (batches := applied_batches()) and min(batches) >= latest)

    def stop(self):
        self.process.terminate()
        return self.process.wait()


def exit_on_signal(number, _frame):
    """Raises SystemExit so that cleanup runs. Ignores later signals, which would interrupt the cleanup."""
    for each in stop_signals:
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def run_demo(demo):
    sys.stdout.reconfigure(line_buffering=True)
    for each in stop_signals:
        signal.signal(each, exit_on_signal)
    try:
        demo()
    except (AssertionError, subprocess.SubprocessError, OSError, lockstep.Error) as failure:
        sys.exit(f"FAIL: {failure}")
