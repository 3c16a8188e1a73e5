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
 * The request may or may not have executed. Repeating it with `idempotencyKey` is safe within the cluster's idempotency
 * window, counted from the first call.
 */
export class OutcomeUnknown extends LockstepError {
  name = "OutcomeUnknown";

  constructor(
    reason: string,
    readonly idempotencyKey: string,
    seq?: number,
  ) {
    super(`outcome unknown: the request may or may not have executed: ${reason}`);
    this.seq = seq;
    this.executed = "unknown";
  }
}

/** The server returned an error. `status` is the HTTP status, or 200 if the error ended a running subscription. */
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
  /** The actor's error, if the code is "refused". Client.refusalOf() returns it with its exact type. */
  readonly refusal?: { type: string; body: any };

  constructor(
    readonly status: number,
    body: string,
    seq?: number,
  ) {
    const error = parseError(status, body);
    super(`${error.code}: ${error.message}` + (seq === undefined ? "" : ` (seq ${seq})`));
    this.seq = seq;
    this.code = error.code;
    this.executed = error.executed;
    this.field = error.field;
    this.trap = error.trap;
    this.leader = error.leader;
    this.refusal = error.refusal;
  }
}

function parseError(status: number, body: string) {
  try {
    const { error } = JSON.parse(body);
    if (error.code && error.executed) return error;
  } catch {
    // The body is not a lockstep error, so the response is probably from a proxy.
  }
  const executed = status >= 400 && status < 500 ? "no" : "unknown";
  return { code: "unexpected_response", message: `HTTP status ${status} without a lockstep error body`, executed };
}

export function isWrongCluster(error: unknown): boolean {
  return error instanceof RequestFailed && error.code === "wrong_cluster";
}

/** Returns the underlying error. The fetch() of Node.js wraps every network error in "fetch failed". */
export function causeOf(error: unknown): Error & { code?: string } {
  if (!(error instanceof Error)) return new Error(String(error));
  return error.cause ? causeOf(error.cause) : error;
}
