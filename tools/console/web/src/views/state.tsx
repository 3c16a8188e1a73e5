// SPDX-License-Identifier: Apache-2.0
import { useEffect, useRef, useState } from "preact/hooks";
import { useQuery } from "../api";
import {
  Code,
  Empty,
  Failure,
  Field,
  Form,
  Result,
  Step,
  Time,
  bytesText,
  count,
  plural,
  sentence,
} from "../components";
import { type Given, go, link, navigate } from "../route";
import type { Position, Range, StateEntry, StatePage } from "../types";
import { Verified } from "../verification";

const pageSize = 50;

/** Returns text that selects the same position again, even after the journal has grown. */
const positionText = (at: string | undefined, position: Position) => (at && at !== "end" ? at : position.time);

/** Links to the actor type, the actor and each value on a path such as bank.Branch/3.accounts[19]. */
export function Breadcrumbs({ path, at }: { path: string; at: string | undefined }) {
  const steps = path.match(/^[^/]+|\/(?:"(?:\\.|[^"\\])*"|[^.]+)|\.\w+|\[(?:"(?:\\.|[^"\\])*"|[^\]"])*\]|./gs) ?? [];
  return (
    <h1 class="path">
      <a href={link("state", { at })}>Actors</a>
      {steps.length > 0 && " › "}
      <code>
        {steps.map((step, i) => (
          <a href={link("state", { path: steps.slice(0, i + 1).join(""), at })}>{step}</a>
        ))}
      </code>
    </h1>
  );
}

const HistoryLink = ({ path, text, at }: { path: string; text: string; at: string }) => (
  <a class="value" href={link("history", { path, to: at })} title="What changed this value?">
    <code>{text}</code>
  </a>
);

const Pending = ({ error }: { error?: string }) =>
  error ? (
    <span class="alarm error" role="alert">
      {error}
    </span>
  ) : (
    <span class="note">Loading</span>
  );

const indent = (levels: number) => ({ paddingLeft: `${12 + 18 * levels}px` });

const Fold = ({ name, isOpen, open }: { name: string; isOpen: boolean; open: (isOpen: boolean) => void }) => (
  <button class="fold" aria-label={`Parts of ${name}`} aria-expanded={isOpen} onClick={() => open(!isOpen)}>
    {isOpen ? "▾" : "▸"}
  </button>
);

interface RowProps {
  entry: StateEntry;
  at: string;
  hasType: boolean;
  depth?: number;
  hasChanged?: boolean;
  old?: StateEntry;
}

/** One value. A struct or a container unfolds into further rows, which are loaded then. */
function Row({ entry: { name, path, type, size, text, bytes }, at, hasType, depth = 0, hasChanged, old }: RowProps) {
  const [isOpen, open] = useState(false);
  const { data: parts, error } = useQuery<StatePage>("state", isOpen ? { path: path!, at } : null);
  const canOpen = path && size > 0;
  return (
    <>
      <tr class={hasChanged ? "changed" : ""}>
        <td style={indent(canOpen ? depth : depth + 1)}>
          {canOpen && <Fold name={name} isOpen={isOpen} open={open} />}
          {path ? (
            <a href={link("state", { path, at })}>
              <code>{name}</code>
            </a>
          ) : (
            <code>{name}</code>
          )}
        </td>
        <td class="wide">
          {isOpen ? (
            !parts && <Pending error={error} />
          ) : path ? (
            <HistoryLink path={path} at={at} text={text.length > 300 ? text.slice(0, 300) + " …" : text} />
          ) : (
            <Code text={text} />
          )}
          {hasChanged && old && size === 0 && (
            <span class="note">
              {" "}
              was <Code text={old.text} limit={60} />
            </span>
          )}
        </td>
        {hasType && (
          <td class="note">
            {type.startsWith("struct")
              ? "struct"
              : size > 0 && type !== "hosted"
                ? `${type}, ${plural(size, "element")}`
                : type}
          </td>
        )}
        <td class="number note bytes">{bytesText(bytes)}</td>
      </tr>
      {isOpen && parts && <Parts page={parts} at={at} hasType={hasType} depth={depth + 1} />}
    </>
  );
}

/** The rows below an unfolded value. They show its first page. */
function Parts({ page, at, hasType, depth }: { page: StatePage; at: string; hasType: boolean; depth: number }) {
  const { path, entries, total, columns } = page;
  return (
    <>
      {columns ? (
        <tr>
          <td class="inset" colSpan={4} style={indent(depth + 1)}>
            <Grid page={page} at={at} />
          </td>
        </tr>
      ) : (
        entries.map((entry) => <Row key={entry.name} entry={entry} at={at} hasType={hasType} depth={depth} />)
      )}
      {total > entries.length && (
        <tr>
          <td colSpan={4} style={indent(depth + 1)}>
            <a href={link("state", { path, at, offset: pageSize })}>{count(total - entries.length)} more</a>
          </td>
        </tr>
      )}
    </>
  );
}

interface GridRowProps {
  page: StatePage;
  index: number;
  at: string;
  alignments: string[];
  previous?: StatePage;
}

/** One struct or actor in a grid. If it contains further values, it unfolds into a tree. */
function GridRow({ page, index, at, alignments, previous }: GridRowProps) {
  const { name, path, cells, bytes } = page.entries[index];
  const [isOpen, open] = useState(false);
  const { data: parts, error } = useQuery<StatePage>("state", isOpen ? { path: path!, at } : null);
  const old = previous?.entries.find((entry) => entry.name === name);
  // The key of a Table is one of its columns.
  const label = page.actor_counts ? name : isTable(page) ? count(page.offset + index + 1) : name.slice(1, -1);
  const canOpen = page.actor_counts || cells!.some(({ size }) => size > 0);
  return (
    <>
      <tr class={previous && !old ? "changed" : ""}>
        <td title={name}>
          {canOpen && <Fold name={name} isOpen={isOpen} open={open} />}
          <a href={link("state", { path: path!, at })}>
            <code>{label}</code>
          </a>
        </td>
        {cells!.map(({ text, size }, column) => {
          const field = `${path}.${page.columns![column].name}`,
            before = old?.cells?.[column]?.text ?? text;
          return (
            <td class={`${alignments[column]} ${before === text ? "" : "changed"}`}>
              {size > 0 ? (
                <a href={link("state", { path: field, at })}>
                  <code>{text}</code>
                </a>
              ) : (
                <HistoryLink path={field} text={text} at={at} />
              )}
              {before !== text && size === 0 && (
                <span class="note">
                  {" "}
                  was <Code text={before} limit={60} />
                </span>
              )}
            </td>
          );
        })}
        {page.actor_counts && <td class="number note bytes">{bytesText(bytes)}</td>}
      </tr>
      {isOpen && (
        <tr>
          <td class="inset" colSpan={cells!.length + (page.actor_counts ? 2 : 1)} style={indent(1)}>
            {parts ? (
              <table>
                <tbody>
                  <Parts page={parts} at={at} hasType depth={0} />
                </tbody>
              </table>
            ) : (
              <Pending error={error} />
            )}
          </td>
        </tr>
      )}
    </>
  );
}

const isTable = ({ type }: StatePage) => type?.startsWith("table<");

/** Shows structs or actors of one type, with a column for each field. */
function Grid({ page, previous, at }: { page: StatePage; previous?: StatePage; at: string }) {
  const alignments = page.columns!.map((_, column) =>
    page.entries.every(({ cells }) => /^-?[\d.]+$/.test(cells![column].text)) ? "number" : "",
  );
  const heading = page.actor_counts
    ? "Actor"
    : isTable(page)
      ? "Row"
      : /^(hash_)?map</.test(page.type!)
        ? "Key"
        : "Index";
  return (
    <div class="scroll">
      <table class="entries grid">
        <thead>
          <tr>
            <th>{heading}</th>
            {page.columns!.map(({ name, type }, column) => (
              <th class={alignments[column]} title={type}>
                {name}
              </th>
            ))}
            {page.actor_counts && <th class="number">Memory</th>}
          </tr>
        </thead>
        <tbody>
          {page.entries.map(({ path }, index) => (
            <GridRow key={path} page={page} index={index} at={at} alignments={alignments} previous={previous} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** Lists a page's values. Highlights those that differ from `previous`, the page at the last viewed position. */
function Entries({ page, previous, at }: { page: StatePage; previous?: StatePage; at: string }) {
  if (page.total === 0 && page.text !== undefined)
    return (
      <p class={previous && previous.text !== page.text ? "single changed" : "single"}>
        <HistoryLink path={page.path} text={page.text} at={at} /> <span class="note">{page.type}</span>
      </p>
    );
  if (page.total === 0)
    return (
      <Empty title="No actors">
        <p>No actor {page.path && "of this type "}exists at this position.</p>
      </Empty>
    );
  if (page.columns) return <Grid page={page} previous={previous} at={at} />;
  return (
    <table class="entries">
      <thead>
        <tr>
          <th>{page.actor_counts ? "Actor" : "Name"}</th>
          <th class="wide">Value</th>
          {!page.actor_counts && <th>Type</th>}
          <th class="number">{page.entries.some(({ bytes }) => bytes !== undefined) && "Memory"}</th>
        </tr>
      </thead>
      <tbody>
        {page.entries.map((entry) => {
          const old = previous?.entries.find(({ name }) => name === entry.name);
          return (
            <Row
              key={entry.path ?? entry.name}
              entry={entry}
              at={at}
              hasType={!page.actor_counts}
              hasChanged={previous && old?.text !== entry.text}
              old={old}
            />
          );
        })}
      </tbody>
    </table>
  );
}

function Pager({ page, at }: { page: StatePage; at: string }) {
  const { path, offset, total, entries, actor_counts, bytes, free_bytes } = page;
  const to = (start: number) => link("state", { path, at, offset: start || undefined });
  const hasNext = offset + entries.length < total;
  return (
    <nav class="toolbar pager">
      {(offset > 0 || hasNext) && (
        <>
          <Step href={offset > 0 && to(0)}>First</Step>
          <Step href={offset > 0 && to(Math.max(0, offset - pageSize))}>← Previous</Step>
          <Step href={hasNext && to(offset + pageSize)}>Next →</Step>
          <Step href={hasNext && to(Math.floor((total - 1) / pageSize) * pageSize)}>Last</Step>
          <span class="note">
            {count(offset + 1)}–{count(offset + entries.length)} of {count(total)}
          </span>
        </>
      )}
      {total > 0 && bytes !== undefined && (
        <span class="note bytes">
          Memory: {bytesText(bytes)}
          {free_bytes ? `, including ${bytesText(free_bytes)} of freed blocks` : ""}
        </span>
      )}
      {Object.entries(actor_counts ?? {}).map(([type, actors]) => (
        <a class="badge" href={link("state", { path: type, at })}>
          {type}: {plural(actors, "actor")}
        </a>
      ))}
    </nav>
  );
}

export function State({ given: { path = "", at, offset } }: { given: Given }) {
  const query = useQuery<StatePage>("state", { path, at, offset });
  const range = useQuery<Range>("range", {});
  const position = query.state === "done" ? query.data!.source.position : undefined;
  // Take the sequence number from the URL if possible, so that the arrow keys work while the page is still loading.
  const seq = at && /^\d+$/.test(at) ? Number(at) : position?.seq;
  const first = range.data?.positions.first.seq ?? 0,
    last = Math.max(range.data?.positions.last.seq ?? 0, position?.seq ?? 0);
  const to = (target: number | string | undefined) => link("state", { path, at: target, offset });
  const back = seq !== undefined && seq > first && to(seq - 1),
    forward = seq !== undefined && seq < last && to(seq + 1);
  useEffect(() => {
    const step = ({ key, target, altKey, ctrlKey, metaKey }: KeyboardEvent) => {
      const next = key === "ArrowLeft" ? back : key === "ArrowRight" && forward;
      if (next && !altKey && !ctrlKey && !metaKey && !(target instanceof HTMLInputElement)) navigate(next);
    };
    addEventListener("keydown", step);
    return () => removeEventListener("keydown", step);
  }, [back, forward]);
  const pages = useRef<{ page: StatePage; at: string }[]>([]);
  if (position && pages.current[0]?.page !== query.data)
    pages.current = [{ page: query.data!, at: positionText(at, position) }, ...pages.current.slice(0, 1)];
  const [current, earlier] = pages.current;
  const isSamePage = earlier?.page.path === current?.page.path && earlier?.page.offset === current?.page.offset;
  return (
    <>
      <Form submit={(values) => go("state", values)}>
        <Field label="Actor or value" name="path" value={path} placeholder="TYPE/KEY.field[key]" size={38} />
        <Field label="Position" name="at" value={at} placeholder="end, seq, time or invocation" size={32} />
        <button class="primary">Show</button>
      </Form>
      <div class="toolbar stepper">
        <Step href={back} title="Left arrow key">
          ← Back
        </Step>
        <Step href={forward} title="Right arrow key">
          Forward →
        </Step>
        <span class="note">{count(first)}</span>
        <input
          type="range"
          aria-label="Sequence number"
          key={`${seq} ${last}`}
          min={first}
          max={last}
          defaultValue={String(seq ?? last)}
          onChange={({ currentTarget }) => navigate(to(currentTarget.value))}
        />
        <span class="note">{count(last)}</span>
        <button
          onClick={() => {
            range.retry();
            at ? navigate(to(undefined)) : query.retry();
          }}
        >
          Latest
        </button>
      </div>
      <Failure query={range} subject="The ends of the journal" />
      <Breadcrumbs path={path} at={position ? current.at : at} />
      <Result query={query} target={seq ?? last}>
        {(page) => {
          const {
            position: { seq, batch, time, invocation },
            pending_work,
            verification,
          } = page.source;
          return (
            <Verified replay={{ verification }}>
              <p class="note position">
                {batch === 0 ? (
                  "Before the first record"
                ) : (
                  <>
                    After{" "}
                    {invocation ? (
                      <>invocation {invocation}</>
                    ) : (
                      <a href={link("trace", { at: seq })}>message {count(seq)}</a>
                    )}{" "}
                    · batch {count(batch)} · <Time time={time} /> UTC
                  </>
                )}
                {page.total > 0 && " · Click a name to open it, or a value to see what changed it."}
              </p>
              {pending_work && (
                <p class="note" title={pending_work}>
                  This position is inside a batch, so messages between actors may be in transit.
                </p>
              )}
              <Pager page={page} at={current.at} />
              <Entries page={page} previous={isSamePage ? earlier?.page : undefined} at={current.at} />
              {page.bytes_note && <p class="note">{sentence(page.bytes_note)}</p>}
            </Verified>
          );
        }}
      </Result>
    </>
  );
}
