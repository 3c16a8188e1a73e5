// SPDX-License-Identifier: Apache-2.0
// The steps of tests/end_to_end/clients/client_scenario_test.py, which describes the rules. They run in Node.js and in Chromium.
import { Client, type ClientOptions } from "lockstep-client";
import type { paths } from "./bank.js";

export async function runScenario(
  url: string,
  options: ClientOptions,
  account: string,
  clients: number,
  print: (line: string) => void,
): Promise<void> {
  const client = new Client<paths>(url, { ...options, timeoutMs: 120_000 });
  const postings = await client.subscribe("bank.Branch", 0, "postings", { start: "oldest" });
  const totals = await client.watch("bank.Branch", 0, "bank.GetTotal", {});
  const eventCounts = new Array<number>(clients).fill(0);
  let [sent, replies, total] = [0, 0, 0];
  let isStopping = false;

  async function deposit(): Promise<void> {
    sent += 1;
    const idempotencyKey = sent > 8 && sent % 4 === 0 ? `${account}-${sent}` : undefined;
    const reply = await client.request("bank.Branch", 0, "bank.Deposit", { account, amount: "1" }, { idempotencyKey });
    if (reply.type !== "bank.Balance") throw new Error(`unexpected reply ${reply.type}`);
    print(`reply ${reply.body.amount}`);
    if (reply.body.amount === "1") print(`session ${client.sessionId}`);
    replies += 1;
  }

  await new Promise<void>((resolve, reject) => {
    function advance(): void {
      const lowest = Math.min(...eventCounts);
      while (!isStopping && sent < lowest + 8) deposit().then(advance, reject);
      if (isStopping && lowest === sent && replies === sent && total === clients * sent + 1) resolve();
    }

    async function readPostings(): Promise<void> {
      for await (const item of postings) {
        if (item.kind !== "event") throw new Error(`unexpected ${item.kind}`);
        print(`event ${item.position} ${item.body.account} ${item.body.balance}`);
        if (item.body.account === "0") isStopping = true;
        else eventCounts[Number(item.body.account) / 16 - 1] += 1;
        advance();
      }
    }

    async function readTotals(): Promise<void> {
      for await (const result of totals) {
        if (result.type !== "bank.Total") throw new Error(`unexpected result ${result.type}`);
        total = Number(result.body.amount);
        print(`total ${total}`);
        advance();
      }
    }

    advance();
    readPostings().catch(reject);
    readTotals().catch(reject);
  });
  print(`session ${client.sessionId}`);
  await client.close();
}
