// SPDX-License-Identifier: Apache-2.0
import { useQuery } from "../api";
import { ChangeText, Empty, MessageText, Result, Step, Time, count } from "../components";
import { type Given, link } from "../route";
import { Table, numeric } from "../table";
import type { Blame, Invocation } from "../types";
import { Verified, isWhole } from "../verification";
import { Breadcrumbs } from "./state";

const pageSize = 25;
const maxChanges = 10;

function Row({
  path,
  invocation: { id, time, actor, kind, message, changes, request, cause, created, stopped },
}: {
  path: string;
  invocation: Invocation;
}) {
  return (
    <tr>
      <td class="number">
        <a href={link("trace", { at: request?.seq ?? id })} title="Show all handler calls of this request or timer">
          {request ? count(request.seq) : "timer"}
        </a>
      </td>
      <td>
        <a class="note" href={link("state", { path, at: id })} title="Show the value after this change">
          <Time time={time} />
        </a>
      </td>
      <td class="half">
        {(created || stopped) && <div class="note">The actor is {stopped ? "deleted" : "new"}.</div>}
        {changes.slice(0, maxChanges).map((change) => (
          <div>
            <ChangeText actor={actor} at={id} change={change} />
          </div>
        ))}
        {changes.length > maxChanges && <div class="note">and {count(changes.length - maxChanges)} more</div>}
      </td>
      <td class="half">
        <MessageText message={message} />
        {cause && kind !== "request" && kind !== "timer" && (
          <div class="note">
            started when <code>{cause.actor}</code> received <MessageText message={cause.message} />
          </div>
        )}
      </td>
    </tr>
  );
}

/** Lists the invocations that changed a value, newest first. */
export function History({ given: { path = "", to } }: { given: Given }) {
  // Fetch one extra change, at which the next page starts.
  const query = useQuery<Blame>("blame", { path, to, last: pageSize + 1 });
  return (
    <>
      <Breadcrumbs path={path} at={to} />
      <Result query={query}>
        {({ invocations = [], to: end, ...replay }) => {
          const newestFirst = invocations.toReversed();
          return (
            <Verified replay={replay}>
              <nav class="toolbar pager">
                <Step href={newestFirst.length > pageSize && link("history", { path, to: newestFirst[pageSize].id })}>
                  ← Older
                </Step>
                <Step href={to && link("history", { path })}>Newest</Step>
                {end && (
                  <span class="note">
                    Changes up to {end.invocation ? `invocation ${end.invocation}` : `message ${count(end.seq)}`},
                    newest first
                  </span>
                )}
              </nav>
              {invocations.length === 0 && isWhole(replay) && (
                <Empty title="No changes found">
                  <p>No handler changed this value in the part of the journal that the node has kept.</p>
                </Empty>
              )}
              {invocations.length > 0 && (
                <Table class="history" columns={[numeric("Seq"), "Time (UTC)", "Change", "Message"]}>
                  {newestFirst.slice(0, pageSize).map((invocation) => (
                    <Row key={invocation.id} path={path} invocation={invocation} />
                  ))}
                </Table>
              )}
            </Verified>
          );
        }}
      </Result>
    </>
  );
}
