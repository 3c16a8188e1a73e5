// SPDX-License-Identifier: Apache-2.0
import { Unavailable, hasCode, refused } from "./errors.js";
import { Channel, isMemberError } from "./channel.js";
import type { Feed } from "./subscription.js";
import { type Failure, type Frame, Kind, WireError, decodeItem, decodeText, encodeCredit } from "./wire.js";

/** The node's limit for one connection. */
const maxFeeds = 4096;

interface Entry {
  id: number;
  feed: Feed<unknown>;
  /** The bytes that the member may still send. It is undefined while the member does not have the subscription. */
  creditBytes?: number;
  /** The caller that waits for the feed to start. */
  opening?: { deadline: number; resolve(): void; reject(error: Error): void };
}

/** Serves all subscriptions and watches of a client over one connection, and resumes them after a reconnect. */
export class Subscriber extends Channel {
  private readonly entries = new Map<number, Entry>();
  private nextId = 1;

  /** Resolves once `feed` has started. */
  open<Opened extends Feed<unknown>>(feed: Opened): Promise<Opened> {
    if (this.entries.size === maxFeeds)
      throw new RangeError(`the client has ${maxFeeds} subscriptions and watches; create another client for more`);
    return new Promise((resolve, reject) => {
      const deadline = performance.now() + this.members.timeoutMs;
      const entry: Entry = { id: this.nextId++, feed, opening: { deadline, resolve: () => resolve(feed), reject } };
      this.entries.set(entry.id, entry);
      feed.source = {
        onRead: () => this.grantCredit(entry),
        onClose: () => {
          this.end(entry);
          this.update();
        },
      };
      if (this.node) this.subscribe(entry);
      this.update(deadline);
    });
  }

  close(): void {
    this.release();
    for (const entry of this.entries.values()) {
      this.end(entry);
      entry.feed.source = undefined;
      entry.feed.close();
    }
    this.update();
  }

  protected isBusy(): boolean {
    return this.entries.size !== 0;
  }

  /** A subscription without credit gets neither events nor heartbeats. */
  protected awaitsData(): boolean {
    for (const { creditBytes = 0 } of this.entries.values()) if (creditBytes > 0) return true;
    return false;
  }

  protected onHelloOk(): void {
    for (const entry of this.entries.values()) this.subscribe(entry);
  }

  protected onMessage({ kind, request, payload }: Frame): void {
    const entry = this.entries.get(request);
    if (entry?.creditBytes === undefined) return;
    if (kind === Kind.reply) return this.end(entry, refused(JSON.parse(decodeText(payload))));
    const item = decodeItem(payload);
    entry.creditBytes -= item.costBytes;
    entry.feed.add(item);
    if (entry.feed.hasStarted) {
      entry.opening?.resolve();
      entry.opening = undefined;
    }
    this.grantCredit(entry);
  }

  protected onFailure(request: number, { code, error }: Failure): void {
    const entry = this.entries.get(request);
    if (!entry) return;
    entry.creditBytes = undefined;
    if (isMemberError(code)) return this.disconnect(error, code);
    if (code !== WireError.rateLimited) return this.end(entry, error);
    this.resendLater(error, () => {
      if (this.entries.has(request)) this.subscribe(entry);
    });
  }

  protected onDisconnected(error: Error, isFinal: boolean): void {
    // A running feed outlasts any outage, but these errors need the application's attention if they persist.
    const persists = (hasCode(error, "wrong_cluster") || this.lacksToken) && this.outageMs() >= this.members.timeoutMs;
    for (const entry of this.entries.values()) {
      entry.creditBytes = undefined;
      if (isFinal || (persists && !entry.opening)) this.end(entry, error);
    }
  }

  protected expire(now: number): number {
    for (const entry of this.entries.values()) {
      if (!entry.opening) continue;
      if (entry.opening.deadline > now) return entry.opening.deadline;
      this.end(entry, new Unavailable(`cannot subscribe within ${this.members.timeoutMs} ms${this.describeErrors()}`));
    }
    return Infinity;
  }

  private subscribe(entry: Entry): void {
    entry.creditBytes = Math.max(entry.feed.freeBytes(), 0);
    this.connection!.send({ ...entry.feed.subscribeFrame(entry.creditBytes), request: entry.id });
    if (entry.creditBytes > 0) this.expectData();
  }

  /** Lets the member send more, once at least half of the feed's window is free. */
  private grantCredit(entry: Entry): void {
    if (entry.creditBytes === undefined) return;
    const bytes = entry.feed.freeBytes() - entry.creditBytes;
    if (bytes < entry.feed.windowBytes / 2) return;
    entry.creditBytes += bytes;
    this.connection!.send({ kind: Kind.credit, request: entry.id, bytes: encodeCredit(bytes) });
    if (entry.creditBytes > 0) this.expectData();
    this.update();
  }

  private end(entry: Entry, error?: Error): void {
    if (!this.entries.delete(entry.id)) return;
    if (entry.creditBytes !== undefined) this.connection?.send({ kind: Kind.unsubscribe, request: entry.id });
    entry.creditBytes = undefined;
    entry.opening?.reject(error ?? new Unavailable("the client was closed"));
    if (error) entry.feed.fail(error);
    // A member that has never started this feed may be frozen, so the silence timeout keeps running in that case.
    if (this.node && !entry.opening) this.reviewWait();
  }
}
