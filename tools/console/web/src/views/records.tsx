// SPDX-License-Identifier: Apache-2.0
import { type ComponentChildren, Fragment } from "preact";
import { Principal, Time, Value, actorName, count, timestamp, valueText } from "../components";
import { link } from "../route";
import { Table, numeric } from "../table";
import type { Exact, HistoryEvent, JournalRecord } from "../types";
import { EventBadge } from "./events";

/** These control records also name an actor. */
const controlTypesWithActor = ["lookup", "resolve", "compact"];
export const isRequest = ({ actor_type, type }: JournalRecord) => !!actor_type && !controlTypesWithActor.includes(type);

const eventKinds = new Map<string, HistoryEvent["kind"]>([
  ["activate", "release"],
  ["break", "break"],
  ["skip", "skip"],
]);

function Fields({ record }: { record: JournalRecord }) {
  const { type, body } = record;
  if (isRequest(record) || typeof body !== "object" || body === null) return <Value value={body} />;

  const { last_activity_ns, ...fields } = body as Record<string, Exact>;
  if (type === "activate")
    return (
      <>
        Release {valueText(fields.to_release)} replaces release {valueText(fields.from_release)}.
      </>
    );
  if (type === "break")
    return (
      <>
        The results after{" "}
        <a href={link("journal", { from: Number(fields.equal_seq) + 1 })}>seq {count(Number(fields.equal_seq))}</a>, up
        to batch {count(Number(fields.last_batch))}, may differ from what clients were told.
      </>
    );
  if (type === "skip")
    return (
      <>
        Invocation <a href={link("trace", { at: String(fields.invocation) })}>{String(fields.invocation)}</a> crashed.
        {fields.effect !== undefined && ` The skip ${fields.effect}.`}
        {fields.break !== undefined && " This skip is also a break."}
      </>
    );
  return <Value value={last_activity_ns ? { ...fields, last_activity: timestamp(last_activity_ns) } : fields} />;
}

/**
 * `outcomeOf` adds a column with the outcome of each request. `rowsBefore` adds rows before the record with the given
 * index. It is also called for the end of the list.
 */
export function RecordTable({
  records,
  marked,
  outcomeOf,
  rowsBefore,
}: {
  records: JournalRecord[];
  marked?: number;
  outcomeOf?: (seq: number) => ComponentChildren;
  rowsBefore?: (index: number) => ComponentChildren;
}) {
  const width = outcomeOf ? "half" : "wide";
  const columns = [numeric("Seq"), "Time (UTC)", "Actor", "Type", { title: "Fields", class: width }];
  if (outcomeOf) columns.push({ title: "Outcome", class: "half" });
  return (
    <Table class="records" columns={columns}>
      {records.map((record, index) => {
        const { seq, time_ns, actor_type, key, principal, type } = record;
        const actor = actor_type && actorName(actor_type, key);
        const trace = isRequest(record) && link("trace", { at: seq });
        const event = trace ? undefined : eventKinds.get(type);
        return (
          <Fragment key={seq}>
            {rowsBefore?.(index)}
            <tr class={seq === marked ? "marked" : trace ? "" : event ? "event" : "control"}>
              <td class="number">
                {trace ? (
                  <a href={trace} title="Show what this message caused">
                    {count(seq)}
                  </a>
                ) : (
                  count(seq)
                )}
              </td>
              <td class="note">
                <Time time={timestamp(time_ns)} />
              </td>
              <td>
                {actor && (
                  <a href={link("state", { path: actor, at: seq })} title="Show the actor after this message">
                    <code>{actor}</code>
                  </a>
                )}
              </td>
              <td>
                {trace ? (
                  <a href={trace}>
                    <code class="type">{type}</code>
                  </a>
                ) : event ? (
                  <EventBadge kind={event} />
                ) : (
                  <code>{type}</code>
                )}
              </td>
              <td class={width} colSpan={outcomeOf && !trace ? 2 : 1}>
                <Fields record={record} />
                <Principal id={principal} />
              </td>
              {outcomeOf && trace && <td class="half outcome">{outcomeOf(seq)}</td>}
            </tr>
          </Fragment>
        );
      })}
      {rowsBefore?.(records.length)}
    </Table>
  );
}
