// SPDX-License-Identifier: Apache-2.0
import { parseExactly, useQuery } from "../api";
import { Empty, MessageText, Notice, Result, Warning, count, sentence } from "../components";
import { type Given, link } from "../route";
import type { Bisection, ClusterStatus, Difference, Info, JournalRecord, Replica, Rows } from "../types";
import { RecordTable } from "./records";

const shortPath = (path: string) => path.split("/").slice(-2).join("/");

const causes = {
  handler: "A handler computed different results from the same state and message.",
  memory: "The state changed, but no tracked write by a handler explains the change.",
  journal: "The two journals hold different records.",
  unknown: "The recorded data does not show the cause.",
};

/** Shows `value` and highlights where it differs from `otherValue`: all but their common prefix and suffix. */
function Marked({ value, otherValue }: { value: string; otherValue: string }) {
  const [text, other] = [value, otherValue].map((each) => each.split(/\b/));
  let start = 0,
    end = 0;
  while (start < text.length && text[start] === other[start]) ++start;
  while (start + end < Math.min(text.length, other.length) && text.at(-1 - end) === other.at(-1 - end)) ++end;
  return (
    <code>
      {text.slice(0, start).join("")}
      <mark>{text.slice(start, text.length - end).join("")}</mark>
      {text.slice(text.length - end).join("")}
    </code>
  );
}

function DifferenceRows({
  difference: { kind, name, a, b, stores },
  at,
  isFirst,
}: {
  difference: Difference;
  at?: string;
  isFirst: boolean;
}) {
  return (
    <tbody class={isFirst ? "marked" : ""}>
      <tr>
        <th>
          {kind === "field" && at ? (
            <a href={link("history", { path: name, to: at })} title="What changed this value?">
              <code>{name}</code>
            </a>
          ) : (
            <code>{name}</code>
          )}
          {isFirst && <div class="note alarm">First difference</div>}
        </th>
        <td>
          <Marked value={a} otherValue={b} />
        </td>
        <td>
          <Marked value={b} otherValue={a} />
        </td>
      </tr>
      {stores.map((store) => (
        <tr>
          <td class="note source" colSpan={3}>
            Written by <code>{store.function}</code>
            {store.file && (
              <>
                {" "}
                at{" "}
                <code title={store.file}>
                  {shortPath(store.file)}:{store.line}
                </code>
              </>
            )}
          </td>
        </tr>
      ))}
    </tbody>
  );
}

function Neighbours({ seq }: { seq: number }) {
  const query = useQuery<Rows<JournalRecord>>("messages", { range: `${Math.max(1, seq - 3)}..${seq + 3}`, limit: 6 });
  return (
    <>
      <h2>The journal around message {count(seq)}</h2>
      <Result query={query}>
        {({ rows, warning }) => (
          <>
            <Warning text={warning} />
            <RecordTable records={rows} marked={seq} />
          </>
        )}
      </Result>
    </>
  );
}

