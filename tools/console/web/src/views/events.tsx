// SPDX-License-Identifier: Apache-2.0
// The releases, breaks, skips and gaps of the journal.
import { Notice, Warning, sentence } from "../components";
import { link } from "../route";
import type { HistoryEvent, Rows } from "../types";

const tints = { release: "accent", break: "warning", skip: "bad", gap: "unknown" };

export const EventBadge = ({ kind }: Pick<HistoryEvent, "kind">) => <span class={`badge ${tints[kind]}`}>{kind}</span>;

/** Removes the notes about breaks from a command's stderr, for a view that shows the breaks itself. */
export const withoutBreaks = (remarks = "") =>
  remarks.replace(/^(the history has a break|this member has diverged):.*(\n .*)*\n?/gm, "").trim();

/** Shows the rest of what a command that returned rows wrote to stderr. */
export function Remarks({ result }: { result?: Rows<unknown> }) {
  const note = withoutBreaks(result?.note);
  return (
    <>
      <Warning text={withoutBreaks(result?.warning)} />
      {note && <p class="note error">{sentence(note)}</p>}
    </>
  );
}

/** Names the breaks and gaps that overlap the sequence numbers from `first` to `last`. */
export function BreaksAndGaps({ events, first, last }: { events: HistoryEvent[]; first: number; last: number }) {
  const overlapping = events.filter(
    ({ kind, first_seq, last_seq }) => (kind === "break" || kind === "gap") && first_seq <= last && last_seq >= first,
  );
  return (
    <>
      {overlapping.map((event) => (
        <Notice kind="warning">
          <span class={`in-${event.kind}`}>
            <EventBadge kind={event.kind} /> {sentence(event.text)}
          </span>
          <a href={link("timeline")}>Timeline</a>
        </Notice>
      ))}
    </>
  );
}
