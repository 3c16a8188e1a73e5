# SPDX-License-Identifier: Apache-2.0
# builds: examples/kv/kv examples/bank/bank tools/lockstep tests/end_to_end/bank_clients/bank_client bench/cluster/put_load bench/cluster/floor_probe bench/cluster/follower_lag
"""Measures a cluster of three nodes on loopback: throughput and latency for 128-byte messages, failover time, and the lag
of an idle follower.

Cases are interleaved in rounds, each preceded by a probe of the loopback round trip and the disk sync time.
A single-threaded client (put_load.cpp) connects to the leader. CPU time is user plus system time, summed over the three
nodes.
"""

import argparse
import json
import os
import resource
import statistics
import tempfile
import time
from pathlib import Path

from cluster import Cluster
from node import Process, run
from report import Report
from servers import exit_on_signals, fatal

KILLS = 20
SAMPLE_S = 1.5  # Duration of an open-loop sample.
LAG_DEPOSITS = 200
LAG_RUNS = 3
SERIAL = "one message at a time"
# Each case is (requests, connections, depth, requests per second or 0 for a closed loop).
CASES = {SERIAL: (2000, 1, 1, 0), "closed loop, 16 x 256": (150_000, 16, 256, 0),
         **{f"open loop, {rate:,}/s": (int(rate * SAMPLE_S), 16, 256, rate) for rate in (100, 1000, 5000, 20_000)}}


def start_cluster(build, example, work):
    os.mkdir(f"{work}/{example}")
    return Cluster(f"{build}/examples/{example}/{example}", f"{work}/{example}", tool=f"{build}/tools/lockstep")


def cpu_seconds(cluster):
    stats = (Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split() for node in cluster.nodes)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def stop_and_check(cluster, acknowledged=0):
    """Verifies that the state hashes match and that the journal covers all acknowledged writes."""
    cluster.wait_converged()
    cluster.stop()
    run(cluster.tool, "hash", "compare", *map(cluster.data, range(3)))
    stored = json.loads(run(cluster.tool, "journal", "info", "--json", cluster.data(0)))["last_seq"]
    if stored < acknowledged:
        fatal(f"the cluster acknowledged {acknowledged} messages but stores {stored}")


def describe(build, cluster):
    print(run(f"{build}/bench/cluster/floor_probe", "--machine").strip())
    print("disk: " + run("findmnt", "-n", "-o", "SOURCE,FSTYPE,OPTIONS", "-T", cluster.work).strip())
    print(f"load before the run: {os.getloadavg()[0]:.1f}; durability: {cluster.nodes[0].status()['durability']}")
    before = cpu_seconds(cluster)
    time.sleep(3)
    print(f"the idle nodes use {(cpu_seconds(cluster) - before) / 3:.1%} of a CPU", flush=True)


def measure(build, cluster, requests, connections, depth, rate):
    """Takes one sample."""
    cluster.wait_converged()
    cpu, own = cpu_seconds(cluster), resource.getrusage(resource.RUSAGE_CHILDREN)
    figures = json.loads(run(f"{build}/bench/cluster/put_load", f"--port={cluster.port(cluster.leader())}", f"--rate={rate}",
                             f"--requests={requests}", f"--connections={connections}", f"--depth={depth}"))
    client = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {"requests/s": figures["rate"], **{f"{name} us": figures["latency_ns"][name] / 1000 for name in ("p50", "p99", "max")},
            "CPU us/request": (cpu_seconds(cluster) - cpu) * 1e6 / requests,
            "client CPU us/request": (client.ru_utime + client.ru_stime - own.ru_utime - own.ru_stime) * 1e6 / requests}


def run_rounds(build, cluster, deadline):
    samples, floors = {name: [] for name in CASES}, []
    while not floors or time.monotonic() < deadline:
        for name, case in CASES.items():
            floors.append(json.loads(run(f"{build}/bench/cluster/floor_probe", cluster.work)))
            samples[name].append(measure(build, cluster, *case))
    stop_and_check(cluster, sum(CASES[name][0] * len(taken) for name, taken in samples.items()))
    return samples, floors


