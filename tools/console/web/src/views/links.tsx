// SPDX-License-Identifier: Apache-2.0
import { parseExactly, useQuery } from "../api";
import { Empty, MessageText, Result, Time, Warning, actorName, count, namesIn, sentence } from "../components";
import { link } from "../route";
import { Table, numeric, wide } from "../table";
import type { Manifest, Rows } from "../types";

const linkType = "lockstep.GroupLink",
  listedCalls = 20;

interface Summary {
  name: string;
  completed: number;
  open: number;
  received: number;
  unconfirmed: number;
}
/** A link, with one of its oldest open calls if it has any. */
interface Row extends Summary {
  number: number | null;
  time: string | null;
  fields: string | null;
}

/** One query reads all of this at one position. */
const select = `
  with open_calls as (
    select *, row_number() over (partition by actor order by number) as place from GroupLink_calls
    where (actor, number) not in (select actor, key from GroupLink_progress_closed_calls))
  select link.actor as name, progress_received_outcomes_number as completed, progress_received_calls_number as received,
    (select count(*) from open_calls where actor = link.actor) as open,
    (select count(*) from GroupLink_outcomes where actor = link.actor) as unconfirmed, number, time, fields
  from GroupLink as link left join open_calls on open_calls.actor = link.actor and place <= ${listedCalls}
  order by name, number`;

function OpenCall({ row }: { row: Row }) {
  const { seq, caller, callee, ...carried } = parseExactly(row.fields!);
  const [[type, fields]] = Object.entries(carried);
  return (
    <tr>
      <td class="note">
        <Time time={row.time!} />
      </td>
      <td class="number">
        <a href={link("trace", { at: seq })}>{count(seq)}</a>
      </td>
      <td>
        <a href={link("state", { path: caller })}>
          <code>{caller}</code>
        </a>
      </td>
      <td>
        <code>{callee}</code> in {row.name}
      </td>
      <td class="wide">
        <MessageText message={{ type, fields }} />
      </td>
    </tr>
  );
}

function Tables({ rows }: { rows: Row[] }) {
  const links = rows.filter((row, i) => row.name !== rows[i - 1]?.name),
    calls = rows.filter((row) => row.fields !== null);
  if (links.length === 0)
    return (
      <Empty title="No links">
        <p>
          No relay has linked this group yet. Run <code>lockstep cluster link</code>.
        </p>
      </Empty>
    );
  return (
    <>
      <Table
        class="links"
        columns={[
          "Group",
          numeric("Completed calls"),
          numeric("Open calls"),
          wide("Oldest open call (UTC)"),
          numeric("Received calls"),
          numeric("Unconfirmed outcomes"),
        ]}
      >
        {links.map((row) => (
          <tr key={row.name}>
            <td>
              <a href={link("state", { path: actorName(linkType, row.name) })}>{row.name}</a>
            </td>
            <td class="number">{count(row.completed)}</td>
            <td class="number">{count(row.open)}</td>
            <td class="wide note">{row.time && <Time time={row.time} />}</td>
            <td class="number">{count(row.received)}</td>
            <td class="number">{count(row.unconfirmed)}</td>
          </tr>
        ))}
      </Table>
      {calls.length > 0 && (
        <>
          <h2>Oldest open calls</h2>
          <Table class="calls" columns={["Time (UTC)", numeric("Caused by"), "Caller", "Callee", wide("Request")]}>
            {calls.map((row) => (
              <OpenCall key={`${row.name} ${row.number}`} row={row} />
            ))}
          </Table>
        </>
      )}
    </>
  );
}

function LinkList() {
  const query = useQuery<Rows<Row>>("sql", { query: select });
  return (
    <>
      <div class="toolbar">
        <button onClick={query.retry}>Latest</button>
      </div>
      <Result query={query}>
        {({ rows, warning, note }) => (
          <>
            <Warning text={warning} />
            <Tables rows={rows} />
            {note && <p class="note">{sentence(note)}</p>}
          </>
        )}
      </Result>
    </>
  );
}

/** Lists this group's links to other groups, as of the end of its journal. */
export function Links() {
  return (
    <Result query={useQuery<Manifest>("manifest", {})}>
      {(manifest) =>
        namesIn(manifest, /^actor (\S+): stream (\S+) =/).includes(`${linkType}.calls`) ? (
          <LinkList />
        ) : (
          <Empty title="No links">
            <p>This application has no GroupLink, so it cannot call other groups.</p>
          </Empty>
        )
      }
    </Result>
  );
}
