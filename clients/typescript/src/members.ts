// SPDX-License-Identifier: Apache-2.0
import { RequestFailed, hasCode } from "./errors.js";
import type { ClientOptions, Fetch, TlsOptions } from "./options.js";
import { httpsFetch } from "./platform.js";

const maxUrls = 256;
const refreshIntervalMs = 10_000;

/** Returns the sequence number of the request, if the response has one. */
export function seqOf(response: Response): number | undefined {
  const text = response.headers.get("Lockstep-Seq") ?? "";
  return /^\d+$/.test(text) ? Number(text) : undefined;
}

/** Tracks the members of a cluster and the settings for reaching them. All connections of a client share it. */
export class Members {
  /** The URL of the member to try next. */
  current: string;
  /** The tag of the cluster that the client first reached, in hexadecimal. */
  cluster?: string;
  /** The principal of the latest WebSocket handshake, in decimal. */
  principal?: string;
  /** How long the cluster remembers an idempotency key. Set by refresh(). */
  idempotencyWindowMs = 0;
  readonly timeoutMs: number;
  readonly silenceTimeoutMs: number;
  readonly #options: ClientOptions;
  readonly #fetch?: Fetch;
  readonly #scheme: string;
  readonly #seeds: string[];
  readonly #urls: Set<string>; // The least recently tried member comes first.
  readonly #foreign = new Set<string>(); // The URLs at which another cluster has responded since the client's own did.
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
    if (this.tls && scheme === "http://") throw new TypeError("the option tls requires URLs that start with https://");
    this.#fetch = options.fetch ?? (options.tls && httpsFetch(options.tls));
    this.#scheme = scheme;
    this.#seeds = seeds;
    this.#urls = new Set(seeds);
    if (!seeds.every((url) => this.#isSafe(url)))
      throw new TypeError("the token would cross the network in plaintext; use https:// or allowPlaintextToken");
  }

  get urls(): string[] {
    return [...this.#urls];
  }

  get tls(): TlsOptions | undefined {
    return this.#options.tls ?? this.#options.fetch?.tls;
  }

  /** Tells whether token() may return another token each time. */
  get renewsToken(): boolean {
    return typeof this.#options.token === "function";
  }

  /** Returns the current token, or "" if the client has none. */
  async token(): Promise<string> {
    const { token } = this.#options;
    return (typeof token === "function" ? await token() : token)?.trim() ?? "";
  }

  /** Returns true if `tag` is that of the client's cluster. The first tag decides which cluster that is. */
  recognize(tag: string): boolean {
    this.cluster ??= tag;
    if (tag === this.cluster) this.#foreign.clear();
    return tag === this.cluster;
  }

  /** Adds the URLs that a member has reported. If the list is up to date, forgets the other discovered URLs. */
  learn(urls: string[], isUpToDate: boolean): void {
    if (isUpToDate) {
      const kept = new Set([...this.#seeds, ...urls]);
      for (const known of this.#urls) if (!kept.has(known)) this.#urls.delete(known);
    }
    for (const url of urls) if (this.#urls.size < maxUrls && this.#mayUse(url)) this.#urls.add(url);
  }

  /** Asks the member at `url` to describe its cluster, unless the last reply is recent. */
  async refresh(url: string, signal: AbortSignal): Promise<void> {
    if (performance.now() < this.#refreshAt) return;
    const description = await (await this.send(`${url}/v1`, {}, signal)).json();
    if (description.cluster === null) throw new Error("the node has not joined a cluster yet");
    // A node of an earlier version reports no tag. Another call may have reached a different cluster first.
    if (description.cluster && !this.recognize(description.cluster)) return;
    this.learn(description.members, !!description.leader);
    this.idempotencyWindowMs = description.idempotency_window_ms;
    this.#refreshAt = performance.now() + refreshIntervalMs;
  }

  /** Sends a POST if there is a body, or else a GET. Throws RequestFailed unless the status is 200. */
  async send(url: string, headers: Record<string, string>, signal: AbortSignal, body?: string): Promise<Response> {
    const fetch = this.#fetch ?? globalThis.fetch;
    const token = await this.token();
    // Ask for an error instead of a redirect to the leader, because fetch() drops the Authorization header on redirects
    // to another origin.
    headers = { ...headers, "Lockstep-Redirect": "no" };
    if (this.cluster) headers["Lockstep-Cluster"] = this.cluster;
    if (token) headers.Authorization = `Bearer ${token}`;
    const response = await fetch(url, { method: body ? "POST" : "GET", headers, body, signal });
    if (response.status !== 200) throw new RequestFailed(response.status, await response.text(), seqOf(response));
    return response;
  }

  /** Returns true if neither waiting nor trying another member can help after `error` from `url`. */
  isFinal(url: string, error: RequestFailed): boolean {
    if (error.code === "wrong_cluster") return this.urls.every((each) => each === url || this.#foreign.has(each));
    if (error.code === "token_expired") return !this.renewsToken;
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
    if (hasCode(error, "rate_limited", "token_expired")) return; // The member is not at fault.
    if (hasCode(error, "wrong_cluster")) this.#foreign.add(url);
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
