// SPDX-License-Identifier: Apache-2.0
import { useEffect } from "preact/hooks";
import { useQuery, useStatus } from "../api";
import { Empty, Notice, Result, Time, count, plural, sentence } from "../components";
import { type Metrics, samples } from "../metrics";
import { monitor, watch } from "../monitor";
import { type Line, Plot } from "../plot";
import { link, useEvent } from "../route";
import { Table, numeric, wide } from "../table";
import type { ClusterStatus, HashList, Info, Member, Position, Range } from "../types";
import { HashRows } from "./hashes";

const colors = ["#2f6fde", "#d9822b", "#1f9d6b", "#9a5fd0", "#c94f7c", "#2aa5b8", "#8a8f2c"];
const nodeName = ({ node, admin, role }: Member) =>
  node !== 0 ? `Node ${node}` : role === "standalone" ? "This node" : admin;

function Members({ status, info }: { status: ClusterStatus; info: Info }) {
  return (
    <Table
      class="members"
      columns={[
        "Node",
        "Role",
        ...["Term", "Committed batch", "Applied batch", "Batches not yet stored"].map(numeric),
        wide("Notes"),
      ]}
    >
      {status.members.map((member) => {
        const { node, admin, error, fenced_at, notes } = member;
        const role = error && admin ? "unreachable" : fenced_at ? "fenced" : member.role;
        return (
          <tr key={node || admin}>
            <td>
              {admin && node !== info.node ? (
                <a href={`${admin.includes("//") ? admin : "http://" + admin}/ui/`}>{nodeName(member)}</a>
              ) : (
                <b>{nodeName(member)}</b>
              )}
            </td>
            <td>
              <span class={`badge ${role}`}>{role}</span>
            </td>
            {[member.term, member.committed_batch, member.applied_batch, member.lag].map((n) => (
              <td class="number">{count(n)}</td>
            ))}
            <td class="wide note">{[error, ...notes].map((text) => text && <div>{text}</div>)}</td>
          </tr>
        );
      })}
    </Table>
  );
}

const NoMetrics = () => <p class="alarm">Unknown, because neither this node nor a leader has reported its metrics.</p>;

function Actors({ metrics }: { metrics: Metrics | undefined }) {
  if (!metrics) return <NoMetrics />;
  const of = (name: string, type: string) => samples(metrics, name).get(type);
  const traps = [...samples(metrics, "lockstep_traps_total")].filter(([, total]) => total > 0);
  return (
    <>
      <Table columns={[wide("Type"), ...["Actors", "Messages", "Traps", "Highest memory use"].map(numeric)]}>
        {[...samples(metrics, "lockstep_actors")].map(([type, actors]) => (
          <tr>
            <td class="wide">
              <a href={link("state", { path: type })}>
                <code>{type}</code>
              </a>
            </td>
            <td class="number">{count(actors)}</td>
            <td class="number">{count(of("lockstep_actor_messages_total", type))}</td>
            <td class={`number ${of("lockstep_actor_traps_total", type) ? "alarm" : ""}`}>
              <a class="value" href={link("failures", { actor: type })}>
                {count(of("lockstep_actor_traps_total", type))}
              </a>
            </td>
            <td class="number">{count(100 * (of("lockstep_arena_fullest_ratio", type) ?? 0))} %</td>
          </tr>
        ))}
      </Table>
      <p class="note traps">
        {traps.length === 0 ? "No handler has failed" : "Traps (failed handlers): "}
        {traps.map(([kind, total], i) => (
          <>
            {i > 0 && ", "}
            <a href={link("failures", { text: kind })}>
              {count(total)} {kind}
            </a>
          </>
        ))}{" "}
        since the node started.{" "}
        <a href={link("failures")}>
          {plural(of("lockstep_calls_stuck", "") ?? 0, "stuck handler")},{" "}
          {plural(of("lockstep_skipped_crashes", "") ?? 0, "skipped crash", "es")}
        </a>
        .
      </p>
    </>
  );
}

