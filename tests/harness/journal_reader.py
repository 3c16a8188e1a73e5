# SPDX-License-Identifier: Apache-2.0
"""An independent journal reader, written only from docs/internals/journal-format.md. Tests compare it with the C++ tools to
keep that document accurate."""

import collections
import ctypes
import os
import struct

sector = 4096
batch_block, mark_block, seal_block, schema_block, group_block = 1, 2, 4, 5, 6
Block = collections.namedtuple("Block", "offset kind index header payload")
xxhash = ctypes.CDLL("libxxhash.so.0")


class Halves(ctypes.Structure):
    _fields_ = [("low", ctypes.c_uint64), ("high", ctypes.c_uint64)]


xxhash.XXH3_128bits.restype = Halves
xxhash.XXH3_128bits.argtypes = [ctypes.c_char_p, ctypes.c_size_t]
xxhash.XXH3_64bits_withSeed.restype = ctypes.c_uint64
xxhash.XXH3_64bits_withSeed.argtypes = [ctypes.c_char_p, ctypes.c_size_t, ctypes.c_uint64]


def digest(data):
    halves = xxhash.XXH3_128bits(data, len(data))
    return struct.pack("<QQ", halves.low, halves.high)


def hash64(data, seed=0):
    return xxhash.XXH3_64bits_withSeed(data, len(data), seed)


def payload_digest(payload):
    result = bytes(16)
    for at in range(0, len(payload), sector):
        result = digest(result + digest(payload[at : at + sector]))
    return result


def format_digest(value):
    """Formats a digest as the tools print it."""
    return value[::-1].hex()


def hard_state(directory):
    with open(os.path.join(directory, "hardstate"), "rb") as file:
        content = file.read()
    assert len(content) == 69632
    found = []
    for copy, at in enumerate((0, 65536)):
        page = bytearray(content[at : at + sector])
        assert page[16:24] == b"LKSTHARD" and page[26] == copy
        page[26] = 0
        assert digest(bytes(page[16:])) == page[:16], "a copy of the hard state is corrupt"
        sequence, oldest, newest = (struct.unpack_from("<Q", page, offset)[0] for offset in (56, 104, 112))
        found.append({"sequence": sequence, "cluster": bytes(page[32:48]), "oldest": oldest, "newest": newest})
    return max(found, key=lambda state: state["sequence"])


def records(payload):
    at = 0
    while at < len(payload):
        header = payload[at : at + 64]
        (length,) = struct.unpack_from("<I", header, 0)
        seq, time_ns = struct.unpack_from("<Qq", header, 48)
        body = payload[at + 64 : at + 64 + length]
        yield {"kind": header[4], "seq": seq, "time_ns": time_ns, "body": body}
        at += 64 + (length + 15) // 16 * 16


def is_packed(content):
    return content[sector + 8 : sector + 16] == b"LKSTPACK"


def runs(content):
    """Yields (unpacked offset, file offset, data bytes, padding bytes) for each run of a packed segment. A run is a
    stretch of stored data and the padding that packing removed after it."""
    for page in range(sector, len(content), sector):
        checksum, magic, version, count, own_offset, nonce, offset = struct.unpack_from("<Q8sHHI8sI", content, page)
        at = page + 40 + 4 * count
        assert (magic, version, own_offset, nonce) == (b"LKSTPACK", 1, page, content[64:72])
        assert checksum == hash64(content[page + 8 : at])
        for data, padding in struct.iter_unpack("<HH", content[page + 40 : at]):
            yield offset, at, data, padding
            offset, at = offset + data + padding, at + data


def unpack(content):
    if not is_packed(content):
        return content
    return content[:sector] + b"".join(
        content[at : at + data] + b"\xa5" * padding for _, at, data, padding in runs(content)
    )


def stored_offset(content, offset):
    """Converts an offset in the unpacked segment to an offset in the file. An offset in removed padding maps to the
    last stored byte before that padding."""
    if offset < sector or not is_packed(content):
        return offset
    return next(
        at + min(offset - start, data - 1)
        for start, at, data, padding in runs(content)
        if offset < start + data + padding
    )


def blocks(segment):
    """Verifies and yields the blocks in a segment's bytes. Stops at the first invalid block header."""
    segment = unpack(segment)
    assert segment[16:24] == b"LKSTSEG1" and digest(segment[16:sector]) == segment[:16]
    at, number, previous_digest = sector, 1, segment[:16]
    while segment[at + 16 : at + 24] == b"LKSTBLK1":
        (header_bytes,) = struct.unpack_from("<I", segment, at + 28)
        own_offset, block_no, flags, total, length = struct.unpack_from("<QIIII", segment, at + 64)
        if digest(segment[at + 16 : at + header_bytes]) != segment[at : at + 16]:
            return
        assert (own_offset, block_no) == (at, number) and segment[at + 56 : at + 64] == segment[64:72]
        assert segment[at + 208 : at + 224] == previous_digest
        start, end = (at + 256, at + sector) if flags & 1 else (at + header_bytes, at + total)
        payload = segment[start : start + length]
        assert payload_digest(payload) == segment[at + 160 : at + 176] and set(segment[start + length : end]) <= {0xA5}
        yield Block(
            at, segment[at + 26], struct.unpack_from("<Q", segment, at + 88)[0], segment[at : at + 256], payload
        )
        at, number, previous_digest = at + total, number + 1, segment[at : at + 16]


def batches_of(kind, header, payload):
    """Yields (the bytes of its two timestamps and schema id, record count, payload) for each batch of a block."""
    count, group_size = struct.unpack_from("<II", header, 112)
    if kind == batch_block:
        yield header[120:144], count, payload
    at = 0
    for _ in range(group_size):
        length, count = struct.unpack_from("<II", payload, at)
        yield payload[at + 8 : at + 32], count, payload[at + 32 : at + 32 + length]
        at += 32 + length


def read(directory):
    """Yields (index, formatted chain hash, records) for each batch of a journal."""
    state = hard_state(directory)
    index, seq, chain = 0, 0, bytes(16)
    segment_id = state["oldest"]
    while True:
        path = os.path.join(directory, f"seg-{segment_id:016x}.jnl")
        if not os.path.exists(path):
            assert segment_id > state["newest"]
            return
        with open(path, "rb") as file:
            segment = file.read()
        assert segment[32:48] == state["cluster"]
        for _, kind, block_index, header, payload in blocks(segment):
            if kind not in (batch_block, group_block):
                assert header[192:208] == chain or index == 0
                continue
            batches = list(batches_of(kind, header, payload))
            if index == 0:
                index, chain = block_index - len(batches), header[176:192]
                seq = struct.unpack_from("<Q", header, 104)[0] - 1
            assert block_index == index + len(batches) and header[176:192] == chain
            for times_and_schema, count, batch in batches:
                index += 1
                chain = digest(
                    chain
                    + struct.pack("<Q", seq + 1)
                    + times_and_schema
                    + struct.pack("<II", count, len(batch))
                    + payload_digest(batch)
                )
                content = list(records(batch))
                assert [record["seq"] for record in content] == list(range(seq + 1, seq + 1 + count))
                seq += count
                yield index, format_digest(chain), content
            assert header[192:208] == chain, f"batch {index}: chain hash mismatch"
        segment_id += 1
