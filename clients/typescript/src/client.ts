// SPDX-License-Identifier: Apache-2.0
import { Call, type CallOptions } from "./call.js";
import { RequestFailed } from "./errors.js";
import { type ClientOptions, Members } from "./members.js";
import type { ActorName, Fields, QueryName, Refusal, Reply, RequestName, StreamEvent, StreamName } from "./schema.js";
import { Subscription } from "./subscription.js";

/** An actor's key: an integer, a string or a UUID. Use a bigint or a decimal string for an integer of 2^53 or more. */
type Key = number | bigint | string;

/**
 * A client of one node or cluster. It connects on first use, and calls may overlap.
 * It stays with the cluster that it first reaches, so create a new client after a restore.
 * `Paths` is the `paths` type that openapi-typescript generates from the application's OpenAPI document.
 */
export class Client<Paths = any> {
  private readonly members: Members;
  /** The names in the call that each RequestFailed came from. */
  private readonly failedCalls = new WeakMap<RequestFailed, { actor: string; message: string }>();

  /** Takes the URL of one or more members, as an array or separated by commas. */
  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    this.members = new Members(urls, options);
  }

  /**
   * Executes a request at most once, across retries and failovers. The default idempotency key is random.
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
    const body = encode(fields);
    return this.call(actor, key, message, body, { key: idempotencyKey ?? (await randomKey()) });
  }

  /** Reads linearizably, or from any member's state if `stale` is set. Throws RequestFailed or Unavailable. */
  async query<Actor extends ActorName<Paths>, Name extends QueryName<Paths, Actor>>(
    actor: Actor,
    key: Key,
    message: Name,
    fields: Fields<Paths, Actor, Name>,
    { stale }: { stale?: boolean } = {},
  ): Promise<Reply<Paths, Actor, Name>> {
    return this.call(actor, key, message, encode(fields), { stale });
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
    return Subscription.open(this.members, pathOf(actor, key, "streams", stream), start);
  }

  private async call(actor: string, key: Key, message: string, body: string, options: CallOptions): Promise<any> {
    try {
      return await new Call(this.members, pathOf(actor, key, message), body, options).run();
    } catch (error) {
      if (error instanceof RequestFailed) this.failedCalls.set(error, { actor, message });
      throw error;
    }
  }
}

function pathOf(actor: string, key: Key, ...names: string[]): string {
  if (typeof key === "number" && !Number.isSafeInteger(key))
    throw new RangeError(`the actor key ${key} is not an exact integer; use a bigint or a string`);
  return "/v1/" + [actor, String(key), ...names].map(encodeURIComponent).join("/");
}

function encode(fields: unknown): string {
  return JSON.stringify(fields ?? {}, (name, value) => {
    // Reject NaN and infinity. JSON.stringify() would write them as null, which the node treats as an absent field.
    if (typeof value === "number" && !Number.isFinite(value))
      throw new RangeError(`the field '${name}' is ${value}, but must be a finite number`);
    return typeof value === "bigint" ? String(value) : value;
  });
}

async function randomKey(): Promise<string> {
  // Node.js 18 has no global `crypto`, so import it. The module's name is in a variable, so that bundlers do not try to
  // include the module in a browser build.
  const module = "node:crypto";
  const crypto: Crypto = globalThis.crypto ?? (await import(module)).webcrypto;
  return crypto.getRandomValues(new Uint32Array(4)).join("-");
}
