// SPDX-License-Identifier: Apache-2.0
// Reads the nodes' /metrics text. See docs/guides/monitoring.md.

/** Maps a metric name to its samples, by the value of the first label. */
export type Metrics = Map<string, Map<string, number>>;

export function parseMetrics(text: string): Metrics {
  const metrics: Metrics = new Map();
  for (const [, name, label = "", value] of text.matchAll(/^(\w+)(?:\{\w+="([^"]*)".*\})? (\S+)$/gm))
    metrics.set(name, (metrics.get(name) ?? new Map()).set(label, Number(value)));
  return metrics;
}

export const samples = (metrics: Metrics | undefined, name: string) => metrics?.get(name) ?? new Map<string, number>();
