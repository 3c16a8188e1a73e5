// SPDX-License-Identifier: Apache-2.0
// The URL fragment holds the whole state of a view: #/VIEW?PARAMETERS.
import { useEffect, useReducer } from "preact/hooks";

export type Parameters = Record<string, string | number | undefined>;
export type Given = Record<string, string | undefined>;

export function queryString(parameters: Parameters): string {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== "");
  return given.length === 0 ? "" : "?" + new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
}

export const link = (view: string, parameters: Parameters = {}) => `#/${view}${queryString(parameters)}`;

// Any page can send the browser to an address of the console, and most addresses run a command on the node. The console
// therefore opens only the addresses that the user has chosen in this tab.

const chosen = (): string[] => JSON.parse(sessionStorage.getItem("chosen") ?? "[]");

export function choose(hash: string) {
  sessionStorage.setItem("chosen", JSON.stringify([hash, ...chosen().slice(0, 500)]));
  dispatchEvent(new Event("choice"));
}

export const isChosen = () => ["", "#", "#/", link("cluster"), ...chosen()].includes(location.hash);

addEventListener(
  "click",
  ({ target }) => {
    const anchor = (target as Element).closest("a[href^='#']");
    if (anchor) choose(new URL(anchor.getAttribute("href")!, location.href).hash);
  },
  { capture: true },
);

export function navigate(address: string) {
  choose(new URL(address, location.href).hash);
  location.hash = address;
}

export const go = (view: string, parameters: Parameters) => navigate(link(view, parameters));

/** Renders the component again after each window event of this type. */
export function useEvent(type: string): number {
  const [count, increment] = useReducer<number, void>((n) => n + 1, 0);
  useEffect(() => {
    const listener = () => increment();
    addEventListener(type, listener);
    return () => removeEventListener(type, listener);
  }, [type]);
  return count;
}

export function useRoute(): { view: string; given: Given } {
  useEvent("hashchange");
  const [, view, query] = /^#?\/?([^?]*)(.*)/s.exec(location.hash)!;
  return { view, given: Object.fromEntries(new URLSearchParams(query)) };
}
