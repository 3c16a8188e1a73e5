# SPDX-License-Identifier: Apache-2.0
"""Runs the Python workers of the examples, and the commands of their guides."""

import os
import re
import shlex
import socket
import sys

from client_packages import python_env
from node import Process, free_ports, wait_until
from programs import root
from transcript import COMMAND, check_output, matches, shell_output

common = f"{root}/examples/common"
sys.path.append(common)
import stream_worker

worker_env = {"PYTHONPATH": f"{python_env['PYTHONPATH']}:{common}", "PYTHONDONTWRITEBYTECODE": "1"}

# Runs a worker, and kills it before the Nth line that it executes in the functions that process an event.
launcher = """
import os, runpy, sys
lines_left = int(sys.argv[1])
del sys.argv[:2]
def trace(frame, event, _):
    global lines_left
    if frame.f_code.co_name in ("deliver", "call_service", "release") and frame.f_code.co_filename == sys.argv[0]:
        lines_left -= event == "line"
        if lines_left == 0:
            os.kill(os.getpid(), 9)
        return trace
sys.path.insert(0, os.path.dirname(sys.argv[0]))
sys.settrace(trace)
runpy.run_path(sys.argv[0], run_name="__main__")
"""


def start_worker(script, *arguments, kill_at_line=None):
    prefix = ["-c", launcher, str(kill_at_line)] if kill_at_line else []
    return Process(sys.executable, *prefix, f"{root}/examples/{script}", *arguments, env=worker_env)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def run_guide(name, program):
    """Runs the console blocks of the guide of examples/NAME, on free ports. See transcript.py.

    A command that only reads is repeated until its output matches, because the workers run in the background."""
    folders = os.path.dirname(program), f"{root}/examples/{name}", os.path.dirname(sys.executable)
    os.environ.update(worker_env, PATH=":".join([*folders, os.environ["PATH"]]), no_proxy="*")
    os.environ["LOCKSTEP_JOURNAL_SEGMENT_BYTES"] = str(16 << 20)
    guide = (root / f"docs/guides/{name}.md").read_text(encoding="utf-8")
    transcript = "".join(re.findall(r"(?s)```console\n(.*?)```", guide))
    ports = dict(zip(("7070", "8080", "8090"), free_ports(3)))
    commands = COMMAND.findall(re.sub("|".join(ports), lambda found: str(ports[found[0]]), transcript))
    assert commands
    for command, expected in commands:
        if command.endswith(" &"):
            process = Process(*shlex.split(command)[:-1])
            named = [port for port in ports.values() if str(port) in command]
            process.wait("its ports are open", lambda: all(map(is_listening, named)))
        elif command.startswith("curl ") or " query " in command:
            wait_until(
                f"{command} prints {expected}",
                lambda: matches(expected, shell_output(command)),
                lambda: shell_output(command),
            )
        else:
            assert check_output(command, expected, shell_output(command))
