// SPDX-License-Identifier: Apache-2.0
import { causeOf } from "./errors.js";
import type { Members } from "./members.js";
import { type Socket, openSocket } from "./platform.js";
import type { Token } from "./tokens.js";
import {
  type Frame,
  FrameReader,
  FrameWriter,
  Kind,
  type OutgoingFrame,
  type SessionRequest,
  encodeHello,
} from "./wire.js";

/** A connection calls these functions until it is closed. It closes if one of them throws. */
export interface ConnectionListener {
  onOpen(): void;
  onFrame(frame: Frame): void;
  /** Follows the frames of each read. */
  onRead(): void;
  onClose(error: Error): void;
}

const maxBatchBytes = 32 * 1024;

/** One connection to one member. The frames that are sent within a microtask share a write. */
export class Connection {
  readonly url: string;
  private readonly input = new FrameReader();
  private readonly output = new FrameWriter();
  private socket?: Socket;
  private listener?: ConnectionListener;
  #token?: Token;

  constructor(
    private members: Members,
    listener: ConnectionListener,
  ) {
    this.url = members.current;
    this.listener = listener;
    this.open().catch((error) => this.listener?.onClose(causeOf(error)));
  }

  /** It is undefined until the token function has returned. */
  get token(): Token | undefined {
    return this.#token;
  }

  /** Queues a frame. Call this only after onOpen(). */
  send(frame: OutgoingFrame): void {
    if (this.output.size === 0) queueMicrotask(() => this.flush());
    this.output.add(frame);
    if (this.output.size >= maxBatchBytes) this.flush();
  }

  sendHello(session?: SessionRequest): void {
    this.send(encodeHello(this.#token!.text, this.members.cluster, session));
  }

  close(): void {
    this.listener = undefined;
    this.socket?.close();
    this.socket = undefined;
  }

  /** Ends the connection's session. Leaves the closing to the member, which first finishes the requests in flight. */
  sayGoodbye(): Promise<void> {
    this.send({ kind: Kind.goodbye });
    this.flush();
    return new Promise((resolve) => {
      const onClose = () => {
        clearTimeout(timer);
        this.close();
        resolve();
      };
      const timer = setTimeout(onClose, this.members.silenceTimeoutMs);
      this.listener = { onOpen() {}, onFrame() {}, onRead() {}, onClose };
    });
  }

  private async open(): Promise<void> {
    this.#token = await this.members.tokens.get();
    if (!this.listener) return;
    // Once the client has reached its cluster, a failure is an outage, and a diagnosis would only delay the failover.
    const options = { tls: this.members.tls, diagnoses: !this.members.cluster };
    this.socket = openSocket(`${this.url}/v1/session`, options, {
      onOpen: () => this.listener?.onOpen(),
      onBytes: (bytes) => this.receive(bytes),
      onClose: (error) => this.listener?.onClose(error),
    });
  }

  private flush(): void {
    if (this.output.size !== 0) this.socket?.send(this.output.take());
  }

  private receive(bytes: Uint8Array): void {
    this.input.add(bytes);
    try {
      for (let frame = this.input.next(); frame; frame = this.input.next()) this.listener?.onFrame(frame);
      this.listener?.onRead();
    } catch (error) {
      this.listener?.onClose(causeOf(error));
    }
  }
}
