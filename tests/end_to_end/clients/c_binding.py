# SPDX-License-Identifier: Apache-2.0
"""A binding of liblockstep_client.so through ctypes."""

import ctypes
import re
from ctypes import c_char_p, c_int32, c_int64, c_uint32, c_uint64, c_void_p
from types import SimpleNamespace

from node import timeout_s
from programs import root

HEADER = (root / "clients/c/include/lockstep/client.h").read_text()
C = SimpleNamespace(**{name: int(value) for name, value in re.findall(r"LOCKSTEP_(\w+) = (\d+)", HEADER)})


class Event(ctypes.Structure):
    _fields_ = [
        *[("kind", c_int32), ("executed", c_int32), ("id", c_int64), ("seq", c_uint64)],
        *[("payload", c_void_p), ("payload_bytes", c_uint32), ("message_type", c_uint32)],
        *[("position", c_char_p), ("error", c_char_p), ("error_code", c_uint32), ("retry_after_ms", c_uint32)],
    ]


class CClient:
    """A client of the library at `path`. A failed function raises RuntimeError."""

    def __init__(self, path, **options):
        self.library = ctypes.CDLL(path)
        self.library.lockstep_create.restype = c_void_p
        self.library.lockstep_last_error.restype = c_char_p
        self.library.lockstep_next_event.restype = ctypes.POINTER(Event)
        self.library.lockstep_name_id.restype = c_uint32
        self.handle = c_void_p(self.library.lockstep_create())
        for name, value in options.items():
            self.call("set_option", name, str(value))

    def call(self, name, *arguments):
        encoded = (each.encode() if isinstance(each, str) else each for each in arguments)
        result = getattr(self.library, "lockstep_" + name)(self.handle, *encoded)
        if result == -1:
            raise RuntimeError(self.library.lockstep_last_error(self.handle).decode())
        return result

    def destroy(self):
        self.library.lockstep_destroy(self.handle)

    def send(self, actor, key, message, payload=b"", how=C.REQUEST):
        keys = (c_uint64(0), key) if isinstance(key, str) else (c_uint64(key), None)
        return self.call("send", how, actor, *keys, message, payload, len(payload))

    def next(self):
        assert self.call("process", timeout_s * 1000) == 1
        event = self.call("next_event").contents
        copy = SimpleNamespace(**{name: getattr(event, name) for name, _ in Event._fields_})
        copy.payload = ctypes.string_at(event.payload, event.payload_bytes)
        assert event.payload % 16 == 0 and ctypes.string_at(event.payload + event.payload_bytes, 1) == b"\0"
        return copy

    def ask(self, *request, **options):
        number = self.send(*request, **options)
        event = self.next()
        assert event.id == number
        return event
