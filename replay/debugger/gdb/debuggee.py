# SPDX-License-Identifier: Apache-2.0
"""Access to the debugged replay and to the process that decodes its memory. gdb.cpp implements both."""

import ctypes
import enum
import json
import subprocess

import gdb

Event = enum.IntEnum("Event", "ready before_handler arena_grew after_handler no_handler missed end", start=0)
Goal = enum.IntEnum("Goal", "next invocation request record", start=0)


class InvocationId(ctypes.Structure):
    _fields_ = [("batch", ctypes.c_uint64), ("shard", ctypes.c_uint32), ("ordinal", ctypes.c_uint32)]

    def __bool__(self):
        return self.ordinal != 0

    def __str__(self):
        return f"{self.batch}.{self.shard}.{self.ordinal}"


def words(names):
    return [(name, ctypes.c_uint64) for name in names.split()]


class Control(ctypes.Structure):
    _fields_ = [
        *words("start_batch"),
        ("unskip", InvocationId),
        *words("goal"),
        ("goal_id", InvocationId),
        *words("goal_seq awaited_offset event"),
        ("id", InvocationId),
        ("previous", InvocationId),
        *words("seq actor_type actor_key message_type kind"),
        ("string_key", ctypes.c_char * 64),
        *words("handler payload payload_bytes piece_count"),
        ("pieces", ctypes.c_uint64 * 2 * 64),
        *words("upkeep_depth"),
        ("objects", ctypes.c_uint64 * 2 * 32),
    ]

    @property
    def actor(self):
        return self.actor_type, self.actor_key, self.string_key.decode(errors="replace")

    def address_of(self, offset):
        """Returns the address of an arena offset, or None if the arena has not grown that far."""
        for address, size in self.pieces[: self.piece_count]:
            if offset < size:
                return address + offset
            offset -= size
        return None


def symbol_address(name):
    return int(gdb.parse_and_eval(f"(unsigned long) &'{name}'"))


def read(address, size):
    return bytes(gdb.selected_inferior().read_memory(address, size)) if size else b""


def read_control():
    if gdb.selected_inferior().pid == 0:
        raise gdb.GdbError("the replay is not running; start it with `lockstep goto POSITION`")
    return Control.from_buffer_copy(read(symbol_address("lockstep_gdb_control"), ctypes.sizeof(Control)))


def write_control(**fields):
    control = read_control()
    for name, value in fields.items():
        setattr(control, name, value)
    gdb.selected_inferior().write_memory(symbol_address("lockstep_gdb_control"), bytes(control))


def running_handler():
    control = read_control()
    if control.piece_count == 0:
        raise gdb.GdbError("no handler is running; use `lockstep next` or `lockstep goto POSITION`")
    return control


class Inspector:
    def __init__(self, replay_command):
        self._command = [*replay_command, "--role", "inspector"]
        self._process = None
        self._has_image = False
        gdb.events.cont.connect(self._forget_image)
        gdb.events.memory_changed.connect(self._forget_image)

    def _forget_image(self, _event):
        self._has_image = False

    def close(self):
        """Ends the process. The next request starts another."""
        process, self._process, self._has_image = self._process, None, False
        if process:
            process.kill()
            process.communicate()

    def ask(self, method, data=b"", **arguments):
        # In its own session, the process does not receive the user's Ctrl-C.
        self._process = self._process or subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )
        line = b""
        try:
            self._process.stdin.write(json.dumps({"method": method, "bytes": len(data), **arguments}).encode() + b"\n")
            self._process.stdin.write(data)
            self._process.stdin.flush()
            line = self._process.stdout.readline()
        finally:
            if not line:
                self.close()
        reply = (
            json.loads(line)
            if line
            else {
                "error": "lockstep's helper process ended; if a replayed handler "
                "crashed it, `continue` stops at that crash"
            }
        )
        if "error" in reply:
            raise gdb.GdbError(reply["error"])
        return reply["result"]

    def ask_about_arena(self, method, data=b"", **arguments):
        """Like ask(), but first sends the running actor's arena if it may have changed."""
        if not self._has_image:
            control = running_handler()
            self.ask("image", b"".join(read(*piece) for piece in control.pieces[: control.piece_count]))
            self._has_image = True
        return self.ask(method, data, **arguments)
