// SPDX-License-Identifier: Apache-2.0
// Reads the nodes' /metrics text. See docs/guides/monitoring.md.

/** Maps a metric name to its samples, by the values of their labels, which are joined with spaces. */
export type Metrics = Map<string, Map<string, number>>;

export function parseMetrics(text: string): Metrics {
  const metrics: Metrics = new Map();
  for (const [, name, labels = "", value] of text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)) {
    const key = [...labels.matchAll(/="([^"]*)"/g)].map(([, label]) => label).join(" ");
    metrics.set(name, (metrics.get(name) ?? new Map()).set(key, Number(value)));
  }
  return metrics;
}

export const samples = (metrics: Metrics | undefined, name: string) => metrics?.get(name) ?? new Map<string, number>();
