// SPDX-License-Identifier: Apache-2.0
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { type Point, windowS } from "./monitor";

export interface Line {
  label: string;
  color: string;
  value: (point: Point) => number | null | undefined;
}

const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** Plots the last minutes. The heading shows the newest values. */
export function Plot({ title, lines, points }: { title: string; lines: Line[]; points: Point[] }) {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  useEffect(() => {
    const axis = { stroke: "#7d8594", grid: { stroke: "#7d859426", width: 1 }, ticks: { show: false } };
    const size = () => ({ width: element.current?.clientWidth ?? 0, height: 170 });
    const created = (plot.current = new uPlot(
      {
        ...size(),
        legend: { show: false },
        cursor: { show: false },
        scales: {
          x: {
            range: ({ data: [times] }) => {
              const last = times[times.length - 1] ?? Date.now() / 1000;
              return [Math.max(last - windowS, Math.min(times[0] ?? last, last - 30)), last];
            },
          },
          y: { range: (_, __, highest) => [0, (highest || 1) * 1.1] },
        },
        axes: [
          {
            ...axis,
            size: 26,
            space: 90,
            values: (_, ticks) => ticks.map((s) => new Date(s * 1000).toISOString().slice(11, 19)),
          },
          { ...axis, size: 46, values: (_, ticks) => ticks.map((tick) => short.format(tick)) },
        ],
        series: [
          {},
          ...lines.map(({ color }) => ({
            stroke: color,
            width: 2,
            points: { show: true, size: 3, width: 0, fill: color },
          })),
        ],
      },
      undefined,
      element.current!,
    ));
    const observer = new ResizeObserver(() => created.setSize(size()));
    observer.observe(element.current!);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [lines.map(({ label }) => label).join()]);
  useEffect(() => {
    plot.current!.setData([
      points.map(({ timeS }) => timeS),
      ...lines.map(({ value }) => points.map((point) => value(point) ?? null)),
    ]);
  });
  const newest = ({ value }: Line) => {
    const number = points
      .slice(-2)
      .map(value)
      .findLast((each) => each !== undefined); // Members sample at different moments.
    return number === null || number === undefined ? "–" : short.format(number);
  };
  return (
    <figure>
      <figcaption>
        <h2>{title}</h2>
        {lines.map((line) => (
          <span>
            <i class="swatch" style={{ background: line.color }} />
            {line.label} <b>{newest(line)}</b>
          </span>
        ))}
      </figcaption>
      <div ref={element} />
    </figure>
  );
}
