// SPDX-License-Identifier: Apache-2.0
// Sends deposits through one TypeScript client, and prints their number. MODULE is the path of a compiled index.js.
// usage: node load.mjs MODULE URL plain|keyed CONCURRENCY SECONDS
import { randomUUID } from "node:crypto";

const [module, url, mode, concurrency, seconds] = process.argv.slice(2);
const { Client } = await import(module);
const client = new Client(url);
const start = performance.now();
const elapsedSeconds = () => (performance.now() - start) / 1000;
let requests = 0;

async function sendDeposits(account) {
  while (elapsedSeconds() < Number(seconds)) {
    const options = mode === "keyed" ? { idempotencyKey: randomUUID() } : {};
    await client.request("bank.Branch", account % 16, "bank.Deposit", { account: `${account}`, amount: "1" }, options);
    requests += 1;
  }
}

await Promise.all(Array.from({ length: Number(concurrency) }, (_, account) => sendDeposits(account)));
console.log(JSON.stringify({ requests, seconds: elapsedSeconds() }));
await client.close?.(); // The client of version 0.3 has no close().
