// SPDX-License-Identifier: Apache-2.0
// Polls the nodes once per second while the cluster view is visible, and keeps the results for its plots.
import { get, run } from "./api";
import { type Metrics, increase, parseMetrics, quantile } from "./metrics";
import type { ClusterStatus, HashList, Info } from "./types";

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
  const member = { node: 0, admin: "", role: "standalone", notes: [], applied_batch: status.batch_executed, metrics };
  return { healthy: status.ready, reason: status.not_ready, alerts: status.alerts, leader: 0, members: [member] };
}

function noteEvents(status: ClusterStatus) {
  const note = (text: string) => (monitor.events = [{ time: new Date(), text }, ...monitor.events].slice(0, 8));
  for (const member of status.members) {
    const before = monitor.status?.members.find(({ node }) => node === member.node);
    if (!before || member.node === 0) continue;
    if (!before.error !== !member.error) note(`Node ${member.node} is ${member.error ? "unreachable" : "reachable again"}.`);
    if (!before.fenced_at && member.fenced_at) note(`Node ${member.node} diverged and has stopped executing.`);
  }
  const now = status.members.find(({ role, error }) => role === "leader" && !error);
  if (now && leader !== 0 && now.node !== leader) note(`Leadership moved from node ${leader} to node ${now.node} in term ${now.term}.`);
  leader = now?.node ?? leader;
}

function addPoint(status: ClusterStatus) {
  const timeS = Date.now() / 1000, elapsedS = timeS - (monitor.points.at(-1)?.timeS ?? NaN);
  const before = monitor.metrics;
  monitor.metrics = new Map(status.members.flatMap(({ node, metrics }) => (metrics ? [[node, parseMetrics(metrics)] as const] : [])));
  const growth = (node: number, name: string) => increase(before.get(node), monitor.metrics.get(node), name);
  const nodes = [...monitor.metrics.keys()].filter((node) => growth(node, "lockstep_requests_total").size > 0);
  const total = (node: number, name: string) => growth(node, name).get("") ?? 0;
  const percentileMs = (share: number) => {
    const seconds = quantile(nodes.map((node) => growth(node, "lockstep_request_duration_seconds_bucket")), share);
    return seconds && seconds * 1000;
  };
  const rates = new Map(nodes.map((node) => [node, (total(node, "lockstep_requests_total") + total(node, "lockstep_queries_total")) / elapsedS]));
  monitor.points = [...monitor.points.filter((point) => point.timeS > timeS - windowS), { timeS, rates, p50Ms: percentileMs(0.5), p99Ms: percentileMs(0.99) }];
}

/** Polls until `signal` aborts. Dispatches the window event "monitor" after each poll. */
export async function watch(info: Info, signal: AbortSignal) {
  signal.addEventListener("abort", () => Object.assign(monitor, { status: undefined, hashes: undefined, error: "" }));
  while (!signal.aborted) {
    const pause = new Promise((resolve) => setTimeout(resolve, 1000));
    try {
      if (!document.hidden) {
        const status = await (info.mode === "member" ? run<ClusterStatus>("cluster", {}, signal) : standaloneStatus(signal));
        addPoint(status);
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
