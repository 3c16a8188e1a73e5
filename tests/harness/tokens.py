# SPDX-License-Identifier: Apache-2.0
"""Issues signed tokens (JWTs) for the end-to-end tests. It signs with the openssl command, not with the node's library."""

import base64
import json
import subprocess
import time
import unittest
from pathlib import Path

# With --token-principal-claim, a token's principal is this number plus the claim.
first_user = 10**12


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def openssl(*arguments, data=b""):
    return subprocess.run(["openssl", *map(str, arguments)], input=data, capture_output=True, check=True).stdout


def accepts_signed_tokens(program):
    """Returns false if `program` was built without libjose."""
    command = [program, "serve", "--dump-config", "--jwks", "keys", "--token-issuer", "a", "--token-audience", "b"]
    return "libjose" not in subprocess.run(command, capture_output=True, text=True, check=False).stderr


def require_signed_tokens(program):
    if not accepts_signed_tokens(program):
        raise unittest.SkipTest("the programs were built without libjose")


class Issuer:
    """Keeps an RSA key and its JWKS file in `directory`. `flags` and `settings` make a node accept its tokens."""

    name = "https://issuer.test"
    audience = "lockstep-test"

    def __init__(self, directory):
        self.directory = Path(directory).resolve()
        self.directory.mkdir(parents=True, exist_ok=True)
        self.jwks = self.directory / "jwks.json"
        self.flags = ["--jwks", str(self.jwks), "--token-issuer", self.name, "--token-audience", self.audience]
        self.settings = {
            "clients.jwks": str(self.jwks),
            "clients.token_issuer": self.name,
            "clients.token_audience": self.audience,
        }
        self._keys = []
        self._key_id = 0
        self.add_key()

    def add_key(self):
        """Publishes a new key, which signs all later tokens."""
        self._key_id += 1
        openssl("genrsa", "-out", self._key_file(), 2048)
        modulus = openssl("rsa", "-in", self._key_file(), "-noout", "-modulus").decode().split("=")[1]
        self._keys.append({"kty": "RSA", "kid": str(self._key_id), "n": base64url(bytes.fromhex(modulus)), "e": "AQAB"})
        self._publish()

    def remove_old_keys(self):
        del self._keys[:-1]
        self._publish()

    def token(self, subject, expires_in=3600, **claims):
        """Returns a token that expires in `expires_in` seconds, which may be a fraction or negative. None omits a claim."""
        header = {"alg": "RS256", "kid": str(self._key_id)}
        claims = {"iss": self.name, "aud": self.audience, "sub": str(subject), "exp": time.time() + expires_in} | claims
        claims = {name: value for name, value in claims.items() if value is not None}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in (header, claims))
        return signed + "." + base64url(openssl("dgst", "-sha256", "-sign", self._key_file(), data=signed.encode()))

    def _key_file(self):
        return self.directory / f"issuer-{self._key_id}.key"

    def _publish(self):
        temporary = self.jwks.with_suffix(".tmp")
        temporary.write_text(json.dumps({"keys": self._keys}))
        temporary.chmod(0o644)
        temporary.rename(self.jwks)
