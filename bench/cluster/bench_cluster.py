# SPDX-License-Identifier: Apache-2.0
# builds: examples/kv/kv examples/bank/bank tools/lockstep tests/end_to_end/bank_clients/bank_client bench/load/put_load bench/cluster/floor_probe bench/cluster/follower_lag
"""Compares three-node clusters of lockstep, etcd and NATS JetStream on loopback. Measures throughput and latency for
128-byte messages, failover time, and the lag of an idle lockstep follower.

usage: bench_cluster.py BUILD [--seconds N] [--out DIR]

All nine servers run throughout. Cases are interleaved in rounds, each preceded by a probe of the loopback round trip and
the disk sync time. A single-threaded client (bench/load/put_load) connects to the leader using the server's native
protocol. CPU time is user plus system time, summed over the three servers.
"""

import argparse
import csv
import json
import os
import resource
import signal
import statistics
import sys
import tempfile
import time

from clusters import Etcd, Lockstep, Nats, cpu_seconds, run, wait_until

KILLS = {"lockstep": 20, "etcd": 5, "NATS": 3}
SAMPLE_S = 1.5  # Duration of an open-loop sample.
LAG_DEPOSITS = 200
LAG_RUNS = 3


def measure(build, cluster, case, work):
    """Takes one sample. Latencies and CPU time per request are in microseconds."""
    planned = isinstance(case, int)
    connections = 1 if case == "serial" else cluster.connections
    depth = 1 if case == "serial" else cluster.depth
    requests = int(case * SAMPLE_S) if planned else 2000 if case == "serial" else cluster.per_sample
    wait_until(cluster.converged, f"{cluster.name} to converge")
    cpu, own = cpu_seconds(cluster.pids()), resource.getrusage(resource.RUSAGE_CHILDREN)
    figures = json.loads(run(f"{build}/bench/load/put_load", cluster.name.lower(), "--port",
                             str(cluster.port(cluster.leader())), "--requests", str(requests), "--connections",
                             str(connections), "--depth", str(depth), "--rate", str(case if planned else 0),
                             "--hgrm", f"{work}/load.hgrm"))
    client = resource.getrusage(resource.RUSAGE_CHILDREN)
    cluster.acknowledged += requests
    latency = figures["latency_ns"]
    return {"rate": figures["rate"], "p50": latency["p50"] / 1000, "p99": latency["p99"] / 1000,
            "max": latency["max"] / 1000, "cpu": (cpu_seconds(cluster.pids()) - cpu) * 1e6 / requests,
            "client": (client.ru_utime + client.ru_stime - own.ru_utime - own.ru_stime) * 1e6 / requests}


def run_rounds(build, clusters, deadline, work):
    samples, floors, rounds = {}, [], 0
    cases = ["serial", "saturated", 100, 1000, 5000, 20_000]
    while rounds == 0 or time.monotonic() < deadline:
        for case in cases:
            floors.append(json.loads(run(f"{build}/bench/cluster/floor_probe", work)))
            for cluster in clusters:
                if not isinstance(case, int) or case in cluster.rates:
                    samples.setdefault((case, cluster.name), []).append(measure(build, cluster, case, work))
        rounds += 1
    return samples, floors, rounds


def failovers(cluster, kills):
    """Returns the milliseconds from each leader kill to the first acknowledgement of a request sent after it."""
    probe, killed = cluster.probe(), []
    try:
        for _ in range(kills):
            wait_until(lambda: cluster.converged(slack=200), f"{cluster.name} to converge")
            time.sleep(0.3)
            leader = cluster.leader()
            killed.append(cluster.kill(leader))
            wait_until(lambda: any(sent > killed[-1] for sent, _ in probe.replies[-200:]), f"{cluster.name} to fail over")
            cluster.start(leader)
        probe.end()
    except BaseException:
        getattr(probe, "kill", probe.end)()
        raise
    return sorted((next(acked for sent, acked in probe.replies if sent > at) - at) / 1e6 for at in killed)


