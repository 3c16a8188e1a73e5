// SPDX-License-Identifier: Apache-2.0
// The journal holds no replies. The outcome of a request comes from a replay, through `state sql --requests`.
import { useEffect, useState } from "preact/hooks";
import { type Query, useQuery } from "../api";
import { Code, Failure, JsonCell, Loading, Notice, Warning, count, sentence } from "../components";
import type { Range, RequestOutcome, Rows } from "../types";
import { withoutBreaks } from "./events";

const outcomes: Record<string, { label?: string; tint: "good" | "warning" | "bad" | "unknown" | ""; meaning: string }> =
  {
    reply: { label: "success", tint: "good", meaning: "The request took effect, with this reply." },
    no_reply: { label: "success", tint: "good", meaning: "The request took effect. Its handlers sent no reply." },
    refused: { tint: "warning", meaning: "The handler refused the request." },
    trap: { tint: "bad", meaning: "The handler failed, and its changes were undone." },
    incomplete: { tint: "bad", meaning: "The first handler succeeded, but a later one failed." },
    stuck: { tint: "bad", meaning: "A call that this request started got stuck." },
    rejected: { tint: "bad", meaning: "The request did not run." },
    retry: { tint: "", meaning: "This record repeats an earlier request, and did not run." },
    pending: { tint: "", meaning: "The journal ends before the request has an outcome." },
    unknown: { tint: "unknown", meaning: "This request could not be replayed." },
  };

export const failures = Object.keys(outcomes).filter((name) => ["warning", "bad"].includes(outcomes[name].tint));

/** The outcomes of a request in which a handler trapped. */
export const trapOutcomes = ["trap", "incomplete", "stuck"];

export const Outcome = ({ outcome, reply_type, reply, told }: Omit<RequestOutcome, "seq">) => (
  <>
    <span class={`badge ${outcomes[outcome]?.tint ?? ""}`} title={outcomes[outcome]?.meaning}>
      {outcomes[outcome]?.label ?? outcome}
    </span>{" "}
    <code class="type">{reply_type}</code> <JsonCell text={reply} />
    {told && (
      <div class="told">
        <b>Inside a break.</b>{" "}
        {told === "unknown" ? (
          "This copy has no record of what the client was told."
        ) : (
          <>
            The client was told <Code text={told} />
          </>
        )}
      </div>
    )}
  </>
);

const maxReplayedRecords = 50_000;

/** Divides requests into groups, newest first. One query covers each with a short replay. */
function groupsOf(seqs: number[], { positions }: Range): number[][] {
  const groups: number[][] = [];
  for (const seq of seqs.filter((each) => each > positions.first.seq).toReversed()) {
    const newest = groups.at(-1)?.[0] ?? Infinity;
    if (groups.length === 0 || newest - seq >= maxReplayedRecords) groups.push([]);
    groups.at(-1)!.push(seq);
  }
  return groups;
}

/**
 * Finds the outcomes of requests. A filter can select requests from all over the journal, so only the newest group is
 * replayed without a click. Returns the cell of a request, and the notices and the progress that belong around the table.
 */
export function useOutcomes(seqs: number[], range: Query<Range>) {
  const groups = range.data ? groupsOf(seqs, range.data) : [];
  const [results, setResults] = useState<Rows<RequestOutcome>[]>([]);
  const [wantsAll, setWantsAll] = useState(false);
  const group = wantsAll || results.length === 0 ? groups[results.length] : undefined;
  const query = useQuery<Rows<RequestOutcome>>(
    "sql",
    !group
      ? null
      : {
          requests: "yes",
          from: group.at(-1),
          to: group[0],
          query: `select seq, outcome, reply_type, reply, told from requests where seq in (${group})`,
        },
  );
  useEffect(() => {
    if (query.state === "done") setResults([...results, query.data!]);
  }, [query.state === "done" && query.data]);

  const known = new Map(results.flatMap(({ rows }) => rows).map((row) => [row.seq, row]));
  const remaining = groups.slice(results.length).flat();
  const isReplaying = range.state === "loading" || (group && (query.state === "loading" || query.state === "done"));
  const outcomeOf = (seq: number) => {
    if (known.has(seq)) return <Outcome {...known.get(seq)!} />;
    const isPruned = range.data && seq <= range.data.positions.first.seq;
    if (!isPruned && isReplaying && (!group || wantsAll || group.includes(seq)))
      return <span class="note">replaying</span>;
    return (
      <span
        class="badge unknown"
        title={
          isPruned
            ? "No snapshot precedes this request, so it cannot be replayed."
            : "This request has not been replayed."
        }
      >
        unknown
      </span>
    );
  };
  const remarks = (field: "warning" | "note") => [
    ...new Set(results.map((result) => withoutBreaks(result[field])).filter(Boolean)),
  ];
  const above = (
    <>
      {group && <Failure query={query} subject="The outcomes" />}
      {remarks("warning").map((text) => (
        <Warning text={text} />
      ))}
      {!group && remaining.length > 0 && (
        <Notice>
          <span>
            These requests are far apart in the journal. The outcomes of {count(remaining.length)} of them need further
            replays.
          </span>
          <button onClick={() => setWantsAll(true)}>Find all outcomes</button>
        </Notice>
      )}
    </>
  );
  const below = remarks("note").map((text) => <p class="note error">Outcomes: {sentence(text)}</p>);
  const progress = group && query.state === "loading" && <Loading query={query} target={group[0]} />;
  return { outcomeOf, above, below, progress };
}
