// SPDX-License-Identifier: Apache-2.0
// Follows a stream as server-sent events: https://html.spec.whatwg.org/multipage/server-sent-events.html
// The standard EventSource is not used, because it cannot send a token, change servers or detect a dead connection.
import { RequestFailed, Unavailable, causeOf, isWrongCluster } from "./errors.js";
import type { Members } from "./members.js";
import { retryPause, stopwatch, within } from "./time.js";

/**
 * An event, or a notice that events are missing. A subscription from `position` continues after this item.
 *
 * A "gap" means that the stream dropped unread events, or that one event cannot be converted to JSON. A "reset" means
 * that the actor stopped, or that the position is not from this stream, as after a restore from a backup.
 */
export type StreamItem<Event> = { position: string } & (({ kind: "event" } & Event) | { kind: "gap" | "reset" });

/**
 * Reconnects without a time limit, and resumes where it stopped. Iteration throws RequestFailed if access is denied,
 * or if only another cluster responds. Leaving a `for await` loop closes the subscription.
 */
export class Subscription<Event> implements AsyncIterable<StreamItem<Event>> {
  private readonly items = this.follow();
  private first?: StreamItem<Event>;
  private connection = new AbortController();
  private isClosed = false;

  private constructor(
    private members: Members,
    private path: string,
    private start: string,
  ) {}

  static async open<Event>(members: Members, path: string, start: string): Promise<Subscription<Event>> {
    const subscription = new Subscription<Event>(members, path, start);
    subscription.first = (await subscription.items.next()).value;
    return subscription;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<StreamItem<Event>> {
    try {
      if (this.first && !this.isClosed) yield this.first;
      for await (const item of this.items) if (item) yield item;
    } finally {
      this.close();
    }
  }

  /** Ends the iteration, even while it waits for an item. */
  close(): void {
    this.isClosed = true;
    this.connection.abort();
  }

  /** Yields items, and reconnects after failures. Yields undefined for a heartbeat or the start notice. */
  private async *follow(): AsyncGenerator<StreamItem<Event> | undefined> {
    let { timeoutMs } = this.members;
    let outageMs = stopwatch();
    while (!this.isClosed) {
      const url = this.members.current;
      try {
        for await (const block of blocks(this.read(url))) {
          if (this.isClosed) return;
          if (block.event === "error" && !block.id) throw new RequestFailed(200, block.data);
          if (!block.id) continue;
          yield itemOf(block);
          [this.start, timeoutMs, outageMs] = [block.id, Infinity, stopwatch()];
        }
      } catch (error) {
        this.connection.abort();
        if (this.isClosed) return;
        if (error instanceof RequestFailed && this.members.isFinal(url, error)) throw error;
        if (isWrongCluster(error) && timeoutMs === Infinity && outageMs() >= this.members.timeoutMs) throw error;
        this.members.failOver(url, error);
        const reason = `${url}${this.path}: ${causeOf(error).message}${this.members.timeoutAdvice()}`;
        if (outageMs() >= timeoutMs) throw new Unavailable(`cannot subscribe within ${timeoutMs} ms: ${reason}`);
      }
      await retryPause(outageMs());
    }
  }

  /** Yields the response text of one connection. The silence timeout runs only while waiting for the network. */
  private async *read(url: string): AsyncGenerator<string> {
    const connection = (this.connection = new AbortController());
    const timed = <T>(work: Promise<T>) => within(this.members.silenceTimeoutMs, connection, work);
    const target = url + this.path + (this.start === "end" ? "" : `?from=${encodeURIComponent(this.start)}`);
    await timed(this.members.refresh(url, connection.signal));
    const response = await timed(this.members.send(target, { Accept: "text/event-stream" }, connection.signal));
    const reader = response.body!.getReader();
    const decoder = new TextDecoder();
    for (;;) {
      const { done, value } = await timed(reader.read());
      if (done) throw new Error("the member closed the connection");
      yield decoder.decode(value, { stream: true });
    }
  }
}

/** Yields the fields of each complete server-sent event. lockstep sends each field on one line. */
async function* blocks(chunks: AsyncIterable<string>): AsyncGenerator<Record<string, string>> {
  let fields: Record<string, string> = {};
  let partialLine = "";
  for await (const chunk of chunks) {
    const lines = chunk.split("\n");
    lines[0] = partialLine + lines[0];
    partialLine = lines.pop()!;
    for (const line of lines) {
      const colon = line.indexOf(":");
      if (colon > 0) fields[line.slice(0, colon)] = line.slice(colon + 1).trim();
      if (line.trim() !== "") continue;
      yield fields;
      fields = {};
    }
  }
}

function itemOf({ event, id: position, data }: Record<string, string>) {
  if (event === "error") return { kind: "gap", position };
  if (event === "gap" || event === "reset") return { kind: event, position };
  return event || !data ? undefined : { kind: "event", position, ...JSON.parse(data) };
}
