// SPDX-License-Identifier: Apache-2.0
// The code that differs between browsers and Node.js.
import { RequestFailed, rejection } from "./errors.js";
import type { TlsOptions } from "./options.js";

export interface Socket {
  send(bytes: Uint8Array<ArrayBuffer>): void;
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

/**
 * Opens a stream of bytes to an http:// or https:// URL. The open socket does not keep a Node.js process alive.
 * With `diagnoses`, a browser makes further requests to find out why the upgrade failed.
 */
export function openSocket(
  url: string,
  { tls, diagnoses }: { tls?: TlsOptions; diagnoses: boolean },
  listener: SocketListener,
): Socket {
  return isNode ? openInNode(url, tls, listener) : openInBrowser(url, diagnoses, listener);
}

/** Uses `Upgrade: lockstep`, which needs no package. The usual WebSocket package does not work in an ESM bundle. */
function openInNode(url: string, tls: TlsOptions | undefined, listener: SocketListener): Socket {
  // A bundler for browsers would try to resolve an import.
  const http = url.startsWith("https:") ? process.getBuiltinModule("https") : process.getBuiltinModule("http");
  const headers = { Connection: "Upgrade", Upgrade: "lockstep" };
  const request = http.get(url, { agent: false, ...(tls as object), headers });
  let upgraded: import("node:net").Socket | undefined;
  request.on("error", (error) => listener.onClose(error));
  request.on("upgrade", (_, socket, head) => {
    upgraded = socket.setNoDelay().unref();
    socket.unshift(head);
    socket.on("data", (bytes: Uint8Array) => listener.onBytes(bytes));
    socket.on("error", (error) => listener.onClose(error));
    socket.on("close", () => listener.onClose(new Error("the member closed the connection")));
    listener.onOpen();
  });
  request.on("response", (response) => {
    let body = "";
    response.on("data", (chunk) => (body = (body + chunk).slice(0, maxErrorBytes)));
    response.on("close", () => listener.onClose(upgradeError(response.statusCode!, body)));
  });
  return { send: (bytes) => upgraded?.write(bytes), close: () => (upgraded ?? request).destroy() };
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
      "the node does not serve /v1/session, which needs lockstep 0.4; upgrade the nodes first",
    );
  return error;
}
