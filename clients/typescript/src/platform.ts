// SPDX-License-Identifier: Apache-2.0
// The code that differs between browsers and Node.js.
import type { Agent } from "node:https";
import { RequestFailed, rejection } from "./errors.js";
import type { Fetch, TlsOptions } from "./options.js";

export interface Socket {
  send(bytes: Uint8Array): void;
  close(): void;
}

export interface SocketListener {
  onOpen(): void;
  onBytes(bytes: Uint8Array): void;
  /** May be called more than once. The error is a RequestFailed if the server rejected the upgrade. */
  onClose(error: Error): void;
}

const isNode = !!globalThis.process?.versions?.node && !("document" in globalThis);
const maxErrorBytes = 64 * 1024;

/** Imports a module of Node.js. The name is a variable, so that bundlers leave the module out of a browser build. */
function load(name: string): Promise<any> {
  return import(/* webpackIgnore: true */ /* @vite-ignore */ name);
}

/**
 * Opens a WebSocket at an http:// or https:// URL. The open socket does not keep a Node.js process alive.
 * With `diagnoses`, a browser makes further requests to find out why the upgrade failed.
 */
export async function openSocket(
  url: string,
  { tls, diagnoses }: { tls?: TlsOptions; diagnoses: boolean },
  listener: SocketListener,
): Promise<Socket> {
  return isNode ? openInNode(url, tls, listener) : openInBrowser(url, diagnoses, listener);
}

async function openInNode(url: string, tls: TlsOptions | undefined, listener: SocketListener): Promise<Socket> {
  const { WebSocket }: typeof import("ws") = await load("ws");
  const socket = new WebSocket(url.replace("http", "ws"), { ...(tls as object), perMessageDeflate: false });
  socket.on("upgrade", (response) => response.socket.unref());
  socket.on("open", () => listener.onOpen());
  socket.on("message", (bytes: Buffer) => listener.onBytes(bytes));
  socket.on("error", (error) => listener.onClose(error));
  socket.on("close", () => listener.onClose(new Error("the member closed the connection")));
  socket.on("unexpected-response", (_, response) => {
    let body = "";
    response.on("data", (chunk) => (body = (body + chunk).slice(0, maxErrorBytes)));
    response.on("close", () => listener.onClose(upgradeError(response.statusCode!, body)));
  });
  return { send: (bytes) => socket.send(bytes), close: () => socket.terminate() };
}

function openInBrowser(url: string, diagnoses: boolean, listener: SocketListener): Socket {
  const socket = new WebSocket(url.replace("http", "ws"));
  socket.binaryType = "arraybuffer";
  socket.onmessage = ({ data }) => listener.onBytes(new Uint8Array(data));
  socket.onclose = async () => listener.onClose((diagnoses && (await diagnose(url))) || new Error("cannot connect"));
  socket.onopen = () => {
    socket.onclose = () => listener.onClose(new Error("the member closed the connection"));
    listener.onOpen();
  };
  const close = () => {
    socket.onclose = null;
    socket.close();
  };
  return { send: (bytes) => socket.send(bytes), close };
}

/** Returns the reason why an upgrade failed, if it finds one. A browser hides the response to the upgrade itself. */
async function diagnose(url: string): Promise<Error | undefined> {
  // Like the upgrade, and unlike a GET, a POST always names the page's origin.
  const post = (mode: RequestMode) => fetch(url, { method: "POST", mode }).catch(() => undefined);
  // Without CORS, the request succeeds if any server responds. With CORS, the server must also allow this origin.
  if (!(await post("no-cors"))) return undefined;
  const response = await post("cors");
  if (!response)
    return rejection(403, "forbidden", `${url} does not allow pages from ${origin}; add the origin to [http] origins`);
  const error = upgradeError(response.status, await response.text().catch(() => ""));
  // This is the response of a working node. A proxy may be at fault, or the node may just have started.
  return error.code === "upgrade_required" ? new Error(error.message) : error;
}

function upgradeError(status: number, body: string): RequestFailed {
  const error = new RequestFailed(status, body);
  // The upgrade has no credential, so a node of version 0.3 may respond with 401 before it looks at the path.
  const isOld = status === 404 || (status === 401 && error.code === "unauthenticated");
  if (isOld)
    return rejection(
      404,
      "unsupported",
      "the node has no WebSocket, which needs lockstep 0.4; upgrade the nodes first",
    );
  return error;
}

/** Returns a fetch() for Node.js that uses `tls`. The global fetch() has no such option. */
export function httpsFetch(tls: TlsOptions): Fetch {
  let agent: Agent | undefined;
  return async (url, { body, ...init }) => {
    const https: typeof import("node:https") = await load("node:https");
    agent ??= new https.Agent({ keepAlive: true, ...(tls as object) });
    return new Promise((resolve, reject) => {
      const outgoing = https.request(url, { agent, ...init }, async (incoming) => {
        try {
          const headers = Object.entries(incoming.headers).map(([name, value]): [string, string] => [name, `${value}`]);
          let text = "";
          for await (const chunk of incoming.setEncoding("utf8")) text += chunk;
          resolve(new Response(text, { status: incoming.statusCode, headers }));
        } catch (error) {
          reject(error);
        }
      });
      outgoing.on("error", reject).end(body);
    });
  };
}
