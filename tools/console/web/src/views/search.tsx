// SPDX-License-Identifier: Apache-2.0
// Searches history backwards with SQL. History must be replayed, so the search takes one range of records at a time.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useQuery } from "../api";
import { Empty, Result, Step, count } from "../components";
import type { Parameters } from "../route";
import type { Range, Rows } from "../types";
import { BreaksAndGaps, Remarks } from "./events";

const pageSize = 50;
const firstWindow = 50_000,
  largestWindow = 5_000_000;

export const sqlText = (text: string) => `'${text.replaceAll("'", "''")}'`;

interface SearchProps<T> {
  /** Selects a table of `state sql`. */
  table: Parameters;
  /** A SELECT statement with an ORDER BY that puts the newest row first. */
  select: string;
  /** The page starts at row `skip` of the records up to `to`. */
  page: { to?: string; skip?: string };
  linkTo: (page: Parameters) => string;
  nothing: string;
  children: (rows: T[]) => ComponentChildren;
}

function Windows<T>({
  range: { positions, events },
  table,
  select,
  page,
  linkTo,
  nothing,
  children,
}: SearchProps<T> & { range: Range }) {
  const oldest = positions.first.seq + 1,
    newest = Math.min(Number(page.to) || Infinity, positions.last.seq),
    skip = Number(page.skip) || 0;
  // The table of a stream's events cannot span releases.
  const activations = events
    .filter(({ kind, first_seq }) => table.events && kind === "release" && first_seq > oldest)
    .map(({ first_seq }) => first_seq);
  const [{ end, size }, setWindow] = useState({ end: newest, size: skip > 0 ? largestWindow : firstWindow });
  const to = activations.includes(end) ? end - 1 : end;
  const from = Math.max(oldest, to - size + 1, ...activations.filter((seq) => seq < to).map((seq) => seq + 1));
  // Timers can fire after the last record.
  const last = to === positions.last.seq ? positions.last.time : to;
  const query = useQuery<Rows<T>>(
    "sql",
    from <= to ? { ...table, from, to: last, query: `${select} limit ${pageSize + 1} offset ${skip}` } : null,
  );
  const continues = query.state === "done" && query.data!.rows.length === 0 && from > oldest;
  useEffect(() => {
    if (continues) setWindow({ end: from - 1, size: Math.min(4 * size, largestWindow) });
  }, [continues, from]);
  if (from > to)
    return (
      <Empty title={nothing}>
        <p>This part of the journal is empty.</p>
      </Empty>
    );
  const isSettled = query.state !== "loading" && !continues;
  const hasMore = (query.data?.rows.length ?? 0) > pageSize;
  return (
    <>
      <BreaksAndGaps events={events} first={from} last={newest} />
      <nav class="toolbar pager">
        <Step
          href={
            isSettled && (hasMore ? linkTo({ to, skip: skip + pageSize }) : from > oldest && linkTo({ to: from - 1 }))
          }
        >
          ← Older
        </Step>
        <Step href={page.to && linkTo({})}>Newest</Step>
        <span class="note">
          Messages {count(from)} to {count(newest)}
        </span>
      </nav>
      <Result query={continues ? { ...query, state: "loading" } : query} target={to}>
        {(result) => (
          <>
            <Remarks result={result} />
            {result.rows.length > 0 ? children(result.rows.slice(0, pageSize)) : isSettled && <Empty title={nothing} />}
          </>
        )}
      </Result>
    </>
  );
}

/** Shows the newest rows of a query. It continues with older records until it finds a row. */
export function Search<T>(props: SearchProps<T>) {
  const range = useQuery<Range>("range", {});
  return <Result query={range}>{(data) => <Windows {...props} range={data} />}</Result>;
}
