// SPDX-License-Identifier: Apache-2.0
// Components that several views share. Messages and state are untrusted, so they are rendered only as text nodes.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Query, parseExactly } from "./api";
import { link } from "./route";
import type { Change, Exact, Manifest, Message } from "./types";

export const count = (n: number | undefined) => (n === undefined ? "–" : Math.round(n).toLocaleString("en-US"));
export const plural = (n: number, noun: string, ending = "s") => `${count(n)} ${noun}${n === 1 ? "" : ending}`;
/** Formats a size with about three digits, as the command line does. */
export function bytesText(bytes: number | undefined) {
  if (bytes === undefined) return "";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; bytes >= 999.5 && unit + 1 < units.length; unit++) bytes /= 1024;
  return `${unit === 0 ? bytes : bytes.toPrecision(3)}\u00a0${units[unit]}`;
}
export const sentence = (text: string) => text.charAt(0).toUpperCase() + text.slice(1).replace(/(?<![.\n])$/, ".");

/** Shows a timestamp of the journal to the millisecond. Its tooltip has the exact value, which is a valid position. */
export const Time = ({ time }: { time: string }) => (
  <time dateTime={time} title={time}>
    {time.replace("T", " ").replace(/(\.\d{3})\d*Z$/, "$1")}
  </time>
);

/** Converts nanoseconds since 1970 to the form in which the commands print a timestamp. */
export function timestamp(time_ns: Exact): string {
  const ns = BigInt(valueText(time_ns)),
    second = 1_000_000_000n;
  return new Date(Number(ns / second) * 1000).toISOString().replace("000Z", `${String(ns % second).padStart(9, "0")}Z`);
}

/** Returns the milliseconds since 1970 of a time that a user has typed, or NaN. The default zone is UTC. */
export function parseTime(text = ""): number {
  if (!/^\d{4}-\d\d-\d\d/.test(text)) return NaN;
  return Date.parse(text.replace(" ", "T") + (/:.*\d$/.test(text) && !/[+-]\d\d:\d\d$/.test(text) ? "Z" : ""));
}

/** Formats a value on one line, without quotes around field names. */
export function valueText(value: Exact): string {
  if (Array.isArray(value)) return `[${value.map(valueText).join(", ")}]`;
  const text = JSON.stringify(value);
  if (!text.startsWith("{")) return text;
  const field = ([name, each]: [string, Exact]) =>
    `${/^\w+$/.test(name) ? name : JSON.stringify(name)}: ${valueText(each)}`;
  return `{${Object.entries(value as object)
    .map(field)
    .join(", ")}}`;
}

/** Shows the start of a long text, with a button for the rest. */
export function Code({ text, limit = 200 }: { text: string; limit?: number }) {
  const [isOpen, open] = useState(false);
  if (isOpen || text.length <= limit) return <code>{text}</code>;
  return (
    <>
      <code>{text.slice(0, limit)}</code>{" "}
      <button class="more" onClick={() => open(true)}>
        {count(text.length - limit)} more
      </button>
    </>
  );
}

const isNested = (value: Exact) => /^[[{]/.test(JSON.stringify(value));

/** Shows a value on one line. If it contains objects or lists, it opens as a tree. */
export function Value({ value, name }: { value: Exact; name?: string }) {
  const [isOpen, open] = useState(false);
  const label = name !== undefined && <code class="note">{name}: </code>;
  const text = valueText(value),
    parts = isNested(value) ? Object.entries(value as object) : [];
  if (parts.length === 0 || (text.length <= 200 && !parts.some(([, part]) => isNested(part))))
    return (
      <>
        {label}
        <Code text={text} />
      </>
    );
  return (
    <details class="nested" onToggle={({ currentTarget }) => open(currentTarget.open)}>
      <summary>
        {label}
        <code>
          {isOpen
            ? plural(parts.length, Array.isArray(value) ? "element" : "field")
            : text.length > 200
              ? text.slice(0, 200) + " …"
              : text}
        </code>
      </summary>
      {isOpen && (
        <ul>
          {parts.map(([key, part]) => (
            <li>
              <Value name={Array.isArray(value) ? `[${key}]` : key} value={part} />
            </li>
          ))}
        </ul>
      )}
    </details>
  );
}

/** Shows an SQL column that holds a message as JSON. */
export const JsonCell = ({ text }: { text: string | null }) =>
  text === null ? null : <Value value={parseExactly(text)} />;

export const actorName = (type: string, key: Exact) =>
  `${type}/${typeof key === "string" && !/[ "\\.[#]/.test(key) ? key : valueText(key)}`;

export const MessageText = ({ message }: { message: Message }) => (
  <>
    <code class="type">{message.type}</code> {message.fields !== undefined && <Value value={message.fields} />}
  </>
);

export function ChangeText({ actor, at, change }: { actor: string; at: string; change: Change }) {
  const side = (text: string | undefined) =>
    text === undefined ? (
      <code>
        <i>none</i>
      </code>
    ) : (
      <Code text={text} />
    );
  const path = change.path === "" || change.path.startsWith("[") ? actor + change.path : `${actor}.${change.path}`;
  return (
    <>
      <a href={link("history", { path, to: at })} title="What changed this value?">
        <code>{change.path}</code>
      </a>
      <code>: </code>
      <span class="before">{side(change.before_text)}</span> → <span class="after">{side(change.after_text)}</span>
      {change.changed_by && <span class="note"> (changed by {change.changed_by})</span>}
    </>
  );
}

export const Notice = ({
  kind = "",
  children,
}: {
  kind?: "" | "good" | "warning" | "bad";
  children: ComponentChildren;
}) => (
  <div class={`notice ${kind}`} role={kind === "bad" ? "alert" : "status"}>
    {children}
  </div>
);

export const Empty = ({ title, children }: { title: string; children?: ComponentChildren }) => (
  <div class="empty">
    <h3>{title}</h3>
    {children}
  </div>
);

/** Shows what a command wrote to stderr when it failed after printing rows. */
export const Warning = ({ text }: { text: string }) =>
  text ? (
    <Notice kind={/^DIVERGED/m.test(text) ? "bad" : "warning"}>
      <span class="error">{text}</span>
    </Notice>
  ) : null;

/** `target` is the sequence number at which a replay ends, if the view knows it. */
export function Loading({ query, target }: { query: Query<unknown>; target?: number }) {
  const [tenths, setTenths] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTenths((n) => n + 1), 100);
    return () => clearInterval(timer);
  }, []);
  if (tenths < 3) return null;
  const { progress, start = 0 } = query;
  const end = target || progress?.total || 0;
  const hasShare = progress && end > start && progress.done <= end;
  return (
    <div class="loading" role="status">
      <span>
        {query.isWaiting
          ? "Waiting for other replays"
          : !progress
            ? tenths < 20
              ? "Loading"
              : "Reading the snapshot and the journal"
            : `${sentence(progress.verb).slice(0, -1)}: ${count(progress.done)}${hasShare ? ` of ${count(end)}` : ""}`}
      </span>
      {hasShare ? <progress key="share" max={end - start} value={progress.done - start} /> : <progress key="unknown" />}
      <span class="note">{Math.floor(tenths / 10)} s</span>
      <button onClick={query.cancel}>Cancel</button>
    </div>
  );
}

