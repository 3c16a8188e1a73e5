// SPDX-License-Identifier: Apache-2.0
// Holds the admin token. The token stays in this tab's session storage, so that a different server that later uses the
// same port cannot read it. A new tab asks the open tabs for the token.

const channel = new BroadcastChannel("token");

export const token = () => sessionStorage.getItem("token") ?? "";

export function setToken(value: string) {
  sessionStorage.setItem("token", value.trim());
  dispatchEvent(new Event("token"));
}

/** Moves the token of an address such as /ui/#token=TOKEN out of the address bar. */
function takeFromAddress() {
  const given = /^#token=(.*)/.exec(location.hash);
  if (!given) return;
  history.replaceState(null, "", "#/");
  // Decode with URLSearchParams, which tolerates malformed escapes. Escape "+" first, or it would become a space.
  setToken(new URLSearchParams("t=" + given[1].replaceAll("+", "%2B")).get("t") ?? "");
}

export function findToken() {
  takeFromAddress();
  addEventListener("hashchange", takeFromAddress);
  channel.onmessage = ({ data }: MessageEvent<string>) => {
    if (!data && token()) channel.postMessage(token());
    if (data && !token()) setToken(data);
  };
  if (!token()) channel.postMessage("");
}
