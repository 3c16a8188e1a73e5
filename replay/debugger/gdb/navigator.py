# SPDX-License-Identifier: Apache-2.0
"""Moves the replay to a handler or to a memory write. Moving backwards restarts the replay from a snapshot."""

import contextlib
import re

import gdb

from .debuggee import Event, Goal, InvocationId, read, read_control, running_handler, symbol_address, write_control

# Limits single-stepping from lockstep's dispatch function to the user's handler. Even unoptimised code needs only a few
# hundred instructions for this.
MAX_STEPS_TO_HANDLER = 5000
LIBRARY_HEADER = re.compile(r"/include/|/lockstep/(detail/)?\w+\.hpp$|_generated\.h$")


def is_null_dereference(stop):
    signal = getattr(stop, "stop_signal", None)
    is_near_null = "$_siginfo.si_code == 1 && (unsigned long) $_siginfo._sifields._sigfault.si_addr < 0x200000"
    return signal == "SIGILL" or (signal == "SIGSEGV" and bool(gdb.parse_and_eval(is_near_null)))


class Interrupted(Exception):
    """The replay stopped for a signal or for one of the user's breakpoints, or it exited."""


def quietly(command):
    return gdb.execute(f"with confirm off -- with suppress-cli-notifications on -- {command}", to_string=True)


@contextlib.contextmanager
def internal_breakpoint(*arguments):
    point = gdb.Breakpoint(*arguments, internal=True)
    point.silent = True
    try:
        yield point
    finally:
        point.delete()


@contextlib.contextmanager
def user_breakpoints_disabled():
    points = [point for point in gdb.breakpoints() if point.visible and point.enabled]
    for point in points:
        point.enabled = False
    try:
        yield
    finally:
        for point in filter(gdb.Breakpoint.is_valid, points):
            point.enabled = True


class BreakInSaves(gdb.Parameter):
    """If off, your breakpoints are ignored while lockstep saves, constructs again or rebuilds a hosted object."""

    set_doc = "Set whether breakpoints stop in saves and rebuilds of hosted objects."
    show_doc = "Show whether breakpoints stop in saves and rebuilds of hosted objects."

    def __init__(self):
        super().__init__("lockstep-break-in-saves", gdb.COMMAND_BREAKPOINTS, gdb.PARAM_BOOLEAN)
        self.value = False


class UpkeepFilter(gdb.Breakpoint):
    """Disables the user's breakpoints during saves and rebuilds, which run the code of old changes again."""

    def __init__(self):
        super().__init__("*lockstep_gdb_upkeep", internal=True)
        self._setting = BreakInSaves()
        self._disabled = contextlib.ExitStack()
        gdb.events.stop.connect(lambda _event: self._disabled.close())

    def stop(self):
        if read_control().upkeep_depth == 0:
            self._disabled.close()
        elif not self._setting.value:
            self._disabled.enter_context(user_breakpoints_disabled())
        return False


def frames():
    frame = gdb.newest_frame()
    while frame:
        yield frame
        frame = frame.older()


def is_handler(function):
    return bool(function and re.search(r"::(on|answered|failed)($|[(<])", function.name))


def handler_frame():
    return next((frame for frame in frames() if is_handler(frame.function())), None)


def shows_user_code(frame):
    source = frame.find_sal().symtab
    return source and (
        source.filename == frame.function().symtab.filename or not LIBRARY_HEADER.search(source.filename)
    )


def handler_block(address):
    """Returns the block of the user's handler at an address. The handler may be inlined."""
    block = gdb.block_for_pc(address)
    while block and not is_handler(block.function):
        block = block.superblock
    return block


