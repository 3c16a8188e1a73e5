// SPDX-License-Identifier: Apache-2.0
import { useQuery } from "../api";
import { Empty, Field, Form, Notice, Result, Step, Suggestions, sentence } from "../components";
import { type Given, go, link } from "../route";
import type { JournalRecord, Manifest, Rows } from "../types";
import { RecordsWithOutcomes } from "./outcomes";

const pageSize = 50;

/** Lists the page that starts at `from`, or else the page that ends before `before` or at the end of the journal. */
export function Journal({ given }: { given: Given }) {
  const { type, actor, field, principal, "idempotency-key": key, since, until, before } = given;
  const from = given.from || (since && !before ? "start" : "");
  const filter = { type, actor, field, principal, "idempotency-key": key, since, until };
  // Fetch one extra record, to learn whether there is another page.
  const page = from
    ? { range: `${from}..end`, limit: pageSize + 1 }
    : { range: before && `start..${before}`, last: pageSize + 1 };
  const query = useQuery<Rows<JournalRecord>>("messages", { ...filter, ...page });
  const manifest = useQuery<Manifest>("manifest", {}).data;
  const isFiltered = Object.values(filter).some(Boolean);
  return (
    <>
      <Form
        submit={(values) => {
          go("journal", values);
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
            link("journal", { ...filter, ...position });
          return (
            <>
              {warning && (
                <Notice kind="bad">
                  <span class="error">{warning}</span>
                </Notice>
              )}
              <nav class="toolbar pager">
                <Step href={from !== "start" && to({ from: "start" })}>Oldest</Step>
                <Step href={shown.length > 0 && hasOlder && to({ before: shown[0].seq })}>← Older</Step>
                <Step href={shown.length > 0 && hasNewer && to({ from: shown.at(-1)!.seq + 1 })}>Newer →</Step>
                {from || before ? (
                  <Step href={to({ before: since && "end" })}>Newest</Step>
                ) : (
                  <button onClick={query.retry}>Refresh</button>
                )}
                {actor && (
                  <span class="note">
                    The journal holds only client requests. An actor's history also shows messages from other actors.
                  </span>
                )}
              </nav>
              {shown.length > 0 ? (
                <RecordsWithOutcomes key={records} records={shown} />
              ) : (
                <Empty title="No messages">
                  <p>{sentence(note)}</p>
                </Empty>
              )}
            </>
          );
        }}
      </Result>
    </>
  );
}
