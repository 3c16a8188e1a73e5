// SPDX-License-Identifier: Apache-2.0

/** The options of tls.connect() in Node.js. Certificates and keys are in PEM format. */
export interface TlsOptions {
  /** The certificates of the trusted CAs. */
  ca?: unknown;
  /** The client's certificate. */
  cert?: unknown;
  key?: unknown;
  [option: string]: unknown;
}

/** The part of fetch() that the client uses. */
export interface Fetch {
  (
    url: string,
    init: { method: string; headers: Record<string, string>; body?: string; signal: AbortSignal },
  ): Promise<Response>;
  /** The default of ClientOptions.tls. */
  tls?: TlsOptions;
}

export interface ClientOptions {
  /**
   * A bearer token, or a function that returns the current token. The client calls the function for each connection.
   * When the token expires, the client reconnects with a new one and resumes its session and subscriptions.
   */
  token?: string | (() => string | Promise<string>);
  /** Allows sending the token to a non-loopback address without TLS. */
  allowPlaintextToken?: boolean;
  /** A private CA or a client certificate, in Node.js. A browser uses its own settings. */
  tls?: TlsOptions;
  /** The time limit of a call, including retries. Default: 30,000. */
  timeoutMs?: number;
  /**
   * The client tries another member after this long without data. Must exceed the 2 s between the heartbeats of a
   * subscription. Default: 5,000.
   */
  silenceTimeoutMs?: number;
  /**
   * Keeps the session open with heartbeats. The cluster ends it after this long without one. The node clamps the value
   * to the range from 300 to `[genesis] session_expiry_ms`. By default, the client lets an idle session end.
   */
  sessionTimeoutMs?: number;
  /** Called when a session has ended, except by close(). The next request opens a new session. */
  onSessionEnd?: (sessionId: string) => void;
  /** Also use the URLs of other members, which the cluster reports. Turn this off behind a proxy. Default: true. */
  discover?: boolean;
  /** Replaces the global fetch() for requests that have an idempotency key. */
  fetch?: Fetch;
}
