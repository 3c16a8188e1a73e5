// SPDX-License-Identifier: Apache-2.0
// The TypeScript client of tests/end_to_end/client_scenario_test.py, which describes the rules.
// usage: node scenario.js URL ACCOUNT AUTHORITY
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { Client } from "lockstep-client";
import { tlsFetch } from "lockstep-client/node";
import type { paths } from "./bank.js";

const [url, account, authority] = process.argv.slice(2);
const options = { token: process.env.LOCKSTEP_TOKEN, timeoutMs: 120_000 };
// The first client uses the global fetch(), which finds the CA certificate through NODE_EXTRA_CA_CERTS.
const clients = [undefined, tlsFetch({ ca: readFileSync(authority) })].map(
  (fetch) => new Client<paths>(url, { ...options, fetch }),
);
const balances: Record<string, number> = { 16: 0, 32: 0, 48: 0 };
const lowest = () => Math.min(...Object.values(balances));
const deposits: Promise<number>[] = [];
let isStopping = false;

async function deposit(): Promise<number> {
  const reply = await clients[deposits.length % 2].request("bank.Branch", 0, "bank.Deposit", { account, amount: "1" });
  assert(reply.type === "bank.Balance" && reply.seq !== undefined);
  return Number(reply.body.amount);
}

function sendMore(): void {
  while (!isStopping && deposits.length < lowest() + 8) deposits.push(deposit());
}

sendMore();
for await (const item of await clients[1].subscribe("bank.Branch", 0, "postings", { start: "oldest" })) {
  assert(item.kind === "event");
  console.log(item.position, item.body.account, item.body.balance);
  if (item.body.account in balances) balances[item.body.account] += 1;
  else isStopping = true;
  sendMore();
  if (lowest() === deposits.length) break;
}
const replies = (await Promise.all(deposits)).sort((a, b) => a - b);
assert.deepEqual(
  replies,
  deposits.map((_, index) => index + 1),
);
