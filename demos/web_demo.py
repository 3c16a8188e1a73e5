# SPDX-License-Identifier: Apache-2.0
"""What the demos with a page share: a web server, and three members that accept its users."""

import contextlib
import http.client
import json
import os
import re
import secrets
import signal
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from demo import LocalCluster, heading, root

content_types = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".mjs": "text/javascript"}


class WebServer(ThreadingHTTPServer):
    """Stands in for an application's web server and identity provider. Requests to actors do not pass through it."""

    def __init__(self, build, example):
        super().__init__(("127.0.0.1", 0), WebHandler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.origin = f"http://{self.host}"
        self.cookie_name = f"visitor{self.server_port}"  # All ports of a host share their cookies.
        page_directory = root / "examples" / example / "web"
        self.files = {f"/{path.name}": path for path in page_directory.iterdir()} | {"/": page_directory / "index.html"}
        for path in Path(build, "tests/programs/typescript/dist").glob("*.js"):
            self.files[f"/client/{path.name}"] = path
        self._users, self._lock = {}, threading.Lock()  # The user's number for each cookie.

    def start(self, cluster, on_new_user=lambda principal: None):
        self._cluster, self._on_new_user = cluster, on_new_user
        self.member_urls = [f"http://{address}" for address in cluster.addresses("http")]
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def handle_error(self, request, address):
        if not isinstance(sys.exc_info()[1], ConnectionError):  # A tab may close during a request.
            super().handle_error(request, address)

    def sign_in(self, cookie):
        """Returns the visitor's cookie and a new token."""
        with self._lock:
            is_new = cookie not in self._users
            if is_new:
                cookie = secrets.token_hex(16)
                self._users[cookie] = len(self._users) + 1
        command = [self._cluster.program, "dev", "token", str(self._users[cookie]), "--data", self._cluster.data]
        issued = json.loads(subprocess.check_output([*command, "--json"]))
        if is_new:
            self._on_new_user(issued["principal"])
        return cookie, {"token": issued["token"], "account": str(issued["principal"]), "members": self.member_urls}

    def members(self):
        return [self._member(node, address) for node, address in enumerate(self._cluster.addresses("admin"), 1)]

    @staticmethod
    def _member(node, address):
        try:
            with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
                connection.request("GET", "/status")
                status = json.load(connection.getresponse())["cluster"]
            return {"node": node, "role": status["role"], "batch": status["applied_batch"]}
        except (OSError, http.client.HTTPException, ValueError, KeyError):
            return {"node": node, "role": "down"}

    def kill_leader(self):
        """Returns the killed member, or None unless all members are up and one leads. `dev` restarts the member."""
        with self._lock:
            roles = [member["role"] for member in self.members()]
            if sorted(roles) != ["follower", "follower", "leader"]:
                return None
            node = roles.index("leader") + 1
            pid = json.loads((self._cluster.data / f"node{node}.json").read_text())["pid"]
            print(f"$ kill -9 {pid}  # node {node}, the leader")
            os.kill(pid, signal.SIGKILL)
            return {"node": node}


class WebHandler(BaseHTTPRequestHandler):
    """Any web page can make a browser send requests to a loopback port. So each action is a POST that must have this
    server's Origin, which also defeats DNS rebinding. Other pages cannot put this one in a frame."""

    timeout = 30

    def do_GET(self):
        path = self.server.files.get(self.path.partition("?")[0])
        if self.headers["Host"] != self.server.host:
            self.respond(403, f"open {self.server.origin}/")
        elif path is None:
            self.respond(404, "no such file")
        else:
            self.respond(200, path.read_text(encoding="utf-8"), content_types[path.suffix])

    def do_POST(self):
        if self.headers["Origin"] != self.server.origin:
            self.respond(403, f"only the page at {self.server.origin}/ may send this request")
        elif self.path == "/sign-in":
            found = re.search(rf"\b{self.server.cookie_name}=(\w+)", self.headers.get("Cookie", ""))
            cookie, answer = self.server.sign_in(found and found[1])
            self.respond(200, json.dumps(answer), "application/json", cookie)
        elif self.path == "/members":
            self.respond(200, json.dumps(self.server.members()), "application/json")
        elif self.path != "/kill-leader":
            self.respond(404, "no such action")
        elif killed := self.server.kill_leader():
            self.respond(200, json.dumps(killed), "application/json")
        else:
            self.respond(409, "The cluster is still recovering. Try again in a moment.")

    def respond(self, status, text, content_type="text/plain", cookie=None):
        members = " ".join(f"{url} {url.replace('http', 'ws')}" for url in self.server.member_urls)
        policy = f"default-src 'self'; connect-src 'self' {members}; img-src data:; frame-ancestors 'none'"
        self.send_response(status)
        self.send_header("Content-Type", f"{content_type}; charset=utf-8")
        self.send_header("Content-Security-Policy", policy)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        if cookie:
            self.send_header("Set-Cookie", f"{self.server.cookie_name}={cookie}; HttpOnly; SameSite=Strict")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


def compare(cluster):
    heading("3. Compare the members")
    cluster.wait_caught_up()
    cluster.show("cluster", "snapshot", cluster.addresses("admin")[0])
    cluster.wait_caught_up()
    cluster.show("cluster", "compare", *cluster.addresses("admin"))


@contextlib.contextmanager
def members_for(server, build, example):
    """Yields a running cluster. Afterwards, compares the hashes of its members and stops them."""
    os.environ.update(LOCKSTEP_HTTP_ORIGINS=server.origin, LOCKSTEP_LIMITS_MAX_FRAME_BYTES="16384")
    cluster = LocalCluster(build, example, "--sign-in", free_ports=True)
    try:
        cluster.wait_ready()
        print(cluster.summary.partition("\nget a token")[0])
        yield cluster
        compare(cluster)
    except BaseException:
        cluster.stop()
        raise
    assert cluster.stop() == 0, cluster.read_until("while stopping")
    heading("Success: all three members reached the same state.")
