# SPDX-License-Identifier: Apache-2.0
"""The `lockstep` commands of gdb. The docstring of each command is its help text."""

import shlex
import shutil
import sys

import gdb
import gdb.printing

from .debuggee import Inspector, read, read_control, running_handler
from .navigator import Interrupted, Navigator
from .printers import HostedFunction, Printers, element_limit
from .trap_stops import TrapStops


def parse_count(text):
    if text and not (text.isdecimal() and int(text) > 0):
        raise gdb.GdbError(f"the count must be a positive number, not '{text}'")
    return int(text or 1)


class Commands:
    """Move through the journal and inspect the running actor."""

    def __init__(self, inspector):
        self._inspector = inspector
        self._navigator = Navigator(inspector)
        self._trap_stops = TrapStops(inspector, self._navigator)

    def goto(self, position):
        """Stop in the handler at a sequence number, timestamp or invocation ID.
        Usage: lockstep goto POSITION
        POSITION can also be "start" or "end". The handler runs even if an operator skipped it."""
        self._move(self._navigator.goto, position)

    def next(self, count):
        """Stop in the next handler of any actor.
        Usage: lockstep next [COUNT]"""
        self._move(self._navigator.next, parse_count(count))

    def previous(self, count):
        """Stop in the previous handler of any actor.
        Usage: lockstep previous [COUNT]
        Each step restarts the replay from the nearest snapshot."""
        self._move(self._navigator.previous, parse_count(count))

    def watch(self, path):
        """Run to the next committed change of a value, and stop after the instruction that writes it.
        Usage: lockstep watch [PATH]
        PATH is like bank.Branch/3.accounts[19], or accounts[19] for the running actor. The default is the last PATH.
        For a new PATH, the search begins at the start of the running handler."""
        self._move(self._navigator.watch, path)

    def state(self, path):
        """Print a value of the running actor, including its uncommitted changes.
        Usage: lockstep state [PATH]
        PATH is like accounts[19]. The command also works if `this` is optimised out."""
        print(self._inspector.ask_about_arena("state", path=path, actor=running_handler().actor, limit=element_limit()))

    def message(self, _argument=""):
        """Print the running handler's invocation ID, actor and message."""
        control = running_handler()
        heading = self._inspector.ask(
            "invocation",
            read(control.payload, control.payload_bytes),
            id=str(control.id),
            actor=control.actor,
            kind=control.kind,
            message_type=control.message_type,
        )
        print(f"seq {control.seq}: {heading}")

    def _move(self, move, argument):
        try:
            with self._trap_stops.disabled():
                move(argument)
        except Interrupted as reason:
            print(reason)
        if read_control().piece_count:
            self.message()
        gdb.execute("with print frame-arguments presence -- with print address off -- frame")

    def start(self, position, path):
        if not path:
            return self.goto(position)
        try:
            with self._trap_stops.disabled():
                self._navigator.goto(position)
        except Interrupted as reason:
            print(reason)
        self.watch(path)


class Command(gdb.Command):
    def __init__(self, name, action, prefix=False):
        self.__doc__ = "\n".join(line.strip() for line in action.__doc__.splitlines())
        super().__init__(name, gdb.COMMAND_RUNNING, prefix=prefix)
        self._action = (lambda _: gdb.execute(f"help {name}")) if prefix else action

    def invoke(self, argument, _from_tty):
        self._action(argument.strip())


def start(package_directory, replay_command, position, path):
    sys.path.remove(package_directory)
    shutil.rmtree(package_directory)
    inspector = Inspector(replay_command)
    commands = Commands(inspector)
    Command("lockstep", commands, prefix=True)
    for name in ("goto", "next", "previous", "watch", "state", "message"):
        Command(f"lockstep {name}", getattr(commands, name))
    gdb.printing.register_pretty_printer(gdb.current_progspace(), Printers(inspector))
    HostedFunction()
    for setting in (
        "print static-members off",
        "print thread-events off",
        "print inferior-events off",
        f"args {shlex.join(replay_command[1:])} --role debuggee",
    ):
        gdb.execute(f"set {setting}")
    print("commands: lockstep next, previous, goto, watch, state, message; see `help lockstep`")
    try:
        commands.start(position, path)
    except gdb.GdbError as error:
        print(error, file=sys.stderr)
