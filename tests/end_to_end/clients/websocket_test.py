# SPDX-License-Identifier: Apache-2.0
"""Tests the native protocol over WebSocket with implementations that are not lockstep's: the library `websockets`, and
nginx. The frames are built from docs/reference/native-protocol.md alone."""

import asyncio
import contextlib
import functools
import hashlib
import json
import os
import re
import ssl
import struct
from pathlib import Path

import lockstep
import pytest
import websockets

from client_packages import TypeScriptPackage
from node import Process, free_ports, run, timeout_s
from programs import bank, root
from support import for_loopback, serve, write_certificate

HELLO, HELLO_OK, REQUEST, QUERY, REPLY, ERROR, STREAM_ITEM, WATCH = 1, 2, 3, 4, 5, 6, 11, 13
QUERIES, SESSION, SEQUENCE_NUMBERS, JSON, LIVE_QUERIES = 1, 2, 16, 32, 128
header = struct.Struct("<IBBHQIIQ")
token, origin = "example-token-123", "https://shop.example"


def frame(kind, payload, number=0):
    ack_distance = number - 1 if kind == REQUEST else 0
    return header.pack(len(payload), kind, 0, ack_distance, number, 0, 0, 0) + payload


def hello(capabilities, token=token):
    fields = struct.pack("<8sHHIQQQII", b"LOCKSTEP", 2, 2, capabilities, 0, 0, 0, len(token), 0)
    return frame(HELLO, fields + token.encode())


def call(message, **fields):
    return f"/v1/bank.Branch/3/bank.{message}\n{json.dumps(fields)}".encode()


def deposit(number):
    return frame(REQUEST, call("Deposit", account=3, amount=1), number)


class Frames:
    """Reads the bytes of a WebSocket's messages as one stream."""

    def __init__(self, websocket):
        self.websocket, self.unread = websocket, b""

    async def read(self, size):
        while len(self.unread) < size:
            message = await self.websocket.recv()
            assert isinstance(message, bytes)
            self.unread += message
        data, self.unread = self.unread[:size], self.unread[size:]
        return data

    async def expect(self, kind):
        """Returns the request number, the `key` field and the payload of the next frame."""
        length, actual, _, _, number, _, _, key = header.unpack(await self.read(header.size))
        payload = await self.read(length)
        assert actual == kind, payload
        return number, key, payload

    async def balance(self):
        number, _, payload = await self.expect(REPLY)
        return number, int(json.loads(payload)["body"]["amount"])


def connect(url, **options):
    """The library fails on a message of more than 64 KiB. It offers compression, which the node must decline."""
    return websockets.connect(
        f"{url}/v1/session", max_size=64 << 10, open_timeout=None, close_timeout=timeout_s, **options
    )


@contextlib.asynccontextmanager
async def json_session(url, **options):
    async with connect(url, **options) as websocket:
        frames = Frames(websocket)
        await websocket.send(hello(QUERIES | SESSION | SEQUENCE_NUMBERS | JSON | LIVE_QUERIES))
        await frames.expect(HELLO_OK)
        yield websocket, frames


def in_event_loop(test):
    @functools.wraps(test)
    def run_test(**fixtures):
        asyncio.run(asyncio.wait_for(test(**fixtures), timeout_s))

    return run_test


@pytest.fixture
def credentials():
    Path("credentials").write_text(f"7 token:{hashlib.sha256(token.encode()).hexdigest()}\n")
    return "credentials"


@pytest.fixture
def start(credentials):
    def start_node(*arguments):
        flags = ("--http", "127.0.0.1:0", "--http-origins", origin, "--credentials", credentials)
        return serve(bank, "data", *flags, *arguments).addresses["http"]

    return start_node


@pytest.fixture
def url(start):
    return f"ws://{start()}"


@pytest.fixture
def tls():
    """Writes server.pem and server.key, and returns a client's context that trusts them."""
    write_certificate("server", "test", *for_loopback)
    return ssl.create_default_context(cafile="server.pem")


