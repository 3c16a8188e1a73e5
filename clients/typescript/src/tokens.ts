// SPDX-License-Identifier: Apache-2.0
import type { ClientOptions } from "./options.js";
import { jitter } from "./time.js";

/** The token of one connection. */
export interface Token {
  text: string;
  /** Tells the results of the token function apart, even if they are equal. */
  serial: number;
  /** True if the application has no newer token. */
  isLatest: boolean;
}

const firstPauseMs = 100;
const longestMarginMs = 30_000;
/** A token that no member has accepted counts as the latest for this long. */
const latestForMs = 1000;

/** Returns the time until the claim `exp` of a JSON Web Token (RFC 7519), or 0. Does not verify the token. */
export function remainingLifeMs(token: string): number {
  try {
    const { exp } = JSON.parse(atob(token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
    return exp * 1000 - Date.now() || 0;
  } catch {
    return 0;
  }
}

/** Keeps a token for all connections of a client, until a member rejects it or it is about to expire. */
export class Tokens {
  readonly canRenew: boolean;
  readonly #source: ClientOptions["token"];
  #text?: string;
  #serial = 0;
  #renewAt = Infinity; // A value of Date.now(), which also advances during a suspend.
  #latestUntil = 0;
  #pending?: Promise<string>;
  #askedAt = -Infinity;
  #pauseMs = 0; // Between the last call of the function and the next.

  constructor(
    source: ClientOptions["token"],
    private timeoutMs: number,
    private longestPauseMs: number,
  ) {
    this.#source = source;
    this.canRenew = typeof source === "function";
  }

  async get(): Promise<Token> {
    if (this.#text !== undefined && Date.now() < this.#renewAt)
      return {
        text: this.#text,
        serial: this.#serial,
        isLatest: !this.canRenew || performance.now() < this.#latestUntil,
      };
    if (!this.#pending || performance.now() - this.#askedAt >= this.timeoutMs)
      this.#pending = this.#ask().finally(() => (this.#pending = undefined));
    const text = await this.#pending;
    return { text, serial: this.#serial, isLatest: true };
  }

  /** Returns the time to wait before get(). It doubles while the function fails or its tokens are rejected. */
  waitMs(): number {
    const mustAsk = this.#text === undefined || this.#renewAt === 0;
    return mustAsk ? this.#askedAt + jitter(this.#pauseMs) - performance.now() : 0;
  }

  onAccepted(): void {
    this.#latestUntil = 0;
  }

  /** If `mayServe`, another member may accept the token, so it stays in use if the function fails. */
  onRejected(token: Token, mayServe: boolean): void {
    if (token.serial !== this.#serial) return;
    this.#renewAt = 0;
    if (!mayServe) this.#text = undefined;
  }

  resetPause(): void {
    this.#pauseMs = 0;
  }

  async #ask(): Promise<string> {
    if (performance.now() - this.#askedAt > 2 * this.longestPauseMs) this.resetPause();
    this.#askedAt = performance.now();
    this.#pauseMs = Math.min(2 * this.#pauseMs || firstPauseMs, this.longestPauseMs);
    this.#renewAt = Infinity; // If this call fails, the previous token serves until it is rejected.
    const source = this.#source;
    const text = (typeof source === "function" ? await source() : source)?.trim() ?? "";
    const lifeMs = remainingLifeMs(text);
    // If a new token seems to have expired, this machine's clock may be wrong. Only a member can tell.
    if (lifeMs > latestForMs) this.#renewAt = Date.now() + lifeMs - Math.min(lifeMs / 10, longestMarginMs);
    if (text === "") this.#renewAt = Date.now() + this.longestPauseMs; // The user may sign in later.
    this.#latestUntil = performance.now() + latestForMs;
    this.#serial += 1;
    this.#text = text;
    return text;
  }
}