def failovers(build, cluster):
    """Returns the milliseconds from each leader kill to the first reply to a request sent after it."""
    def replies(output):
        return [tuple(map(int, line.split())) for line in output.split("\n")[1:-1]]

    def has_caught_up():
        committed = [cluster.status(i)["committed_batch"] for i in range(3)]
        return max(committed) - min(committed) <= 200

    killed = []
    with Process(f"{build}/tests/end_to_end/bank_clients/bank_client", "failover", ",".join(map(str, cluster.ports))) as probe:
        for _ in range(KILLS):
            cluster.wait("the members catch up", has_caught_up)
            time.sleep(0.3)
            killed.append(cluster.kill(leader := cluster.leader()))
            cluster.wait("the client fails over",
                         lambda: probe.check_running() or any(sent > killed[-1] for sent, _ in replies(probe.output()[-4096:])))
            cluster.start(leader)
        times = replies(probe.finish())
    return sorted((next(acked for sent, acked in times if sent > at) - at) / 1e6 for at in killed)


def follower_lag(build, cluster):
    """Returns the lag of an idle follower in microseconds, best run first."""
    def is_idle():
        """A member that preallocates segments slows the syncs for a few seconds."""
        before = [set(os.listdir(cluster.data(i))) for i in range(3)]
        time.sleep(0.5)
        after = [set(os.listdir(cluster.data(i))) for i in range(3)]
        return before == after and not any(name.endswith(".tmp") for names in after for name in names)

    cluster.wait("the cluster is idle", is_idle)
    cluster.wait_converged()
    leader = cluster.leader()
    runs = [json.loads(run(f"{build}/bench/cluster/follower_lag", str(cluster.port(leader)), str(cluster.port((leader + 1) % 3)),
                           str(LAG_DEPOSITS))) for _ in range(LAG_RUNS)]
    return sorted(runs, key=lambda each: each["p50"])


def report_results(report, samples, floors, gaps, lag):
    def median(taken, field):
        return float(statistics.median(each[field] for each in taken))

    fields = list(samples[SERIAL][0])
    report.table("loads", ["medians", *fields, "best requests/s", "samples"],
                 [[name, *(median(taken, field) for field in fields), float(max(each["requests/s"] for each in taken)), len(taken)]
                  for name, taken in samples.items()])
    fields = ["p50", "p99", "max", "query", "deposit"]
    report.table("follower lag", ["follower lag, us", *fields],
                 [[f"run {i}", *(float(each[field]) for field in fields)] for i, each in enumerate(lag, 1)])
    report.save("failover", ["ms"], zip(gaps))
    report.save("machine", list(floors[0]), (each.values() for each in floors))
    print(f"\n{len(floors)} machine probes: round trip {median(floors, 'round_trip'):.0f} us, write and sync "
          f"{median(floors, 'sync'):.0f} us; CPU regime: {', '.join(sorted({each['regime'] for each in floors}))}, "
          f"{median(floors, 'regime_ns'):.0f} ns")
    # The lower bound for a commit is one round trip plus one sync. Use the best samples to exclude background load.
    ratio = min(each["p50 us"] for each in samples[SERIAL]) / min(each["round_trip"] + each["sync"] for each in floors)
    goals = [(f"{SERIAL}, p50 / (round trip + sync), best rounds", ratio, 1.5),
             ("failover, median ms", statistics.median(gaps), 300), (f"failover, longest of {KILLS}, ms", gaps[-1], 500),
             ("follower lag with the query, p50 us, best run", float(lag[0]["p50"]), 1000)]
    report.table("goals", ["goal", "measured", "at most", "result"], [[*goal, "met" if goal[1] <= goal[2] else "missed"] for goal in goals])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", help="build directory with the programs")
    parser.add_argument("--seconds", type=float, default=60, help="time limit for the loads; at least one round always runs")
    parser.add_argument("--out", required=True, metavar="DIR", help="write results to this directory")
    options = parser.parse_args()
    if not options.seconds > 0:
        parser.error(f"--seconds: must be a positive number, not {options.seconds:g}")
    if os.sched_getscheduler(0) in (os.SCHED_FIFO, os.SCHED_RR):
        print("warning: real-time scheduling can stall disk writes for up to 1 s; run this benchmark without chrt")
    exit_on_signals()
    # Use the build directory, because /tmp may be a tmpfs, where syncs cost nothing.
    with tempfile.TemporaryDirectory(dir=options.build, prefix="cluster-") as work:
        with start_cluster(options.build, "kv", work) as cluster:
            describe(options.build, cluster)
            samples, floors = run_rounds(options.build, cluster, time.monotonic() + options.seconds)
        with start_cluster(options.build, "bank", work) as cluster:
            gaps, lag = failovers(options.build, cluster), follower_lag(options.build, cluster)
            stop_and_check(cluster)
    report_results(Report(options.out), samples, floors, gaps, lag)


main()
