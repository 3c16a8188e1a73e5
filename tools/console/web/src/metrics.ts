// SPDX-License-Identifier: Apache-2.0
// Computes rates and percentiles from the nodes' /metrics text. See docs/guides/monitoring.md.

/** Maps a metric name to its samples, by the value of the first label. */
export type Metrics = Map<string, Map<string, number>>;

export function parseMetrics(text: string): Metrics {
  const metrics: Metrics = new Map();
  for (const [, name, label = "", value] of text.matchAll(/^(\w+)(?:\{\w+="([^"]*)".*\})? (\S+)$/gm))
    metrics.set(name, (metrics.get(name) ?? new Map()).set(label, Number(value)));
  return metrics;
}

export const samples = (metrics: Metrics | undefined, name: string) => metrics?.get(name) ?? new Map<string, number>();

/** Returns the growth of each sample of a counter. A counter that fell belongs to a restarted node, and is omitted. */
export function increase(before: Metrics | undefined, after: Metrics | undefined, name: string): Map<string, number> {
  const old = samples(before, name);
  const growth = [...samples(after, name)].map(([label, value]) => [label, value - (old.get(label) ?? NaN)] as const);
  return new Map(growth.filter(([, value]) => value >= 0));
}

/** Interpolates a quantile in the sum of cumulative histograms, like Prometheus's histogram_quantile(). */
export function quantile(histograms: Map<string, number>[], share: number): number | null {
  const sums = new Map<string, number>();
  for (const [bound, value] of histograms.flatMap((each) => [...each])) sums.set(bound, (sums.get(bound) ?? 0) + value);
  const rank = share * (sums.get("+Inf") ?? 0);
  let lower = 0, below = 0;
  for (const [bound, total] of sums) {
    if (rank > 0 && total >= rank) return bound === "+Inf" ? lower : lower + ((Number(bound) - lower) * (rank - below)) / (total - below);
    [lower, below] = [Number(bound), total];
  }
  return null;
}
