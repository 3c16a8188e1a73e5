// SPDX-License-Identifier: Apache-2.0
import type { ComponentChildren } from "preact";
import { useQuery } from "../api";
import { Empty, Failure, Field, Form, Result, Step, Suggestions, Warning, sentence } from "../components";
import { type Given, go, link } from "../route";
import type { JournalRecord, Manifest, Range, Rows } from "../types";
import { BreaksAndGaps } from "./events";
import { useOutcomes } from "./outcomes";
import { RecordTable, isRequest } from "./records";
import { type Span, useFirings } from "./timers";

const pageSize = 50;

/** Shows records at once, and adds their outcomes and the timer firings in `span` when replays have found them. */
function Page({ records, span, empty }: { records: JournalRecord[]; span?: Span; empty: ComponentChildren }) {
  const range = useQuery<Range>("range", {});
  const outcomes = useOutcomes(
    records.filter(isRequest).map(({ seq }) => seq),
    range,
  );
  const firings = useFirings(records, range.data, span);
  return (
    <>
      <Failure query={range} subject="The outcomes, timer firings and breaks" />
      {range.data && records.length > 0 && (
        <BreaksAndGaps events={range.data.events} first={records[0].seq} last={records.at(-1)!.seq} />
      )}
      {outcomes.above}
      {firings.above}
      {records.length > 0 || firings.hasFirings ? (
        <RecordTable records={records} outcomeOf={outcomes.outcomeOf} rowsBefore={firings.rowsBefore} />
      ) : (
        empty
      )}
      <div class="footer">{outcomes.progress || firings.progress}</div>
      {outcomes.below}
    </>
  );
}

/** Lists the page that starts at `from`, or else the page that ends before `before` or at the end of the journal. */
export function Journal({ given }: { given: Given }) {
  const { type, actor, field, principal, "idempotency-key": key, since, until, before, internal } = given;
  const from = given.from || (since && !before ? "start" : "");
  const filter = { type, actor, field, principal, "idempotency-key": key, since, until };
  // Fetch one extra record, to learn whether there is another page.
  const page = from
    ? { range: `${from}..end`, limit: pageSize + 1 }
    : { range: before && `start..${before}`, last: pageSize + 1 };
  const query = useQuery<Rows<JournalRecord>>("messages", {
    ...filter,
    ...page,
    "hide-internal": internal || type ? "" : "yes",
  });
  const manifest = useQuery<Manifest>("manifest", {}).data;
  const isFiltered = Object.values(filter).some(Boolean);
  const selectsContent = [type, actor, field, principal, key].some(Boolean);
  return (
    <>
      <Form
        submit={(values) => {
          go("journal", { ...values, internal });
          query.retry();
        }}
      >
        <Field label="Message type" name="type" value={type} placeholder="any" list="types" />
        <Field label="Actor" name="actor" value={actor} placeholder="TYPE or TYPE/KEY" list="actors" />
        <Field label="Field" name="field" value={field} placeholder="NAME=VALUE" />
        <Field label="Principal" name="principal" value={principal} size={10} />
        <Field label="Idempotency key" name="idempotency-key" value={key} />
        <Field label="Since (UTC)" name="since" value={since} placeholder="YYYY-MM-DD hh:mm" />
        <Field label="Until (UTC)" name="until" value={until} placeholder="YYYY-MM-DD hh:mm" />
        <Field label="From seq" name="from" value={given.from} size={10} />
        <button class="primary">Filter</button>
        {isFiltered && <a href={link("journal")}>Clear</a>}
        <Suggestions id="types" manifest={manifest} pattern={/: message (\S+) = Accepts(?!, query)/} />
        <Suggestions id="actors" manifest={manifest} pattern={/^actor ([^\s:]+) =/} />
      </Form>
      <Result query={query}>
        {({ rows: records, warning, note }) => {
          const hasMore = records.length > pageSize;
          const shown = from ? records.slice(0, pageSize) : records.slice(-pageSize);
          const hasOlder = from ? from !== "start" && shown[0]?.seq > 1 : hasMore;
          const hasNewer = from ? hasMore : before;
          const to = (position: Given | { from: number } | { before: number }) =>
            link("journal", { ...filter, internal, ...position });
          const start = hasOlder ? String(Number(from) || shown[0].seq) : (since ?? "start");
          return (
            <>
              <Warning text={warning} />
              <nav class="toolbar pager">
                <Step href={from !== "start" && to({ from: "start" })}>Oldest</Step>
                <Step href={shown.length > 0 && hasOlder && to({ before: shown[0].seq })}>← Older</Step>
                <Step href={shown.length > 0 && hasNewer && to({ from: shown.at(-1)!.seq + 1 })}>Newer →</Step>
                {from || before ? (
                  <Step href={to({ before: since && "end" })}>Newest</Step>
                ) : (
                  <button onClick={query.retry}>Refresh</button>
                )}
                <label
                  class="switch"
                  title="Sessions, checkpoints and other records that the nodes write for themselves"
                >
                  <input
                    type="checkbox"
                    name="internal"
                    checked={!!internal}
                    onChange={() => go("journal", { ...given, internal: internal ? "" : "yes" })}
                  />
                  Internal records
                </label>
                {selectsContent && (
                  <span class="note">
                    This filter finds no timer firings or messages between actors. The history of an actor has those.
                  </span>
                )}
              </nav>
              <Page
                key={records}
                records={shown}
                span={
                  selectsContent || query.state !== "done" || (shown.length === 0 && (from || before))
                    ? undefined
                    : { start, until }
                }
                empty={
                  <Empty title="No messages">
                    <p>{note && sentence(note)}</p>
                  </Empty>
                }
              />
            </>
          );
        }}
      </Result>
    </>
  );
}
