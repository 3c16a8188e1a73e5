// SPDX-License-Identifier: Apache-2.0

/**
 * Returns a function that returns the elapsed milliseconds. It uses two clocks, because the monotonic clock stops
 * during a suspend and the wall clock can be set back.
 */
export function stopwatch(): () => number {
  const [monotonic, wall] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

/** Returns the time to wait before the next attempt. It grows with the length of the outage. */
export function retryPauseMs(outageMs: number): number {
  const longestMs = Math.min(Math.max(outageMs / 8, 5), 250);
  return (longestMs * (1 + Math.random())) / 2;
}

export type Timer = ReturnType<typeof setTimeout>;

/** Sets whether `timer` keeps a Node.js process alive. Does nothing in a browser. */
export function holdProcess(timer: Timer, holds: boolean): Timer {
  if (holds) timer.ref?.();
  else timer.unref?.();
  return timer;
}

/** Waits for `work`, and aborts `controller` if that takes longer than `timeoutMs`. */
export async function within<T>(timeoutMs: number, controller: AbortController, work: Promise<T>): Promise<T> {
  let timer: Timer | undefined;
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => {
      reject(new Error("timed out"));
      controller.abort();
    }, timeoutMs);
  });
  return Promise.race([work, timeout]).finally(() => clearTimeout(timer));
}
