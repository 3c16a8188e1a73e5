// SPDX-License-Identifier: Apache-2.0
import { useQuery, useStatus } from "../api";
import { Field, Form, JsonCell, Notice, Principal, Result, Suggestions, Time, actorName, count } from "../components";
import { type Given, go, link } from "../route";
import { Table, numeric, wide } from "../table";
import type { Exact, Info, Manifest, Range, RequestOutcome } from "../types";
import { seqsText } from "../verification";
import { Outcome, failures } from "./outcomes";
import { Search, sqlText } from "./search";

interface FailedRequest extends RequestOutcome {
  time: string;
  principal: Exact;
  actor_type: string;
  actor: Exact;
  type: string;
  fields: string | null;
}

function StuckCalls({ info }: { info: Info }) {
  const { status, error } = useStatus(info);
  const { count: total = 0, first = [] } = status?.stuck_calls ?? {};
  if (info.mode === "offline")
    return (
      <p class="note">
        <a href={link("sql", { query: "select * from lockstep_timers where kind = 'call'" })}>
          List the stuck calls in the last state
        </a>
      </p>
    );
  if (error) return <Notice kind="bad">{error}</Notice>;
  if (total === 0) return <p class="note">{status ? "No call, timer or upgrade is stuck." : "Asking the node."}</p>;
  return (
    <>
      <Table class="stuck" columns={["ID", "Message", "Handler", wide("Trap"), numeric("Attempts")]}>
        {first.map(({ id, request, handler, trap, attempts }) => (
          <tr key={id}>
            <td>
              <a href={link("state", { path: id.replace(/#\d+$/, "") })}>
                <code>{id}</code>
              </a>
            </td>
            <td>
              <code class="type">{request}</code>
            </td>
            <td>
              <code>{handler}()</code>
            </td>
            <td class="wide trap">{trap}</td>
            <td class="number">{count(attempts)}</td>
          </tr>
        ))}
      </Table>
      <p class="note">
        {total > first.length && `These are ${first.length} of ${count(total)} stuck handlers. `}Remove the cause, or
        see <code>lockstep recover resolve --help</code>.
      </p>
    </>
  );
}

function Skips() {
  const maxSkips = 50;
  return (
    <Result query={useQuery<Range>("range", {})}>
      {({ events }) => {
        const skips = events
          .filter(({ kind }) => kind === "skip")
          .slice(-maxSkips)
          .toReversed();
        return skips.length === 0 ? (
          <p class="note">The journal has no skipped handler call.</p>
        ) : (
          <Table class="skips" columns={[numeric("Seq"), wide("Skipped handler call")]}>
            {skips.map((skip) => (
              <tr>
                <td class="number">{seqsText(skip)}</td>
                <td class="wide">
                  <a href={link("trace", { at: skip.invocation })}>
                    <code>{skip.invocation}</code>
                  </a>
                </td>
              </tr>
            ))}
          </Table>
        );
      }}
    </Result>
  );
}

/** Lists what has gone wrong: stuck handlers, skipped handler calls and failed requests. */
export function Failures({ info, given: { actor, text, to, skip } }: { info: Info; given: Given }) {
  const manifest = useQuery<Manifest>("manifest", {}).data;
  const halted = useStatus(info).status?.halted;
  const conditions = [
    `outcome in (${failures.map(sqlText).join(", ")})`,
    actor && `${sqlText(actor)} in (actor_type, actor_type || '/' || actor)`,
    text && `instr(lower(printf('%s %s %s %s %s', outcome, type, fields, reply_type, reply)), lower(${sqlText(text)}))`,
  ];
  return (
    <>
      {halted && (
        <Notice kind="bad">
          <span>
            <b>The node is halted:</b> {halted.description} crashes the program
            {halted.source && halted.source !== "unknown" && ` at ${halted.source}`}.
          </span>
        </Notice>
      )}
      <div class="columns">
        <div>
          <h2>Stuck handlers</h2>
          <StuckCalls info={info} />
        </div>
        <div>
          <h2>Skips</h2>
          <Skips />
        </div>
      </div>
      <h2>Failed requests</h2>
      <Form submit={(values) => go("failures", values)}>
        <Field label="Actor" name="actor" value={actor} placeholder="TYPE or TYPE/KEY" list="actors" />
        <Field label="Text in the request or its outcome" name="text" value={text} size={38} />
        <button class="primary">Search</button>
        {(actor || text) && <a href={link("failures")}>Clear</a>}
        <Suggestions id="actors" manifest={manifest} pattern={/^actor ([^\s:]+) =/} />
      </Form>
      <Search<FailedRequest>
        key={location.hash}
        table={{ requests: "yes" }}
        page={{ to, skip }}
        nothing="No failed requests"
        select={`select * from requests where ${conditions.filter(Boolean).join(" and ")} order by seq desc`}
        linkTo={(page) => link("failures", { actor, text, ...page })}
      >
        {(rows) => (
          <Table class="failures" columns={[numeric("Seq"), "Time (UTC)", "Actor", "Request", "Outcome"]}>
            {rows.map(({ seq, time, principal, actor_type, actor, type, fields, ...outcome }) => (
              <tr key={seq}>
                <td class="number">
                  <a href={link("trace", { at: seq })} title="Show what this message caused">
                    {count(seq)}
                  </a>
                </td>
                <td class="note">
                  <Time time={time} />
                </td>
                <td>
                  <a href={link("state", { path: actorName(actor_type, actor), at: seq })}>
                    <code>{actorName(actor_type, actor)}</code>
                  </a>
                </td>
                <td class="half">
                  <code class="type">{type}</code> <JsonCell text={fields} />
                  <Principal id={principal} />
                </td>
                <td class="half">
                  <Outcome {...outcome} />
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Search>
      <p class="note">
        Counts of traps also include queries and timers, which are not requests in the journal. The node's log has
        those.
      </p>
    </>
  );
}
