// SPDX-License-Identifier: Apache-2.0
import { Connection } from "./connection.js";
import { RequestFailed, Unavailable, hasCode, rejection } from "./errors.js";
import type { Members } from "./members.js";
import { Outage, type Timer, holdProcess } from "./time.js";
import { remainingLifeMs } from "./tokens.js";
import {
  type Failure,
  type Frame,
  type HelloOk,
  Kind,
  type SessionRequest,
  WireError,
  decodeError,
  decodeHelloOk,
  decodeText,
} from "./wire.js";

/** A connection that lasts this long ends an outage. Until then, the pauses between attempts keep growing. */
const stableAfterMs = 1000;
/** An outage continues from one call to the next, unless the channel has rested for this long. */
const forgetOutageAfterMs = 10_000;
const longestSleepMs = 60_000;
const shortestResendPauseMs = 20;
/** The time between two resent frames, if their errors name no wait. */
const defaultTurnMs = 10;

/** Returns true if the error is about the member that sent it, so that another member may serve the client. */
export function isMemberError(code: number): boolean {
  const { notLeader, halted, behind, overload, stopping } = WireError;
  return [notLeader, halted, behind, overload, stopping].some((each) => each === code);
}

/**
 * Returns true if the error is about the session, so that the same member can serve the next connection. A session has
 * moved if the member has handled the hello of an abandoned connection late.
 */
function isSessionError(code?: number): boolean {
  return code === WireError.noSession || code === WireError.sessionMoved;
}

/**
 * Keeps a connection to some member for as long as a subclass needs one. It shakes hands, detects silence and tries the
 * members in turn. One timer serves all deadlines, which are values of performance.now().
 *
 * A subclass calls update() after each change that does not come from one of the functions that it implements.
 */
export abstract class Channel {
  protected connection?: Connection;
  /** The connection's latest hello_ok. It is undefined until the member has accepted the connection. */
  protected node?: HelloOk;
  /** True while a hello is unanswered. There is at most one such hello. */
  protected isGreeting = false;
  /** True if the latest attempt has failed because even the newest token has expired. */
  protected lacksToken = false;
  protected fastestHandshakeMs = Infinity;
  private silenceTimeoutMs: number;
  private reportedUrls: string[] = [];
  private readonly unsupportedUrls = new Set<string>();
  /** The URLs at which the latest attempt has failed because of the TLS settings. */
  private readonly mismatchedUrls = new Set<string>();
  /** The latest error that each member has sent, and each member's latest other failure, since the last reply. */
  private readonly rejections = new Map<string, string>();
  private readonly failures = new Map<string, string>();
  private isResting = false;
  private isWaiting = false;
  /** The time of the last data, or the start of the wait if that is later. */
  private quietSince = 0;
  private helloSentAt = 0;
  private acceptedAt = 0;
  private lastTurnAt = 0;
  private outage?: Outage;
  private retryAt = 0;
  private timer?: Timer;
  private timerAt = Infinity;

  constructor(protected members: Members) {
    this.silenceTimeoutMs = members.silenceTimeoutMs;
  }

  /** Returns true if the application has calls or subscriptions. They keep a Node.js process alive. */
  protected abstract isBusy(): boolean;
  /** Returns true if the member should be sending data. */
  protected abstract awaitsData(): boolean;
  /** Fails the calls whose deadline has passed, and returns the next deadline. */
  protected abstract expire(now: number): number;
  protected abstract onHelloOk(node: HelloOk): void;
  /** Takes a reply or a stream item. */
  protected abstract onMessage(frame: Frame): void;
  /** Takes an error that has a request number. */
  protected abstract onFailure(request: number, failure: Failure): void;
  /** Follows the loss of a connection, or a failed attempt. If `isFinal`, no member will accept the client. */
  protected abstract onDisconnected(error: Error, isFinal: boolean, code?: number): void;

  protected needsConnection(): boolean {
    return this.isBusy();
  }

  /** Returns the session to ask for in the next hello. */
  protected sessionRequest(): SessionRequest | undefined {
    return undefined;
  }

  /** Returns a limit that applies in addition to the silence timeout. */
  protected silenceLimitMs(): number {
    return Infinity;
  }

  /** Returns the limit of a pause in a long outage. */
  protected longestPauseMs(): number {
    return this.members.longestPauseMs;
  }

  /** Closes a connection that has long been idle. */
  protected release(): void {
    this.detach()?.close();
  }

  /** Connects if that is due, and sets the timer. `deadline` is that of a new call. */
  protected update(deadline = Infinity): void {
    if (!this.needsConnection()) {
      if (this.connection && !this.node) return this.disconnect(new Error("timed out"));
      if (this.node) this.outage = undefined;
    } else if (!this.connection && performance.now() >= this.retryAt) {
      if (this.isResting && performance.now() - this.retryAt > forgetOutageAfterMs) this.outage = undefined;
      this.connect();
    }
    this.isResting = !this.connection && !this.needsConnection();
    if (this.isResting) return this.stopTimer();
    const at = Math.min(deadline, this.nextDeadline());
    if (!this.timer || at < this.timerAt) this.startTimer(at);
    holdProcess(this.timer!, this.isBusy());
  }

