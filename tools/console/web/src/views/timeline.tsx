// SPDX-License-Identifier: Apache-2.0
// Draws the releases, breaks, skips, gaps, traps and the rate of requests on one time axis. The events come from `info`.
// The traps and the rate come from one replay, so they appear later.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useQuery } from "../api";
import {
  Empty,
  Failure,
  Field,
  Form,
  Loading,
  Notice,
  Result,
  Time,
  count,
  parseTime,
  plural,
  sentence,
  timestamp,
} from "../components";
import { type Given, go, link } from "../route";
import { Table, numeric, wide } from "../table";
import type { HistoryEvent, JournalRecord, Range, Rows } from "../types";
import { seqsText } from "../verification";
import { EventBadge, Remarks } from "./events";
import { trapOutcomes } from "./outcomes";
import { sqlText } from "./search";

const maxIntervals = 120;
const maxTicks = 7;
const eventsPerClick = 50;

const second = 1000,
  minute = 60 * second,
  hour = 60 * minute,
  day = 24 * hour;
const roundDurationsMs = [
  ...[1, 2, 5, 10, 20, 50, 100, 200, 500],
  ...[second, minute].flatMap((unit) => [1, 2, 5, 10, 30].map((n) => n * unit)),
  ...[1, 2, 6, 12].map((n) => n * hour),
];
/** Returns the shortest round duration that is at least `ms`. */
const roundUp = (ms: number) => roundDurationsMs.find((each) => each >= ms) ?? Math.ceil(ms / day) * day;

function durationText(ms: number) {
  const units = [
    [day, "d"],
    [hour, "h"],
    [minute, "min"],
    [second, "s"],
    [1, "ms"],
  ] as const;
  const [size, name] = units.find(([size]) => ms % size === 0)!;
  return `${ms / size} ${name}`;
}

const isoText = (ms: number) => new Date(ms).toISOString();
const dateText = (ms: number) =>
  isoText(ms)
    .replace("T", " ")
    .replace(/(\.000)?Z$/, "");

const rateFormat = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** Formats a rate in the shortest unit of time in which it is at least 1. */
function rateText(requests: number, durationMs: number) {
  const units = [
    [second, "s"],
    [minute, "min"],
    [hour, "h"],
  ] as const;
  const [size, name] = units.find(([size]) => requests * size >= durationMs) ?? [day, "d"];
  return `${rateFormat.format((requests * size) / durationMs)}/${name}`;
}

/** The time axis. It consists of whole intervals, and has one bar for each. */
interface Axis {
  startMs: number;
  endMs: number;
  intervalMs: number;
}

function axisOf(firstMs: number, lastMs: number): Axis {
  const intervalMs = roundUp((lastMs - firstMs) / maxIntervals);
  const floor = (ms: number) => ms - (ms % intervalMs);
  return { startMs: floor(firstMs), endMs: floor(lastMs) + intervalMs, intervalMs };
}

/** The requests of one interval. */
interface Interval {
  number: number;
  requests: number;
  traps: number;
  unknown: number;
  first_seq: number;
  last_seq: number;
  first_time: string;
  last_time: string;
  first_trap_seq: number | null;
}

function selectIntervals({ startMs, intervalMs }: Axis) {
  const isTrap = `outcome in (${trapOutcomes.map(sqlText).join(", ")})`;
  return `
    select (unixepoch(substr(time, 1, 19)) * 1000 + cast(substr(time, 21, 3) as integer) - ${startMs}) / ${intervalMs} as number,
      count(*) as requests, count(*) filter (where ${isTrap}) as traps, count(*) filter (where outcome = 'unknown') as unknown,
      min(seq) as first_seq, max(seq) as last_seq, min(time) as first_time, max(time) as last_time,
      min(seq) filter (where ${isTrap}) as first_trap_seq
    from requests group by 1 order by 1`;
}

/** Something on the timeline. */
interface Mark {
  startMs: number;
  endMs: number;
  class: string;
  text: string;
  href: string;
  label?: string;
  /** The share of the lane's height. */
  height?: number;
}

/** Returns a link to the page of the journal that starts with an event, or is nearest to it. */
function journalLink({ first_seq }: HistoryEvent, { positions: { first, last } }: Range) {
  return link("journal", { from: first_seq <= first.seq + 1 ? "start" : Math.min(first_seq, last.seq) });
}

