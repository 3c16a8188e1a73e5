// SPDX-License-Identifier: Apache-2.0
// The journal holds no replies. The outcome of a request comes from a replay, through `state sql --requests`.
import { useEffect, useState } from "preact/hooks";
import { useQuery } from "../api";
import { JsonCell, Notice, RecordTable, Result, count, sentence } from "../components";
import type { JournalRecord, Range, RequestOutcome, Rows } from "../types";

// A reply is not green, because an application can also reject a request with a reply.
const outcomes: Record<string, { tint: "accent" | "warning" | "bad" | ""; meaning: string }> = {
  reply: { tint: "accent", meaning: "The request got this reply." },
  refused: { tint: "warning", meaning: "The handler refused the request." },
  trap: { tint: "bad", meaning: "The handler failed, and its changes were undone." },
  incomplete: { tint: "bad", meaning: "The first handler succeeded, but a later one failed." },
  stuck: { tint: "bad", meaning: "A call that this request started got stuck." },
  rejected: { tint: "bad", meaning: "The request did not run." },
  no_reply: { tint: "", meaning: "No handler replied to the request." },
  retry: { tint: "", meaning: "This record repeats an earlier request, and did not run." },
  pending: { tint: "", meaning: "The journal ends before the request has an outcome." },
};

export const failures = Object.keys(outcomes).filter((name) => ["warning", "bad"].includes(outcomes[name].tint));

export const Outcome = ({ outcome, reply_type, reply }: Omit<RequestOutcome, "seq">) => (
  <>
    <span class={`badge ${outcomes[outcome]?.tint ?? ""}`} title={outcomes[outcome]?.meaning}>
      {outcome}
    </span>{" "}
    <code class="type">{reply_type}</code> <JsonCell text={reply} />
  </>
);

const maxReplayedRecords = 50_000;

/** Divides requests into groups, newest first. One query covers each: it is short, and stays within one release. */
function groupsOf(seqs: number[], { positions, releases }: Range): number[][] {
  const groups: number[][] = [];
  for (const seq of seqs.filter((each) => each > positions.first.seq).toReversed()) {
    const newest = groups.at(-1)?.[0] ?? Infinity;
    const spansReleases = releases.some(({ activated_seq = 0 }) => seq < activated_seq && activated_seq < newest);
    if (newest - seq >= maxReplayedRecords || spansReleases) groups.push([]);
    groups.at(-1)!.push(seq);
  }
  return groups;
}

/**
 * Shows records at once, and adds the outcomes of their requests when a replay has found them. A filter can select
 * requests from all over the journal, so only the newest group is replayed without a click.
 */
export function RecordsWithOutcomes({ records }: { records: JournalRecord[] }) {
  const seqs = records.filter(({ actor_type }) => actor_type).map(({ seq }) => seq);
  const range = useQuery<Range>("range", seqs.length > 0 ? {} : null);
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
          query: `select seq, outcome, reply_type, reply from requests where seq in (${group})`,
        },
  );
  useEffect(() => {
    if (query.state === "done") setResults([...results, query.data!]);
  }, [query.state === "done" && query.data]);

  const known = new Map(results.flatMap(({ rows }) => rows).map((row) => [row.seq, row]));
  const remaining = groups.slice(results.length).flat();
  const current = range.data ? group && query : seqs.length > 0 ? range : undefined;
  const hasStopped = current?.state === "failed" || current?.state === "cancelled";
  const outcomeOf = (seq: number) => {
    if (known.has(seq)) return <Outcome {...known.get(seq)!} />;
    const isPruned = range.data && seq <= range.data.positions.first.seq;
    if (!isPruned && current && !hasStopped && (!group || wantsAll || group.includes(seq)))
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
  const remarks = (field: "warning" | "note") => [...new Set(results.map((result) => result[field]).filter(Boolean))];
  return (
    <>
      {hasStopped && <Result<unknown> query={current}>{() => null}</Result>}
      {remarks("warning").map((text) => (
        <Notice kind="warning">
          <span class="error">{text}</span>
        </Notice>
      ))}
      {!current && remaining.length > 0 && (
        <Notice>
          <span>
            These requests are far apart in the journal. The outcomes of {count(remaining.length)} of them need further
            replays.
          </span>
          <button onClick={() => setWantsAll(true)}>Find all outcomes</button>
        </Notice>
      )}
      <RecordTable records={records} outcomeOf={outcomeOf} />
      {current && !hasStopped && (
        <div class="footer">
          <Result<unknown> query={current} target={group?.[0]}>
            {() => null}
          </Result>
        </div>
      )}
      {remarks("note").map((text) => (
        <p class="note">Outcomes: {sentence(text)}</p>
      ))}
    </>
  );
}
