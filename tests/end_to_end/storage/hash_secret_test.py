# SPDX-License-Identifier: Apache-2.0
"""Each journal has its own hash secret, which all members share and which no command shows. Keys that collide under the
unkeyed hash do not slow a node."""

import contextlib
import glob
import http.client
import shutil
import struct

import journal_reader
from node import Redis, run
from programs import kv, lockstep
from support import serve, with_resp


def secret_in(genesis):
    """Returns field 26 of an encoded lockstep.control.Genesis."""
    (table,) = struct.unpack_from("<I", genesis)
    vtable = table - struct.unpack_from("<i", genesis, table)[0]
    at = table + struct.unpack_from("<H", genesis, vtable + 4 + 2 * 26)[0]
    return genesis[at : at + 16]


def secret_of(data):
    _, _, records = next(journal_reader.read(data))
    return secret_in(records[0]["body"])


def assert_hidden(secret, text):
    halves = struct.unpack("<QQ", secret)
    for form in secret[:8].hex(), *(f"{half:x}" for half in halves), *map(str, halves):
        assert form not in text, text


def key_with_xxh3(value):
    """Returns the 8-byte key whose XXH3-64 is `value`."""
    mask, inverse = (1 << 64) - 1, pow(0x9FB21C651E98DF25, -1, 1 << 64)

    def rotate(word, bits):
        return (word << bits % 64 | word >> (64 - bits % 64)) & mask

    value = (value ^ value >> 28 ^ value >> 56) * inverse & mask
    value = (value ^ (value >> 35) + 8) * inverse & mask
    for i in range(6):
        value ^= rotate(value, 49 << i) ^ rotate(value, 24 << i)
    value ^= 0xC73AB174C5ECD5A2
    return struct.pack("<II", value >> 32, value & 0xFFFFFFFF)


def test_colliding_keys_do_not_halt_a_node(work):
    assert journal_reader.hash64(key_with_xxh3(7 << 32)) == 7 << 32
    with serve(kv, f"{work}/flood", *with_resp) as node:
        redis = Redis(node.port("resp"))
        for first in range(0, 120_000, 30_000):
            words = [word for i in range(first, first + 30_000) for word in (key_with_xxh3(i << 32), b"")]
            assert redis.ask("MSET", *words) == "OK"
        assert redis.ask("DBSIZE") == 120_000
        node.stop()


def test_each_journal_has_its_own_secret_and_a_restore_keeps_it(work):
    for name in "ab":
        with serve(kv, f"{work}/{name}", *with_resp, settings={"genesis.seed": 7}) as node:
            assert Redis(node.port("resp")).ask("SET", "key", name) == "OK"
            run(lockstep, "cluster", "snapshot", node.addresses["admin"])
            shown = node.get("/status") + node.get("/hash")
            node.stop()
            shown += node.log_text()
    data, secret = f"{work}/b", secret_of(f"{work}/b")
    assert secret not in (secret_of(f"{work}/a"), bytes(16), bytes(range(16)))
    assert_hidden(secret, shown + run(lockstep, "journal", "dump", data) + run(lockstep, "info", data))

    run(lockstep, "restore", max(glob.glob(f"{data}/*.snp")), "--data", f"{work}/restored")
    with serve(kv, f"{work}/restored", *with_resp) as node:
        redis = Redis(node.port("resp"))
        assert redis.ask("GET", "key") == b"b" and redis.ask("SET", "other", "c") == "OK"
        run(lockstep, "cluster", "snapshot", node.addresses["admin"])
        node.stop()
    with open(max(glob.glob(f"{work}/restored/*.snp")), "rb") as snapshot:
        assert secret_in(snapshot.read(4096)[168:]) == secret


def test_a_new_member_keeps_its_ports_open_after_its_ready_file(new_cluster):
    with new_cluster(kv, resp=True, start=False) as cluster:
        cluster.start(0)
        node = cluster.nodes[0]
        redis = Redis(node.port("resp"))
        assert redis.ask("PING") == "PONG"

        def is_ready():
            # The restart may end a request in progress. A refused connection fails the test.
            with contextlib.suppress(ConnectionResetError, http.client.IncompleteRead):
                return node.status().get("ready")

        cluster.start(1, 2)
        cluster.wait("the member leads or follows", is_ready)
        assert "reopen" in node.log_text() and redis.ask("PING") == "PONG"


def test_members_share_one_secret(work, new_cluster):
    with new_cluster(kv, resp=True, start=False) as cluster:

        def write_and_read_secret():
            assert Redis(cluster.nodes[cluster.leader()].port("resp")).ask("SET", "key", "value") == "OK"
            cluster.wait_converged()
            (secret,) = {secret_of(cluster.data(i)) for i in cluster.running()}
            assert_hidden(secret, cluster.logs())
            return secret

        # A member that restarts before the others have started has not committed to a secret.
        cluster.start(0, 1)
        cluster.kill(0)
        cluster.start(2, 0)
        first = write_and_read_secret()
        cluster.stop()
        shutil.move(cluster.data(2), f"{work}/first_cluster")
        for i in 0, 1:
            shutil.rmtree(cluster.data(i))

        # A new cluster with the same name, key and settings has another secret.
        cluster.start(0, 1, 2)
        secret = write_and_read_secret()
        assert secret != first

        # The member that generated the secret loses its disk, and starts while its peers are down.
        cluster.stop()
        shutil.rmtree(cluster.data(0))
        cluster.start(0)
        cluster.start(1, 2)
        assert write_and_read_secret() == secret

        # A new member joins after the cluster key has changed.
        cluster.stop()
        cluster.write_key("key", "another key of the test cluster")
        cluster.start(0, 1, 2)
        cluster.add_voter(3, node_id=4)
        assert write_and_read_secret() == secret

        cluster.stop(2)
        shutil.rmtree(cluster.data(2))
        shutil.move(f"{work}/first_cluster", cluster.data(2))
        cluster.start(2)
        cluster.wait_log("has another hash secret", 2)
        cluster.kill(2)
        cluster.stop_and_verify()