/** Lists the handlers that have run or are slow, with the busiest first. */
function Handlers({ metrics }: { metrics: Metrics | undefined }) {
  if (!metrics) return <NoMetrics />;
  const rows = [...samples(metrics, "lockstep_handler_invocations_total")]
    .map(([key, invocations]) => ({
      key,
      invocations,
      refusals: samples(metrics, "lockstep_handler_refusals_total").get(key),
      slow: samples(metrics, "lockstep_handler_slow_total").get(key),
    }))
    .filter(({ invocations, slow }) => invocations || slow)
    .sort((a, b) => b.invocations - a.invocations);
  if (rows.length === 0) return <p class="note">No handler has run since the node started.</p>;
  return (
    <>
      <Table
        class="handlers"
        columns={["Actor type", wide("Message"), ...["Invocations", "Refusals", "Slow"].map(numeric)]}
      >
        {rows.map(({ key, invocations, refusals, slow }) => {
          const [type, message, kind] = key.split(" ");
          return (
            <tr key={key}>
              <td>
                <code>{type}</code>
              </td>
              <td class="wide">
                <code>{message}</code> {kind !== "message" && <span class="note">{kind}</span>}
              </td>
              <td class="number">{count(invocations)}</td>
              <td class="number">{count(refusals)}</td>
              <td class={`number ${slow ? "alarm" : ""}`}>{count(slow)}</td>
            </tr>
          );
        })}
      </Table>
      <p class="note">
        A slow invocation used over 100 ms of CPU time. <code>replay profile</code> measures each handler.
      </p>
    </>
  );
}

const TimelineLink = () => (
  <p class="note">
    The <a href={link("timeline")}>timeline</a> shows the releases, breaks, skips and gaps of the journal.
  </p>
);

function BackupsAndReleases({
  status,
  metrics,
  info,
}: {
  status: ClusterStatus;
  metrics: Map<number, Metrics>;
  info: Info;
}) {
  const of = (node: number, name: string) => samples(metrics.get(node), name).get("");
  const upgrade = useStatus(info).status?.upgrade;
  const members = status.members.filter(({ node }) => metrics.has(node));
  return (
    <>
      <Table
        class="backups"
        columns={["Node", numeric("Release"), "Build", numeric("Newest snapshot"), wide("Backup")]}
      >
        {members.map((member) => {
          const lagS = of(member.node, "lockstep_backup_lag_seconds"),
            snapshot = of(member.node, "lockstep_snapshot_batch");
          return (
            <tr key={member.node}>
              <td>{nodeName(member)}</td>
              <td class="number">{count(of(member.node, "lockstep_release"))}</td>
              <td>
                <code>{member.build}</code>
              </td>
              <td class="number">{snapshot ? `batch ${count(snapshot)}` : "none"}</td>
              <td class="wide">
                {lagS === undefined ? (
                  <span class="note">none</span>
                ) : (
                  <span class={`badge ${lagS < 60 ? "good" : "bad"}`}>{lagS.toFixed(1)} s behind</span>
                )}
              </td>
            </tr>
          );
        })}
      </Table>
      {members.length > 0 && members.every(({ node }) => of(node, "lockstep_backup_lag_seconds") === undefined) && (
        <p class="note">
          No backup is running. <code>lockstep backup</code> starts one.
        </p>
      )}
      {upgrade && upgrade.phase !== "idle" && (
        <p class="note">
          The latest upgrade is {upgrade.phase}. {upgrade.reason && sentence(upgrade.reason)}
        </p>
      )}
      <TimelineLink />
    </>
  );
}

