# SPDX-License-Identifier: Apache-2.0
# builds: examples/kv/kv bench/load/put_load
"""Compares the kv example with redis-server, nats-server (JetStream) and etcd, one node each, over TCP on loopback.

usage: bench_node.py BUILD [--seconds N] [--out DIR] [--requests N]

redis-benchmark drives the RESP servers, and bench/load/put_load drives the others in the same way: a closed loop of 50
pipelined connections, with 64-byte values and 100,000 keys. Servers are measured in interleaved rounds while the others
are suspended. CPU is the server's user plus system time per million requests.
"""

import argparse
import csv
import os
import statistics
import tempfile
import time

from plots import Plots
from servers import EtcdServer, LockstepServer, NatsServer, RedisServer, exit_on_signals, fatal

PIPELINES = (1, 16, 64)
# The latency plot uses pipeline depth 16, so measure that depth first in case time runs out.
CASES = [(test, pipeline) for pipeline in (16, 1, 64) for test in ("set", "get")]

NOTES = """\
Synced before the reply: lockstep fsync, redis appendfsync always, etcd. Written but not synced: lockstep write.
Deferred: lockstep none, redis everysec, nats-server (syncs every two minutes). etcd uses its HTTP/1.1 JSON gateway
without pipelining, so a pipeline of P becomes 50 x P connections, up to 800."""


def start_servers(build, work):
    kv, put_load = f"{build}/examples/kv/kv", f"{build}/bench/load/put_load"

    def directory(name):
        os.mkdir(f"{work}/{name}")
        return f"{work}/{name}"

    # Ordered so that servers that are compared with each other are measured consecutively.
    makers = {
        "redis, no AOF": lambda at: RedisServer(at, "--appendonly", "no"),
        "lockstep, none": lambda at: LockstepServer(kv, at, "none"),
        "redis, AOF always": lambda at: RedisServer(at, "--appendonly", "yes", "--appendfsync", "always"),
        "lockstep, fsync": lambda at: LockstepServer(kv, at, "fsync"),
        "lockstep, write": lambda at: LockstepServer(kv, at, "write"),
        "redis, AOF everysec": lambda at: RedisServer(at, "--appendonly", "yes", "--appendfsync", "everysec"),
        "nats JetStream": lambda at: NatsServer(put_load, at),
        "etcd": lambda at: EtcdServer(put_load, at),
    }
    servers = {}
    try:
        for index, (name, make) in enumerate(makers.items()):
            servers[name] = make(directory(f"server-{index}"))
            servers[name].pause()
    except BaseException:
        end_servers(servers)
        raise
    return servers


def end_servers(servers):
    """Stops all servers, then raises the first failure, if any."""
    failure = None
    for server in servers.values():
        try:
            server.end()
        except Exception as error:
            server.kill()
            failure = failure or error
    if failure:
        raise failure


def run_rounds(servers, requests, deadline):
    """Returns the samples by (test, pipeline, server), and the number of complete rounds."""
    samples, rounds = {}, 0
    while True:
        for test, pipeline in CASES:
            for name, server in servers.items():
                if test not in server.tests:
                    continue
                if time.monotonic() > deadline:
                    return samples, rounds
                count = requests if pipeline > 1 else requests // 10
                samples.setdefault((test, pipeline, name), []).append(server.measure(test, pipeline, count))
                server.pause()
        rounds += 1


def median(samples, field):
    return statistics.median(getattr(sample, field) for sample in samples)


def cpu_per_million(samples):
    return sum(sample.cpu_s for sample in samples) * 1e6 / sum(sample.requests for sample in samples)


def report(samples, servers, rounds, directory):
    rows = []
    print(f"kv on one node, 50 connections, closed loop, {rounds} complete rounds; medians; latencies in us\n{NOTES}")
    for test, pipeline in sorted(CASES, key=lambda case: (case[0] == "get", case[1])):
        print(f"\n{f'{test.upper()}, pipeline {pipeline}':24}{'requests/s':>12}{'best':>12}{'p50':>10}{'p99':>10}{'p99.9':>10}"
              f"{'max':>10}{'CPU s/million':>15}{'n':>4}")
        for name, server in servers.items():
            taken = samples.get((test, pipeline, name), [])
            if not taken:
                if test in server.tests:
                    print(f"{name:24}{'not measured':>24}")
                continue
            row = [test, pipeline, name, median(taken, "rate"), max(sample.rate for sample in taken),
                   *(median(taken, field) for field in ("p50", "p99", "p999", "max")), cpu_per_million(taken), len(taken)]
            rows.append(row)
            print(f"{name:24}{row[3]:>12,.0f}{row[4]:>12,.0f}{row[5]:>10,.0f}{row[6]:>10,.0f}{row[7]:>10,.0f}{row[8]:>10,.0f}"
                  f"{row[9]:>15.2f}{row[10]:>4}")
    if not directory:
        return
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/node.csv", "w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["test", "pipeline", "server", "median_per_s", "best_per_s", "p50_us", "p99_us", "p99.9_us", "max_us",
                         "cpu_s_per_million", "samples"])
        writer.writerows(rows)
    write_plots(Plots(directory, "node"), samples, servers)


def write_plots(plots, samples, servers):
    by_pipeline, curves = {}, {}
    for name in servers:
        points = [(pipeline, median(samples[key], "rate")) for pipeline in PIPELINES
                  if (key := ("set", pipeline, name)) in samples]
        if points:
            by_pipeline[name] = points
        taken = sorted(samples.get(("set", 16, name), []), key=lambda sample: sample.rate)
        if taken:
            curves[name] = taken[len(taken) // 2].distribution
            plots.distribution(f"{name} set pipeline 16", curves[name])
    plots.lines("rates", "SET: requests per second by pipeline", "pipeline", "requests per second", by_pipeline)
    plots.percentiles("percentiles", "SET, pipeline 16: latency of the sample with the median rate", curves)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", help="build directory with the programs")
    parser.add_argument("--seconds", type=float, default=240, help="time limit")
    parser.add_argument("--requests", type=int, default=200_000, help="requests per pipelined sample")
    parser.add_argument("--out", metavar="DIR", help="write results, histograms and plots to this directory")
    options = parser.parse_args()
    if not options.seconds > 0:
        parser.error(f"--seconds: must be a positive number, not {options.seconds:g}")
    if options.requests < 20_000:
        fatal("--requests must be at least 20000, because CPU time accounting is too coarse for shorter samples")
    if os.sched_getscheduler(0) in (os.SCHED_FIFO, os.SCHED_RR):
        print("warning: real-time scheduling can stall disk writes for up to 1 s; run this benchmark without chrt")
    exit_on_signals()
    with tempfile.TemporaryDirectory() as work:
        servers = start_servers(options.build, work)
        try:
            samples, rounds = run_rounds(servers, options.requests, time.monotonic() + options.seconds)
            for name, server in servers.items():
                if ("set", 16, name) in samples:
                    server.check()
        finally:
            end_servers(servers)
    report(samples, servers, rounds, options.out)


main()
