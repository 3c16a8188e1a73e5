// SPDX-License-Identifier: Apache-2.0
import { RequestFailed, Unavailable } from "./errors.js";
import { Members } from "./members.js";
import type { ClientOptions } from "./options.js";
import { Requester } from "./requester.js";
import type { ActorName, Fields, QueryName, Refusal, Reply, RequestName, StreamEvent, StreamName } from "./schema.js";
import { Subscriber } from "./subscriber.js";
import { Subscription, Watch } from "./subscription.js";

/** An actor's key: an integer, a string or a UUID. Use a bigint or a decimal string for an integer of 2^53 or more. */
type Key = number | bigint | string;

/**
 * A client of one node or cluster. It connects on first use, and calls may overlap.
 * Requests and queries share one connection. Subscriptions and watches share a second one.
 * It stays with the cluster that it first reaches, so create a new client after a restore.
 * `Paths` is the `paths` type that openapi-typescript generates from the application's OpenAPI document.
 */
export class Client<Paths = any> {
  private readonly members: Members;
  private readonly requester: Requester;
  private readonly subscriber: Subscriber;
  private closing?: Promise<void>;
  /** The names in the call that each RequestFailed came from. */
  private readonly failedCalls = new WeakMap<RequestFailed, { actor: string; message: string }>();

  /** Takes the URL of one or more members, as an array or separated by commas. */
  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    this.members = new Members(urls, options);
    this.requester = new Requester(this.members, options);
    this.subscriber = new Subscriber(this.members);
  }

  /** The session's number in decimal, which handlers see as `cx.session()`. A request opens a session if there is none. */
  get sessionId(): string | undefined {
    return this.requester.sessionId;
  }

  /** The client's `cx.principal()` in decimal. It is known once a request, query, subscription or watch has connected. */
  get principal(): string | undefined {
    return this.members.principal;
  }

  /**
   * Executes a request at most once, across retries and failovers.
   * With an `idempotencyKey`, the request has no session, and a later call with that key does not execute again.
   * The reply's `seq` is the request's sequence number, for `replay trace`.
   * Throws RequestFailed, Unavailable or OutcomeUnknown.
   */
  async request<Actor extends ActorName<Paths>, Name extends RequestName<Paths, Actor>>(
    actor: Actor,
    key: Key,
    message: Name,
    fields: Fields<Paths, Actor, Name>,
    { idempotencyKey }: { idempotencyKey?: string } = {},
  ): Promise<Reply<Paths, Actor, Name> & { seq?: number }> {
    if (idempotencyKey !== undefined && !/^[!-~]{1,255}$/.test(idempotencyKey))
      throw new TypeError("an idempotency key must have 1 to 255 printable ASCII characters, without spaces");
    const text = `${pathOf(actor, key, message)}\n${encode(fields)}`;
    const kind = idempotencyKey === undefined ? "request" : "keyed request";
    return this.run(actor, message, () => this.requester.call(kind, text, idempotencyKey?.toString()));
  }

  /** Reads linearizably, or from any member's state if `stale` is set. Throws RequestFailed or Unavailable. */
  async query<Actor extends ActorName<Paths>, Name extends QueryName<Paths, Actor>>(
    actor: Actor,
    key: Key,
    message: Name,
    fields: Fields<Paths, Actor, Name>,
    { stale }: { stale?: boolean } = {},
  ): Promise<Reply<Paths, Actor, Name>> {
    const text = `${pathOf(actor, key, message)}\n${encode(fields)}`;
    return this.run(actor, message, () => this.requester.call(stale ? "stale query" : "query", text));
  }

  /**
   * Follows the result of a query on any member. Resolves once the first result has arrived. The member sends another
   * when the result changes, at most once per `intervalMs`, which it clamps to the range from 20 to 1,000.
   * Throws RequestFailed or Unavailable.
   */
  async watch<Actor extends ActorName<Paths>, Name extends QueryName<Paths, Actor>>(
    actor: Actor,
    key: Key,
    message: Name,
    fields: Fields<Paths, Actor, Name>,
    { intervalMs = 50 }: { intervalMs?: number } = {},
  ): Promise<Watch<Reply<Paths, Actor, Name>>> {
    const text = `${pathOf(actor, key, message)}\n${encode(fields)}`;
    const onFailure = (error: unknown) => this.noteFailure(error, actor, message);
    return this.run(actor, message, () => this.subscriber.open(new Watch(text, intervalMs, onFailure)));
  }

  /** Returns the actor's error if `error` is its refusal of a `message` from this client, and otherwise undefined. */
  refusalOf<Actor extends ActorName<Paths>, Name extends RequestName<Paths, Actor> | QueryName<Paths, Actor>>(
    error: unknown,
    actor: Actor,
    message: Name,
  ): Refusal<Paths, Actor, Name> | undefined {
    if (!(error instanceof RequestFailed)) return undefined;
    const call = this.failedCalls.get(error);
    const isFromCall = call?.actor === actor && call.message === message;
    return isFromCall ? (error.refusal as Refusal<Paths, Actor, Name> | undefined) : undefined;
  }

  /**
   * Subscribes to an event stream at "end", "oldest" or a position. Resolves once a member has accepted.
   * Throws RequestFailed or Unavailable.
   */
  async subscribe<Actor extends ActorName<Paths>, Name extends StreamName<Paths, Actor>>(
    actor: Actor,
    key: Key,
    stream: Name,
    { start = "end" }: { start?: string } = {},
  ): Promise<Subscription<StreamEvent<Paths, Actor, Name>>> {
    const path = pathOf(actor, key, "streams", stream);
    return this.run(actor, stream, () => this.subscriber.open(new Subscription(path, start)));
  }

  /**
   * Ends the session, the subscriptions and the watches. Unanswered calls fail, and so do later calls.
   * Resolves once the member has closed the connection, or after the silence timeout.
   */
  close(): Promise<void> {
    this.subscriber.close();
    return (this.closing ??= this.requester.close());
  }

  private async run(actor: string, message: string, start: () => Promise<any>): Promise<any> {
    if (this.closing) throw new Unavailable("the client is closed");
    try {
      return await start();
    } catch (error) {
      this.noteFailure(error, actor, message);
      throw error;
    }
  }

  private noteFailure(error: unknown, actor: string, message: string): void {
    if (error instanceof RequestFailed) this.failedCalls.set(error, { actor, message });
  }
}

function pathOf(actor: string, key: Key, ...names: string[]): string {
  if (typeof key === "number" && !Number.isSafeInteger(key))
    throw new RangeError(`the actor key ${key} is not an exact integer; use a bigint or a string`);
  return "/v1/" + [actor, String(key), ...names].map(encodeURIComponent).join("/");
}

function encode(fields: unknown): string {
  return JSON.stringify(fields ?? {}, function (name, value) {
    // JSON.stringify() would write these values as null, which the node treats as an absent field.
    if (value === null && this[name] instanceof Date) throw new RangeError(`the field '${name}' is an invalid Date`);
    if (typeof value === "number" && !Number.isFinite(value))
      throw new RangeError(`the field '${name}' is ${value}, but must be a finite number`);
    return typeof value === "bigint" ? String(value) : value;
  });
}