function Comparison({ found }: { found: Bisection }) {
  const { cause, a, b, invocation, actor, differences, values_at_batch } = found;
  if (cause === "none")
    return (
      <Empty title="No divergence">
        <p>The replicas are equal up to batch {count(found.last_equal_batch)}.</p>
      </Empty>
    );
  const heading = ({ node, path, reproduced }: Replica) => (
    <th>
      {node ? `Node ${node}` : "Replica"} {reproduced && <span class="badge">reproduced by this replay</span>}
      <div class="note" title={path}>
        {shortPath(path)}
      </div>
    </th>
  );
  const message = invocation && {
    type: invocation.type,
    fields: invocation.message ? parseExactly(invocation.message) : undefined,
  };
  return (
    <>
      <Notice kind="bad">
        <span>
          <b>
            Equal up to batch {count(found.last_equal_batch)}, different at batch {count(found.first_different_batch)}.
          </b>{" "}
          {causes[cause]}
        </span>
      </Notice>
      {invocation && (
        <>
          <h2>First message with different results</h2>
          <article class="card first-message">
            <header>
              <a href={link("state", { path: actor, at: invocation.id })}>
                <code>
                  <b>{actor}</b>
                </code>
              </a>
              <span class="wide">
                <MessageText message={message!} />
              </span>
              <a href={link("trace", { at: invocation.id })}>invocation {invocation.id}</a>
            </header>
          </article>
        </>
      )}
      <h2>{values_at_batch ? `Values at the end of batch ${count(values_at_batch)}` : "Values that differ"}</h2>
      <table class="sides">
        <thead>
          <tr>
            <th />
            {heading(a)}
            {heading(b)}
          </tr>
        </thead>
        {differences.map((difference, i) => (
          <DifferenceRows difference={difference} at={invocation?.id} isFirst={i === 0} />
        ))}
        {differences.length === 0 && (
          <tbody>
            <tr>
              <td class="note" colSpan={3}>
                The values are unknown.
              </td>
            </tr>
          </tbody>
        )}
      </table>
      {found.actors.length > 0 && (
        <p>
          Actors that differ:{" "}
          <code>
            {found.actors
              .slice(0, 10)
              .map(({ actor }) => actor)
              .join(", ")}
          </code>
          {found.actors.length > 10 && ` and ${count(found.actors.length - 10)} more`}
        </p>
      )}
      {found.hosts_differ_in.length > 0 && (
        <p>
          The hosts differ in: <code>{found.hosts_differ_in.join(", ")}</code>
        </p>
      )}
      {found.undetermined.map((fact) => (
        <Notice kind="warning">{sentence(fact)}</Notice>
      ))}
      {invocation && invocation.seq > 0 && <Neighbours seq={invocation.seq} />}
    </>
  );
}

function Bisect({ other }: { other: string }) {
  return <Result query={useQuery<Bisection>("bisect", { other })}>{(found) => <Comparison found={found} />}</Result>;
}

/** Compares this member with the one named in the URL, or by default with one that has diverged (is fenced). */
function Members({ info, node }: { info: Info; node?: string }) {
  return (
    <Result query={useQuery<ClusterStatus>("cluster", {})}>
      {({ members }) => {
        const others = members.filter((member) => member.admin && member.node !== info.node && !member.error);
        const other =
          others.find((member) => String(member.node) === node) ??
          others.find(({ fenced_at }) => fenced_at) ??
          others[0];
        if (!other)
          return (
            <Empty title="No other member is reachable">
              <p>
                List the members' admin addresses in <code>[admin] members</code>.
              </p>
              <p>
                Or copy the divergence bundles (the <code>bundle-*</code> folders in the data directories) of two
                members to one machine, and run <code>{info.program} ui BUNDLE_A BUNDLE_B</code>.
              </p>
            </Empty>
          );
        return (
          <>
            <nav class="toolbar">
              Compare node {info.node} with
              {others.map((each) => (
                <a class="button" aria-current={each === other} href={link("divergence", { node: each.node })}>
                  Node {each.node}
                </a>
              ))}
            </nav>
            {!members.some(({ fenced_at }) => fenced_at) && (
              <Notice>
                This is the last divergence that the node recorded. No reachable member is currently fenced (stopped
                after diverging).
              </Notice>
            )}
            <Bisect other={other.admin} />
          </>
        );
      }}
    </Result>
  );
}

export function Divergence({ info, given }: { info: Info; given: Given }) {
  if (info.mode === "offline" && info.replicas.length > 1) return <Bisect other={info.replicas[1]} />;
  if (info.mode !== "member")
    return (
      <Empty title="Nothing to compare">
        <p>
          To compare two data directories or divergence bundles, run <code>{info.program} ui DIR OTHER</code>.
        </p>
      </Empty>
    );
  if (info.has_bundle) return <Members info={info} node={given.node} />;
  return (
    <Empty title="This node has recorded no divergence">
      <p>
        The members compare their hashes at every checkpoint. If the hashes differ, each member saves diagnostic files
        (a divergence bundle), and this page shows the cause.
      </p>
      <p>
        <a href={link("cluster")}>Show the checkpoint hashes</a>
      </p>
    </Empty>
  );
}
