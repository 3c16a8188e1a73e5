// SPDX-License-Identifier: Apache-2.0
import { OutcomeUnknown, Unavailable, refused, rejection } from "./errors.js";
import { Channel, isMemberError } from "./channel.js";
import type { Members } from "./members.js";
import type { ClientOptions } from "./options.js";
import { type Timer, holdProcess, jitter, stopwatch } from "./time.js";
import {
  type Failure,
  Flag,
  type Frame,
  type HelloOk,
  Kind,
  type SessionRequest,
  WireError,
  decodeText,
  encodeKey,
  exceeds,
} from "./wire.js";

const longestOverloadPauseMs = 2000;

/** A "request" belongs to the session. A "keyed request" has an idempotency key instead. */
type CallKind = "request" | "keyed request" | "query" | "stale query";

interface PendingCall {
  number: number;
  kind: CallKind;
  /** The path, a newline and the JSON of the fields. */
  text: string;
  key?: string;
  deadline: number;
  /** The number of times that the call has been sent, not counting the attempts that cannot have run. */
  attempts: number;
  /** The node's program at the first attempt. */
  program: string;
  /** For a keyed request, the time since the first attempt, and the place of the latest one among all that were sent. */
  sinceFirstAttemptMs?: () => number;
  turn?: number;
  resolve(reply: unknown): void;
  reject(error: Error): void;
}

/**
 * Sends requests and queries over one connection, and resends the unanswered ones after a reconnect. The cluster
 * recognises a resent request by its session and number, so a request is never resent in another session.
 * A keyed request is recognised by its key, and is resent only while the cluster is certain to remember that key.
 */
export class Requester extends Channel {
  /** The unanswered calls, in the order of their numbers and deadlines. */
  private readonly calls = new Map<number, PendingCall>();
  private nextNumber = 1;
  private nextToSend = 1;
  private nextTurn = 1;
  /** The number of the oldest unanswered request, or nextNumber if there is none. Other kinds of calls do not count. */
  private oldestRequest = 1;
  private sinceRequestMs = stopwatch();
  private hasAskedForSession = false;
  /** Set once the member has turned a call away. The connection then stays only for the stale queries in flight. */
  private reasonToLeave?: Failure;
  private heartbeat?: Timer;
  private readonly sessionTimeoutMs: number;
  private onSessionEnd: ClientOptions["onSessionEnd"];
  /** The hello_ok that last confirmed the session. */
  #session?: HelloOk;

  constructor(members: Members, { sessionTimeoutMs = 0, onSessionEnd }: ClientOptions) {
    super(members);
    if (!(sessionTimeoutMs >= 0)) throw new RangeError(`sessionTimeoutMs is ${sessionTimeoutMs}, but must be positive`);
    this.sessionTimeoutMs = sessionTimeoutMs;
    this.onSessionEnd = onSessionEnd;
  }

  get sessionId(): string | undefined {
    return this.#session?.session.toString();
  }

  call(kind: CallKind, text: string, key?: string): Promise<unknown> {
    if (kind === "request") {
      if (this.isSessionIdle()) this.release();
      this.sinceRequestMs = stopwatch();
    }
    return new Promise((resolve, reject) => {
      const number = this.nextNumber++;
      const deadline = performance.now() + this.members.timeoutMs;
      this.calls.set(number, { number, kind, text, key, deadline, attempts: 0, program: "", resolve, reject });
      this.advanceOldestRequest();
      this.transmit();
      this.update(deadline);
    });
  }

  async close(): Promise<void> {
    this.onSessionEnd = undefined;
    for (const call of this.calls.values()) this.fail(call, new Unavailable("the client was closed"));
    const closed = this.release();
    this.update();
    await closed;
  }

  // The session.

  private hasRequests(): boolean {
    return this.oldestRequest !== this.nextNumber;
  }

  private sendsHeartbeats(): boolean {
    return this.#session !== undefined && this.sessionTimeoutMs !== 0;
  }