  protected greet(): void {
    this.isGreeting = true;
    this.helloSentAt = performance.now();
    this.connection!.sendHello(this.sessionRequest());
    this.expectData();
    this.renewTimer();
  }

  /** Starts the silence timeout, unless it is running. */
  protected expectData(): void {
    if (!this.isWaiting) this.quietSince = performance.now();
    this.isWaiting = true;
  }

  /** Stops the silence timeout if the member has nothing more to send. */
  protected reviewWait(): void {
    this.isWaiting = !this.node || this.isGreeting || this.awaitsData();
  }

  /**
   * Calls `resend` after the wait that `error` asks for, unless the connection has ended by then. Rejected frames take
   * turns, because one wait makes room for only one of them.
   */
  protected resendLater(error: RequestFailed, resend: () => void, leastMs = 0): void {
    const connection = this.connection!;
    this.recordError(connection.url, error);
    const resume = () => {
      if (this.connection !== connection) return;
      resend();
      this.update();
    };
    const now = performance.now();
    this.lastTurnAt = Math.max(this.lastTurnAt, now) + (error.retryAfterMs ?? defaultTurnMs);
    holdProcess(setTimeout(resume, Math.max(this.lastTurnAt - now, shortestResendPauseMs, leastMs)), false);
  }

  protected recordError(url: string, error: Error): void {
    const isFromMember = error instanceof RequestFailed && error.code !== "unexpected_response";
    this.failures.delete(url);
    (isFromMember ? this.rejections : this.failures).set(url, error.message);
  }

  /** Returns the end of a timeout's message. The errors that members have sent come first, because they say most. */
  protected describeErrors(): string {
    const errors = [...this.rejections, ...this.failures].map(([url, message]) => `; ${url}: ${message}`);
    return errors.join("") + this.members.timeoutAdvice();
  }

  protected outageMs(): number {
    return this.outage?.elapsedMs ?? 0;
  }

  /** Returns the connection, which the caller must close. */
  protected detach(): Connection | undefined {
    const connection = this.connection;
    this.connection = this.node = undefined;
    this.isGreeting = this.isWaiting = false;
    this.reportedUrls = [];
    this.lastTurnAt = 0;
    return connection;
  }

  /** Closes the connection after `error`, and chooses the member and time of the next attempt. `code` is a WireError. */
  protected disconnect(error: Error, code?: number): void {
    const { url, token } = this.connection!;
    const now = performance.now();
    const wasAccepted = !!this.node;
    if (!this.outage || (wasAccepted && now - this.acceptedAt >= stableAfterMs)) this.outage = new Outage();
    if (hasCode(error, "unsupported")) this.unsupportedUrls.add(url);
    if (hasCode(error, "not_leader")) this.learnUrls(!!error.leader);
    const isTokenError = code === WireError.tokenExpired || code === WireError.unauthenticated;
    this.lacksToken = false;
    if (isTlsMismatch(error)) this.mismatchedUrls.add(url);
    else this.mismatchedUrls.delete(url);
    // A client that has reached its cluster has the right settings, and an operator may repair the members.
    const tlsFitsNoMember = !this.members.cluster && this.members.urls.every((each) => this.mismatchedUrls.has(each));
    const isFinal = isTokenError
      ? this.rejectToken(code)
      : tlsFitsNoMember || (error instanceof RequestFailed && this.isFinal(url, error, code));
    if (isFinal && !this.members.tokens.canRenew) this.members.tokens.resetPause();
    this.recordError(url, error);
    this.detach()!.close();
    // If a member rejects the token in the handshake, another one may know its signing key.
    if (token && !isSessionError(code) && !(isTokenError && wasAccepted)) this.members.failOver(url, error);
    const askedMs = hasCode(error, "rate_limited") ? (error.retryAfterMs ?? 0) : 0;
    // A member that responds earns the round another attempt, which may follow its advice.
    const attempts = this.members.urls.length + (code === undefined ? 0 : 1);
    const pauseMs = this.outage.nextPauseMs(attempts, this.longestPauseMs());
    this.retryAt = now + askedMs + Math.max(pauseMs, this.members.tokens.waitMs());
    if (isFinal) this.unsupportedUrls.clear();
    if (tlsFitsNoMember) {
      this.mismatchedUrls.clear();
      error = new Unavailable(`TLS failed; check the trusted CAs and the host names${this.describeErrors()}`);
    }
    this.onDisconnected(error, isFinal, code);
    this.renewTimer();
    this.update();
  }

  /** Discards the connection's token. Returns true if no retry can help. */
  private rejectToken(code: number): boolean {
    const { tokens } = this.members;
    const token = this.connection!.token!;
    // A member may also ask for a new token until it has learnt the signing key of a valid one.
    const awaitsKey = !this.node && code === WireError.tokenExpired && remainingLifeMs(token.text) > 0;
    tokens.onRejected(token, awaitsKey);
    if (this.node) {
      tokens.resetPause();
      return !tokens.canRenew;
    }
    if (code === WireError.unauthenticated) return token.isLatest;
    this.lacksToken = token.isLatest && !awaitsKey;
    return this.lacksToken && !tokens.canRenew;
  }

