# SPDX-License-Identifier: Apache-2.0
"""Stops the replay where a trap or a crash begins, and selects the innermost frame of the user's code."""

import contextlib
import itertools

import gdb

from .debuggee import read_control
from .navigator import frames

MAX_FRAMES = 64  # As in CallStack.
FAULT_SIGNALS = ("SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT")


def page_offset(address):
    """Returns the part of a code address that is the same in all processes."""
    return address % 4096


def describe(frame):
    source = frame.find_sal().symtab
    return frame.name() or "", source.fullname() if source else ""


class ConditionalStop(gdb.Breakpoint):
    def __init__(self, function, should_stop):
        super().__init__(f"*{function}", internal=True)
        self.silent = True
        self._should_stop = should_stop

    def stop(self):
        return read_control().upkeep_depth == 0 and self._should_stop()


class TrapStops:
    def __init__(self, inspector, navigator):
        self._inspector = inspector
        self._navigator = navigator
        self._is_enabled = True
        self._thrown = (
            None  # The latest result of the inspector's thrown_traps, for the batches from `_first_batch` on.
        )
        self._first_batch = 0
        self._points = [
            ConditionalStop("lockstep_gdb_trap", self._is_new_trap),
            ConditionalStop("lockstep_gdb_throw", self._is_uncaught),
        ]
        gdb.events.stop.connect(self._show_trap)

    @contextlib.contextmanager
    def disabled(self):
        """Lets the navigator pass traps."""
        self._enable(False)
        try:
            yield
        finally:
            self._thrown = None  # The navigator may have chosen another skipped handler to run.
            self._enable(True)

    def _enable(self, is_enabled):
        self._is_enabled = is_enabled
        for point in self._points:
            point.enabled = is_enabled

    def _user_frames(self):
        innermost = list(itertools.islice(frames(), MAX_FRAMES))
        indexes = self._inspector.ask("user_frames", frames=[describe(frame) for frame in innermost])
        return [innermost[index] for index in indexes]

    def _is_new_trap(self):
        # gdb has already stopped for a trap that began with a signal.
        is_signal = any(frame.type() == gdb.SIGTRAMP_FRAME for frame in itertools.islice(frames(), MAX_FRAMES))
        return not is_signal and bool(self._user_frames())

    def _is_uncaught(self):
        """Returns whether the exception that is being thrown will cause a trap. Only another replay can tell."""
        control = read_control()
        if not (self._thrown and self._first_batch <= control.id.batch <= self._thrown["through"]):
            self._first_batch = control.id.batch
            self._thrown = self._find_thrown_traps(control.id.batch)
        traps = [
            trap for trap in self._thrown["traps"] if (trap["batch"], trap["seq"]) == (control.id.batch, control.seq)
        ]
        if not traps:
            return self._thrown.get("has_failed", False)

        offsets = {page_offset(frame.pc() - 1) for frame in self._user_frames()}
        return any(offsets <= set(map(page_offset, trap["stack"])) for trap in traps)

    def _find_thrown_traps(self, batch):
        try:
            return self._inspector.ask("thrown_traps", batch=batch, unskip=str(self._navigator.unskip))
        except gdb.GdbError:
            print("cannot tell whether the handler catches this exception, because the replay fails later")
            return {"through": batch, "traps": [], "has_failed": True}
        finally:
            self._inspector.close()

    def _show_trap(self, event):
        is_trap = any(point in self._points for point in getattr(event, "breakpoints", []))
        is_fault = getattr(event, "stop_signal", None) in FAULT_SIGNALS
        if not self._is_enabled or not (is_trap or is_fault) or read_control().piece_count == 0:
            return

        for frame in self._user_frames()[:1]:
            frame.select()
        print(f"invocation {read_control().id} {'traps' if is_trap else 'fails'} here:")
        gdb.execute("with print frame-arguments presence -- with print address off -- frame")