function LiveCluster({ info }: { info: Info }) {
  useEvent("monitor");
  useEffect(() => {
    const controller = new AbortController();
    watch(info, controller.signal);
    return () => controller.abort();
  }, []);
  const { status, hashes, error, points, events, metrics } = monitor;
  const failure = error && (
    <Notice kind="bad">
      {sentence(error)} The console keeps trying.{status && " The values below are out of date."}
    </Notice>
  );
  if (!status)
    return (
      failure || (
        <div class="loading" role="status">
          Contacting the nodes <progress />
        </div>
      )
    );
  const rates = status.members
    .filter(({ node, role }) => node !== 0 || role === "standalone")
    .map((member, i): Line => ({
      label: nodeName(member),
      color: colors[i % colors.length],
      value: (point) => point.rates.get(member.node),
    }));
  const latencies: Line[] = [
    { label: "p50", color: colors[5], value: ({ p50Ms }) => p50Ms },
    { label: "p99", color: colors[4], value: ({ p99Ms }) => p99Ms },
  ];
  const nameOf = (source: string) => {
    const member = status.members.find(({ admin, role }) => admin === source || role === "standalone");
    return member ? nodeName(member) : source;
  };
  const missing = status.members.filter(({ admin, error }) => admin && error).length;
  const impaired = status.members.filter(({ error, conditions }) => !error && conditions.some(({ alert }) => alert));
  const advice = impaired.length > 0 && (
    <>
      {" "}
      See the notes on {impaired.map(nodeName).join(" and ")}, and run <code>lockstep recover</code>.
    </>
  );
  const isAlone = info.mode === "member" && info.replicas.length === 0;
  return (
    <>
      {failure ||
        (isAlone ? (
          <Notice>
            To see every member, list their admin addresses in <code>[admin] members</code>.
          </Notice>
        ) : !status.healthy ? (
          <Notice kind="bad">
            <span>
              <b>Unhealthy:</b> {status.reason}.
            </span>
          </Notice>
        ) : status.alerts.length > 0 ? null : info.mode === "standalone" ? (
          <Notice kind={advice ? "warning" : "good"}>
            <span>
              <b>Ready.</b> This node has no replicas.{advice}
            </span>
          </Notice>
        ) : (
          <Notice kind={missing || advice ? "warning" : "good"}>
            <span>
              <b>{missing || advice ? "Degraded." : "Healthy."}</b> Node {status.leader} leads and has a quorum.
              {missing > 0 && ` ${plural(missing, "member")} cannot be reached.`}
              {advice}
            </span>
          </Notice>
        ))}
      {status.alerts.map((alert) => (
        <Notice kind="warning">
          <span>
            <b>Alert:</b> {alert}.
          </span>
          <a href={link("failures")}>Show the failures</a>
        </Notice>
      ))}
      <div class={error ? "stale" : ""}>
        <Members status={status} info={info} />
        <div class="columns">
          <Plot title="Requests per second" lines={rates} points={points} />
          <Plot title="Latency in the node, ms" lines={latencies} points={points} />
        </div>
        <h2>Checkpoint hashes</h2>
        {hashes && <HashRows list={hashes} nameOf={nameOf} />}
        <div class="columns">
          <div>
            <h2>Actors</h2>
            <Actors metrics={metrics.get(status.leader) ?? metrics.get(info.node)} />
          </div>
          <div>
            <h2>Events</h2>
            {events.length === 0 && <p class="note">No change of leader or member since this page opened.</p>}
            <ul class="events">
              {events.map(({ time, text }) => (
                <li>
                  <span class="note">{time.toISOString().slice(11, 19)} UTC</span> {text}
                </li>
              ))}
            </ul>
          </div>
        </div>
        <h2>Handlers</h2>
        <Handlers metrics={metrics.get(status.leader) ?? metrics.get(info.node)} />
        <h2>Backups and releases</h2>
        <BackupsAndReleases status={status} metrics={metrics} info={info} />
      </div>
    </>
  );
}

function Directories() {
  const range = useQuery<Range>("range", {});
  const hashes = useQuery<HashList>("hashes", {});
  const row = (name: string, { seq, batch, time }: Position) => (
    <tr>
      <td>{name}</td>
      <td class="number">
        <a href={link("state", { at: seq })}>{count(seq)}</a>
      </td>
      <td class="number">{count(batch)}</td>
      <td class="wide note">{batch > 0 && <Time time={time} />}</td>
    </tr>
  );
  return (
    <>
      <h2>Journal</h2>
      <Result query={range}>
        {({ positions: { first, last, snapshots } }) =>
          last.batch === 0 ? (
            <Empty title="The journal is empty" />
          ) : (
            <Table columns={["Position", numeric("Seq"), numeric("Batch"), wide("Time (UTC)")]}>
              {row("Start", first)}
              {snapshots.map((each) => row("Snapshot", each))}
              {row("End", last)}
            </Table>
          )
        }
      </Result>
      <TimelineLink />
      <h2>Checkpoint hashes</h2>
      <Result query={hashes}>
        {(list) => <HashRows list={list} nameOf={(path) => path.split("/").filter(Boolean).pop() ?? path} />}
      </Result>
    </>
  );
}

export const Cluster = ({ info }: { info: Info }) =>
  info.mode === "offline" ? <Directories /> : <LiveCluster info={info} />;
