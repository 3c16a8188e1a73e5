// SPDX-License-Identifier: Apache-2.0
// This file is compiled but never run. Compilation fails if a line that is marked as an expected error is accepted.
import { Client } from "lockstep-client";
import type { paths } from "./bank.js";
import type { paths as exchangePaths } from "./matching_engine.js";

const client = new Client<paths>("http://127.0.0.1:8080");
const reply = await client.request("bank.Branch", 3, "bank.Deposit", { account: "3", amount: "50" });
if (reply.type === "bank.Balance") reply.body.amount satisfies string;
await client.query("bank.Branch", 3n, "bank.GetTotal", {});

// @ts-expect-error: unknown field
await client.request("bank.Branch", 3, "bank.Deposit", { account: "3", amount: "50", memo: "" });
// @ts-expect-error: missing field
await client.request("bank.Branch", 3, "bank.Deposit", { account: "3" });
// @ts-expect-error: the fields of another message
await client.request("bank.Branch", 3, "bank.Transfer", { account: "3", amount: "50" });
// @ts-expect-error: a number cannot hold 64 bits
await client.request("bank.Branch", 3, "bank.Deposit", { account: "3", amount: 50 });
// @ts-expect-error: unknown actor
await client.query("bank.Vault", 3, "bank.GetTotal", {});
// @ts-expect-error: clients may not send this message
await client.request("bank.Branch", 3, "bank.Accrue", { rate_ppm: 1 });
// @ts-expect-error: not a query
await client.query("bank.Branch", 3, "bank.Deposit", { account: "3", amount: "50" });
// @ts-expect-error: the type of the reply is not checked
reply.body?.amount;
// @ts-expect-error: unknown enumerator
if (reply.type === "bank.Rejected") reply.body.reason === "Closed";
// @ts-expect-error: unknown stream
await client.subscribe("bank.Branch", 3, "news");

for await (const item of await client.subscribe("bank.Branch", 3, "postings")) {
  // @ts-expect-error: the item may be a gap
  item.body;
  if (item.kind === "event") item.body.balance satisfies string;
  // @ts-expect-error: unknown field
  if (item.kind === "event") item.body.memo;
}

for await (const result of await client.watch("bank.Branch", 3, "bank.GetTotal", {}, { intervalMs: 100 })) {
  if (result.type === "bank.Total") result.body.amount satisfies string;
  // @ts-expect-error: unknown field
  if (result.type === "bank.Total") result.body.memo;
}
// @ts-expect-error: not a query
await client.watch("bank.Branch", 3, "bank.Deposit", { account: "3", amount: "50" });
// @ts-expect-error: missing field
await client.watch("bank.Branch", 3, "bank.GetBalance", {});

reply.seq satisfies number | undefined;
const exchange = new Client<exchangePaths>("http://127.0.0.1:8080");
try {
  await exchange.request("matching.Account", 1, "matching.DepositCash", { amount: "1.25" });
} catch (error) {
  const refusal = exchange.refusalOf(error, "matching.Account", "matching.DepositCash");
  if (refusal) refusal.body.reason satisfies string;
  // @ts-expect-error: unknown field
  refusal?.body.memo;
  // @ts-expect-error: unknown enumerator
  refusal?.body.reason === "Closed";
  // @ts-expect-error: not a refusal of this request
  refusal?.type === "matching.Holdings";
  // @ts-expect-error: the actor does not accept this message
  exchange.refusalOf(error, "matching.Account", "matching.NewOrder");
  // @ts-expect-error: the request declares no refusal, so the body is unknown
  client.refusalOf(error, "bank.Branch", "bank.Deposit")?.body.reason;
}
