// SPDX-License-Identifier: Apache-2.0
// HTTP client for lockstep applications. See docs/guides/clients.md.
export { Client } from "./client.js";
export { LockstepError, OutcomeUnknown, RequestFailed, Unavailable } from "./errors.js";
export type { ClientOptions, Fetch } from "./members.js";
export type { Fields, Message, Refusal, Reply, StreamEvent } from "./schema.js";
export type { StreamItem, Subscription } from "./subscription.js";
