// SPDX-License-Identifier: Apache-2.0
import type { ComponentChildren } from "preact";
import { useQuery } from "../api";
import {
  ChangeText,
  Code,
  Empty,
  MessageText,
  Notice,
  Result,
  Step,
  Time,
  count,
  plural,
  sentence,
} from "../components";
import { type Given, link } from "../route";
import type { Invocation, Timer, Trace as TraceResult } from "../types";
import { Verified, isWhole } from "../verification";

const maxChanges = 100;
const maxIndent = 8;

function InvocationCard({ invocation }: { invocation: Invocation }) {
  const { id, actor, kind, message, changes, effects, trap, call_failure } = invocation;
  const row = (label: string, content: ComponentChildren) => (
    <div class={`row ${label}`}>
      <dt>{label}</dt>
      <dd>{content}</dd>
    </div>
  );
  const timer = (label: string) => (each: Timer) =>
    row(
      label,
      <>
        <MessageText message={each.message} />{" "}
        {each.deadline ? (
          <>
            at <Time time={each.deadline} /> UTC
          </>
        ) : (
          `at the end of session ${each.session}`
        )}
      </>,
    );
  return (
    <article class="card">
      <header>
        <a href={link("state", { path: actor, at: id })} title="Show the actor after this handler">
          <code>
            <b>{actor}</b>
          </code>
        </a>
        <span class="badge">
          {kind}
          {call_failure && `: ${call_failure}`}
        </span>
        <span class="wide">
          <MessageText message={message} />
        </span>
        <code class="note" title="Invocation ID">
          {id}
        </code>
      </header>
      <dl>
        {invocation.created && row("create", "The actor is new.")}
        {invocation.log?.map((line) => row("log", <Code text={line} />))}
        {invocation.applied?.slice(0, maxChanges).map(({ object, change }) =>
          row(
            "apply",
            <>
              <MessageText message={change} /> to <code>{object}</code>
            </>,
          ),
        )}
        {changes
          .slice(0, maxChanges)
          .map((change) => row("change", <ChangeText actor={actor} at={id} change={change} />))}
        {changes.length > maxChanges && row("change", `and ${count(changes.length - maxChanges)} more`)}
        {invocation.timers_cancelled?.map(timer("cancel timer"))}
        {invocation.timers_set?.map(timer("set timer"))}
        {trap &&
          row(
            "trap",
            <>
              <b>{trap.kind}</b> <Code text={trap.what} />
              {trap.source && (
                <div class="note">
                  {trap.source === "unknown" ? (
                    "Compile with -g to see the source line."
                  ) : (
                    <>
                      at <code>{trap.source}</code>
                    </>
                  )}
                </div>
              )}
            </>,
          )}
        {invocation.rolled_back && row("undo", "The handler was rolled back with its transaction.")}
        {effects.map(({ kind, message, target }) =>
          row(
            kind,
            kind === "failure" ? (
              `The failure is reported to ${target ?? "the client"}.`
            ) : (
              <>
                <MessageText message={message} />
                {target && (
                  <>
                    {" "}
                    to <code>{target}</code>
                  </>
                )}
              </>
            ),
          ),
        )}
        {invocation.stopped && row("stop", "The actor is deleted.")}
      </dl>
    </article>
  );
}

function Subtree({ root, all, depth }: { root: Invocation; all: Invocation[]; depth: number }) {
  const children = all.filter(({ parent }) => parent === root.id);
  return (
    <li>
      <InvocationCard invocation={root} />
      {children.length > 0 && (
        <ul class={depth < maxIndent || children.length > 1 ? "tree branch" : "tree"}>
          {children.map((child) => (
            <Subtree key={child.id} root={child} all={all} depth={depth + 1} />
          ))}
        </ul>
      )}
    </li>
  );
}

/** Shows the causal tree of a request or a timer. */
export function Trace({ given: { at = "end", timers } }: { given: Given }) {
  const query = useQuery<TraceResult>("trace", { at, timers });
  const seq = /^\d+$/.test(at) ? Number(at) : undefined;
  return (
    <>
      <div class="toolbar title">
        <h1>{seq ? `Seq ${count(seq)}` : /^[\d.]+$/.test(at) ? `Invocation ${at}` : `Position ${at}`}</h1>
        {seq && (
          <>
            <Step href={seq > 1 && link("trace", { at: seq - 1 })}>← Previous</Step>
            <Step href={link("trace", { at: seq + 1 })}>Next →</Step>
            <Step href={link("journal", { from: seq })}>Show in the journal</Step>
          </>
        )}
      </div>
      <Result query={query} target={seq}>
        {({ trees = [], note, ...replay }) => (
          <Verified replay={replay}>
            {trees.length === 0 && isWhole(replay) && (
              <Empty title="No handler call found">
                <p>{note && sentence(note)}</p>
              </Empty>
            )}
            {trees.map(({ invocations, pending, truncated }) => (
              <>
                <p class="note">
                  <Time time={invocations[0].time} /> UTC · {plural(invocations.length, "handler call")}
                </p>
                <ul class="tree">
                  <Subtree root={invocations[0]} all={invocations} depth={0} />
                </ul>
                {truncated && (
                  <Notice>
                    Some handler calls are not shown. The command <code>replay trace</code> lists them all.
                  </Notice>
                )}
                {!truncated && pending > 0 && (
                  <Notice>The replay ends with {plural(pending, "message")} pending.</Notice>
                )}
                {!timers && invocations.some(({ timers_set }) => timers_set) && (
                  <p>
                    <Step href={link("trace", { at, timers: 10 })}>Follow the timers</Step>
                  </p>
                )}
              </>
            ))}
            {(trees.length > 0 || !isWhole(replay)) && note && <Notice>{sentence(note)}</Notice>}
          </Verified>
        )}
      </Result>
    </>
  );
}
