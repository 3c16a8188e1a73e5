// SPDX-License-Identifier: Apache-2.0
// The client's side of tests/end_to_end/clients/typescript_client_test.py, which checks the results. Runs in Node.js and in
// Chromium. Most cases leave their client open, so that Node.js exits only if an idle client lets it.
import { Client, type ClientOptions, type LockstepError, OutcomeUnknown, RequestFailed } from "lockstep-client";

const range = (length: number) => Array.from({ length }, (_, index) => index);
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const describe = (error: LockstepError) =>
  `${error instanceof RequestFailed ? `${error.status} ${error.code}` : error.name}, executed ${error.executed}`;
const outcomeOf = (call: Promise<unknown>) => call.then(() => "done", describe);

async function deposit(client: Client, branch = 0, idempotencyKey?: string): Promise<number> {
  const fields = { account: branch, amount: 1 };
  return Number((await client.request("Branch", branch, "Deposit", fields, { idempotencyKey })).body.amount);
}

/** Reads values until one matches, and leaves the feed open. */
async function readUntil<Value>(feed: AsyncIterable<Value>, matches: (value: Value) => boolean): Promise<Value[]> {
  const iterator = feed[Symbol.asyncIterator]();
  const values: Value[] = [];
  do values.push((await iterator.next()).value);
  while (!matches(values.at(-1)!));
  return values;
}

/** Places an order that the end of the session cancels. */
async function placeOrder(client: Client, id = 1): Promise<void> {
  await client.request("Account", 1, "DepositCash", { amount: "1" });
  const order = { symbol: "ACME", order: id, side: "Buy", price: "1", quantity: 1, cancel_on_disconnect: true };
  await client.request("Account", 1, "PlaceOrder", order);
}

/** Throws `error` unless the end of a session explains it. A stall of the machine can end a short session. */
function allowSessionEnd(error: unknown): void {
  if (!(error instanceof OutcomeUnknown)) throw error;
}

async function openSession(client: Client): Promise<string> {
  while (client.sessionId === undefined) await deposit(client).catch(allowSessionEnd);
  return client.sessionId;
}

export async function manyFeeds(url: string) {
  const client = new Client(url);
  const branches = range(100).map((index) => index % 16);
  for (const branch of range(16)) await deposit(client, branch);
  const streams = await Promise.all(branches.map((branch) => client.subscribe("Branch", branch, "postings")));
  const watches = await Promise.all(branches.map((branch) => client.watch("Branch", branch, "GetTotal", {})));
  for (const branch of range(16)) await deposit(client, branch, `key-${branch}`);
  const events = await Promise.all(streams.map((stream) => readUntil(stream, () => true)));
  await Promise.all(watches.map((watch) => readUntil(watch, (result) => result.body.amount === "2")));
  for (const feed of [...streams, ...watches]) feed.close();
  return events.flat().map((item) => item.kind === "event" && [item.body.account, item.body.balance]);
}

export async function pipeline(url: string, count: number) {
  const client = new Client(url);
  const postings = await client.subscribe("Branch", 0, "postings", { start: "oldest" });
  const tooLarge = outcomeOf(client.request("Branch", 0, "Deposit", { account: "é".repeat(2 << 20) }));
  const replies = await Promise.all(range(count).map(() => deposit(client)));
  const balances: unknown[] = [];
  for await (const item of postings)
    if (balances.push(item.kind === "event" && Number(item.body.balance)) === count) break;
  return { replies, balances, tooLarge: await tooLarge };
}

export async function slowWatcher(url: string, orders: number) {
  const client = new Client(url);
  const enter = (order: number) =>
    client.request("OrderBook", "ACME", "NewOrder", { account: 1, order, price: `${order}`, quantity: 1 });
  const watch = () => client.watch("OrderBook", "ACME", "GetDepth", { levels: orders }, { intervalMs: 20 });
  await Promise.all(range(orders - 10).map((index) => enter(index + 1)));
  const [slow, fast] = [await watch(), await watch()];
  for (let order = orders - 9; order <= orders; order++) {
    await enter(order);
    await readUntil(fast, (depth) => depth.body.bids.length === order);
  }
  const seen = await readUntil(slow, (depth) => depth.body.bids.length === orders);
  const failures = [
    await outcomeOf(client.watch("OrderBook", "ACME", "GetDepth", { depth: 1 })),
    await outcomeOf(client.watch("OrderBook", "NONE", "GetDepth", {})),
  ];
  await client.close();
  return { seen: seen.map((depth) => depth.body.bids.length), failures };
}