/** An event has only the time of its start. Returns a function that estimates the time of any sequence number. */
function clockOf({ positions, events }: Range, intervals: Interval[], firstMs: number) {
  const known = [
    ...[...positions.snapshots, positions.last].map(({ seq, time }) => ({ seq, time })),
    ...events.map(({ first_seq, time }) => ({ seq: first_seq, time })),
    ...intervals.map(({ first_seq, first_time }) => ({ seq: first_seq, time: first_time })),
    ...intervals.map(({ last_seq, last_time }) => ({ seq: last_seq, time: last_time })),
  ]
    .map(({ seq, time }) => ({ seq, ms: Date.parse(time ?? "") }))
    .filter(({ ms }) => ms >= firstMs)
    .concat({ seq: positions.first.seq, ms: firstMs })
    .sort((a, b) => a.seq - b.seq || a.ms - b.ms);
  return (seq: number) => {
    const after = known.find((each) => each.seq >= seq) ?? known.at(-1)!;
    const before = known.findLast((each) => each.seq < seq) ?? after;
    if (before.seq === after.seq) return after.ms;
    return before.ms + ((after.ms - before.ms) * (seq - before.seq)) / (after.seq - before.seq);
  };
}

function eventMarks(range: Range, intervals: Interval[], firstMs: number): Mark[] {
  const timeOf = clockOf(range, intervals, firstMs);
  const startOf = ({ time, first_seq }: HistoryEvent) => Math.max(firstMs, time ? Date.parse(time) : timeOf(first_seq));
  const releases = range.events.filter(({ kind }) => kind === "release");
  const endOf = (event: HistoryEvent) => {
    if (event.kind === "skip") return startOf(event);
    if (event.kind !== "release") return Math.max(startOf(event), timeOf(event.last_seq));
    const next = releases[releases.indexOf(event) + 1];
    return next ? startOf(next) : Infinity;
  };
  return range.events.map((event) => ({
    startMs: startOf(event),
    endMs: endOf(event),
    class: event.kind,
    text: sentence(event.text),
    href: journalLink(event, range),
    label: event.release?.toString(),
  }));
}

function intervalMarks(intervals: Interval[], { startMs, intervalMs }: Axis) {
  const markOf = ({ number }: Interval, kind: string, text: string, href: string): Mark => ({
    startMs: startMs + number * intervalMs,
    endMs: startMs + (number + 1) * intervalMs,
    class: kind,
    text: `${dateText(startMs + number * intervalMs)} UTC, ${durationText(intervalMs)}: ${text}.`,
    href,
  });
  const mostRequests = Math.max(0, ...intervals.map(({ requests }) => requests));

  const requests = intervals.map((each) => {
    const text = `${plural(each.requests, "request")} from seq ${count(each.first_seq)}, ${rateText(each.requests, intervalMs)}`;
    const href = link("journal", { from: each.first_seq });
    return { ...markOf(each, "bar", text, href), height: each.requests / mostRequests };
  });
  const traps = intervals
    .filter(({ traps, unknown }) => traps > 0 || unknown > 0)
    .map((each) => {
      const unknown = `${plural(each.unknown, "request")} could not be replayed`;
      if (each.traps === 0) return markOf(each, "unknown", unknown, link("journal", { from: each.first_seq }));
      const text = `${plural(each.traps, "trap")}, first at seq ${count(each.first_trap_seq!)}`;
      return markOf(
        each,
        "trap",
        each.unknown > 0 ? `${text}; ${unknown}` : text,
        link("trace", { at: each.first_trap_seq! }),
      );
    });
  return { requests, traps, peakRate: rateText(mostRequests, intervalMs) };
}

function placeOf({ startMs, endMs }: Axis, mark: { startMs: number; endMs: number }) {
  const percent = (ms: number) => 100 * Math.min(1, Math.max(0, (ms - startMs) / (endMs - startMs)));
  return { left: `${percent(mark.startMs)}%`, width: `${percent(mark.endMs) - percent(mark.startMs)}%` };
}

/** Moves the focus among the marks of a lane. */
function moveFocus(event: KeyboardEvent) {
  const marks = [...(event.currentTarget as Element).querySelectorAll("a")];
  const index = marks.indexOf(event.target as HTMLAnchorElement);
  const target = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: marks.length - 1 }[event.key];
  if (target === undefined || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  marks[target]?.focus();
}

