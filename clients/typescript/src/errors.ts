// SPDX-License-Identifier: Apache-2.0

/** The base class of the errors of this package. */
export class LockstepError extends Error {
  /** Tells whether the request took effect. */
  executed: "no" | "yes" | "unknown" = "no";
  /** The request's sequence number, if the node reported one. */
  seq?: number;
}

/** No member served the call in time. The call changed nothing. */
export class Unavailable extends LockstepError {
  name = "Unavailable";
}

/**
 * The request may or may not have executed. If it had an `idempotencyKey`, repeating it with that key is safe within
 * the cluster's idempotency window, counted from the first call.
 */
export class OutcomeUnknown extends LockstepError {
  name = "OutcomeUnknown";

  constructor(
    reason: string,
    readonly idempotencyKey?: string,
    seq?: number,
  ) {
    super(`outcome unknown: the request may or may not have executed: ${reason}`);
    this.seq = seq;
    this.executed = "unknown";
  }
}

/** The `error` object of a node's response. docs/reference/http.md describes it. */
export interface Problem {
  code: string;
  message: string;
  executed: LockstepError["executed"];
  field?: string;
  trap?: string;
  leader?: string;
  retry_after_ms?: number;
  refusal?: { type: string; body: any };
}

/** The call was rejected, or its handler failed. `status` is the HTTP status of the error. */
export class RequestFailed extends LockstepError {
  name = "RequestFailed";
  /** A stable name, such as "invalid_field". */
  readonly code: string;
  /** The path of an invalid field. */
  readonly field?: string;
  /** Tells how a handler failed. */
  readonly trap?: string;
  /** The leader's URL, if the code is "not_leader". */
  readonly leader?: string;
  /** The time to wait before the next call, if the code is "rate_limited". */
  readonly retryAfterMs?: number;
  /** The actor's error, if the code is "refused". Client.refusalOf() returns it with its exact type. */
  readonly refusal?: { type: string; body: any };

  constructor(
    readonly status: number,
    body: string | Problem,
    seq?: number,
  ) {
    const error = typeof body === "string" ? parseError(status, body) : body;
    super(`${error.code}: ${error.message}` + (seq === undefined ? "" : ` (seq ${seq})`));
    this.seq = seq;
    this.code = error.code;
    this.executed = error.executed;
    this.field = error.field;
    this.trap = error.trap;
    this.leader = error.leader;
    this.retryAfterMs = error.retry_after_ms;
    this.refusal = error.refusal;
  }
}

function parseError(status: number, body: string): Problem {
  try {
    const { error } = JSON.parse(body);
    if (error.code && error.executed) return error;
  } catch {
    // The body is not a lockstep error, so the response is probably from a proxy.
  }
  const executed = status >= 400 && status < 500 ? "no" : "unknown";
  return { code: "unexpected_response", message: `HTTP status ${status} without a lockstep error body`, executed };
}

/** Returns the error for a call that the client itself rejects. */
export function rejection(status: number, code: string, message: string): RequestFailed {
  return new RequestFailed(status, { code, message, executed: "no" });
}

/** Returns the error for an actor's refusal. */
export function refused(refusal: Problem["refusal"], seq?: number): RequestFailed {
  const message = "the actor refused the request";
  return new RequestFailed(409, { code: "refused", message, executed: "no", refusal }, seq);
}

export function hasCode(error: unknown, ...codes: string[]): error is RequestFailed {
  return error instanceof RequestFailed && codes.includes(error.code);
}

/** Returns the underlying error. The fetch() of Node.js wraps every network error in "fetch failed". */
export function causeOf(error: unknown): Error & { code?: string } {
  if (!(error instanceof Error)) return new Error(String(error));
  return error.cause ? causeOf(error.cause) : error;
}
