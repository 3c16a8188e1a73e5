// SPDX-License-Identifier: Apache-2.0
import { Agent, type AgentOptions, request } from "node:https";
import type { Fetch } from "./members.js";

/**
 * Returns a fetch() for Node.js that trusts a private CA or presents a client certificate.
 *
 *     new Client(url, { fetch: tlsFetch({ ca: readFileSync("ca.pem") }) })
 */
export function tlsFetch(options: AgentOptions): Fetch {
  const agent = new Agent({ keepAlive: true, ...options });
  return (url, { body, ...init }) =>
    new Promise((resolve, reject) => {
      const outgoing = request(url, { agent, ...init }, (incoming) => {
        try {
          const headers = Object.entries(incoming.headers).map(([name, value]): [string, string] => [name, `${value}`]);
          resolve(new Response(webStream(incoming[Symbol.asyncIterator]()), { status: incoming.statusCode, headers }));
        } catch (error) {
          outgoing.destroy(error as Error);
        }
      });
      outgoing.on("error", reject).end(body);
    });
}

function webStream(chunks: AsyncIterator<Uint8Array>): ReadableStream<Uint8Array> {
  return new ReadableStream({
    async pull(controller) {
      const { done, value } = await chunks.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
  });
}
