// SPDX-License-Identifier: Apache-2.0
import type { AgentOptions } from "node:https";
import type { Fetch } from "./options.js";
import { httpsFetch } from "./platform.js";

/** @deprecated `{ fetch: tlsFetch(options) }` has the same effect as `{ tls: options }`. */
export function tlsFetch(options: AgentOptions): Fetch {
  const tls = { ...options };
  return Object.assign(httpsFetch(tls), { tls });
}
