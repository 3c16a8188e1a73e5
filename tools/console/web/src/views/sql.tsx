// SPDX-License-Identifier: Apache-2.0
import { useQuery } from "../api";
import {
  Code,
  Empty,
  Failure,
  Field,
  Form,
  Result,
  Warning,
  count,
  namesIn,
  plural,
  sentence,
  valueText,
} from "../components";
import { type Given, go, link } from "../route";
import { Table } from "../table";
import type { Exact, Manifest, Rows } from "../types";

const maxRows = 1000;
const listTables =
  "select m.name, group_concat(c.name, ', ') as columns from sqlite_schema m, pragma_table_info(m.name) c group by m.name";

/** Runs `state sql`. `source` is empty for the state, "requests", or the name of a stream. Without a query, lists the tables. */
export function Sql({ given: { query: text, source, at, from, to } }: { given: Given }) {
  const manifest = useQuery<Manifest>("manifest", {});
  const streams = namesIn(manifest.data, /^actor (\S+): stream (\S+) =/);
  const position = !source ? { at } : { from, to };
  const table = !source ? {} : source === "requests" ? { requests: "yes" } : { events: source };
  // The list of tables needs no history.
  const query = useQuery<Rows<Record<string, Exact>>>("sql", {
    ...table,
    ...(text || !source ? position : { from: "end" }),
    query: text || listTables,
  });
  const submitOnControlEnter = (event: KeyboardEvent) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey))
      (event.target as HTMLTextAreaElement).form!.requestSubmit();
  };
  return (
    <>
      <nav class="toolbar">
        {["", "requests", ...streams].map((each) => (
          <a class="button" aria-current={each === (source ?? "")} href={link("sql", { source: each })}>
            {each === "" ? "State" : each === "requests" ? "Requests" : each}
          </a>
        ))}
      </nav>
      <Failure query={manifest} subject="The streams" />
      <Form
        submit={(values) => {
          go("sql", { source, ...values });
          query.retry();
        }}
      >
        <textarea
          name="query"
          aria-label="SQL query"
          rows={4}
          spellcheck={false}
          defaultValue={text}
          placeholder="A SELECT statement in SQLite's dialect. Ctrl+Enter runs it."
          onKeyDown={submitOnControlEnter}
        />
        {!source ? (
          <Field label="Position" name="at" value={at} placeholder="end, seq or time" />
        ) : (
          <>
            <Field label="From" name="from" value={from} placeholder="start, seq or time" />
            <Field label="To" name="to" value={to} placeholder="end, seq or time" />
          </>
        )}
        <button class="primary">Run</button>
        {text && <a href={link("sql", { source, ...position })}>List the tables</a>}
      </Form>
      <Result query={query}>
        {({ rows, warning, note }) => (
          <>
            <Warning text={warning} />
            {rows.length === 0 ? (
              <Empty title="No rows" />
            ) : (
              <div class="scroll">
                <Table class="rows" columns={Object.keys(rows[0])}>
                  {rows.slice(0, maxRows).map((row) => (
                    <tr>
                      {Object.values(row).map((cell, column) => (
                        <td>
                          {!text && column === 0 ? (
                            <a href={link("sql", { source, ...position, query: `select * from ${cell} limit 100` })}>
                              <code>{cell as string}</code>
                            </a>
                          ) : cell === null ? (
                            <span class="note">null</span>
                          ) : (
                            <Code text={typeof cell === "string" ? cell : valueText(cell)} />
                          )}
                        </td>
                      ))}
                    </tr>
                  ))}
                </Table>
              </div>
            )}
            <p class="note error">
              {rows.length > maxRows && `The first ${count(maxRows)} of `}
              {plural(rows.length, text ? "row" : "table")}. {note && sentence(note)}
            </p>
          </>
        )}
      </Result>
    </>
  );
}
