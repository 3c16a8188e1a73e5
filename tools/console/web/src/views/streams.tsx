// SPDX-License-Identifier: Apache-2.0
import { useQuery } from "../api";
import { Empty, Field, Form, JsonCell, Result, Time, actorName, count, namesIn } from "../components";
import { type Given, go, link } from "../route";
import { Table, numeric, wide } from "../table";
import type { Exact, Manifest } from "../types";
import { Search, sqlText } from "./search";

interface StreamEvent {
  actor: Exact;
  number: number;
  seq: number | null;
  time: string;
  type: string;
  fields: string | null;
}

function Events({ stream, given: { key, text, to, skip } }: { stream: string; given: Given }) {
  const [, type, name] = /^(.*)\.(.*)$/s.exec(stream) ?? [];
  return (
    <>
      <Form submit={(values) => go("streams", { stream, ...values })}>
        <Field label="Actor key" name="key" value={key} placeholder="any" />
        <Field label="Text in the event" name="text" value={text} size={38} />
        <button class="primary">Search</button>
      </Form>
      <Search<StreamEvent>
        key={location.hash}
        table={{ events: key ? `${actorName(type, key)}.${name}` : stream }}
        page={{ to, skip }}
        nothing="No events"
        select={`select * from events where instr(lower(printf('%s %s', type, fields)), lower(${sqlText(text ?? "")})) order by rowid desc`}
        linkTo={(page) => link("streams", { stream, key, text, ...page })}
      >
        {(rows) => (
          <Table
            class="stream"
            columns={["Actor", numeric("Event"), "Time (UTC)", numeric("Caused by"), "Type", wide("Fields")]}
          >
            {rows.map((event) => (
              <tr key={`${actorName(type, event.actor)} ${event.number} ${event.time}`}>
                <td>
                  <a href={link("state", { path: actorName(type, event.actor), at: event.seq ?? event.time })}>
                    <code>{actorName(type, event.actor)}</code>
                  </a>
                </td>
                <td class="number">{count(event.number)}</td>
                <td class="note">
                  <Time time={event.time} />
                </td>
                <td class="number">
                  {event.seq === null ? "timer" : <a href={link("trace", { at: event.seq })}>{count(event.seq)}</a>}
                </td>
                <td>
                  <code class="type">{event.type}</code>
                </td>
                <td class="wide">
                  <JsonCell text={event.fields} />
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Search>
    </>
  );
}

/** Lists a stream's events, newest first. They come from a replay, so they include those that the actors have dropped. */
export function Streams({ given }: { given: Given }) {
  return (
    <Result query={useQuery<Manifest>("manifest", {})}>
      {(manifest) => {
        const streams = namesIn(manifest, /^actor (\S+): stream (\S+) =/),
          stream = given.stream ?? streams[0];
        return !stream ? (
          <Empty title="No streams">
            <p>No actor type of this application has a stream.</p>
          </Empty>
        ) : (
          <>
            <nav class="toolbar">
              {streams.map((each) => (
                <a class="button" aria-current={each === stream} href={link("streams", { stream: each })}>
                  {each}
                </a>
              ))}
            </nav>
            <Events stream={stream} given={given} />
          </>
        );
      }}
    </Result>
  );
}