def follower_lag(build, bank):
    """Returns the lag of an idle follower in microseconds, best run first."""
    wait_until(lambda: bank.is_idle() and bank.converged(), "an idle cluster")
    leader = bank.leader()
    # Measure several times, because disk syncs can stay slow for seconds after a node preallocates journal segments.
    runs = [json.loads(run(f"{build}/bench/cluster/follower_lag", str(bank.port(leader)),
                           str(bank.port((leader + 1) % 3)), str(LAG_DEPOSITS))) for _ in range(LAG_RUNS)]
    return sorted(runs, key=lambda each: each["p50"])


def idle_cpu(clusters):
    """Returns the idle CPU use of each cluster, in percent of one CPU."""
    before = [cpu_seconds(cluster.pids()) for cluster in clusters]
    time.sleep(3)
    return [(cpu_seconds(cluster.pids()) - was) / 3 * 100 for cluster, was in zip(clusters, before)]


def median(samples, field):
    return statistics.median(sample[field] for sample in samples)


def report_loads(samples, clusters):
    titles = {"serial": "one client, one message at a time", "saturated": "closed loop"}
    rows = []
    for case in dict.fromkeys(case for case, _ in samples):
        print(f"\n{titles.get(case, f'open loop, {case}/s'):36}{'req/s':>10}{'best':>10}{'p50 us':>10}{'p99 us':>10}"
              f"{'max us':>10}{'CPU us/req':>13}{'client':>8}{'n':>4}")
        for cluster in clusters:
            taken = samples.get((case, cluster.name))
            if not taken:
                continue
            row = [case, cluster.name, median(taken, "rate"), max(sample["rate"] for sample in taken),
                   *(median(taken, field) for field in ("p50", "p99", "max", "cpu", "client")), len(taken)]
            rows.append(row)
            print(f"{cluster.name:36}{row[2]:>10,.0f}{row[3]:>10,.0f}{row[4]:>10,.0f}{row[5]:>10,.0f}{row[6]:>10,.0f}"
                  f"{row[7]:>13,.1f}{row[8]:>8.1f}{row[9]:>4}")
    return rows


def goal(text, value, bound, reached):
    print(f"{text}: {value} (goal: {bound}: {'reached' if reached else 'NOT reached'})")


def report_goals(samples, floors, gaps, lag):
    trip, sync = (statistics.median(floor[field] for floor in floors) for field in ("round_trip", "sync"))
    regimes = sorted({floor["regime"] for floor in floors})
    print(f"\n{len(floors)} machine probes: round trip {trip:.0f} us, write and sync {sync:.0f} us; CPU regime: "
          f"{', '.join(regimes)}, {statistics.median(floor['regime_ns'] for floor in floors):.0f} ns\n")
    # The lower bound for a commit is one round trip plus one sync. Use the best samples to exclude background load.
    floor = min(each["round_trip"] + each["sync"] for each in floors)
    p50 = min(each["p50"] for each in samples[("serial", "lockstep")])
    goal(f"lockstep, one message at a time, p50 / (round trip + sync), best rounds: {p50:.0f} / {floor:.0f}",
         f"{p50 / floor:.2f}", "at most 1.5", p50 <= 1.5 * floor)
    ratio = median(samples[("saturated", "lockstep")], "rate") / median(samples[("saturated", "etcd")], "rate")
    goal("lockstep / etcd, closed loop", f"{ratio:.1f}", "at least 10", ratio >= 10)
    for name, taken in gaps.items():
        if not taken:
            continue
        print(f"{name}: {len(taken)} leader kills, failover ms: median {statistics.median(taken):.0f}, "
              f"longest {taken[-1]:.0f}: {' '.join(f'{each:.0f}' for each in taken)}")
    ours = gaps["lockstep"]
    goal("lockstep, failover, median ms", f"{statistics.median(ours):.0f}", "at most 300", statistics.median(ours) <= 300)
    goal(f"lockstep, failover, p99 ms: the longest of {len(ours)}", f"{ours[-1]:.0f}", "at most 500", ours[-1] <= 500)
    goal("idle follower lag, p50 us including the query, best run", f"{lag[0]['p50']:.0f}",
         "at most 1000", lag[0]["p50"] <= 1000)
    for each in lag:
        print(f"  p50 {each['p50']:.0f}, p99 {each['p99']:.0f}, longest {each['max']:.0f}; query "
              f"{each['query']:.0f}, deposit {each['deposit']:.0f} (slow deposits indicate slow syncs)")


