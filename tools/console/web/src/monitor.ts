// SPDX-License-Identifier: Apache-2.0
// Polls the nodes once per second while the cluster view is visible.
import { get, run } from "./api";
import { valueText } from "./components";
import { type Metrics, parseMetrics } from "./metrics";
import type { ClusterStatus, Condition, HashList, Info } from "./types";

export const windowS = 180;

export interface Point {
  timeS: number;
  /** Requests and queries per second, by node. */
  rates: Map<number, number>;
  p50Ms: number | null;
  p99Ms: number | null;
}

export const monitor = {
  status: undefined as ClusterStatus | undefined,
  hashes: undefined as HashList | undefined,
  error: "",
  metrics: new Map<number, Metrics>(),
  points: [] as Point[],
  events: [] as { time: Date; text: string }[],
};

let leader = 0;

async function standaloneStatus(signal: AbortSignal): Promise<ClusterStatus> {
  const status = await (await get("../status", signal)).json();
  const metrics = await (await get("../metrics", signal)).text();
  const traffic = await get("../traffic", signal).then(
    (response) => response.json(),
    () => undefined,
  ); // A recovering node has none.
  const conditions: Condition[] = status.conditions;
  const member = {
    node: 0,
    admin: "",
    role: "standalone",
    notes: conditions.map(({ detail }) => detail),
    conditions,
    applied_batch: status.batch_executed,
    build: status.cluster.build,
    metrics,
    traffic,
  };
  return { healthy: status.ready, reason: status.not_ready, alerts: status.alerts, leader: 0, members: [member] };
}

function noteEvents(status: ClusterStatus) {
  const note = (text: string) => (monitor.events = [{ time: new Date(), text }, ...monitor.events].slice(0, 8));
  for (const member of status.members) {
    const before = monitor.status?.members.find(({ node }) => node === member.node);
    if (!before || member.node === 0) continue;
    if (!before.error !== !member.error)
      note(`Node ${member.node} is ${member.error ? "unreachable" : "reachable again"}.`);
    if (!before.fenced_at && member.fenced_at) note(`Node ${member.node} diverged and has stopped executing.`);
  }
  const now = status.members.find(({ role, error }) => role === "leader" && !error);
  if (now && leader !== 0 && now.node !== leader)
    note(`Leadership moved from node ${leader} to node ${now.node} in term ${now.term}.`);
  leader = now?.node ?? leader;
}

/** Merges the members' histories into the known points, which outlast a member. The latency in a second is that of the member with the most requests. */
function pointsOf({ members }: ClusterStatus): Point[] {
  const number = (value: unknown) => Number(valueText(value));
  const milliseconds = (seconds: unknown) => (seconds === null ? null : 1000 * number(seconds));
  const points = new Map(monitor.points.map((point) => [point.timeS, point]));
  for (const { node, traffic } of members) {
    for (const { time_s, rate, p50_s, p99_s } of traffic?.seconds ?? []) {
      const point = points.get(number(time_s)) ?? { timeS: number(time_s), rates: new Map(), p50Ms: null, p99Ms: null };
      if (number(rate) > Math.max(0, ...point.rates.values()))
        Object.assign(point, { p50Ms: milliseconds(p50_s), p99Ms: milliseconds(p99_s) });
      point.rates.set(node, number(rate));
      points.set(point.timeS, point);
    }
  }
  const newestS = Math.max(...points.keys());
  return [...points.values()].filter(({ timeS }) => timeS > newestS - windowS).sort((a, b) => a.timeS - b.timeS);
}

/** Polls until `signal` aborts. Dispatches the window event "monitor" after each poll. */
export async function watch(info: Info, signal: AbortSignal) {
  signal.addEventListener("abort", () => Object.assign(monitor, { status: undefined, hashes: undefined, error: "" }));
  while (!signal.aborted) {
    const pause = new Promise((resolve) => setTimeout(resolve, 1000));
    try {
      if (!document.hidden) {
        const status = await (info.mode === "member"
          ? run<ClusterStatus>("cluster", {}, signal)
          : standaloneStatus(signal));
        monitor.points = pointsOf(status);
        monitor.metrics = new Map(
          status.members.flatMap(({ node, metrics }) => (metrics ? [[node, parseMetrics(metrics)] as const] : [])),
        );
        noteEvents(status);
        monitor.status = status;
        monitor.hashes = await run<HashList>("hashes", {}, signal);
        monitor.error = "";
      }
    } catch (error) {
      if (!signal.aborted) monitor.error = (error as Error).message;
    }
    dispatchEvent(new Event("monitor"));
    await pause;
  }
}
