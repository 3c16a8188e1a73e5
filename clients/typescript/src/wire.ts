// SPDX-License-Identifier: Apache-2.0
// Encodes and decodes the frames of docs/reference/native-protocol.md, with JSON payloads.
import { RequestFailed } from "./errors.js";

export const Kind = {
  hello: 1,
  helloOk: 2,
  request: 3,
  query: 4,
  reply: 5,
  error: 6,
  goodbye: 7,
  subscribe: 8,
  credit: 9,
  unsubscribe: 10,
  streamItem: 11,
  members: 12,
  watch: 13,
} as const;
export const Flag = { stale: 1, refused: 1, idempotencyKey: 4 } as const;
export const ItemKind = { event: 1, heartbeat: 2, gap: 3, reset: 4 } as const;
export const Start = { position: 0, oldest: 1, end: 2 } as const;
export const WireError = {
  overload: 6,
  trapped: 8,
  stopping: 9,
  halted: 10,
  /** For a request with an idempotency key. */
  keysFull: 11,
  noSession: 13,
  sessionMoved: 15,
  notLeader: 16,
  unauthenticated: 19,
  behind: 24,
  tokenExpired: 26,
  rateLimited: 27,
} as const;
const Capability = {
  queries: 1,
  session: 2,
  members: 4,
  heartbeats: 8,
  seq: 16,
  json: 32,
  rateLimits: 64,
  watches: 128,
  idempotencyKeys: 256,
} as const;

const headerBytes = 32;
const magic = 0x50455453_4b434f4cn;
const version = 2;
const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** A frame to send. Its payload is `bytes` followed by `text`. */
export interface OutgoingFrame {
  kind: number;
  flags?: number;
  ackDistance?: number;
  request?: number;
  bytes?: Uint8Array;
  text?: string;
}

/** A received frame. Its payload is valid until the reader gets more bytes. */
export interface Frame {
  kind: number;
  flags: number;
  request: number;
  seq?: number;
  payload: Uint8Array;
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Reads a 64-bit integer that is below 2^53. */
function getNumber(view: DataView, offset: number): number {
  return view.getUint32(offset, true) + view.getUint32(offset + 4, true) * 2 ** 32;
}

class ByteBuffer {
  size = 0;
  protected bytes = new Uint8Array(4096);
  protected view = viewOf(this.bytes);

  protected reserve(additionalBytes: number): void {
    if (this.size + additionalBytes <= this.bytes.length) return;
    const larger = new Uint8Array(Math.max(this.size + additionalBytes, 2 * this.bytes.length));
    larger.set(this.bytes.subarray(0, this.size));
    this.bytes = larger;
    this.view = viewOf(larger);
  }
}

/** Collects frames for one write. */
export class FrameWriter extends ByteBuffer {
  add({ kind, flags = 0, ackDistance = 0, request = 0, bytes, text = "" }: OutgoingFrame): void {
    const start = this.size;
    const textStart = start + headerBytes + (bytes?.length ?? 0);
    this.reserve(textStart - start + 3 * text.length);
    if (bytes) this.bytes.set(bytes, start + headerBytes);
    this.size = textStart + encoder.encodeInto(text, this.bytes.subarray(textStart)).written;
    this.view.setUint32(start, this.size - start - headerBytes, true);
    this.view.setUint8(start + 4, kind);
    this.view.setUint8(start + 5, flags);
    this.view.setUint16(start + 6, ackDistance, true);
    this.view.setUint32(start + 8, request % 2 ** 32, true);
    this.view.setUint32(start + 12, request / 2 ** 32, true);
    this.bytes.fill(0, start + 16, start + headerBytes);
  }

  take(): Uint8Array<ArrayBuffer> {
    const message = this.bytes.slice(0, this.size);
    this.size = 0;
    return message;
  }
}

/** Splits the received bytes into frames. */
export class FrameReader extends ByteBuffer {
  private offset = 0;

  add(message: Uint8Array): void {
    if (this.offset !== 0) this.bytes.copyWithin(0, this.offset, this.size);
    this.size -= this.offset;
    this.offset = 0;
    this.reserve(message.length);
    this.bytes.set(message, this.size);
    this.size += message.length;
  }

