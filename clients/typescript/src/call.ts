// SPDX-License-Identifier: Apache-2.0
import { OutcomeUnknown, RequestFailed, Unavailable, causeOf } from "./errors.js";
import { type Members, seqOf } from "./members.js";
import { retryPauseMs, stopwatch, within } from "./time.js";

/** Runs one request with an idempotency key over HTTP, including its retries, and decides when a retry is safe. */
export class Call {
  /** Returns the time since the first attempt that may have executed. */
  private inDoubtMs?: () => number;

  constructor(
    private members: Members,
    private path: string,
    private body: string,
    private key: string,
  ) {
    if (!/^[!-~]{1,255}$/.test(key))
      throw new TypeError("an idempotency key must have 1 to 255 printable ASCII characters, without spaces");
  }

  async run(): Promise<any> {
    const elapsedMs = stopwatch();
    let { timeoutMs, silenceTimeoutMs } = this.members;
    let reason: string;
    do {
      const url = this.members.current;
      const controller = new AbortController();
      let pauseMs = 0;
      try {
        const limitMs = Math.min(timeoutMs - elapsedMs(), silenceTimeoutMs);
        return await within(limitMs, controller, this.attempt(url, controller));
      } catch (error) {
        reason = `${url}${this.path}: ${causeOf(error).message}`;
        if (error instanceof OutcomeUnknown) throw error;
        if (error instanceof RequestFailed && this.members.isFinal(url, error)) {
          // This attempt was rejected, but an earlier attempt may still have executed.
          const isOutcome = error.executed === "yes" || error.trap || error.code === "refused";
          const isCertain = error.code !== "pending" && (!this.inDoubtMs || isOutcome);
          throw isCertain ? error : new OutcomeUnknown(reason, this.key, error.seq);
        }
        // Wait longer next time, in case the handler is just slow.
        if (controller.signal.aborted) silenceTimeoutMs *= 1.5;
        this.members.failOver(url, error);
        if (error instanceof RequestFailed) pauseMs = Math.min(error.retryAfterMs ?? 0, timeoutMs - elapsedMs());
      }
      await new Promise((resolve) => setTimeout(resolve, pauseMs + retryPauseMs(elapsedMs())));
    } while (elapsedMs() < timeoutMs);
    reason = `no reply within ${timeoutMs} ms; last error: ${reason}${this.members.timeoutAdvice()}`;
    throw this.inDoubtMs ? new OutcomeUnknown(reason, this.key) : new Unavailable(reason);
  }

  private async attempt(url: string, { signal }: AbortController): Promise<unknown> {
    await this.members.refresh(url, signal);
    // The cluster detects duplicates only during the idempotency window. Retry only in its first half, to allow for
    // network delay and for clock differences between leaders.
    const earlier = this.inDoubtMs;
    if (earlier && earlier() >= this.members.idempotencyWindowMs / 2)
      throw new OutcomeUnknown(
        `${this.path} was not retried, because a retry could arrive after the idempotency window and execute twice`,
        this.key,
      );
    const headers = { "Content-Type": "application/json", "Idempotency-Key": this.key };
    this.inDoubtMs ??= stopwatch();
    try {
      const response = await this.members.send(url + this.path, headers, signal, this.body);
      const [reply, seq] = [await response.json(), seqOf(response)];
      return seq === undefined ? reply : { ...reply, seq };
    } catch (error) {
      const isRefused =
        error instanceof RequestFailed ? error.executed === "no" : causeOf(error).code === "ECONNREFUSED";
      if (isRefused && !signal.aborted) this.inDoubtMs = earlier;
      throw error;
    }
  }
}