@in_event_loop
async def test_binary_frames_follow_the_vectors(url):
    """Each line of the vectors is one message, so the header and the payload of a frame are in different messages."""
    page, variables = (root / "docs/reference/native-protocol.md").read_text(), {}
    for conversation in re.findall(r"(?s)```text\n(.*?)```", page):
        async with connect(url) as websocket:
            frames = Frames(websocket)
            for line in conversation.splitlines():
                words = line[1:].partition("#")[0].split()
                values = [variables.get(word) if word.startswith("{") else bytes.fromhex(word) for word in words]
                if line.startswith(">"):
                    await websocket.send(b"".join(values))
                    continue
                for word, value in zip(words, values):
                    if value is None:
                        variables[word] = await frames.read(int(word.strip("}").partition(":")[2]))
                    else:
                        assert await frames.read(len(value)) == value, f"{word} in: {line}"
    assert "{session:8}" in variables


@in_event_loop
async def test_json_requests_errors_and_live_queries(url):
    async with json_session(url) as (websocket, frames):
        await websocket.send(deposit(1))
        number, seq, payload = await frames.expect(REPLY)
        assert (number, json.loads(payload)) == (1, {"type": "bank.Balance", "body": {"account": "3", "amount": "1"}})
        assert seq != 0
        await websocket.send(frame(REQUEST, call("Deposit", amount=0.5), 2))
        number, _, payload = await frames.expect(ERROR)
        error = json.loads(payload[8:])
        assert (number, error["status"], error["error"]["field"], error["error"]["executed"]) == (
            2,
            400,
            "amount",
            "no",
        )
        await websocket.send(frame(QUERY, call("GetBalance", account=3), 3))
        assert await frames.balance() == (3, 1)

        async with json_session(url) as (watcher, items):
            await watcher.send(frame(WATCH, struct.pack("<24xII", 20, 1 << 16) + call("GetBalance", account=3), 1))

            async def next_result():
                while (item := (await items.expect(STREAM_ITEM))[2])[24] != 1:
                    assert item[24] == 2, "only heartbeats come between the results"
                return json.loads(item[32:])["body"]["amount"]

            assert await next_result() == "1"
            await websocket.send(deposit(4))
            assert await next_result() == "2"


@in_event_loop
async def test_a_block_ends_the_session(credentials):
    node = serve(bank, "data", "--http", "127.0.0.1:0", "--credentials", credentials)
    async with json_session("ws://" + node.addresses["http"]) as (websocket, frames):
        run(bank, "credentials", "block", "7", "--admin", node.addresses["admin"])
        assert b"blocked" in (await frames.expect(ERROR))[2]
        await websocket.wait_closed()


@in_event_loop
async def test_message_boundaries_mean_nothing(url):
    async with json_session(url) as (websocket, frames):

        async def fragments():
            yield deposit(1)[:5]
            await (await websocket.ping(b"between two fragments"))
            yield b""
            yield deposit(1)[5:]

        await websocket.send(fragments())
        assert await frames.balance() == (1, 1)
        for byte in deposit(2):
            await websocket.send(bytes([byte]))
        await websocket.send(b"")
        assert await frames.balance() == (2, 2)
        # The first message has more than 64 KiB, and ends inside a frame.
        many = b"".join(frame(REQUEST, call("Deposit", account=3, amount=1) + b" " * 2000, n) for n in range(3, 53))
        await websocket.send(many[:70_001])
        await websocket.send(many[70_001:])
        assert sorted([await frames.balance() for _ in range(50)]) == [(n, n) for n in range(3, 53)]


@in_event_loop
async def test_close_handshake(url):
    async with json_session(url) as (websocket, _):
        assert websocket.extensions == [] and websocket.subprotocol is None
    assert websocket.close_code == 1000, "the node must answer with a close frame"


@in_event_loop
async def test_text_message_closes_the_connection(url):
    async with json_session(url) as (websocket, _):
        await websocket.send(deposit(1).decode())
        with pytest.raises(websockets.ConnectionClosed):
            await websocket.recv()
    async with json_session(url) as (websocket, frames):
        await websocket.send(deposit(1))
        assert await frames.balance() == (1, 1)


