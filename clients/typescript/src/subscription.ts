// SPDX-License-Identifier: Apache-2.0
import { rejection } from "./errors.js";
import { type Item, ItemKind, Kind, type OutgoingFrame, Start, encodeSubscribe, isPosition } from "./wire.js";

/**
 * An event, or a notice that events are missing. A subscription from `position` continues after this item.
 *
 * A "gap" means that the stream dropped unread events, or that one event cannot be converted to JSON. A "reset" means
 * that the actor stopped, or that the position is not from this stream, as after a restore from a backup.
 */
export type StreamItem<Event> = { position: string } & (({ kind: "event" } & Event) | { kind: "gap" | "reset" });

const noPosition = "0-0-0";

/**
 * The values of a subscription or a watch. The client reconnects without a time limit, and resumes where it stopped.
 * Iteration throws RequestFailed if access is denied, or if only another cluster responds. Leaving a `for await` loop
 * closes the feed.
 */
export abstract class Feed<Value> implements AsyncIterable<Value> {
  /** @internal */
  source?: { onRead(): void; onClose(): void };
  /** @internal */
  hasStarted = false;
  /** @internal The limit on the bytes that are in transit or unread. */
  abstract readonly windowBytes: number;
  protected position = noPosition;
  private unread: { value: Value; bytes: number }[] = [];
  private unreadBytes = 0;
  private error?: Error;
  private isClosed = false;
  private readers: (() => void)[] = [];

  async *[Symbol.asyncIterator](): AsyncGenerator<Value> {
    try {
      while (!this.isClosed) {
        const next = this.unread.shift();
        if (next) {
          this.unreadBytes -= next.bytes;
          this.source?.onRead();
          yield next.value;
        } else if (this.error) {
          throw this.error;
        } else {
          await new Promise<void>((resolve) => this.readers.push(resolve));
        }
      }
    } finally {
      this.close();
    }
  }

  /** Ends the iteration, even while it waits for a value. */
  close(): void {
    this.isClosed = true;
    this.source?.onClose();
    this.wakeReaders();
  }

  /** @internal Returns the frame that starts or resumes the feed. */
  abstract subscribeFrame(creditBytes: number): OutgoingFrame;

  /** @internal Takes an item from the member. */
  abstract add(item: Item): void;

  /** @internal Makes the iteration throw `error` after the unread values. */
  fail(error: Error): void {
    this.error = error;
    this.wakeReaders();
  }

  /** @internal */
  freeBytes(): number {
    return this.windowBytes - this.unreadBytes;
  }

  /** Queues a value, which occupies `bytes` of the window until it is read. */
  protected append(value: Value, bytes: number): void {
    this.unread.push({ value, bytes });
    this.unreadBytes += bytes;
    this.wakeReaders();
  }

  /** Replaces the unread values. */
  protected replace(value: Value): void {
    this.unread = [];
    this.append(value, 0);
  }

  private wakeReaders(): void {
    for (const wake of this.readers.splice(0)) wake();
  }
}

/** The items of an event stream. The member stops sending while 256 KiB of them are unread. */
export class Subscription<Event> extends Feed<StreamItem<Event>> {
  /** @internal */
  readonly windowBytes = 256 * 1024;
  private start: number = Start.position;

  /** @internal */
  constructor(
    private path: string,
    start: string,
  ) {
    super();
    if (start === "end" || start === "oldest") this.start = Start[start];
    else if (isPosition(start)) this.position = start;
    else throw rejection(400, "invalid_field", `the start '${start}' must be 'end', 'oldest' or a position`);
  }

  /** @internal */
  subscribeFrame(creditBytes: number): OutgoingFrame {
    return { kind: Kind.subscribe, bytes: encodeSubscribe(this.position, this.start, creditBytes), text: this.path };
  }

  /** @internal */
  add({ kind, position, json, costBytes }: Item): void {
    if (kind === ItemKind.event) this.append({ kind: "event", position, ...JSON.parse(json) }, costBytes);
    if (kind === ItemKind.gap) this.append({ kind: "gap", position }, costBytes);
    if (kind === ItemKind.reset) this.append({ kind: "reset", position }, costBytes);
    this.position = position;
    this.start = Start.position;
    this.hasStarted = true;
  }
}

/**
 * The results of a live query. A slow reader skips to the latest result, and no result is older than the one before it.
 * Iteration also throws the error or refusal that the query would get.
 */
export class Watch<Result> extends Feed<Result> {
  /** @internal */
  readonly windowBytes = 16 * 1024;
  private latestJson?: string;

  /** @internal */
  constructor(
    private text: string,
    private intervalMs: number,
    private onFailure: (error: Error) => void,
  ) {
    super();
    if (!(intervalMs >= 0)) throw new RangeError(`intervalMs is ${intervalMs}, but must not be negative`);
  }

  /** @internal */
  subscribeFrame(creditBytes: number): OutgoingFrame {
    const bytes = encodeSubscribe(this.position, Math.min(this.intervalMs, 2 ** 32 - 1), creditBytes);
    return { kind: Kind.watch, bytes, text: this.text };
  }

  /** @internal */
  add({ kind, position, json }: Item): void {
    this.position = position;
    // The first result after a reconnect may repeat the previous one.
    if (kind !== ItemKind.event || json === this.latestJson) return;
    this.replace(JSON.parse(json));
    this.latestJson = json;
    this.hasStarted = true;
  }

  /** @internal */
  fail(error: Error): void {
    this.onFailure(error);
    super.fail(error);
  }
}