  /** Returns true if the session could expire during the next request, which would leave its outcome unknown. */
  private isSessionIdle(): boolean {
    if (!this.#session || this.sendsHeartbeats() || this.hasRequests()) return false;
    return this.sinceRequestMs() >= this.#session.sessionExpiryMs / 2;
  }

  /** Asks for the session only if it is needed, because only a leader grants it. Any member serves a stale query. */
  protected sessionRequest(): SessionRequest | undefined {
    // Learn the cluster's tag before following a redirect, which could lead to another cluster.
    this.hasAskedForSession = !!this.members.cluster && (this.hasRequests() || this.sendsHeartbeats());
    if (!this.hasAskedForSession) return undefined;
    return { id: this.#session?.session ?? 0n, secret: this.#session?.secret ?? 0n, timeoutMs: this.sessionTimeoutMs };
  }

  protected onHelloOk(node: HelloOk): void {
    if (this.hasAskedForSession && node.session === 0n && this.#session)
      throw new Error("the member has halted, and resumes no session");
    if (node.session !== 0n) {
      if (!this.#session) globalThis.addEventListener?.("pagehide", this.onPageHide);
      this.#session = node;
    }
    // Set this timer from a message, and never from another timer. A background tab runs a chain of timers only once a minute.
    if (this.sendsHeartbeats())
      this.heartbeat = holdProcess(setTimeout(this.sendHeartbeat, node.sessionExpiryMs / 3), false);
    this.transmit();
  }

  private readonly sendHeartbeat = () => {
    this.greet();
    this.update();
  };

  private readonly onPageHide = () => {
    this.release();
    this.update();
  };

  /** A new leader waits one session timeout for this client, which must not spend that time on a frozen member. */
  protected silenceLimitMs(): number {
    if (!this.sendsHeartbeats() || (this.node && !this.isGreeting)) return Infinity;
    // The limit does not help if there is no other member, or if the network has become too slow for it.
    if (!this.node && (this.members.urls.length === 1 || this.outageMs() > this.members.timeoutMs)) return Infinity;
    return Math.max(this.#session!.sessionExpiryMs / 3, 2 * this.fastestHandshakeMs);
  }

  /** A cluster that returns waits one session timeout for this client. */
  protected longestPauseMs(): number {
    return Math.min(super.longestPauseMs(), (this.#session?.sessionExpiryMs ?? Infinity) / 3);
  }

  /** Ends the session and closes the connection. */
  protected async release(): Promise<void> {
    const hasSession = this.hasAskedForSession;
    const connection = this.detach();
    this.rewind();
    this.forgetSession("the client ended the session");
    if (hasSession) await connection?.sayGoodbye();
    else connection?.close();
  }

  private forgetSession(reason: string): void {
    for (const call of this.calls.values())
      if (call.kind === "request" && isInDoubt(call)) this.fail(call, new Error(reason));
    const id = this.sessionId;
    if (id === undefined) return;
    this.#session = undefined;
    globalThis.removeEventListener?.("pagehide", this.onPageHide);
    if (this.onSessionEnd) setTimeout(() => this.onSessionEnd?.(id));
  }

  // The connection.

  protected isBusy(): boolean {
    return this.calls.size !== 0;
  }

  protected needsConnection(): boolean {
    return this.isBusy() || this.sendsHeartbeats();
  }

  protected awaitsData(): boolean {
    return this.isBusy();
  }

  protected onDisconnected(error: Error, isFinal: boolean, code?: number): void {
    this.rewind();
    if (isFinal) for (const call of this.calls.values()) this.fail(call, error);
    if (isFinal || code === WireError.noSession) this.forgetSession("the session ended before the reply arrived");
  }

  /** Prepares to send all unanswered calls on the next connection. */
  private rewind(): void {
    clearTimeout(this.heartbeat);
    this.hasAskedForSession = false;
    this.reasonToLeave = undefined;
    this.nextToSend = this.calls.keys().next().value ?? this.nextNumber;
  }

  // The calls.

  /** Sends the waiting calls in order. Stops at a request that has no session yet, or is beyond the reply window. */
  private transmit(): void {
    if (!this.node) return;
    if (this.reasonToLeave) return this.leaveIfDrained(this.reasonToLeave);
    for (; this.nextToSend !== this.nextNumber; this.nextToSend++) {
      const call = this.calls.get(this.nextToSend);
      if (call?.kind === "request") {
        if (!this.hasAskedForSession && !this.isGreeting) this.greet();
        const awaitsSession = this.node.session === 0n && this.isGreeting;
        if (awaitsSession || call.number - this.oldestRequest >= this.node.replyWindow) return;
      }
      if (call) this.send(call, this.node);
    }
  }

  /** Leaves the member once it has answered the stale queries, which even a halted member serves. */
  private leaveIfDrained({ error, code }: Failure): void {
    for (const call of this.calls.values()) if (call.kind === "stale query" && call.number < this.nextToSend) return;
    this.disconnect(error, code);
  }

  private send(call: PendingCall, { maxJsonBytes, program, idempotencyWindowMs, session }: HelloOk): void {
    const { number: request, text, key } = call;
    const bytes = key === undefined ? undefined : encodeKey(key);
    // The node would close the connection, which other calls share.
    if (exceeds(text, maxJsonBytes - (bytes?.length ?? 0)))
      return this.fail(call, rejection(413, "too_large", `the JSON exceeds the node's limit of ${maxJsonBytes} bytes`));
    if (key !== undefined) {
      const obstacle = obstacleToKey(call, idempotencyWindowMs);
      if (obstacle) return this.fail(call, obstacle);
      if (call.attempts === 0) call.sinceFirstAttemptMs = stopwatch();
      call.turn = this.nextTurn++;
    }
    if (call.attempts === 0) call.program = program;
    // A halted member grants no session. It cannot execute the request, but its error gives the reason.
    if (call.kind !== "request" || session !== 0n) call.attempts += 1;
    const connection = this.connection!;
    if (call.kind === "request")
      connection.send({ kind: Kind.request, ackDistance: request - this.oldestRequest, request, text });
    else if (call.kind === "keyed request")
      connection.send({ kind: Kind.request, flags: Flag.idempotencyKey, request, bytes, text });
    else connection.send({ kind: Kind.query, flags: call.kind === "query" ? 0 : Flag.stale, request, text });
    this.expectData();
  }

  protected onMessage({ request, flags, seq, payload }: Frame): void {
    const call = this.calls.get(request);
    if (!call) return;
    const reply = JSON.parse(decodeText(payload));
    this.remove(call);
    if (flags & Flag.refused) {
      call.reject(refused(reply, seq));
    } else {
      if (seq !== undefined) reply.seq = seq;
      call.resolve(reply);
    }
    this.transmit();
  }

  protected onFailure(request: number, { code, error }: Failure): void {
    const call = this.calls.get(request);
    if (!call) return;
    const hasKey = call.kind === "keyed request";
    const resend = () => {
      if (this.calls.has(request)) this.send(call, this.node!);
    };
    if (code === WireError.overload || (hasKey && code === WireError.keysFull)) {
      withdrawAttempt(call);
      const ageMs = performance.now() - call.deadline + this.members.timeoutMs;
      return this.resendLater(error, resend, jitter(Math.min(ageMs / 8, longestOverloadPauseMs)));
    }
    // The rate limit says nothing about earlier attempts, which another process may have made with the same key.
    if (code === WireError.rateLimited && (hasKey || (call.kind === "request" && call.attempts > 1)))
      return this.resendLater(error, resend);
    if (hasKey && (code === WireError.notLeader || code === WireError.halted)) {
      // A member that is not the leader reads no later frame.
      const rejected = code === WireError.notLeader ? this.calls.values() : [call];
      for (const each of rejected) if ((each.turn ?? 0) >= call.turn!) withdrawAttempt(each);
    }
    if (code === WireError.noSession || code === WireError.notLeader) return this.disconnect(error, code);
    if (isMemberError(code)) {
      this.recordError(this.connection!.url, error);
      this.reasonToLeave = { code, error };
      return this.transmit();
    }
    // The release before an upgrade may have executed a request that this release rejects.
    const isOutcome = code === WireError.trapped || error.executed === "yes";
    const spansUpgrade = call.program !== this.node!.program;
    const mayHaveRun = spansUpgrade || (hasKey && call.attempts > 1);
    const isUnknown = error.executed === "unknown" || (mayHaveRun && !isOutcome);
    this.remove(call);
    call.reject(isInDoubt(call) && isUnknown ? unknownOutcome(call, error, error.seq) : error);
    this.transmit();
  }

  protected expire(now: number): number {
    const { timeoutMs } = this.members;
    for (const call of this.calls.values()) {
      if (call.deadline > now) break;
      const reason = `no reply within ${timeoutMs} ms${this.describeErrors()}`;
      this.fail(call, new Unavailable(isInDoubt(call) ? reason : `${pathOf(call)}: ${reason}`));
    }
    this.transmit();
    return this.calls.values().next().value?.deadline ?? Infinity;
  }

  /** Gives up on a call. Rejects it with `error`, unless it is a request that may have executed. */
  private fail(call: PendingCall, error: Error): void {
    this.remove(call);
    call.reject(isInDoubt(call) ? unknownOutcome(call, error) : error);
  }

  private remove(call: PendingCall): void {
    this.calls.delete(call.number);
    this.advanceOldestRequest();
  }

  private advanceOldestRequest(): void {
    while (this.hasRequests() && this.calls.get(this.oldestRequest)?.kind !== "request") this.oldestRequest += 1;
  }
}

function isInDoubt(call: PendingCall): boolean {
  return (call.kind === "request" || call.kind === "keyed request") && call.attempts !== 0;
}

/** Notes that the latest attempt has not run. */
function withdrawAttempt(call: PendingCall): void {
  if (call.attempts === 1) call.attempts = 0;
}

/** Returns the reason why a keyed request must not be sent to a node with this idempotency window, if there is one. */
function obstacleToKey(call: PendingCall, windowMs?: number): Error | undefined {
  if (windowMs === undefined)
    return rejection(
      501,
      "unsupported",
      "an idempotency key needs a node later than lockstep 0.4; upgrade the nodes first",
    );
  // The second half of the window allows for network delay, and for clock differences between leaders.
  if (isInDoubt(call) && call.sinceFirstAttemptMs!() >= windowMs / 2)
    return new Error("a retry could arrive after the idempotency window and execute twice");
  return undefined;
}

function pathOf(call: PendingCall): string {
  return call.text.slice(0, call.text.indexOf("\n"));
}

function unknownOutcome(call: PendingCall, cause: Error, seq?: number): OutcomeUnknown {
  return new OutcomeUnknown(`${pathOf(call)}: ${cause.message}`, call.key, seq);
}
