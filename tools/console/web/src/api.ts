// SPDX-License-Identifier: Apache-2.0
// Runs the queries of tools/console/console.cpp. The server runs each query as a command, and the client polls it.
import { useEffect, useState } from "preact/hooks";
import { type Parameters, queryString } from "./route";
import { token } from "./token";
import type { Info, NodeStatus } from "./types";

export class Unauthorized extends Error {}

export interface Progress {
  verb: string;
  done: number;
  total: number;
}
interface Job {
  running?: boolean;
  waiting?: boolean;
  progress?: Progress;
  status: number;
  output: string;
  errors: string;
}

export async function get(path: string, signal?: AbortSignal): Promise<Response> {
  if (/[^ -~]/.test(token())) throw new Unauthorized();
  const timeout = AbortSignal.timeout(10_000); // A suspended node accepts connections, but never replies.
  const options = {
    headers: { Authorization: `Bearer ${token()}` },
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  };
  const response = await fetch(path, options).catch(() => {
    throw new Error(`cannot reach ${location.host}; check that the node is running`);
  });
  if (response.status === 401) throw new Unauthorized("the node rejected the token; reload the page to enter another");
  if (!response.ok) throw new Error((await response.text()).trim() || `${path}: HTTP status ${response.status}`);
  return response;
}

/** Parses JSON. A number that a double cannot reproduce, such as a large 64-bit integer, keeps its source text. */
export function parseExactly(text: string) {
  const { rawJSON } = JSON as unknown as { rawJSON?: (source: string) => unknown };
  if (!rawJSON) throw new Error("this browser rounds 64-bit integers; use a browser that supports JSON.rawJSON");
  return JSON.parse(text, (_, value, context?: { source: string }) =>
    typeof value === "number" && (!Number.isSafeInteger(value) || String(value) !== context!.source)
      ? rawJSON(context!.source)
      : value,
  );
}

/** For each query that prints one object, the member that holds its result. */
const resultMembers: Record<string, string> = {
  bisect: "cause",
  blame: "invocations",
  cluster: "members",
  hashes: "checkpoints",
  manifest: "properties",
  range: "positions",
  state: "entries",
  timers: "trees",
  trace: "trees",
};

/**
 * Returns a job's result. A nonzero exit status can also mean that states differ, that the cluster is unhealthy, or that
 * the result is partial. Throws if the command has failed without any result.
 */
function resultOf(query: string, { status, output, errors }: Job) {
  const remarks = errors.trim().replace(/^(lockstep|note): /gm, "");
  const failure = remarks || `the command ended with status ${status}, and gave no reason`;
  if (query === "messages" || query === "sql") {
    const rows = output.split("\n").slice(0, -1).map(parseExactly); // A killed command can leave a part of a line.
    if (status === 0) return { rows, warning: "", note: remarks };
    if (rows.length === 0) throw new Error(failure);
    return { rows, warning: failure, note: "" };
  }

  if (!output.endsWith("}\n")) throw new Error(failure);
  const result = parseExactly(output);
  const found = result[resultMembers[query]];
  if (found?.length > 0 || result.verification) return result;
  if (result.error || found === undefined) throw new Error(result.error ?? result.reason ?? failure);
  return result;
}

export async function run<T>(
  query: string,
  parameters: Parameters,
  signal: AbortSignal,
  onPoll?: (job: Job) => void,
): Promise<T> {
  const job = crypto.getRandomValues(new Uint32Array(2)).join("-");
  const cancel = () => get(`api/cancel?job=${job}`).catch(() => {}); // The server also ends a job that is not polled.
  signal.addEventListener("abort", cancel);
  try {
    for (;;) {
      const polled: Job = await (await get(`api/${query}${queryString({ ...parameters, job })}`, signal)).json();
      if (!polled.running) return resultOf(query, polled);
      onPoll?.(polled);
    }
  } finally {
    signal.removeEventListener("abort", cancel);
  }
}

export interface Query<T> {
  state: "loading" | "done" | "failed" | "cancelled";
  /** While the query is loading, this is the result for its previous parameters. */
  data?: T;
  error?: string;
  isWaiting?: boolean;
  progress?: Progress;
  /** The first reported `done` value. The progress bar starts there, because a replay starts at a snapshot. */
  start?: number;
  cancel(): void;
  retry(): void;
}

/** Runs a query whenever its parameters change, and cancels the previous run. Null parameters defer the query. */
export function useQuery<T>(query: string, parameters: Parameters | null): Query<T> {
  const [attempt, setAttempt] = useState(0);
  const key = JSON.stringify([query, parameters, attempt]);
  const [current, set] = useState<Partial<Query<T>> & { key?: string }>({});
  useEffect(() => {
    if (!parameters) return;
    const controller = new AbortController();
    const update = (change: (old: typeof current) => typeof current) => controller.signal.aborted || set(change);
    const cancel = () => {
      update(() => ({ key, state: "cancelled" }));
      controller.abort();
    };
    update(({ data }) => ({ key, data, cancel }));
    run<T>(query, parameters, controller.signal, ({ progress, waiting }) =>
      update((old) => ({ ...old, progress, isWaiting: waiting, start: old.start ?? progress?.done })),
    ).then(
      (data) => update(() => ({ key, state: "done", data })),
      (error: Error) => update(() => ({ key, state: "failed", error: error.message })),
    );
    return () => controller.abort();
  }, [key]);
  return {
    state: "loading",
    cancel() {},
    ...(current.key === key ? current : { data: current.data }),
    retry: () => setAttempt(attempt + 1),
  };
}

/** Returns this node's /status, as it was when the view opened. */
export function useStatus({ mode }: Info): { status?: NodeStatus; error?: string } {
  const [answer, set] = useState({});
  useEffect(() => {
    if (mode !== "offline")
      get("../status")
        .then((response) => response.json())
        .then(
          (status) => set({ status }),
          (error: Error) => set({ error: error.message }),
        );
  }, []);
  return answer;
}