export async function rateLimit(url: string, count: number) {
  const client = new Client(url);
  const results = await Promise.allSettled(range(count).map(() => deposit(client)));
  const errors = results.flatMap((result) => (result.status === "rejected" ? [result.reason as RequestFailed] : []));
  const [balance, ...feeds] = await Promise.all([
    deposit(client, 0, "key"),
    ...range(5).map(() => client.subscribe("Branch", 0, "postings")),
    ...range(5).map(() => client.watch("Branch", 0, "GetTotal", {})),
  ]);
  for (const feed of feeds) feed.close();
  return { balance, errors: errors.map(describe), waits: errors.map((error) => error.retryAfterMs) };
}

export async function twoSubscriptions(url: string) {
  const client = new Client(url);
  await Promise.all(range(2).map((branch) => client.subscribe("Branch", branch, "postings")));
  await client.close();
}

export async function tokenRenewal(url: string, tokenUrl: string) {
  let tokens = 0;
  const token = async () => {
    tokens += 1;
    return (await fetch(tokenUrl)).text();
  };
  const client = new Client(url, { token });
  const replies = [await deposit(client)];
  const sessions = new Set([client.sessionId]);
  const totals = await client.watch("Branch", 0, "GetTotal", {});
  const postings = await client.subscribe("Branch", 0, "postings", { start: "oldest" });
  while (tokens < 5) {
    replies.push(await deposit(client));
    sessions.add(client.sessionId);
    await sleep(20);
  }
  await readUntil(totals, (total) => Number(total.body.amount) === replies.length);
  const events = await readUntil(
    postings,
    (item) => item.kind !== "event" || item.body.balance === `${replies.length}`,
  );
  await client.close();
  return { replies, events: events.length, sessions: sessions.size };
}

export async function eachCall(url: string, options: ClientOptions) {
  const client = new Client(url, options);
  const outcomes = [
    await outcomeOf(deposit(client)),
    await outcomeOf(client.query("Branch", 0, "GetTotal", {})),
    await outcomeOf(client.subscribe("Branch", 0, "postings").then((feed) => feed.close())),
    await outcomeOf(client.watch("Branch", 0, "GetTotal", {}).then((feed) => feed.close())),
  ];
  return [...new Set(outcomes)];
}

export async function withAndWithoutKey(url: string, options: ClientOptions) {
  const client = new Client(url, options);
  await deposit(client);
  await deposit(client, 0, `key-${client.sessionId}`);
  return client.principal;
}

export async function keyedTogether(url: string) {
  const client = new Client(url);
  return Promise.all(["a", "b", "c"].map((key) => outcomeOf(deposit(client, 0, key))));
}

export async function openOrder(url: string, sessionTimeoutMs: number) {
  await placeOrder(new Client(url, { sessionTimeoutMs }));
}

export async function close(url: string) {
  const client = new Client(url, { sessionTimeoutMs: 600_000 });
  await placeOrder(client);
  const feed = (await client.subscribe("OrderBook", "ACME", "feed"))[Symbol.asyncIterator]().next();
  const unanswered = outcomeOf(client.request("Account", 1, "DepositCash", { amount: "1" }));
  await client.close();
  return [(await feed).done, await unanswered, await outcomeOf(client.query("Account", 1, "GetHoldings", {}))];
}

export async function heartbeats(url: string, sessionTimeoutMs: number) {
  const ended: string[] = [];
  const client = new Client(url, { sessionTimeoutMs, onSessionEnd: (id) => ended.push(id) });
  await placeOrder(client, sessionTimeoutMs).catch(allowSessionEnd);
  await sleep(sessionTimeoutMs * 1.2);
  const { body } = await client.query("OrderBook", "ACME", "GetDepth", {});
  await client.close();
  return { ended, orders: body.orders };
}

export async function missedHeartbeats(url: string) {
  const ended: string[] = [];
  const client = new Client(url, { sessionTimeoutMs: 1000, onSessionEnd: (id) => ended.push(id) });
  const first = await openSession(client);
  while (!ended.includes(first)) {
    const end = performance.now() + 1300;
    while (performance.now() < end); // Blocks the heartbeats.
    await sleep(20);
  }
  const between = client.sessionId ?? null;
  const lastEnded = ended.at(-1);
  const second = await openSession(client);
  await client.close();
  return { first, ended: lastEnded, between, second };
}