interface LaneProps {
  name: string;
  axis: Axis;
  marks: Mark[];
  /** Is shown instead of the marks, if the lane has none. */
  absence?: string;
  describe: (text: string) => void;
  children?: ComponentChildren;
}

/** One row of the timeline. It is one stop of the Tab key. */
function Lane({ name, axis, marks, absence = "none", describe, children }: LaneProps) {
  const [focused, setFocused] = useState(0);
  return (
    <div class={`lane ${name.toLowerCase()}`} role="toolbar" aria-label={name}>
      <div class="note">
        {name}
        {children}
      </div>
      <div class={absence === "unknown" ? "track unknown" : "track"} onKeyDown={moveFocus}>
        {marks.length === 0 && <span class="note">{absence}</span>}
        {marks.map((mark, index) => (
          <a
            class={mark.class}
            style={placeOf(axis, mark)}
            href={mark.href}
            aria-label={mark.text}
            tabIndex={index === Math.min(focused, marks.length - 1) ? 0 : -1}
            onMouseEnter={() => describe(mark.text)}
            onMouseLeave={() => describe("")}
            onFocus={() => {
              setFocused(index);
              describe(mark.text);
            }}
            onBlur={() => describe("")}
          >
            {mark.height === undefined ? mark.label : <i style={{ height: `${100 * mark.height}%` }} />}
          </a>
        ))}
      </div>
    </div>
  );
}

function Ticks({ axis }: { axis: Axis }) {
  const stepMs = roundUp((axis.endMs - axis.startMs) / maxTicks);
  const ticks = [];
  for (let ms = Math.ceil(axis.startMs / stepMs) * stepMs; ms < axis.endMs; ms += stepMs) ticks.push(ms);
  const start = axis.endMs - axis.startMs > day ? 5 : 11;
  const end = stepMs >= day ? 10 : stepMs >= minute ? 16 : stepMs >= second ? 19 : 23;
  return (
    <div class="lane ticks note" aria-hidden>
      <div>UTC</div>
      <div class="track">
        {ticks.map((ms) => (
          <span style={{ left: placeOf(axis, { startMs: ms, endMs: ms }).left }}>
            {isoText(ms).replace("T", " ").slice(start, end)}
          </span>
        ))}
      </div>
    </div>
  );
}

/** Draws the time from `fromMs` to `toMs`. The journal starts at `firstMs`. */
function Chart({ range, firstMs, fromMs, toMs }: { range: Range; firstMs: number; fromMs: number; toMs: number }) {
  const { last } = range.positions;
  const axis = axisOf(fromMs, toMs);
  const query = useQuery<Rows<Interval>>("sql", {
    requests: "yes",
    from: fromMs > firstMs ? isoText(fromMs) : undefined,
    to: toMs < Date.parse(last.time) ? isoText(toMs) : last.seq,
    query: selectIntervals(axis),
  });
  const result = query.state === "done" ? query.data : undefined;
  const [description, describe] = useState("");

  const events = eventMarks(range, result?.rows ?? [], firstMs).filter(
    ({ startMs, endMs }) => startMs < axis.endMs && endMs >= axis.startMs,
  );
  const ofKind = (kind: HistoryEvent["kind"]) => events.filter((mark) => mark.class === kind);
  const { requests, traps, peakRate } = intervalMarks(result?.rows ?? [], axis);
  const absence = result ? "none" : query.state === "loading" ? "replaying" : "unknown";
  const lane = { axis, describe };
  return (
    <>
      <figure class="timeline" aria-busy={query.state === "loading"}>
        <figcaption>
          <h2>
            {dateText(axis.startMs)} to {dateText(axis.endMs)} UTC
          </h2>
          <span class="note">A bar covers {durationText(axis.intervalMs)}.</span>
        </figcaption>
        <Lane name="Releases" marks={ofKind("release")} {...lane} />
        <Lane name="Breaks" marks={ofKind("break")} {...lane} />
        <Lane name="Skips" marks={ofKind("skip")} {...lane} />
        <Lane name="Gaps" marks={ofKind("gap")} {...lane} />
        <Lane name="Traps" marks={traps} absence={absence} {...lane} />
        <Lane name="Requests" marks={requests} absence={absence} {...lane}>
          {requests.length > 0 && <small>up to {peakRate}</small>}
        </Lane>
        <Ticks axis={axis} />
        <p class={description ? "description" : "description note"}>
          {description || "Click a mark to go to its position. Tab selects a row, and the arrow keys select a mark."}
        </p>
      </figure>
      {query.state === "loading" && <Loading query={query} target={last.seq} />}
      <Failure query={query} subject="The traps and the rate of requests" />
      <Remarks result={result} />
    </>
  );
}