/** Shows why a query has no result, if it has failed or was cancelled. `subject` names what is therefore unknown. */
export function Failure({ query, subject }: { query: Query<unknown>; subject?: string }) {
  if (query.state !== "failed" && query.state !== "cancelled") return null;
  return (
    <Notice kind={query.state === "failed" ? "bad" : ""}>
      <span class="error">
        {subject && <b>{subject} are unknown. </b>}
        {query.error ?? "Cancelled."}
      </span>
      <button onClick={query.retry}>Try again</button>
    </Notice>
  );
}

/** Shows a query's progress, error or result. The previous result stays visible, but dimmed, while the next one loads. */
export function Result<T>({
  query,
  target,
  children,
}: {
  query: Query<T>;
  target?: number;
  children: (data: T) => ComponentChildren;
}) {
  return (
    <section aria-busy={query.state === "loading"}>
      {query.state === "loading" && <Loading query={query} target={target} />}
      <Failure query={query} />
      {query.data !== undefined && <div class="result">{children(query.data)}</div>}
    </section>
  );
}

/** A link that looks like a button. It is disabled without `href`. */
export const Step = ({
  href,
  title,
  children,
}: {
  href: string | false | undefined;
  title?: string;
  children: ComponentChildren;
}) =>
  href ? (
    <a class="button" href={href} title={title}>
      {children}
    </a>
  ) : (
    <span class="button" aria-disabled>
      {children}
    </span>
  );

/** A form whose fields are named after the view's parameters. The `key` resets the fields when the URL changes. */
export function Form({
  submit,
  children,
}: {
  submit: (values: Record<string, string>) => void;
  children: ComponentChildren;
}) {
  const onSubmit = (event: SubmitEvent) => {
    event.preventDefault();
    submit(
      Object.fromEntries(
        [...new FormData(event.target as HTMLFormElement)].map(([name, value]) => [name, String(value).trim()]),
      ),
    );
  };
  return (
    <form class="toolbar" key={location.hash} onSubmit={onSubmit}>
      {children}
    </form>
  );
}

export const Field = ({
  label,
  value,
  ...rest
}: {
  label: string;
  name: string;
  value?: string;
  placeholder?: string;
  list?: string;
  size?: number;
}) => (
  <label>
    {label}
    <input type="text" defaultValue={value} autocomplete="off" spellcheck={false} {...rest} />
  </label>
);

export const Principal = ({ id }: { id: Exact }) =>
  id === 0 ? null : (
    <a class="badge" href={link("journal", { principal: valueText(id) })} title="List this principal's requests">
      principal {valueText(id)}
    </a>
  );

/** Offers the names that `pattern` captures from the lines of the manifest, for an input with list={id}. */
export function Suggestions({ id, manifest, pattern }: { id: string; manifest?: Manifest; pattern: RegExp }) {
  return (
    <datalist id={id}>
      {namesIn(manifest, pattern).map((name) => (
        <option value={name} />
      ))}
    </datalist>
  );
}

/** Matches each line "KEY = VALUE" of the manifest. A name consists of the captured groups, joined with dots. */
export function namesIn(manifest: Manifest | undefined, pattern: RegExp): string[] {
  const names = Object.entries(manifest?.properties ?? {}).map(([key, value]) =>
    pattern.exec(`${key} = ${value}`)?.slice(1).join("."),
  );
  return [...new Set(names)].filter((name) => name !== undefined);
}
