// SPDX-License-Identifier: Apache-2.0
import type { ComponentChildren } from "preact";

/** A column's title, alone or with the class of its header cell. */
type Column = string | { title: string; class: string };

export const numeric = (title: string): Column => ({ title, class: "number" });
/** A column that takes the width that the others leave. */
export const wide = (title: string): Column => ({ title, class: "wide" });

/** A table with one header row. `children` are the other rows. */
export const Table = (props: { class?: string; columns: Column[]; children: ComponentChildren }) => (
  <table class={props.class}>
    <thead>
      <tr>
        {props.columns.map((column) =>
          typeof column === "string" ? <th>{column}</th> : <th class={column.class}>{column.title}</th>,
        )}
      </tr>
    </thead>
    <tbody>{props.children}</tbody>
  </table>
);
