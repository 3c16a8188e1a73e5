# SPDX-License-Identifier: Apache-2.0
"""A node accepts the tokens of several identity providers, and follows their keys."""

import base64
import contextlib
import copy
import http.client
import json
import os
import shutil
import ssl
import sys
import threading
import time
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from client_packages import TypeScriptPackage, python_env
from node import Process, Redis, run, timeout_s, wait_until
from programs import bank, kv, root
from support import fails, run_json, serve, with_resp, write_certificate
from token_connections import Native, connect_http, get, overload, token_expired, unauthenticated, verifications
from tokens import Issuer, first_user, require_signed_tokens

with_http = ("--http", "127.0.0.1:0")
trusting = {"SSL_CERT_FILE": "provider.pem"}


@pytest.fixture(autouse=True)
def issuer(work):
    require_signed_tokens(bank)
    write_certificate("provider", "provider", "-addext", "subjectAltName=IP:127.0.0.1")
    return Issuer("issuer")


def more_issuers(sources):
    """Returns the environment that adds an issuer for each name and JWKS in `sources`."""
    table = "{{token_issuer = '{}', jwks = '{}', token_audience = '{}'}}"
    tables = ", ".join(table.format(*each, Issuer.audience) for each in sources.items())
    return trusting | {"LOCKSTEP_CLIENTS_ISSUERS": f"[{tables}]"}


def test_audiences_in_other_claims_and_unusable_keys(issuer):
    keys = json.loads(issuer.jwks.read_text())["keys"]
    issuer.jwks.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "weak", "n": "_" * 172, "e": "AQAB"}, *keys]}))
    flags = *issuer.flags[:4], "--token-audience", "web,ios"
    with serve(bank, "data", *flags) as node:
        node.wait_log("key 1 must have 2,048")
        for claims in {"aud": "ios"}, {"aud": None, "client_id": "web"}, {"aud": None, "azp": "web"}:
            assert Native(node.port("listen"), issuer.token("alice", **claims)).principal
        assert Native(node.port("listen"), issuer.token("alice", aud="account", azp="web")).error == unauthenticated
    with serve(bank, "data", *flags, "--token-audience-claim", "azp") as node:
        assert Native(node.port("listen"), issuer.token("alice", aud="account", azp="web")).principal


@pytest.mark.parametrize("subject", ["42", "auth0|a+b &c=%41/é"], ids=["numeric", "hashed"])
def test_issuers_share_no_key_and_no_principal(issuer, subject):
    other = Issuer("other")
    flags = issuer.flags + (["--token-principal-claim", "sub"] if subject == "42" else [])
    command = bank, "credentials", "principal", "--subject", subject, "--admin"
    with serve(bank, "data", *flags) as node:
        first = Native(node.port("listen"), issuer.token(subject)).principal
        assert (first == first_user + 42) == (subject == "42")
        assert run(*command, "127.0.0.1:1," + node.addresses["admin"]) == f"{first}\n"
    with serve(bank, "data", *flags, env=more_issuers({"second": other.jwks})) as node:
        port, admin = node.port("listen"), node.addresses["admin"]
        assert Native(port, issuer.token(subject)).principal == first
        second = Native(port, other.token(subject, iss="second")).principal
        assert second >= 2**63 and second != first
        for crossed in other.token(subject), issuer.token(subject, iss="second"):
            assert "signature" in Native(port, crossed).text
        printed = run_json(*command, admin, "--issuer", "second")
        assert printed == {"schema": "lockstep.principal/1", "principal": second, "principal_text": str(second)}
        fails(2, [issuer.name + ", second"], *command, admin)
        assert get(http.client.HTTPConnection(admin), "wrong", "/principal?issuer=second&subject=a").status == 401


def test_ambiguous_or_unsafe_settings_are_rejected(issuer):
    check = bank, "serve", "--dump-config"
    fails(2, ["https://"], *check, "--jwks", "http://127.0.0.1/keys", *issuer.flags[2:])
    for lines, phrase in (
        (f"token_issuer = '{issuer.name}'", "appears twice"),
        ("token_issuer = 'b'\ntoken_principal_claim = 'uid'", "cannot share a principal"),
        ("issuer = 'b'", "array of tables"),
        ("", "needs token_issuer"),
    ):
        Path("node.toml").write_text(f"[[clients.issuers]]\njwks = 'keys'\ntoken_audience = 'a'\n{lines}\n")
        fails(2, [phrase], *check, *issuer.flags, "--config", "node.toml")