@in_event_loop
async def test_origin_and_token_are_checked(url):
    for wrong in ("https://evil.example", origin + ".evil.example", "null"):
        with pytest.raises(websockets.InvalidStatusCode, match="403"):
            await connect(url, origin=wrong)
    async with json_session(url, origin=origin):
        pass
    async with connect(url, origin=origin) as websocket:
        await websocket.send(hello(SESSION | JSON, token="wrong"))
        number, _, payload = await Frames(websocket).expect(ERROR)
        assert (number, json.loads(payload[8:])["error"]["code"]) == (0, "unauthenticated")
        await websocket.wait_closed()


@in_event_loop
async def test_tls(start, tls):
    address = start("--tls-cert", "server.pem", "--tls-key", "server.key")
    async with json_session(f"wss://{address}", ssl=tls) as (websocket, frames):
        await websocket.send(deposit(1))
        assert await frames.balance() == (1, 1)
    assert websocket.close_code == 1000
    with pytest.raises((websockets.InvalidHandshake, ConnectionError)):
        await connect(f"ws://{address}")


@contextlib.contextmanager
def nginx(work, ports, members):
    """Runs the configuration of docs/guides/browsers.md with these ports and members."""
    config = re.search(r"(?s)```nginx\n(.*?)```", (root / "docs/guides/browsers.md").read_text())[1]
    config = re.sub(r"10\.0\.0\.(\d):8080", lambda found: members[int(found[1]) - 1], config)
    config = re.sub(r"\b844(\d)\b", lambda found: str(ports[int(found[1]) - 1]), config)
    config = config.replace("listen ", "listen 127.0.0.1:").replace("/etc/ssl/shop", f"{work}/server")
    paths = "".join(f"{name}_temp_path {work};\n" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    main = "daemon off;\nmaster_process off;\npid nginx.pid;\nevents {}\n"
    Path("nginx.conf").write_text(f"{main}http {{\naccess_log off;\n{paths}{config}}}\n")
    with Process("nginx", "-p", work, "-c", "nginx.conf", "-e", "stderr") as proxy:
        proxy.wait("nginx listens", Path("nginx.pid").exists)
        yield


node_client = """
import { Client } from "lockstep-client";
const client = new Client(process.argv[1], { token: process.argv[2], timeoutMs: 100_000 });
console.log((await client.request("bank.Branch", 3, "bank.Deposit", { account: 3, amount: 1 })).body.amount);
client.close();
"""


def test_clients_find_the_leader_through_nginx(work, new_cluster, credentials, tls):
    typescript, ports = TypeScriptPackage(work), free_ports(3)
    urls = [f"https://127.0.0.1:{port}" for port in ports]
    members = [f"127.0.0.1:{port}" for port in free_ports(3)]
    cluster = new_cluster(bank, {"clients.credentials": credentials, "http.origins": origin}, start=False)
    for i in range(3):
        cluster.overrides[i] = {"http.listen": members[i], "http.advertise": urls[i]}

    @in_event_loop
    async def check_websockets(url):
        with pytest.raises(websockets.InvalidStatusCode, match="403"):
            await connect(url, ssl=tls, origin="https://evil.example")
        async with json_session(url, ssl=tls, origin=origin) as (websocket, frames):
            await websocket.send(deposit(1))
            assert await frames.balance() == (1, 1)

    with cluster, nginx(work, ports, members):
        cluster.start(0, 1, 2)
        leader = cluster.leader()
        follower = urls[(leader + 1) % 3]
        check_websockets(url=urls[leader].replace("https", "wss"))
        os.environ["NODE_EXTRA_CA_CERTS"] = f"{work}/server.pem"
        node = ("env", "-C", typescript.path, "node", "--input-type=module", "--eval", node_client)
        assert run(*node, follower, token) == "2\n"
        with lockstep.Client([follower], token=token, tls=tls, timeout=timeout_s) as client:
            send = functools.partial(client.request, "bank.Branch", 3, "bank.Deposit", {"account": 3, "amount": 1})
            assert send().body["amount"] == "3"
            cluster.kill(leader)
            assert send().body["amount"] == "4"
            assert send(idempotency_key="over-http").body["amount"] == "5"
