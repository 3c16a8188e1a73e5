# SPDX-License-Identifier: Apache-2.0
"""Follows docs/guides/tutorial.md with an installed SDK: applies its diff blocks and runs its console blocks."""

import json
import os
import re
import signal
from pathlib import Path

from node import Process, capture, run, wait_until
from programs import compiler, root, sdk_prefix
from transcript import COMMAND, check_output, shell_output

GUIDE = root / "docs/guides/tutorial.md"
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
TRACE = re.compile(r"replay trace \d+")


def apply_diff(block):
    for name, lines in re.findall(r"(?m)^--- (.+)\n((?:(?!--- ).*\n)+)", block):
        old, new = ("".join(line[1:] for line in lines.splitlines(True) if line[0] != other) for other in "+-")
        text = Path(name).read_text()
        assert text.count(old) == 1, f"{name} must contain this text once:\n{old}"
        Path(name).write_text(text.replace(old, new))


class Terminals:
    """Runs `dev` in the background, and the other commands one at a time."""

    def __init__(self):
        self.dev, self.actual = None, {}

    def localize(self, text):
        """Replaces the addresses and the sequence number in the guide with those of this run."""
        return re.sub(f"{ADDRESS.pattern}|{TRACE.pattern}", lambda found: self.actual.get(found[0], found[0]), text)

    def output_of(self, command, expected):
        if command.startswith(("cd ", "export ")):
            variables = run("bash", "-c", f"{self.localize(command)} && env -0").split("\0")[:-1]
            os.environ.update(variable.split("=", 1) for variable in variables)
            os.chdir(os.environ["PWD"])
            return ""
        if " dev --nodes" in command:
            self.dev = Process(*command.split(), "--free-ports")
            self.dev.wait("the cluster is ready", lambda: "Ctrl-C" in self.dev.output())
            self.actual = dict(zip(ADDRESS.findall(expected)[:9], ADDRESS.findall(self.dev.output())))
            summary = "".join(self.dev.output().partition("Ctrl-C to stop\n")[:2])
            summary = re.sub(r"(:\d{5})  ", r"\1   ", summary)  # A free port has one more digit than a default one.
            return re.sub(r"(?m)^(\d +)\d+ +", r"\1...      ", summary)  # The padding depends on the process ID.
        if "lockstep backup " in command:
            Process(*self.localize(command).removesuffix(" &").split())
            wait_until(
                "the backup holds release 2",
                lambda: capture("build/shop", "state", "show", "--data", "backup").returncode == 0,
            )
            return ""
        if re.search("data/node1|--admin|leader.pid|curl", command):
            # Let the followers catch up, as they would while a person types the command.
            wait_until("all nodes have caught up", self.is_settled, self.dev.output)
        # Allow a long write pause, because the machine may be loaded.
        patience = " --max-pause 120" if " upgrade " in command else ""
        output = shell_output(self.localize(command) + patience)
        self.actual.update(zip(TRACE.findall(expected), TRACE.findall(output)))
        return output

    def is_settled(self):
        admins = self.localize("127.0.0.1:9000,127.0.0.1:9001,127.0.0.1:9002")
        done = capture("lockstep", "cluster", "status", "--strict", "--json", "--admin", admins)
        return (
            done.returncode == 0
            and len(
                {
                    member[position]
                    for member in json.loads(done.stdout)["members"]
                    for position in ("applied_batch", "last_batch")
                }
            )
            == 1
        )


def test_tutorial(work):
    Path(".local").symlink_to(sdk_prefix())
    os.environ.pop("PKG_CONFIG_PATH", None)
    # Scheduling delays must not trigger elections, and the project's tests must finish in a fixed order.
    os.environ.update(
        HOME=work,
        CXX=compiler,
        LOCKSTEP_CLUSTER_ELECTION_MS="1000",
        LOCKSTEP_JOURNAL_SEGMENT_BYTES=str(16 << 20),
        MESON_TESTTHREADS="1",
    )
    terminals = Terminals()
    for kind, block in re.findall(r"(?ms)^```(\w+)\n(.*?)^```$", GUIDE.read_text()):
        if kind == "diff":
            apply_diff(block)
            continue
        for command, expected in COMMAND.findall(block):
            output = terminals.output_of(command, expected)
            print(f"$ {command}\n{output}", end="")
            assert check_output(command, terminals.localize(expected), output), f"{command}\n{output}"
    terminals.dev.process.send_signal(signal.SIGINT)
    events = terminals.dev.finish()
    for event in ("was killed by signal 9; restarting it in 3 s", "is the leader", "is running again", "stopped;"):
        assert event in events, events