class KeyServer(ThreadingHTTPServer):
    """Serves an issuer's keys with TLS 1.2, in chunks. The path selects a fault."""

    def __init__(self, issuer):
        super().__init__(("127.0.0.1", 0), KeyHandler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain("provider.pem", "provider.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.issuer, self.url, self.is_down, self.paths = issuer, f"https://127.0.0.1:{self.server_port}", False, []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class KeyHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.paths.append(self.path)
        status = 503 if self.server.is_down else 302 if self.path == "/moved" else 200
        body = b"<html>" if self.path == "/page" else self.server.issuer.jwks.read_bytes()
        body += b" " * 2**20 if self.path == "/large" else b""
        with contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.1 %d X\r\nTransfer-Encoding: chunked\r\n\r\n" % status)
            if self.path == "/silent":
                self.rfile.read()
            self.wfile.write(b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body))


def test_a_node_starts_from_its_copy_and_downloads_an_unknown_key(issuer):
    with KeyServer(issuer) as provider:
        flags = "--jwks", provider.url + "/keys?p=1", *issuer.flags[2:], *with_http, *with_resp
        old_token = issuer.token("alice")
        with serve(kv, "data", *flags, env=trusting) as node:
            node.wait("the node keeps a copy", lambda: list(Path("data").glob("jwks-*.json")))
            principal = Native(node.port("listen"), old_token).principal
        assert principal and set(provider.paths) == {"/keys?p=1"}
        provider.is_down = True
        issuer.add_key()
        issuer.remove_old_keys()
        token = issuer.token("alice")
        with serve(kv, "data", *flags, env=trusting) as node:
            port = node.port("listen")
            old = Native(port, old_token)
            assert old.principal == principal
            node.wait_log("HTTP status 503")
            assert node.metrics()["lockstep_credentials_stale"] == 1
            assert Native(port, token).error == overload
            response = get(connect_http(node), token)
            assert response.status == 503 and response.headers["Retry-After"]
            assert str(Redis(node.port("resp")).ask("AUTH", token)).startswith("TRYAGAIN")
            assert Native(port, issuer.token("alice", iss="other")).error == unauthenticated
            provider.is_down = False
            assert old.wait_closed() == unauthenticated
            assert Native(port, token).principal == principal and Native(port, old_token).error == token_expired
            node.wait_log("is available again")
            assert node.metrics()["lockstep_credentials_stale"] == 0


def test_a_faulty_provider_gets_no_trust_and_holds_nothing_up(issuer):
    with KeyServer(issuer) as provider:
        sources = {name: f"{provider.url}/{name}" for name in ("silent", "large", "moved", "page", "good")}
        sources["misnamed"] = provider.url.replace("127.0.0.1", "localhost")
        with serve(bank, "data", env=more_issuers(sources)) as node:
            for phrase in (
                "larger than 1 MiB",
                "status 302",
                "must be a JSON object",
                "cannot verify",
                "/good now lists",
            ):
                node.wait_log(phrase)
            port = node.port("listen")
            assert [name for name in sources if Native(port, issuer.token("alice", iss=name)).principal] == ["good"]
            assert Native(port, "").error == unauthenticated
            node.stop()


python_watcher = """
import pathlib, sys, lockstep
client = lockstep.Client(sys.argv[1:], token=pathlib.Path("token").read_text)
for result in client.watch("bank.Branch", 3, "bank.GetTotal", {}):
    print('{"body": {"amount": %s}}' % result.body["amount"], flush=True)
"""
typescript_watcher = """
import { readFileSync } from "node:fs";
import { Client } from "lockstep-client";
const client = new Client(process.argv.slice(2), { token: () => readFileSync("token", "utf8") });
for await (const { body } of await client.watch("bank.Branch", 3, "bank.GetTotal", {})) console.log(JSON.stringify({ body }));
"""


class Watchers:
    """A live query in each of the C++, Python and TypeScript clients. `issue` returns a token that expires soon."""

    def __init__(self, work, nodes, issue):
        self.issue, self.renew_at, self.total = issue, 0, 0
        self.connect = "--connect", ",".join(node.addresses["listen"] for node in nodes), "--token-file", "token"
        script = Path(TypeScriptPackage(work).path) / "watch.mjs"
        script.write_text(typescript_watcher)
        urls = ["http://" + node.addresses["http"] for node in nodes]
        self.processes = []
        self.see_a_deposit()
        self.processes = [
            Process(bank, "query", "bank.Branch/3", "bank.GetTotal", "--watch", "--json", *self.connect),
            Process(sys.executable, "-B", "-c", python_watcher, *urls, env=python_env),
            Process("node", script, *urls),
        ]
        self.see_a_deposit()

    def renew(self):
        Path("token.new").write_text(self.issue())
        os.chmod("token.new", 0o600)
        os.replace("token.new", "token")
        self.renew_at = time.monotonic() + 0.5

    def wait(self, description, condition):
        def poll():
            if time.monotonic() >= self.renew_at:
                self.renew()
            for process in self.processes:
                process.check_running()
            return condition()

        wait_until(description, poll)

    def outlive_their_tokens(self):
        claims = json.loads(base64.urlsafe_b64decode(Path("token").read_text().split(".")[1] + "=="))
        self.wait("the tokens expire", lambda: time.time() > claims["exp"] + 0.5)

    def see_a_deposit(self):
        self.renew()
        sender = Process(bank, "send", "bank.Branch/3", "bank.Deposit", '{"account": 3, "amount": 1}', *self.connect)
        self.wait("the deposit ends", lambda: not sender.running())
        sender.finish()
        self.total += 1
        self.wait("each live query shows the deposit", lambda: all(map(self.shows_total, self.processes)))

    def shows_total(self, process):
        return any(int(json.loads(line)["body"]["amount"]) == self.total for line in process.output().split("\n")[:-1])


def test_live_queries_leave_a_member_that_lacks_the_new_key(issuer, work, new_cluster):
    settings = issuer.settings | {"http.listen": "127.0.0.1:0"}
    with new_cluster(bank, settings, tool=bank) as cluster:
        late = (cluster.leader() + 1) % 3
        cluster.stop(late)
        cluster.overrides[late]["clients.jwks"] = str(shutil.copy(issuer.jwks, work))
        cluster.start(late)
        nodes = cluster.nodes[late:] + cluster.nodes[:late]
        old = copy.copy(issuer)
        issuer.add_key()  # This can take longer than the watchers would wait for their next token.
        watchers = Watchers(work, nodes, lambda: old.token("alice", 3))
        watchers.issue = lambda: issuer.token("alice", 3)
        watchers.outlive_their_tokens()
        watchers.see_a_deposit()
        assert verifications(nodes[0], "unknown_key") > 0


class OidcProvider(Process):
    """Runs oidc/provider.mjs."""

    def __init__(self, work, token_life_s):
        packages = root / "build/oidc/node_modules"
        if not packages.is_dir():
            pytest.skip("the npm packages are missing; ./dev test --end-to-end installs them")
        os.symlink(packages, "node_modules")
        super().__init__(
            "node", shutil.copy(root / "tests/end_to_end/clients/oidc/provider.mjs", work), str(token_life_s)
        )
        self.wait("the provider listens", lambda: self.output().endswith("\n") and "https://127" in self.output())
        self.url = next(line for line in self.output().splitlines() if line.startswith("https://127"))
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="provider.pem"))
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        jwks_uri = self.fetch("/.well-known/openid-configuration")["jwks_uri"]
        self.flags = "--jwks", jwks_uri, "--token-issuer", self.url, "--token-audience", "urn:bank"

    def fetch(self, path, *form_and_headers):
        return json.load(
            self.opener.open(urllib.request.Request(self.url + path, *form_and_headers), timeout=timeout_s)
        )

    def token(self, algorithm="ES256", audience="urn:bank"):
        form = urllib.parse.urlencode({"grant_type": "client_credentials", "resource": audience}).encode()
        headers = {"Authorization": b"Basic " + base64.b64encode(f"{algorithm}:{algorithm}".encode())}
        return self.fetch("/token", form, headers)["access_token"]