function EventTable({ range }: { range: Range }) {
  const { events, positions } = range;
  const [shown, show] = useState(eventsPerClick);
  return (
    <>
      <Table class="history-events" columns={["Event", numeric("Seq"), "Time (UTC)", wide("Description"), ""]}>
        {events
          .toReversed()
          .slice(0, shown)
          .map((event) => (
            <tr>
              <td>
                <EventBadge kind={event.kind} />
              </td>
              <td class="number">
                <a href={journalLink(event, range)} title="Show in the journal">
                  {seqsText(event)}
                </a>
              </td>
              <td class="note">{event.time && <Time time={event.time} />}</td>
              <td class="wide">{sentence(event.text)}</td>
              <td>
                {event.invocation ? (
                  <a href={link("trace", { at: event.invocation })}>Invocation</a>
                ) : (
                  event.kind !== "gap" &&
                  event.last_seq >= positions.first.seq && <a href={link("state", { at: event.last_seq })}>State</a>
                )}
              </td>
            </tr>
          ))}
      </Table>
      {events.length > shown && (
        <p>
          <button onClick={() => show(shown + eventsPerClick)}>{plural(events.length - shown, "older event")}</button>
        </p>
      )}
    </>
  );
}

/** Draws the part of the journal that Since and Until select. */
function Period({ range, firstTime, given: { since, until } }: { range: Range; firstTime: string; given: Given }) {
  const invalid = [since, until].find((text) => text && Number.isNaN(parseTime(text)));
  if (invalid) return <Notice kind="bad">'{invalid}' is not a time. Write it as YYYY-MM-DD hh:mm.</Notice>;

  const firstMs = Date.parse(firstTime);
  const lastMs = Date.parse(range.positions.last.time);
  const fromMs = Math.max(firstMs, since ? parseTime(since) : 0);
  const toMs = Math.min(lastMs, until ? parseTime(until) : Infinity);
  if (fromMs > toMs)
    return (
      <Notice kind="bad">
        This period is outside the journal, which runs from {dateText(firstMs)} to {dateText(lastMs)} UTC.
      </Notice>
    );
  return <Chart range={range} firstMs={firstMs} fromMs={fromMs} toMs={toMs} />;
}

/** The position before the first record has no time, and neither has the first batch of a cluster. */
function FromFirstRecord({ range, given }: { range: Range; given: Given }) {
  return (
    <Result query={useQuery<Rows<JournalRecord>>("messages", { limit: 10 })}>
      {({ rows }) => {
        const first = rows.find(({ time_ns }) => time_ns !== 0);
        return (
          <Period
            range={range}
            firstTime={first ? timestamp(first.time_ns) : range.positions.last.time}
            given={given}
          />
        );
      }}
    </Result>
  );
}

export function Timeline({ given }: { given: Given }) {
  const query = useQuery<Range>("range", {});
  return (
    <>
      <Form
        submit={(values) => {
          go("timeline", values);
          query.retry();
        }}
      >
        <Field label="Since (UTC)" name="since" value={given.since} placeholder="YYYY-MM-DD hh:mm" />
        <Field label="Until (UTC)" name="until" value={given.until} placeholder="YYYY-MM-DD hh:mm" />
        <button class="primary">Show</button>
        {(given.since || given.until) && <a href={link("timeline")}>Whole journal</a>}
      </Form>
      <Result query={query}>
        {(range) => {
          const { first, last } = range.positions;
          if (last.batch === 0) return <Empty title="The journal is empty" />;
          return (
            <>
              {Date.parse(first.time) === 0 ? (
                <FromFirstRecord range={range} given={given} />
              ) : (
                <Period range={range} firstTime={first.time} given={given} />
              )}
              <h2>Events, newest first</h2>
              <EventTable range={range} />
              <p class="note">The timeline counts the traps of requests. The journal also shows those of timers.</p>
            </>
          );
        }}
      </Result>
    </>
  );
}
