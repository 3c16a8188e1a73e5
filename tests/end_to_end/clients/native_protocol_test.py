# SPDX-License-Identifier: Apache-2.0
"""Checks the tables and test vectors of docs/reference/native-protocol.md against wire.hpp and a real node."""

import hashlib
import re
import socket
from pathlib import Path

from node import timeout_s
from programs import bank, root
from support import serve

page = (root / "docs/reference/native-protocol.md").read_text()


def test_tables_match_the_header():
    header = (root / "actors/lockstep/wire.hpp").read_text()
    enums = "".join(re.findall(r"(?s)enum class (?:FrameKind|WireError) .*?};", header))
    declared = {(number, name) for name, number in re.findall(r"(\w+) = (\d+),", enums)}
    documented = set(re.findall(r"(?m)^\| (\d{1,3}) \| `(\w+)`", page))
    assert declared and declared == documented, declared ^ documented


def play(conversation, port, variables):
    with socket.create_connection(("127.0.0.1", port), timeout_s) as connection, connection.makefile("rb") as replies:
        for line in conversation.splitlines():
            for word in line[1:].partition("#")[0].split():
                known = variables.get(word) if word.startswith("{") else bytes.fromhex(word)
                if line.startswith(">"):
                    connection.sendall(known)
                elif known is None:
                    variables[word] = replies.read(int(word.strip("}").partition(":")[2]))
                else:
                    received = replies.read(len(known))
                    assert received == known, f"received {received.hex()} for {word} in: {line}"


def test_node_follows_the_vectors(work):
    conversations, variables = re.findall(r"(?s)```text\n(.*?)```", page), {}
    assert conversations
    Path(work, "tokens").write_text(f"7 token:{hashlib.sha256(b'example-token-123').hexdigest()}\n")
    with serve(bank, f"{work}/data", "--credentials", f"{work}/tokens") as node:
        for conversation in conversations:
            play(conversation, node.port("listen"), variables)