  private isFinal(url: string, error: RequestFailed, code?: number): boolean {
    if (isSessionError(code) || (code !== undefined && isMemberError(code))) return false;
    if (error.code === "unsupported") return this.members.urls.every((each) => this.unsupportedUrls.has(each));
    return this.members.isFinal(url, error);
  }

  private connect(): void {
    this.expectData();
    this.connection = new Connection(this.members, {
      onOpen: () => {
        this.greet();
        this.update();
      },
      onFrame: (frame) => this.dispatch(frame),
      onRead: () => {
        if (this.node) this.quietSince = performance.now();
        this.reviewWait();
        this.update();
      },
      onClose: (error) => this.disconnect(error),
    });
  }

  private dispatch(frame: Frame): void {
    switch (frame.kind) {
      case Kind.reply:
      case Kind.streamItem:
        this.silenceTimeoutMs = this.members.silenceTimeoutMs;
        this.rejections.clear();
        this.failures.clear();
        return this.onMessage(frame);
      case Kind.error: {
        const failure = decodeError(frame);
        if (frame.request !== 0) return this.onFailure(frame.request, failure);
        return this.disconnect(failure.error, failure.code);
      }
      case Kind.helloOk:
        return this.accept(decodeHelloOk(frame.payload));
      case Kind.members:
        this.reportedUrls = decodeText(frame.payload).split("\n").filter(Boolean);
        return;
      case Kind.goodbye:
        throw new Error("the member is stopping");
      default:
        throw new Error(`the member sent a frame of the unknown kind ${frame.kind}`);
    }
  }

  private accept(node: HelloOk): void {
    if (!node.cluster) throw new Error("the node has not joined a cluster yet");
    // The client's other connection may have reached a different cluster since this hello was sent.
    if (!this.members.recognize(node.cluster))
      throw rejection(421, "wrong_cluster", "this node is not in the cluster that the client first reached");
    this.members.principal = node.principal.toString();
    this.learnUrls(node.session !== 0n);
    this.unsupportedUrls.clear();
    if (!this.node) {
      this.members.tokens.onAccepted();
      this.acceptedAt = performance.now();
      this.fastestHandshakeMs = Math.min(this.fastestHandshakeMs, this.acceptedAt - this.quietSince);
    }
    this.node = node;
    this.isGreeting = false;
    this.onHelloOk(node);
  }

  /** Only the list of a member that is or knows the leader is up to date. */
  private learnUrls(isUpToDate: boolean): void {
    const urls = this.reportedUrls.splice(0).filter(isUrl);
    if (urls.length !== 0) this.members.learn(urls, isUpToDate);
  }

  /** Returns the time at which to connect, to leave a silent member, or to close an idle connection. */
  private nextDeadline(): number {
    if (!this.connection) return this.retryAt;
    if (!this.isWaiting) return this.needsConnection() ? Infinity : this.quietSince + this.node!.sessionExpiryMs / 2;
    // A heartbeat gets the whole limit, even if the member has long been quiet because of a slow request.
    const limitStart = this.node ? Math.max(this.quietSince, this.helloSentAt) : this.quietSince;
    return Math.min(this.quietSince + this.silenceTimeoutMs, limitStart + this.silenceLimitMs());
  }

  private startTimer(at: number): void {
    this.stopTimer();
    // Node.js runs timers before it reads sockets. Read first, so that a busy process does not blame the member.
    const fire = () => (globalThis.setImmediate ?? queueMicrotask)(() => this.onTimer());
    this.timer = setTimeout(fire, Math.min(Math.ceil(at - performance.now()), longestSleepMs));
    this.timerAt = at;
  }

  /** Ends a chain of timers that set each other. A background tab runs a long chain only once a minute. */
  private renewTimer(): void {
    if (this.timer) this.startTimer(this.timerAt);
  }

  private stopTimer(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
  }

  private onTimer(): void {
    this.stopTimer();
    const now = performance.now();
    if (this.connection && now >= this.nextDeadline()) {
      if (this.isWaiting) this.leaveSilentMember();
      else this.release();
    }
    this.update(this.expire(now));
  }

  private leaveSilentMember(): void {
    // Wait longer next time, in case a handler or the network is just slow.
    if (this.silenceTimeoutMs < this.members.timeoutMs) this.silenceTimeoutMs *= 1.5;
    this.disconnect(new Error("timed out"));
  }
}

/** Recognises the codes with which Node.js reports a certificate or a TLS handshake that it rejects. */
function isTlsMismatch(error: Error & { code?: unknown }): boolean {
  return /CERT|^UNABLE_TO_|^ERR_SSL_|^EPROTO$/.test(String(error.code));
}

function isUrl(text: string): boolean {
  try {
    return !!new URL(text);
  } catch {
    return false;
  }
}
