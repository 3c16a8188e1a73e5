// SPDX-License-Identifier: Apache-2.0
// Holds the admin token. The token stays in this tab's session storage, so it is not saved for a later server on the
// same port. A new tab asks the open tabs for it.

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
  // The platform's query parser tolerates a malformed escape, but it would turn a plus sign into a space.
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
