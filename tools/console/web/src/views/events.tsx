// SPDX-License-Identifier: Apache-2.0
// The releases, breaks, skips and gaps of the journal.
import { Notice, sentence } from "../components";
import { link } from "../route";
import type { HistoryEvent } from "../types";
import { seqsText } from "../verification";

const tints = { release: "accent", break: "warning", skip: "bad", gap: "unknown" };

export const EventBadge = ({ kind }: Pick<HistoryEvent, "kind">) => <span class={`badge ${tints[kind]}`}>{kind}</span>;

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
            <b>
              Seq {seqsText(event)} is inside a {event.kind}.
            </b>{" "}
            {sentence(event.text)}
          </span>
          <a href={link("timeline")}>Timeline</a>
        </Notice>
      ))}
    </>
  );
}