def test_tokens_of_oidc_provider(work):
    with OidcProvider(work, 3600) as provider, serve(bank, "data", *provider.flags, *with_http, env=trusting) as node:
        node.wait_log("now lists 3 signing keys")
        port, token = node.port("listen"), provider.token
        principals = {Native(port, token(algorithm)).principal for algorithm in ("RS256", "PS256", "ES256", "ES512")}
        assert len(principals) == 4 and None not in principals
        assert get(connect_http(node), token("RS256")).status == 200
        assert "audience" in Native(port, token("RS256", "urn:shop")).text
        assert "algorithm" in Native(port, token("EdDSA")).text


def test_keys_rotate_at_oidc_provider_while_clients_keep_their_live_queries(work):
    with OidcProvider(work, 4) as provider, serve(bank, "data", *provider.flags, *with_http, env=trusting) as node:
        watchers = Watchers(work, [node], provider.token)
        provider.fetch("/test/sign-with-new-key")
        watchers.outlive_their_tokens()
        watchers.wait("the clients present the new key", lambda: verifications(node, "unknown_key") >= 3)
        provider.fetch("/test/publish")
        watchers.see_a_deposit()
        assert node.metrics()["lockstep_token_keys"] == 4

        # After a leak, a provider removes a key whose tokens are still in use.
        provider.fetch("/test/lengthen-tokens")
        watchers.outlive_their_tokens()
        watchers.see_a_deposit()
        leaked = provider.token()
        for step in "sign-with-new-key", "remove-old-keys", "publish":
            provider.fetch("/test/" + step)
        watchers.see_a_deposit()
        assert Native(node.port("listen"), leaked).error == token_expired
