// SPDX-License-Identifier: Apache-2.0
import { Empty, Notice, count } from "../components";
import { link } from "../route";
import { Table } from "../table";
import type { Checkpoint, HashList } from "../types";

type Column = HashList["checkpoints"][number];

/** Returns the first hash (state, effects or journal) that differs between replicas, or else the state hash. */
function shownHash(column: Column, hashes: Checkpoint) {
  const kind = (["root", "effects", "chain"] as const).find((each) =>
    column.hashes.some((other) => other && other[each] !== hashes[each]),
  );
  return hashes[kind ?? "root"].slice(0, 6);
}

/** Shows one row of checkpoint hashes for each replica. */
export function HashRows({ list, nameOf }: { list: HashList; nameOf: (source: string) => string }) {
  const { checkpoints, sources, first_different_batch: different } = list;
  const failed = sources.filter(({ error }) => error && !error.startsWith("no checkpoint yet"));
  if (checkpoints.length === 0 && failed.length > 0)
    return (
      <>
        {failed.map(({ name, error }) => (
          <Notice kind="bad">
            <span class="error">
              <b>The hashes of {nameOf(name)} are unknown.</b> {error}
            </span>
          </Notice>
        ))}
      </>
    );
  if (checkpoints.length === 0)
    return (
      <Empty title="No checkpoint hashes">
        <p>By default, a node hashes its state after every 1,024 records.</p>
      </Empty>
    );
  // A node lists only its recent checkpoints, so the divergence may have begun earlier.
  const isFirst = checkpoints.some(
    ({ batch, hashes }) => batch < different! && hashes.every((each) => each?.agreement === "equal"),
  );
  const classOf = ({ batch, follows_gap }: Column) =>
    `${batch === different ? "parted" : ""} ${follows_gap ? "gap" : ""}`;
  const batches = checkpoints.map((column) => ({ title: count(column.batch), class: classOf(column) }));
  return (
    <>
      {different && (
        <Notice kind="bad">
          <span>
            The replicas {isFirst && "first "}differ at batch {count(different)}.
          </span>
          <a class="button" href={link("divergence")}>
            Find the cause
          </a>
        </Notice>
      )}
      {!different && list.reason && sources.every(({ error }) => !error) && (
        <Notice kind="warning">Not compared: {list.reason}.</Notice>
      )}
      <div class="scroll">
        <Table class="hashes" columns={["Batch", ...batches]}>
          {sources.map(({ name, error }, row) => (
            <tr>
              <th>{nameOf(name)}</th>
              {error ? (
                <td class="note" colSpan={checkpoints.length}>
                  Not compared: {error}
                </td>
              ) : (
                checkpoints.map((column) => {
                  const hashes = column.hashes[row];
                  return (
                    <td class={classOf(column)}>
                      {!hashes ? (
                        <span class="hash" title="This replica lists no hash for the batch">
                          ·
                        </span>
                      ) : (
                        <a
                          class={`hash ${hashes.agreement}`}
                          href={hashes.agreement === "differs" ? link("divergence") : link("state", { at: column.seq })}
                          title={`seq ${count(column.seq)}\nstate ${hashes.root}\neffects ${hashes.effects}\njournal ${hashes.chain}`}
                        >
                          {shownHash(column, hashes)}
                        </a>
                      )}
                    </td>
                  );
                })
              )}
            </tr>
          ))}
        </Table>
      </div>
      <p class="note legend">
        <span class="hash equal">equal on most replicas that report this batch</span>
        <span class="hash differs">differs</span>
        <span class="hash alone">not compared</span>
      </p>
    </>
  );
}
