// SPDX-License-Identifier: Apache-2.0
// The client for lockstep applications, in browsers and Node.js. See docs/guides/clients.md.
export { Client } from "./client.js";
export { LockstepError, OutcomeUnknown, RequestFailed, Unavailable } from "./errors.js";
export type { ClientOptions, TlsOptions } from "./options.js";
export type { Fields, Message, Refusal, Reply, StreamEvent } from "./schema.js";
export type { StreamItem, Subscription, Watch } from "./subscription.js";
