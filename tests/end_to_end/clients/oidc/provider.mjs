// SPDX-License-Identifier: Apache-2.0
// An OpenID provider on a free port, whose URL it prints. Each client ID is also a secret and an algorithm.
// The argument is the life of a token in seconds. A request for one of the `steps` rotates the keys.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";

import Provider from "oidc-provider";

const server = createServer({ cert: readFileSync("provider.pem"), key: readFileSync("provider.key") }).listen(
  0,
  "127.0.0.1",
);
await once(server, "listening");
const issuer = `https://127.0.0.1:${server.address().port}`;
const key = (type, options) => generateKeyPairSync(type, options).privateKey.export({ format: "jwk" });
const ecKey = (namedCurve) => key("ec", { namedCurve });
// The first key that fits an algorithm signs.
let keys = [key("rsa", { modulusLength: 2048 }), ecKey("P-256"), ecKey("P-521"), key("ed25519")];
let tokenLife = Number(process.argv[2]);
const settings = {
  ttl: { ClientCredentials: () => tokenLife },
  clients: ["RS256", "PS256", "ES256", "ES512", "EdDSA"].map((id) => ({
    client_id: id,
    client_secret: id,
    grant_types: ["client_credentials"],
    redirect_uris: [],
    response_types: [],
  })),
  features: {
    clientCredentials: { enabled: true },
    resourceIndicators: {
      getResourceServerInfo: (_context, audience, client) => ({
        audience,
        scope: "",
        accessTokenFormat: "jwt",
        jwt: { sign: { alg: client.clientId } },
      }),
    },
  },
};
const start = () => new Provider(issuer, { ...settings, jwks: { keys: structuredClone(keys) } }).callback();
let signer = start();
let publisher = signer; // It lags behind the signer, as a cache does.
const steps = {
  "/test/sign-with-new-key": () => {
    keys.unshift(ecKey("P-256"));
    signer = start();
  },
  // The RSA key stays, because the provider needs one for ID tokens.
  "/test/remove-old-keys": () => {
    keys = keys.filter((each, i) => i === 0 || each.kty === "RSA");
    signer = start();
  },
  "/test/publish": () => (publisher = signer),
  "/test/lengthen-tokens": () => (tokenLife = 3600),
};
server.on("request", (request, response) => {
  if (!(request.url in steps)) return (request.url === "/jwks" ? publisher : signer)(request, response);
  steps[request.url]();
  response.end("{}");
});
console.log(issuer);
