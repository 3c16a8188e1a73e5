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

export interface ClientOptions {
  /**
   * A bearer token, or a function that returns the current token. The client keeps the result until a member rejects it
   * or it is about to expire. It then resumes its session and subscriptions with the next token, of the same user.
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
}
