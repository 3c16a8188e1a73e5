// SPDX-License-Identifier: Apache-2.0
// The parts of the commands' --json output that the console reads.

/** A value that JSON.stringify() prints exactly, even if it has 64-bit integers. */
export type Exact = unknown;

export interface Info {
  program: string;
  data: string;
  mode: "member" | "standalone" | "offline";
  node: number;
  /** The admin addresses of the members, or the directories of an offline console. */
  replicas: string[];
  has_bundle: boolean;
}

export interface Position {
  batch: number;
  seq: number;
  time: string;
  ends_batch: boolean;
  invocation?: string;
}
export interface HistoryEvent {
  kind: "release" | "break" | "skip" | "gap";
  first_seq: number;
  last_seq: number;
  time?: string;
  text: string;
  release?: number;
  invocation?: string;
}
export interface Range {
  positions: { first: Position; last: Position; snapshots: Position[] };
  /** Oldest first. */
  events: HistoryEvent[];
}
export interface Manifest {
  properties: Record<string, string>;
}
/** The lines of a command's output. `warning` and `note` are what it wrote to stderr, if it failed or succeeded. */
export interface Rows<T> {
  rows: T[];
  warning: string;
  note: string;
}
export interface Verification {
  verdict: "equal" | "diverged" | "incomplete" | "failed";
  reason?: string;
  /** The breaks in which the result lies. `told` has the replies that clients got, as far as they are recorded. */
  breaks?: { equal_seq: number; text: string; told?: { seq: number; reply: string }[] }[];
  left_out?: { first_seq: number; last_seq: number; reason: string }[];
}
/** The result of a replay. It has an `error` if only a part of the replay succeeded. */
export interface Replay {
  verification?: Verification;
  error?: string;
}

/** A row of docs/reference/faults.md#conditions that holds. `alert` is empty if the condition raises none. */
export interface Condition {
  name: string;
  detail: string;
  alert: string;
}
export interface Member {
  node: number;
  admin: string;
  role: string;
  notes: string[];
  conditions: Condition[];
  error?: string;
  term?: number;
  lag?: number;
  committed_batch?: number;
  applied_batch?: number;
  fenced_at?: number;
  build?: string;
  metrics?: string;
  traffic?: { seconds: { time_s: Exact; rate: Exact; p50_s: Exact; p99_s: Exact }[] };
}
export interface NodeStatus {
  stuck_calls?: {
    count: number;
    first: { id: string; request: string; handler: string; trap: string; attempts: number }[];
  };
  halted?: { description: string; source?: string };
  upgrade?: { phase: string; reason: string };
}
export interface ClusterStatus {
  healthy: boolean;
  reason: string;
  alerts: string[];
  leader: number;
  members: Member[];
}

export interface Checkpoint {
  root: string;
  effects: string;
  chain: string;
  agreement: "equal" | "differs" | "alone";
}
export interface HashList {
  /** Why the replicas could not be compared completely. */
  reason?: string;
  first_different_batch?: number;
  checkpoints: { batch: number; seq: number; follows_gap: boolean; hashes: (Checkpoint | null)[] }[];
  sources: { name: string; error?: string }[];
}

export interface JournalRecord {
  seq: number;
  batch: number;
  time_ns: Exact;
  actor_type: string | null;
  key: Exact | string;
  principal: Exact;
  type: string;
  body: Exact;
}

/** The columns of the table `requests` that tell what became of a request. `reply` is JSON. */
export interface RequestOutcome {
  seq: number;
  outcome: string;
  reply_type: string | null;
  reply: string | null;
  /** Null outside a break. Inside one, the reply that the client got, or "unknown". */
  told: string | null;
}

export interface Message {
  type: string;
  fields?: Exact;
}
export interface Change {
  path: string;
  before_text?: string;
  after_text?: string;
  changed_by?: string;
}
export interface Timer {
  deadline?: string;
  session?: number;
  message: Message;
}
export interface Invocation {
  id: string;
  kind: string;
  time: string;
  actor: string;
  message: Message;
  applied?: { object: string; change: Message }[];
  changes: Change[];
  effects: { kind: string; target?: string; message: Message }[];
  parent?: string;
  request?: { seq: number };
  cause?: { actor: string; message: Message };
  call_failure?: string;
  timers_set?: Timer[];
  timers_cancelled?: Timer[];
  log?: string[];
  trap?: { kind: string; what: string; source?: string };
  rolled_back?: boolean;
  created?: boolean;
  stopped?: boolean;
}
export interface Trace extends Replay {
  trees?: { invocations: Invocation[]; pending: number; truncated: boolean }[];
  note?: string;
}
export interface Blame extends Replay {
  invocations?: Invocation[];
  to?: Position;
}

export interface StatePage {
  source: { position: Position; pending_work: string; verification: Verification };
  path: string;
  type?: string;
  text?: string;
  actor_counts?: Record<string, number>;
  bytes?: number;
  free_bytes?: number;
  bytes_note?: string;
  offset: number;
  total: number;
  entries: StateEntry[];
  columns?: { name: string; type: string }[];
}
export interface StateCell {
  size: number;
  text: string;
}
export interface StateEntry extends StateCell {
  name: string;
  path: string | null;
  type: string;
  bytes?: number;
  cells?: StateCell[];
}

export interface Difference {
  kind: string;
  name: string;
  a: string;
  b: string;
  stores: { function: string; file: string; line: number }[];
}
export interface Replica {
  path: string;
  node: number;
  reproduced: boolean;
}
export interface Bisection {
  cause: "none" | "journal" | "handler" | "memory" | "unknown";
  a: Replica;
  b: Replica;
  last_equal_batch: number;
  first_different_batch?: number;
  values_at_batch?: number;
  actors: { actor: string }[];
  actor?: string;
  invocation?: { id: string; seq: number; type: string; message: string };
  differences: Difference[];
  hosts_differ_in: string[];
  undetermined: string[];
}
