// SPDX-License-Identifier: Apache-2.0

/**
 * Returns a function that returns the elapsed milliseconds. It uses two clocks, because the monotonic clock stops
 * during a suspend and the wall clock can be set back.
 */
export function stopwatch(): () => number {
  const [monotonic, wall] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

/** Returns a time between half of `pauseMs` and all of it, so that the clients of a cluster do not retry together. */
export function jitter(pauseMs: number): number {
  return (pauseMs * (1 + Math.random())) / 2;
}

/** The pauses of an outage stay short until they add up to this, so that they do not delay a failover. */
const failoverMs = 10_000;

/** Chooses the pauses between the attempts of one outage. */
export class Outage {
  private readonly since = performance.now();
  private pausedMs = 0;
  private attemptsOfRound = 0;

  get elapsedMs(): number {
    return performance.now() - this.since;
  }

  /** Returns the pause after a failed attempt. Only the last pause of each round can exceed 250 ms, up to `limitMs`. */
  nextPauseMs(attemptsPerRound: number, limitMs: number): number {
    let longestMs = Math.min(Math.max(this.elapsedMs / 8, 5), 250);
    this.attemptsOfRound += 1;
    if (this.attemptsOfRound >= attemptsPerRound) {
      this.attemptsOfRound = 0;
      longestMs = Math.max(longestMs, Math.min((this.pausedMs - failoverMs) / 2, limitMs));
    }
    const pauseMs = jitter(longestMs);
    this.pausedMs += pauseMs;
    return pauseMs;
  }
}

export type Timer = ReturnType<typeof setTimeout>;

/** Sets whether `timer` keeps a Node.js process alive. Does nothing in a browser. */
export function holdProcess(timer: Timer, holds: boolean): Timer {
  if (holds) timer.ref?.();
  else timer.unref?.();
  return timer;
}
