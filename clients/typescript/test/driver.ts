// SPDX-License-Identifier: Apache-2.0
// Makes the calls of a test that runs with both Python and TypeScript, and prints the outcome as JSON.
import { Client, LockstepError, RequestFailed } from "lockstep-client";

const settings = JSON.parse(process.argv[2], (_, value) => value ?? undefined);
const { urls, method, name, fields, start, count, with_seq, with_text, tokens, calls = 1 } = settings;
const client = new Client(urls, {
  timeoutMs: settings.timeout * 1000,
  silenceTimeoutMs: settings.silence_timeout * 1000,
  sessionTimeoutMs: (settings.session_timeout ?? 0) * 1000,
  discover: settings.discover,
  token: tokens
    ? () => (tokens.length > 1 ? tokens.shift() : tokens[0]) ?? Promise.reject(new Error("no token"))
    : settings.token,
});
const outcome: unknown[] = [];

async function follow(): Promise<void> {
  const feed = await (method === "watch"
    ? client.watch("bank.Branch", 15, name, fields)
    : client.subscribe("bank.Branch", 15, name, { start }));
  for await (const item of feed)
    if (outcome.push("body" in item ? item.body : item.kind) === count) setTimeout(() => feed.close(), 10);
}

async function call(): Promise<void> {
  const options = { idempotencyKey: settings.idempotency_key, stale: settings.stale };
  const { body, seq } = await client[method as "request"]("bank.Branch", 15, name, fields, options);
  outcome.push(body, ...(with_seq ? [seq] : []));
}

function report(error: unknown): void {
  if (!(error instanceof LockstepError)) throw error;
  if (with_text) return void outcome.push(error.executed, error.message);
  const refusal = client.refusalOf(error, "bank.Branch", "bank.Deposit");
  outcome.push(refusal?.body ?? (error instanceof RequestFailed ? error.code : error.name));
  if (error instanceof RequestFailed && error.retryAfterMs !== undefined) outcome.push(error.retryAfterMs);
  if (with_seq) outcome.push(error.message.endsWith(`(seq ${error.seq})`) ? error.seq : null);
}

for (let i = 0; i < calls; i++) await (method === "subscribe" || method === "watch" ? follow() : call()).catch(report);
await client.close();
console.log(JSON.stringify(outcome));
