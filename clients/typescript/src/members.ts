// SPDX-License-Identifier: Apache-2.0
import { RequestFailed, isWrongCluster } from "./errors.js";

type Headers = Record<string, string>;

/** The part of fetch() that the client uses. */
export type Fetch = (
  url: string,
  init: { method: string; headers: Headers; body?: string; signal: AbortSignal },
) => Promise<Response>;

export interface ClientOptions {
  /** A bearer token, or a function that returns the current token. */
  token?: string | (() => string | Promise<string>);
  /** Allows sending the token to a non-loopback address without TLS. */
  allowPlaintextToken?: boolean;
  /** The time limit of a call, including retries. Default: 30,000. */
  timeoutMs?: number;
  /**
   * The client tries another member after this long without data. Must exceed the 2 s between the heartbeats of a
   * subscription. Default: 5,000.
   */
  silenceTimeoutMs?: number;
  /** Also use the URLs of other members, which the cluster reports. Turn this off behind a proxy. Default: true. */
  discover?: boolean;
  /** Replaces the global fetch(). See tlsFetch() in "lockstep-client/node". */
  fetch?: Fetch;
}

const refreshIntervalMs = 10_000;

/** Returns the sequence number of the request, if the response has one. */
export function seqOf(response: Response): number | undefined {
  const text = response.headers.get("Lockstep-Seq") ?? "";
  return /^\d+$/.test(text) ? Number(text) : undefined;
}

/** Tracks the members of a cluster and sends HTTP requests to them. */
export class Members {
  /** The URL of the member to try next. */
  current: string;
  /** How long the cluster remembers an idempotency key. Set by refresh(). */
  idempotencyWindowMs = 0;
  readonly timeoutMs: number;
  readonly silenceTimeoutMs: number;
  readonly #options: ClientOptions;
  readonly #scheme: string;
  readonly #seeds: string[];
  readonly #urls: Set<string>; // The least recently tried member comes first.
  readonly #foreign = new Set<string>(); // The URLs at which another cluster has responded since the last refresh.
  #cluster?: string; // The tag of the cluster that the client first reached.
  #refreshAt = -Infinity;

  constructor(urls: string | readonly string[], options: ClientOptions) {
    const seeds = (typeof urls === "string" ? urls.split(",") : urls).map((url) => url.trim().replace(/\/$/, ""));
    const scheme = ["http://", "https://"].find((each) => seeds.every((url) => url.startsWith(each)));
    if (!scheme || seeds.length === 0)
      throw new TypeError(`invalid URLs '${urls}'; all must start with http://, or all with https://`);
    this.current = seeds[0];
    this.timeoutMs = options.timeoutMs ?? 30_000;
    this.silenceTimeoutMs = options.silenceTimeoutMs ?? 5_000;
    this.#options = options;
    this.#scheme = scheme;
    this.#seeds = seeds;
    this.#urls = new Set(seeds);
    if (!seeds.every((url) => this.#isSafe(url)))
      throw new TypeError("the token would cross the network in plaintext; use https:// or allowPlaintextToken");
  }

  /** Asks the member at `url` to describe its cluster, unless the last reply is recent. */
  async refresh(url: string, signal: AbortSignal): Promise<void> {
    if (performance.now() < this.#refreshAt) return;
    const description = await (await this.send(`${url}/v1`, {}, signal)).json();
    if (description.cluster === null) throw new Error("the node has not joined a cluster yet");
    this.#cluster ??= description.cluster; // A node of an earlier version reports no tag.
    // Another call may have reached a different cluster first.
    if (description.cluster && description.cluster !== this.#cluster) return;
    this.#foreign.clear();
    // A member without a leader may have an outdated list.
    if (description.leader) {
      const kept = new Set([...this.#seeds, ...description.members]);
      for (const known of this.#urls) if (!kept.has(known)) this.#urls.delete(known);
    }
    for (const member of description.members) if (this.#mayUse(member)) this.#urls.add(member);
    this.idempotencyWindowMs = description.idempotency_window_ms;
    this.#refreshAt = performance.now() + refreshIntervalMs;
  }

  /** Sends a POST if there is a body, or else a GET. Throws RequestFailed unless the status is 200. */
  async send(url: string, headers: Headers, signal: AbortSignal, body?: string): Promise<Response> {
    const { token, fetch = globalThis.fetch } = this.#options;
    const bearer = typeof token === "function" ? await token() : token;
    // Ask for an error instead of a redirect to the leader, because fetch() drops the Authorization header on redirects
    // to another origin.
    headers = { ...headers, "Lockstep-Redirect": "no" };
    if (this.#cluster) headers["Lockstep-Cluster"] = this.#cluster;
    if (bearer) headers.Authorization = `Bearer ${bearer.trim()}`;
    const response = await fetch(url, { method: body ? "POST" : "GET", headers, body, signal });
    if (response.status !== 200) throw new RequestFailed(response.status, await response.text(), seqOf(response));
    return response;
  }

  /** Returns true if neither waiting nor trying another member can help after `error` from `url`. */
  isFinal(url: string, error: RequestFailed): boolean {
    if (isWrongCluster(error)) return [...this.#urls].every((each) => each === url || this.#foreign.has(each));
    const retryableCodes = ["not_leader", "unavailable", "interrupted"];
    return ![429, 502, 503, 504].includes(error.status) && !retryableCodes.includes(error.code);
  }

  /** Returns the end of a timeout's message, which names the URLs of other clusters. */
  timeoutAdvice(): string {
    const urls = [...this.#foreign].join(", ");
    return urls ? `; another cluster responds at ${urls}; create a new client if the cluster was restored` : "";
  }

  /** Switches from `url` to the leader named in `error`, or else to the least recently tried member. */
  failOver(url: string, error: unknown): void {
    if (isWrongCluster(error)) this.#foreign.add(url);
    if (url !== this.current) return; // Another call has already switched to a different member.
    this.#urls.delete(url);
    const [next] = this.#urls.add(url);
    const leader = error instanceof RequestFailed && error.leader;
    this.current = leader && leader !== url && this.#mayUse(leader) ? leader : next;
    this.#refreshAt = -Infinity;
  }

  #mayUse(url: string): boolean {
    return this.#urls.has(url) || (this.#options.discover !== false && this.#isSafe(url));
  }

  /** Returns false if using `url` would switch between http and https, or send the token in plaintext. */
  #isSafe(url: string): boolean {
    if (!url.startsWith(this.#scheme)) return false;
    const isLoopback = /^(127(\.\d+){3}|\[::1\]|localhost)$/.test(new URL(url).hostname);
    return this.#scheme === "https://" || isLoopback || !this.#options.token || !!this.#options.allowPlaintextToken;
  }
}