def write_csv(directory, rows, floors, gaps, lag):
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/cluster.csv", "w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["case", "cluster", "median_per_s", "best_per_s", "p50_us", "p99_us", "max_us", "cpu_us_per_request",
                         "client_cpu_us_per_request", "samples"])
        writer.writerows(rows)
    with open(f"{directory}/cluster.details.json", "w") as file:
        json.dump({"floors": floors, "failover_ms": gaps, "follower_lag_us": lag}, file, indent=1)


def describe(build, work, clusters):
    print(run(f"{build}/bench/cluster/floor_probe", "--machine").strip())
    print("disk: " + run("findmnt", "-n", "-o", "SOURCE,FSTYPE,OPTIONS", "-T", work).strip())
    print(f"load before the run: {os.getloadavg()[0]:.1f}")
    for cluster, percent in zip(clusters, idle_cpu(clusters)):
        print(f"{cluster.name}: syncs: {cluster.syncs}; idle servers use {percent:.1f} % of a CPU")
    print(flush=True)


def exit_on_signal(number, _frame):
    """Raises SystemExit, so that the servers are stopped and their data is removed."""
    for each in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def bench(build, seconds, out, work, clusters):
    began = time.monotonic()
    clusters.append(Lockstep(build, "kv", f"{work}/lockstep"))
    clusters.append(Etcd(f"{work}/etcd"))
    clusters.append(Nats(f"{work}/nats"))
    describe(build, work, clusters)
    kill_share = 0.4 * seconds
    samples, floors, rounds = run_rounds(build, clusters, began + seconds - kill_share, work)
    print(f"{rounds} rounds of {SAMPLE_S} s per open-loop sample; medians; "
          f"{', '.join(f'{each.name} {each.connections} x {each.depth} in flight' for each in clusters)}")
    rows = report_loads(samples, clusters)
    for cluster in clusters:
        cluster.check()
    # Measure failover without load, one cluster at a time.
    clusters[0].end()
    bank = Lockstep(build, "bank", f"{work}/bank")
    clusters.append(bank)
    gaps = {"lockstep": failovers(bank, KILLS["lockstep"])}
    lag = follower_lag(build, bank)
    bank.check()
    for cluster in clusters[1:3]:
        gaps[cluster.name] = failovers(cluster, KILLS[cluster.name]) if time.monotonic() < began + seconds else []
    report_goals(samples, floors, gaps, lag)
    if out:
        write_csv(out, rows, floors, gaps, lag)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", help="build directory with the programs")
    parser.add_argument("--seconds", type=float, default=300, help="time limit; at least one round always runs")
    parser.add_argument("--out", metavar="DIR", help="write results to this directory")
    options = parser.parse_args()
    if not options.seconds > 0:
        parser.error(f"--seconds: must be a positive number, not {options.seconds:g}")
    if os.sched_getscheduler(0) in (os.SCHED_FIFO, os.SCHED_RR):
        print("warning: real-time scheduling can stall disk writes for up to 1 s; run this benchmark without chrt")
    for each in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, exit_on_signal)
    # Use the build directory, because /tmp may be a tmpfs, where syncs cost nothing.
    clusters = []
    with tempfile.TemporaryDirectory(dir=options.build, prefix="cluster-") as work:
        tempfile.tempdir = work
        try:
            bench(options.build, options.seconds, options.out, work, clusters)
        finally:
            for cluster in clusters:
                cluster.end()


main()