  /** Returns the next complete frame, if any. */
  next(): Frame | undefined {
    const start = this.offset;
    if (start + headerBytes > this.size) return undefined;
    const end = start + headerBytes + this.view.getUint32(start, true);
    if (end > this.size) return undefined;
    this.offset = end;
    return {
      kind: this.bytes[start + 4],
      flags: this.bytes[start + 5],
      request: getNumber(this.view, start + 8),
      seq: getNumber(this.view, start + 24) || undefined,
      payload: this.bytes.subarray(start + headerBytes, end),
    };
  }
}

/** Returns true if the UTF-8 form of `text` has more than `limitBytes`. */
export function exceeds(text: string, limitBytes: number): boolean {
  return 3 * text.length > limitBytes && encoder.encode(text).length > limitBytes;
}

/** Returns the start of the payload of a request that has this idempotency key. */
export function encodeKey(key: string): Uint8Array {
  return Uint8Array.of(key.length, ...encoder.encode(key));
}

export function decodeText(payload: Uint8Array): string {
  return decoder.decode(payload);
}

/** The session that a hello asks for. An ID of 0 opens a new one. A timeout of 0 means no heartbeats. */
export interface SessionRequest {
  id: bigint;
  secret: bigint;
  timeoutMs: number;
}

export function encodeHello(token: string, cluster = "0", session?: SessionRequest): OutgoingFrame {
  const { queries, members, seq, json, rateLimits, watches, idempotencyKeys } = Capability;
  let capabilities = queries | members | seq | json | rateLimits | watches | idempotencyKeys;
  if (session) capabilities |= Capability.session;
  if (session?.timeoutMs) capabilities |= Capability.heartbeats;
  const bytes = new Uint8Array(56);
  const view = viewOf(bytes);
  view.setBigUint64(0, magic, true);
  view.setUint16(8, version, true);
  view.setUint16(10, version, true);
  view.setUint32(12, capabilities, true);
  view.setBigUint64(16, session?.id ?? 0n, true);
  view.setBigUint64(24, session?.secret ?? 0n, true);
  view.setUint32(40, encoder.encode(token).length, true);
  view.setUint32(44, Math.min(session?.timeoutMs ?? 0, 2 ** 32 - 1), true);
  view.setBigUint64(48, BigInt(`0x${cluster}`), true);
  return { kind: Kind.hello, bytes, text: token };
}

export type HelloOk = ReturnType<typeof decodeHelloOk>;

export function decodeHelloOk(payload: Uint8Array) {
  const view = viewOf(payload);
  if (payload.length < 72 || view.getBigUint64(0, true) !== magic) throw new Error("the server is not a lockstep node");
  const cluster = view.getBigUint64(64, true);
  const takesKeys = (view.getUint32(12, true) & Capability.idempotencyKeys) !== 0;
  return {
    session: view.getBigUint64(16, true),
    secret: view.getBigUint64(24, true),
    /** The release and the schema ID, which an upgrade changes. */
    program: `${view.getUint16(10, true)}-${view.getBigUint64(32, true)}`,
    maxJsonBytes: 2 * view.getUint32(40, true) + 4096,
    replyWindow: Math.min(Math.max(view.getUint32(48, true), 1), 2 ** 16),
    sessionExpiryMs: view.getUint32(52, true),
    /** It is undefined if the node takes no idempotency keys. */
    idempotencyWindowMs: takesKeys ? view.getUint32(72, true) : undefined,
    principal: view.getBigUint64(56, true),
    cluster: cluster === 0n ? undefined : cluster.toString(16).padStart(16, "0"),
  };
}

/** A decoded error frame. `code` is a WireError. */
export interface Failure {
  code: number;
  error: RequestFailed;
}

export function decodeError({ payload, seq }: Frame): Failure {
  const [code, detail] = [viewOf(payload).getUint32(0, true), viewOf(payload).getUint32(4, true)];
  const text = decodeText(payload.subarray(8));
  // A node that cannot read the first hello does not know that the client wants JSON.
  const { status, error } = text.startsWith("{")
    ? JSON.parse(text)
    : { status: 400, error: { code: "malformed", message: text, executed: "no" } };
  if (code === WireError.rateLimited) Object.assign(error, { retry_after_ms: detail, executed: "no" });
  return { code, error: new RequestFailed(status, error, seq) };
}

/** Returns true if `text` is three 64-bit integers that are joined by hyphens. */
export function isPosition(text: string): boolean {
  return /^\d+-\d+-\d+$/.test(text) && text.split("-").every((part) => BigInt(part) < 2n ** 64n);
}

/** Encodes the start of a subscribe or watch frame. `setting` is the Start or the interval. */
export function encodeSubscribe(position: string, setting: number, creditBytes: number): Uint8Array {
  const bytes = new Uint8Array(32);
  const view = viewOf(bytes);
  position.split("-").forEach((part, index) => view.setBigUint64(8 * index, BigInt(part), true));
  view.setUint32(24, setting, true);
  view.setUint32(28, creditBytes, true);
  return bytes;
}

export function encodeCredit(creditBytes: number): Uint8Array {
  const bytes = new Uint8Array(4);
  viewOf(bytes).setUint32(0, creditBytes, true);
  return bytes;
}

export type Item = ReturnType<typeof decodeItem>;

export function decodeItem(payload: Uint8Array) {
  const view = viewOf(payload);
  const kind = view.getUint32(24, true);
  return {
    kind,
    position: `${view.getBigUint64(0, true)}-${view.getBigUint64(8, true)}-${view.getBigUint64(16, true)}`,
    json: decodeText(payload.subarray(32)),
    /** The credit that the item has used. */
    costBytes: kind === ItemKind.event ? payload.length : 0,
  };
}
