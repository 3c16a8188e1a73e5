// SPDX-License-Identifier: Apache-2.0
// Makes one call for tests/end_to_end/http_clients_test.py, and prints the outcome as JSON.
import { Client, LockstepError, RequestFailed } from "lockstep-client";

const { urls, method, name, fields, start, count, timeout, silence_timeout, ...options } = JSON.parse(process.argv[2]);
const client = new Client(urls, { timeoutMs: timeout * 1000, silenceTimeoutMs: silence_timeout * 1000, ...options });
const outcome: unknown[] = [];
try {
  if (method === "subscribe") {
    const items = await client.subscribe("bank.Branch", 15, name, { start });
    for await (const item of items)
      if (outcome.push(item.kind === "event" ? item.body : item.kind) === count) setTimeout(() => items.close(), 10);
  } else {
    outcome.push((await client[method as "request"]("bank.Branch", 15, name, fields)).body);
  }
} catch (error) {
  if (!(error instanceof LockstepError)) throw error;
  outcome.push(error instanceof RequestFailed ? error.code : error.name);
}
console.log(JSON.stringify(outcome));
