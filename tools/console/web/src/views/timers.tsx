// SPDX-License-Identifier: Apache-2.0
// The journal holds no timer firings. They come from a replay, through `replay trace A..B`.
import { useEffect, useState } from "preact/hooks";
import { useQuery } from "../api";
import { Code, Failure, Loading, Notice, Time, Value, count, parseTime, sentence, timestamp } from "../components";
import { link } from "../route";
import type { Invocation, JournalRecord, Range, Rows, Trace } from "../types";
import { isWhole, seqsText } from "../verification";

/** The part of the journal that a page covers, apart from its records. */
export interface Span {
  /** The position at which the page starts. */
  start: string;
  /** The time at which the list ends, if a filter sets one. */
  until?: string;
}

const firstShown = 3;
const shownPerClick = 50;
const maxNarrowings = 4;

const batchOf = ({ id }: Invocation) => parseInt(id);

function FiringRow({ firing: { id, kind, time, actor, message, trap } }: { firing: Invocation }) {
  return (
    <tr class="firing">
      <td class="number">
        <a href={link("trace", { at: id })} title={`Show what invocation ${id} caused`}>
          {kind === "timer" ? "timer" : "upgraded"}
        </a>
      </td>
      <td class="note">
        <Time time={time} />
      </td>
      <td>
        <a href={link("state", { path: actor, at: id })} title="Show the actor after this handler">
          <code>{actor}</code>
        </a>
      </td>
      <td>
        <a href={link("trace", { at: id })}>
          <code class="type">{message.type}</code>
        </a>
      </td>
      <td class="half">{message.fields !== undefined && <Value value={message.fields} />}</td>
      <td class="half">
        {!trap ? (
          <span class="badge good" title="The handler took effect. Its trace shows the handlers that followed.">
            success
          </span>
        ) : trap.kind === "refused" ? (
          <span class="badge warning">refused</span>
        ) : (
          <>
            <span class="badge bad">trap</span> <code class="type">{trap.kind}</code> <Code text={trap.what} />
          </>
        )}
      </td>
    </tr>
  );
}

/** Shows the newest of the firings between two records. */
function FiringRows({ firings }: { firings: Invocation[] }) {
  const [shown, show] = useState(firstShown);
  const earlier = firings.slice(0, -shown);
  const failed = earlier.filter(({ trap }) => trap).length;
  return (
    <>
      {earlier.length > 0 && (
        <tr class="earlier">
          <td />
          <td colSpan={5}>
            <button class="more" onClick={() => show(shown + shownPerClick)}>
              {count(earlier.length)} earlier {earlier.length === 1 ? "firing" : "firings"}
            </button>
            {failed > 0 && <span class="badge bad">{count(failed)} failed</span>}
          </td>
        </tr>
      )}
      {firings.slice(-shown).map((firing) => (
        <FiringRow key={firing.id} firing={firing} />
      ))}
    </>
  );
}

/**
 * Finds the timer firings from the start of a page to the first record of the next page. Does nothing without a span.
 * Returns the rows before each record, and the notices and the progress that belong around the table.
 */
export function useFirings(records: JournalRecord[], range: Range | undefined, span: Span | undefined) {
  const { first, last } = range?.positions ?? {};
  const lastSeq = records.at(-1)?.seq;
  // The journal may have grown by many requests since the page was read, and a trace would list them all.
  const following = useQuery<Rows<JournalRecord>>(
    "messages",
    span && lastSeq ? { range: `${lastSeq}..end`, until: span.until, "hide-internal": "yes", limit: 3 } : null,
  );
  const next = following.data?.rows.find(({ seq }) => seq > lastSeq!);
  const isReady = span && first && (!lastSeq || following.data) && (!next || next.seq > first.seq + 1);

  // If the firings exceed the limit on a command's output, try again with the newest sixteenth of the time.
  const [narrowings, setNarrowings] = useState(0);
  const narrowedStart = () => {
    const endMs = Math.min(Date.parse(next ? timestamp(next.time_ns) : last!.time), parseTime(span!.until) || Infinity);
    const startMs = Date.parse(records[0] ? timestamp(records[0].time_ns) : first!.time);
    return new Date(endMs - (endMs - startMs) / 16 ** narrowings).toISOString();
  };
  const start = !isReady
    ? ""
    : narrowings > 0
      ? narrowedStart()
      : Number(span.start) <= first.seq
        ? "start"
        : span.start;
  const query = useQuery<Trace>("timers", isReady ? { range: `${start}..${next?.seq ?? span.until ?? "end"}` } : null);
  const narrows = narrowings < maxNarrowings && !!query.error?.startsWith("the result is larger than");
  useEffect(() => {
    if (narrows) setNarrowings(narrowings + 1);
  }, [narrows]);

  const firings = (query.data?.trees ?? [])
    .map(({ invocations }) => invocations[0])
    .filter(({ kind }) => kind !== "request")
    .sort((a, b) => batchOf(a) - batchOf(b));
  // The timers of a batch fire before its records run.
  const rowsBefore = (index: number) => {
    const after = records[index - 1]?.batch ?? 0;
    const through = records[index]?.batch ?? Infinity;
    return <FiringRows firings={firings.filter((each) => batchOf(each) > after && batchOf(each) <= through)} />;
  };

  const above = (
    <>
      <Failure query={following} subject="The timer firings" />
      {!narrows && <Failure query={query} subject="The timer firings" />}
      {query.data && !isWhole(query.data) && <Incomplete trace={query.data} />}
      {query.data && narrowings > 0 && (
        <Notice>
          <span>
            This page spans too many timer firings. It omits those before <Time time={start} /> UTC. To see them, set
            Since and Until.
          </span>
        </Notice>
      )}
    </>
  );
  const progress = isReady && query.state === "loading" && <Loading query={query} target={next?.seq ?? last!.seq} />;
  return { hasFirings: firings.length > 0, rowsBefore, above, progress };
}

function Incomplete({ trace: { verification, error } }: { trace: Trace }) {
  const parts = verification?.left_out?.map(seqsText).join(", ");
  return (
    <Notice kind="warning">
      <span class="error">
        <b>Some timer firings are unknown.</b> {parts && `The replay left out seq ${parts}. `}
        {sentence(error ?? verification?.reason ?? "the replay failed")}
      </span>
    </Notice>
  );
}
