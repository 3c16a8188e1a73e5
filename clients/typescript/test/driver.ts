// SPDX-License-Identifier: Apache-2.0
// Makes one call for tests/end_to_end/http_clients_test.py, and prints the outcome as JSON.
import { Client, LockstepError, RequestFailed } from "lockstep-client";

const { urls, method, name, fields, start, count, with_seq, timeout, silence_timeout, ...options } = JSON.parse(
  process.argv[2],
);
const client = new Client(urls, { timeoutMs: timeout * 1000, silenceTimeoutMs: silence_timeout * 1000, ...options });
const outcome: unknown[] = [];
try {
  if (method === "subscribe") {
    const items = await client.subscribe("bank.Branch", 15, name, { start });
    for await (const item of items)
      if (outcome.push(item.kind === "event" ? item.body : item.kind) === count) setTimeout(() => items.close(), 10);
  } else {
    const { body, seq } = await client[method as "request"]("bank.Branch", 15, name, fields);
    outcome.push(body, ...(with_seq ? [seq] : []));
  }
} catch (error) {
  if (!(error instanceof LockstepError)) throw error;
  const refusal = client.refusalOf(error, "bank.Branch", "bank.Deposit");
  outcome.push(refusal?.body ?? (error instanceof RequestFailed ? error.code : error.name));
  if (with_seq) outcome.push(error.message.endsWith(`(seq ${error.seq})`) ? error.seq : null);
}
console.log(JSON.stringify(outcome));
