// SPDX-License-Identifier: Apache-2.0
import { RequestFailed, hasCode } from "./errors.js";
import type { ClientOptions, TlsOptions } from "./options.js";
import { Tokens } from "./tokens.js";

const maxUrls = 256;

/** Tracks the members of a cluster and the settings for reaching them. All connections of a client share it. */
export class Members {
  /** The URL of the member to try next. */
  current: string;
  /** The tag of the cluster that the client first reached, in hexadecimal. */
  cluster?: string;
  /** The principal of the latest handshake, in decimal. */
  principal?: string;
  readonly timeoutMs: number;
  readonly silenceTimeoutMs: number;
  /** The limit of a pause between attempts. It leaves a call time for several. */
  readonly longestPauseMs: number;
  readonly tokens: Tokens;
  readonly #options: ClientOptions;
  readonly #scheme: string;
  readonly #seeds: string[];
  readonly #urls: Set<string>; // The least recently tried member comes first.
  readonly #foreign = new Set<string>(); // The URLs at which another cluster has responded since the client's own did.

  constructor(urls: string | readonly string[], options: ClientOptions) {
    const seeds = (typeof urls === "string" ? urls.split(",") : urls).map((url) => url.trim().replace(/\/$/, ""));
    const scheme = ["http://", "https://"].find((each) => seeds.every((url) => url.startsWith(each)));
    if (!scheme || seeds.length === 0)
      throw new TypeError(`invalid URLs '${urls}'; all must start with http://, or all with https://`);
    this.current = seeds[0];
    this.timeoutMs = options.timeoutMs ?? 30_000;
    this.silenceTimeoutMs = options.silenceTimeoutMs ?? 5_000;
    this.longestPauseMs = Math.min(Math.max(this.timeoutMs / 4, 1_000), 5_000);
    this.tokens = new Tokens(options.token, this.silenceTimeoutMs, this.longestPauseMs);
    this.#options = options;
    if (this.tls && scheme === "http://") throw new TypeError("the option tls requires URLs that start with https://");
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
    return this.#options.tls;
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

  /** Returns true if neither waiting nor trying another member can help after `error` from `url`. */
  isFinal(url: string, error: RequestFailed): boolean {
    if (error.code === "wrong_cluster") return this.urls.every((each) => each === url || this.#foreign.has(each));
    return ![429, 502, 503, 504].includes(error.status);
  }

  /** Returns the end of a timeout's message, which names the URLs of other clusters. */
  timeoutAdvice(): string {
    const urls = [...this.#foreign].join(", ");
    return urls ? `; another cluster responds at ${urls}; create a new client if the cluster was restored` : "";
  }

  /** Switches from `url` to the leader named in `error`, or else to the least recently tried member. */
  failOver(url: string, error: unknown): void {
    if (hasCode(error, "rate_limited")) return; // The member is not at fault.
    if (hasCode(error, "wrong_cluster")) this.#foreign.add(url);
    if (url !== this.current) return; // Another connection has already switched to a different member.
    this.#urls.delete(url);
    const [next] = this.#urls.add(url);
    const leader = error instanceof RequestFailed && error.leader;
    this.current = leader && leader !== url && this.#mayUse(leader) ? leader : next;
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
