// SPDX-License-Identifier: Apache-2.0
import "uplot/dist/uPlot.min.css";
import "./app.css";
import { type ComponentChildren, render } from "preact";
import { useEffect, useErrorBoundary, useState } from "preact/hooks";
import { Unauthorized, get } from "./api";
import { Empty, Form, Notice, sentence } from "./components";
import { choose, type Given, isChosen, link, useEvent, useRoute } from "./route";
import { findToken, setToken, token } from "./token";
import type { Info } from "./types";
import { Cluster } from "./views/cluster";
import { Divergence } from "./views/divergence";
import { Failures } from "./views/failures";
import { History } from "./views/history";
import { Journal } from "./views/journal";
import { Links } from "./views/links";
import { Sql } from "./views/sql";
import { State } from "./views/state";
import { Streams } from "./views/streams";
import { Timeline } from "./views/timeline";
import { Trace } from "./views/trace";

const views = new Map([
  ["cluster", { tab: "cluster", View: Cluster }],
  ["timeline", { tab: "timeline", View: Timeline }],
  ["journal", { tab: "journal", View: Journal }],
  ["trace", { tab: "journal", View: Trace }],
  ["state", { tab: "state", View: State }],
  ["history", { tab: "state", View: History }],
  ["failures", { tab: "failures", View: Failures }],
  ["streams", { tab: "streams", View: Streams }],
  ["links", { tab: "links", View: Links }],
  ["sql", { tab: "sql", View: Sql }],
  ["divergence", { tab: "divergence", View: Divergence }],
] as const);

function SignIn() {
  return (
    <Empty title="Enter the admin token">
      {token() && (
        <p class="alarm" role="alert">
          The node rejected the token. The token in the data directory changes when the node restarts.
        </p>
      )}
      <p>
        On the node's host, <code>lockstep ui --admin {location.host}</code> prints a link that includes the token.
      </p>
      <Form submit={(values) => setToken(values.token)}>
        <input name="token" type="password" aria-label="Admin token" size={48} autocomplete="off" autofocus />
        <button class="primary">Sign in</button>
      </Form>
    </Empty>
  );
}

function Boundary({ children }: { children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((caught) => console.error(caught));
  useEffect(() => {
    if (error) reset();
  }, [location.hash]);
  if (!error) return <>{children}</>;
  return (
    <Notice kind="bad">
      <span>
        The console cannot show this result, because it has an unexpected form. Reload the page if the node was
        upgraded, or use the command line.
      </span>
      <button onClick={reset}>Try again</button>
    </Notice>
  );
}

/** Shows what a link from elsewhere would run, and waits for a click. */
function Invitation({ name, given }: { name: string; given: Given }) {
  return (
    <Empty title="Open this link?">
      <p>It runs a read-only command on the node.</p>
      <pre>{[name, ...Object.entries(given).map(([key, value]) => `${key}: ${value}`)].join("\n")}</pre>
      <button class="open-link" onClick={() => choose(location.hash)}>
        Open
      </button>
    </Empty>
  );
}

/** The State tab's last URL. The tab reopens there, which is fast because the server keeps a replay paused nearby. */
let lastState = link("state");

function App() {
  const { view: name, given } = useRoute();
  const view = views.get((name || "cluster") as "cluster");
  const [info, setInfo] = useState<Info>();
  const [error, setError] = useState<Error>();
  useEffect(() => {
    get("api/info")
      .then(async (response) => {
        setInfo(await response.json());
        setError(undefined);
      })
      .catch(setError);
  }, [useEvent("token"), name]);
  useEvent("choice");
  if (name === "state" && isChosen()) lastState = location.hash;
  const tabLink = (tab: string) => (tab === "state" && name !== "state" ? lastState : link(tab));
  const title = (tab: string) =>
    tab === "cluster" && info?.mode === "offline"
      ? "Overview"
      : tab === "sql"
        ? "SQL"
        : tab[0].toUpperCase() + tab.slice(1);
  document.title = [view && title(view.tab), info?.program, "lockstep"].filter(Boolean).join(" · ");
  return (
    <>
      <header class="top">
        <a class="brand" href={link("cluster")}>
          <img src="icon.svg" alt="" />
          lockstep
        </a>
        <nav>
          {["cluster", "timeline", "failures", "journal", "state", "streams", "links", "sql", "divergence"].map(
            (tab) => (
              <a href={tabLink(tab)} aria-current={view?.tab === tab}>
                {title(tab)}
              </a>
            ),
          )}
        </nav>
        {info && (
          <span class="note" title={info.data}>
            <b>{info.program}</b> · {info.mode === "member" ? `node ${info.node}` : info.mode} · read-only
          </span>
        )}
      </header>
      <main>
        {error instanceof Unauthorized ? (
          <SignIn />
        ) : !info ? (
          error ? (
            <Notice kind="bad">{sentence(error.message)}</Notice>
          ) : (
            <div class="loading" role="status">
              Connecting <progress />
            </div>
          )
        ) : !view ? (
          <Empty title="No such page">
            <p>
              <a href={link("cluster")}>Go to the start page</a>
            </p>
          </Empty>
        ) : !isChosen() ? (
          <Invitation name={name} given={given} />
        ) : (
          <Boundary key={name}>
            <view.View info={info} given={given} />
          </Boundary>
        )}
      </main>
    </>
  );
}

findToken();
render(<App />, document.body);
