# SPDX-License-Identifier: Apache-2.0
"""Pretty-printers for the SDK containers and for messages.

A helper process (Inspector in debuggee.py) locates the elements, and gdb prints them."""

import json
import re
import struct

import gdb
import gdb.printing

from .debuggee import read, read_control, running_handler

ELEMENT_TYPES = {
    "String": 0,
    "Fixed": 0,
    "Optional": 1,
    "Vector": 1,
    "Ring": 1,
    "Pool": 1,
    "Map": 2,
    "HashMap": 2,
    "Set": 1,
    "HashSet": 1,
    "Table": 0,
}
PRINTED_CLASSES = (*ELEMENT_TYPES, "Array", "FixedString", "Hosted", "StringKey")
REFERENCES = (gdb.TYPE_CODE_REF, gdb.TYPE_CODE_RVALUE_REF)


def element_limit():
    return gdb.parameter("print elements") or 2**62


def sdk_class(value_type):
    """Returns "Map" for lockstep::Map<K, V>, and None for a nested or unrelated type."""
    name, replaced = value_type.strip_typedefs().tag or "", True
    while replaced:
        name, replaced = re.subn("<[^<>]*>", "", name)
    match = re.fullmatch(r"lockstep::(\w+)", name)
    return match and match[1]


def describe_element(element):
    """Returns (kind, size, alignment). An approximate kind suffices: it is used only to sort the keys of a HashMap."""
    kind = "String" if sdk_class(element) == "String" else "struct"
    if element.strip_typedefs().code in (gdb.TYPE_CODE_INT, gdb.TYPE_CODE_ENUM):
        kind = "int" if element.strip_typedefs().is_signed else "uint"
    return kind, element.sizeof, element.alignof


def bytes_of(value):
    if value.address is not None:
        return read(value.address, value.type.sizeof)
    array = value.cast(gdb.lookup_type("unsigned char").array(value.type.sizeof - 1))
    return bytes(int(array[i]) for i in range(value.type.sizeof))


class Text:
    def __init__(self, value):
        self._value = value

    def to_string(self):
        return self._value


class Container:
    def __init__(self, name, elements, layout):
        self._name, self._elements, self._layout = name, elements, layout
        self._control = read_control()

    def to_string(self):
        return f"lockstep::{self._name} of size {self._layout['size']}"

    def display_hint(self):
        return "array" if self._name in ("Vector", "Ring", "Set", "HashSet", "Table") else "map"

    def children(self):
        for number, (key, offset) in enumerate(self._layout["entries"]):
            if self.display_hint() == "map":
                yield f"key {number}", key if self._name == "Pool" else self._value_at(key, self._elements[0])
            yield (
                f"[{number}]",
                self._value_at(key, self._elements[0])
                if self._name.endswith("Set")
                else self._value_at(offset, self._elements[-1]),
            )

    def _value_at(self, offset, element):
        address = self._control.address_of(offset)
        if address is None:  # The handler has not written to this new block yet.
            return gdb.Value(bytes(element.sizeof), element)
        return gdb.Value(address).cast(element.pointer()).dereference()


def hosted_object(field):
    """Returns the live object of a lockstep::Hosted."""
    field = field.referenced_value() if field.type.code in REFERENCES else field
    if sdk_class(field.type) != "Hosted":
        raise gdb.GdbError(f"expected a lockstep::Hosted, but the value has type {field.type}")
    place = dict(map(tuple, running_handler().objects)).get(int(field.address or 0))
    address = place and struct.unpack("<Q", read(place, 8))[0]
    if not address:
        raise gdb.GdbError(
            "the running actor has not used this hosted object yet; `lockstep state` shows its saved form"
        )
    return gdb.Value(address).cast(field.type.strip_typedefs().template_argument(0).pointer()).dereference()


class HostedFunction(gdb.Function):
    """Return the live object of a lockstep::Hosted, as in `print $hosted(engine).book`."""

    def __init__(self):
        super().__init__("hosted")

    def invoke(self, field):
        return hosted_object(field)


def mapping_of(address):
    with open(f"/proc/{gdb.selected_inferior().pid}/maps") as mappings:
        for line in mappings:
            begin, end = (int(bound, 16) for bound in line.split()[0].split("-"))
            if begin <= address < end:
                return begin, end
    raise gdb.GdbError(f"invalid address {address:#x}")


class Printers(gdb.printing.PrettyPrinter):
    def __init__(self, inspector):
        super().__init__("lockstep")
        self._inspector = inspector
        self._messages = {name.replace(".", "::"): name for name in inspector.ask("message_names")}

    def __call__(self, value):
        value_type = (value.type.target() if value.type.code in REFERENCES else value.type).strip_typedefs()
        name = sdk_class(value_type)
        if name not in PRINTED_CLASSES and value_type.tag not in self._messages:
            return None
        try:
            if value.type.code in REFERENCES:
                value = value.referenced_value()
            if value_type.tag in self._messages:
                return value.address and Text(self._message(self._messages[value_type.tag], int(value.address)))
            if name == "Hosted":
                return Text(hosted_object(value))
            if name == "StringKey":
                return Text(json.dumps(bytes_of(value).rstrip(b"\0").decode(errors="replace"), ensure_ascii=False))
            if name == "FixedString":
                size, *text = bytes_of(value)
                return Text(json.dumps(bytes(text[:size]).decode(errors="replace"), ensure_ascii=False))
            return Text(value["items"]) if name == "Array" else self._container(name, value_type, bytes_of(value))
        except gdb.GdbError as error:  # For example, the variable is not initialised yet.
            return Text(f"<{error}>")
        except gdb.error:  # Parts of the value are optimised out.
            return None

    def _container(self, name, value_type, data):
        elements = [value_type.template_argument(i) for i in range(ELEMENT_TYPES[name])]
        kind = name.replace("Set", "Map").replace("Table", "Map")
        if name.endswith("Set") or name == "Table":  # Each starts with the map that holds its entries.
            entries = value_type
            while not re.match(r"lockstep::(Map|HashMap|detail::TableMap)<", entries.strip_typedefs().tag):
                entries = entries.fields()[0].type
            elements = [entries.template_argument(i) for i in range(2)]
            if name == "Table" and "KeyedRow<" in entries.template_argument(2).strip_typedefs().tag:
                kind = "table/2"
        layout = self._inspector.ask_about_arena(
            "container",
            data,
            type=(kind, len(data), value_type.alignof),
            limit=element_limit() + 1,
            elements=[describe_element(element) for element in elements],
            parameter=int(value_type.template_argument(0)) if name == "Fixed" else 0,
        )
        if not elements:
            return Text(layout["text"])
        if name != "Optional":
            return Container(name, elements, layout)
        for _, offset in layout["entries"]:
            return Text(gdb.Value(data[offset - layout["object_offset"] :], elements[0]))
        return Text("none")

    def _message(self, name, address):
        """Decodes a FlatBuffers table. The bounds of its buffer are unknown, so this tries ever larger ranges of the
        surrounding memory as the buffer."""
        first, last = mapping_of(address)
        for radius in (1 << 12, 1 << 18, 1 << 24):
            begin = max(first, (address - radius) & ~15)
            root_offset = struct.pack("<I12x", address - begin + 16)
            try:
                data = root_offset + read(begin, min(last, address + radius) - begin)
                return f"{name} {self._inspector.ask('message', data, type=name)}"
            except gdb.GdbError:
                continue
        return f"<invalid {name}>"