class Navigator:
    def __init__(self, inspector):
        self._inspector = inspector
        self.unskip = InvocationId()
        self._upkeep_filter = UpkeepFilter()
        self._stop = None
        self._watched = ""
        self._reported = None  # The invocation whose change of the watched path was shown last.
        gdb.events.stop.connect(lambda event: setattr(self, "_stop", event))

    def goto(self, text):
        position = self._inspector.ask("position", text=text)
        goal, invocation = Goal[position["goal"]], InvocationId(*position["id"])
        self.unskip = invocation
        control = self._restart(goal, invocation, position["seq"])
        if control.event == Event.no_handler and goal == Goal.request:  # An operator may have skipped the request.
            self.unskip = control.id
            control = self._restart(Goal.invocation, control.id)
        if control.event == Event.end and goal == Goal.record:
            return self.previous()
        if control.event != Event.before_handler:
            raise gdb.GdbError(f"no handler runs at {text}; `replay trace {text}` shows what happened there")
        if goal == Goal.record and text.isdigit():
            print(f"seq {text} is not a request; stopping in the next handler")
        self._enter_handler()

    def next(self, count=1):
        self._reported = None
        while count > 0 and read_control().event != Event.end:
            count -= self._advance(Goal.next, InvocationId()).event == Event.before_handler
        if count > 0:
            print("the journal of this release ends; stopping in its last handler")
            return self.previous()
        self._enter_handler()

    def previous(self, count=1):
        control = read_control()
        for _ in range(count):
            control = self._find_previous(control)
            if not control.previous:
                print("the journal has no earlier handler")
                break
            control = self._restart(Goal.invocation, control.previous)
        running_handler()
        self._enter_handler()

    def watch(self, path):
        if not (path or self._watched):
            raise gdb.GdbError("no value is being watched yet; name one, as in `lockstep watch accounts[19]`")
        control = running_handler()
        try:
            change = self._inspector.ask(
                "next_change",
                path=path or self._watched,
                actor=control.actor,
                id=str(control.id),
                unskip=str(self.unskip),
                reported=self._watched if self._reported == str(control.id) else "",
            )
        finally:
            self._inspector.close()
        print(change["text"])
        invocation = InvocationId(*change["id"])
        move = self._restart if str(invocation) == str(control.id) else self._advance
        move(Goal.invocation, invocation)
        with user_breakpoints_disabled():
            found = self._run_to_store(change["ranges"])
        if found:
            self._show_store()
        else:
            print("cannot find the instruction that changed the value; stopping at the start of the handler")
            if change["hosted"]:
                print("the value is in a hosted object; `replay blame --lines` shows the line that changed it")
            self._restart(Goal.invocation, invocation)
            self._enter_handler()
        self._watched, self._reported = change["path"], str(invocation)

    def _execute(self, command):
        self._stop = None
        quietly(command)
        while command == "continue" and is_null_dereference(self._stop):  # The replay turns it into a trap.
            self._stop = None
            quietly(command)
        if self._stop is None:
            raise gdb.GdbError("the replay has exited; restart it with `lockstep goto POSITION`")
        if isinstance(self._stop, gdb.SignalEvent):
            raise Interrupted(f"the replay received {self._stop.stop_signal}")

    def _resume(self, command="continue"):
        """Returns the event for which the replay paused, or None if it reached another internal breakpoint."""
        with internal_breakpoint("*lockstep_gdb_pause") as pause:
            self._execute(command)
            points = getattr(self._stop, "breakpoints", [])
            if all(point.is_valid() and point.visible for point in points):
                raise Interrupted("the replay reached a breakpoint")
            return read_control().event if pause in points else None

    def _restart(self, goal, invocation, seq=0, start_batch=None):
        self._reported = None
        with user_breakpoints_disabled():
            self._resume("run")
        write_control(
            start_batch=max(invocation.batch - 1 if start_batch is None else start_batch, 0), unskip=self.unskip
        )
        return self._advance(goal, invocation, seq)

    def _advance(self, goal, invocation, seq=0):
        write_control(goal=goal, goal_id=invocation, goal_seq=seq)
        with user_breakpoints_disabled():
            try:
                while self._resume() == Event.after_handler:
                    pass
            finally:
                if gdb.selected_inferior().pid:
                    write_control(goal=Goal.next)
        return read_control()

    def _find_previous(self, control):
        """Replays from older snapshots until some handler precedes the current position, or no snapshot is left."""
        invocation = InvocationId(2**63) if control.event == Event.end else control.id
        tried = None
        while not control.previous and control.start_batch != tried:
            tried = control.start_batch
            control = self._restart(Goal.invocation, invocation, start_batch=tried - 1)
        return control

    def _enter_handler(self):
        """Runs from `before_handler` to the first line of the user's handler."""
        with internal_breakpoint(f"*{read_control().handler}"):
            if self._resume() is not None:
                raise Interrupted("the handler did not run, because the actor's constructor or start() failed")
        with user_breakpoints_disabled():
            entry_stack = int(gdb.newest_frame().read_register("sp"))
            for _ in range(MAX_STEPS_TO_HANDLER):
                if block := handler_block(gdb.newest_frame().pc()):
                    return self._select_handler(block)
                if int(gdb.newest_frame().read_register("sp")) > entry_stack:
                    break
                self._execute("stepi")
        raise Interrupted("cannot find the handler's code, which may be optimised away; compile it with -O0 -g")

    def _select_handler(self, block):
        # At the start of an inlined function, `step` enters its frame without running any code.
        while not handler_frame():
            self._execute("step")
        if handler_frame().type() != gdb.INLINE_FRAME:
            self._skip_prologue(block)
        # Step until gdb shows the user's source. Optimised code can start with instructions from a library header.
        while (frame := handler_frame()) and not shows_user_code(frame):
            self._execute("stepi")
        (frame or gdb.newest_frame()).select()

    def _skip_prologue(self, block):
        """Unoptimised code keeps `this` and the arguments on the stack. They are unreadable until the first row of the
        line table ends. gdb's own prologue analysis fails for some output of g++."""
        if all(symbol.value(handler_frame()).address is not None for symbol in block if symbol.name == "this"):
            last = gdb.find_pc_line(block.start).last
            while block.start <= gdb.newest_frame().pc() <= last < block.end - 1:
                self._execute("nexti")

    def _run_to_store(self, ranges):
        """Runs to the instruction that writes a watched value. `ranges` lists (arena offset, bytes after the handler).
        Picks the first range that does not hold its final bytes yet, and runs until it does. An arena moves only
        between handlers, so a watchpoint on a fixed address suffices."""
        for offset, final in ranges:
            address = running_handler().address_of(offset)
            current = read(address, len(final)) if address else bytes(len(final))
            differing = [i for i, byte in enumerate(final) if byte != current[i]]
            if not differing:
                continue
            # For other sizes, watch a single byte. Prefer one whose final value is not zero, because the allocator also
            # writes zeros.
            if len(final) not in (2, 4, 8):
                chosen = min(differing, key=lambda i: final[i] == 0)
                offset, final = offset + chosen, final[chosen : chosen + 1]
            return self._run_until_equal(offset, bytes(final))
        return False

    def _run_until_equal(self, offset, final):
        if read_control().address_of(offset) is None:
            write_control(awaited_offset=offset)
            event = self._resume()
            write_control(awaited_offset=0)
            if event != Event.arena_grew:
                return False
        address = read_control().address_of(offset)
        with internal_breakpoint(f"*(char (*)[{len(final)}]) {address}", gdb.BP_WATCHPOINT):
            while read(address, len(final)) != final:
                if self._resume() is not None:
                    return False
        return True

    def _show_store(self):
        # Subtract 1 from each pc to get the right line: a watchpoint stops after the store, and a return address points
        # after the call.
        base = symbol_address("lockstep_gdb_pause")
        store = self._inspector.ask("user_frame", stack=[frame.pc() - 1 - base for frame in frames()])
        if not store:
            return
        print("stored by {function} at {file}:{line}".format(**store))
        for frame in frames():
            source = frame.find_sal().symtab
            if source and store["file"].endswith("/" + source.filename.rpartition("/")[2]):
                return frame.select()
