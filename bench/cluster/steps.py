# SPDX-License-Identifier: Apache-2.0
"""The measurements of the cluster benchmark. Each adds a section to the report."""

import csv
import itertools
import json
import secrets
import sys
import time

from checks import NOT_CHECKED, Verdict, judge_deposits, judge_hashes
from members import CONNECTIONS, DEPTH, WAIT_S
from servers import load_sample

BRANCHES = 16
SHARES_OF_PEAK = 0.01, 0.1, 0.25, 0.5, 0.75, 0.9
PERCENTILES = "p50", "p99", "p99.9", "max"
TIMELINE_INTERVAL_S = 0.1


def progress(text):
    print(text, file=sys.stderr, flush=True)


def round_rate(rate):
    return max(10, int(float(f"{rate:.2g}")))


def describe_hosts(cluster, page, config):
    version = cluster.client.run("./bank", "--version").output.splitlines()[0]
    text = f"{version}, on {time.strftime('%F at %R %Z')}. Clients use TLS and a token.\n"
    text += f"The members have these settings:\n{config}" if config else "The members have the default settings."

    hosts = {member.name: member.host for member in cluster.members}
    hosts[f"client ({cluster.client.name})"] = cluster.client
    facts = "cpus", "memory_gib", "architecture", "kernel", "file_system"
    rows = [(name, *(host.facts[fact] for fact in facts)) for name, host in hosts.items()]
    page.section("Hosts", text, ("Host", "CPUs", "Memory GiB", "Architecture", "Linux", "File system"), rows)


def measure_disks(cluster, page, seconds):
    progress("measuring the disks")
    rows = [(member.name, *member.host.call("measure_disk", seconds)) for member in cluster.members]

    text = "One write at a time, with O_DIRECT and fdatasync: 4 KiB for the latency, and 1 MiB for the bandwidth."
    page.section("Disks", text, ("Disk", "Sync p50 µs", "Sync p99 µs", "MB/s"), rows)


def measure_network(cluster, page, seconds):
    def probe(source, target, port, seconds):
        listener = target.address, target.ports[port], secrets.token_hex(16)
        target.host.call("listen_for_probe", *listener)
        return source.call("measure_network", *listener, seconds)

    progress("measuring the network")
    rows = []
    for source, target in itertools.combinations(cluster.members, 2):
        rows.append((f"member {source.node} to member {target.node}", *probe(source.host, target, "peer", seconds)))
    for target in cluster.members:
        rows.append((f"client to member {target.node}", *probe(cluster.client, target, "client", seconds)))
        probe(cluster.client, target, "admin", 0)  # Fails early if a firewall blocks this port.

    text = "One TCP connection between two Python processes, without TLS. A round trip has 128 bytes each way."
    page.section("Network", text, ("Network", "Round trip p50 µs", "Round trip p99 µs", "MB/s"), rows)


def start_members(cluster):
    progress("starting the members")
    for member in cluster.members:
        cluster.start(member)
    cluster.wait("all members are ready", lambda: cluster.admin("status", "--strict").status == 0)

    # By default, the client shares the host of member 1. Its requests must still cross the network.
    cluster.wait("member 2 leads", lambda: cluster.admin("transfer", 2).status == 0)

    progress("opening the accounts")
    cluster.start_load("--workload", "numbered", "--count", 100_000)
    cluster.finish_load()


def reply_rate(figures):
    """Returns the rate without the requests that got an error."""
    return figures["rate"] * figures["replied"] / max(1, figures["sent"])


def remarks(figures):
    found = []
    if figures["rate"] < 0.95 * figures["planned_rate"]:
        found.append("fell behind")
    if figures["reconnects"]:
        found.append("reconnected")
    if figures["replied"] != figures["sent"]:
        found.append(f"{figures['sent'] - figures['replied']:,} errors, first: {figures['first_error']}")
    return "; ".join(found)


def climb_ladder(cluster, page, options, title, description, *workload):
    """Measures the peak rate, and the latency at fixed rates below it. Returns the peak rate."""

    def load(rate):
        cluster.start_load(*workload, "--seconds", options.seconds, "--rate", rate, "--hgrm", "latency.hgrm")
        return cluster.finish_load()

    leader, _ = cluster.leader()
    progress(f"{title.lower()}: finding the peak rate")
    peak = load(0)
    peak_rate = reply_rate(peak)
    rates = options.rates or sorted({round_rate(share * peak_rate) for share in SHARES_OF_PEAK})

    rows = []
    curves = {}
    lines = {name: [] for name in PERCENTILES}
    no_latencies = [""] * len(PERCENTILES)
    for step, rate in enumerate(rates, 1):
        if rate > peak_rate:
            rows.append((float(rate), "", *no_latencies, "skipped: above the peak"))
            continue

        progress(f"{title.lower()}: {rate:,}/s, step {step} of {len(rates)}")
        figures = load(rate)
        latencies_us = [figures["latency_ns"][name] / 1000 for name in PERCENTILES]
        rows.append((float(rate), reply_rate(figures), *latencies_us, remarks(figures)))

        hgrm = cluster.client.call("read", "latency.hgrm")
        curves[f"{rate}/s"] = load_sample(figures, hgrm, hgrm_units_per_us=1000).distribution
        for name, latency_us in zip(PERCENTILES, latencies_us):
            lines[name].append((rate, latency_us))
    rows.append(("peak", peak_rate, *no_latencies, remarks(peak)))

    text = (
        f"{description} The leader at the start is {leader.name}. Each rate lasts {options.seconds} s. "
        "Latency counts from the scheduled send time. "
        f"The peak is from a closed loop with up to {CONNECTIONS * DEPTH:,} requests in flight."
    )
    page.section(title, text, (f"{title}/s", "Replies/s", *(f"{name} µs" for name in PERCENTILES), "Remarks"), rows)
    axes = "set xrange [0:]\nset logscale y\n"
    page.lines(title, f"{title}: latency by rate", "requests per second", "microseconds", lines, axes)
    page.percentiles(f"{title} percentiles", f"{title}: latency at each rate", curves)
    return peak_rate


def branch_totals(cluster):
    return [cluster.query(f"bank.Branch/{key}", "bank.GetTotal")["amount"] for key in range(BRANCHES)]


def plot_timeline(page, timeline):
    page.path("failover timeline", "csv").write_text(timeline)
    rows = {int(row["start_ms"]) / 1000: row for row in csv.DictReader(timeline.splitlines())}

    rates = [(start_s, int(row["replies"]) / TIMELINE_INTERVAL_S) for start_s, row in rows.items()]
    lines = {"in each 100 ms": rates[:-1]}  # The last interval is incomplete.
    page.lines("failover rate", "Failover: rate", "seconds", "replies per second", lines, axes="")

    # An interval without replies has no latency, which interrupts the line.
    lines = {
        name: [(start_s, float(row[f"{name}_latency_ns"] or "nan") / 1000) for start_s, row in rows.items()]
        for name in ("mean", "max")
    }
    page.lines("failover latency", "Failover: latency", "seconds", "microseconds", lines, "set logscale y\n")


def kill_leader(cluster, page, rate, seconds):
    """Kills the leader under load, and restarts it afterwards. Returns the verdict on the deposits."""
    progress(f"failover: {rate:,} deposits/s for {seconds} s")
    before = branch_totals(cluster)
    _, idle_batch = cluster.leader()
    cluster.start_load("--workload", "numbered", "--rate", rate, "--seconds", seconds, "--timeline", "timeline.csv")

    # Each session takes one batch to open.
    cluster.wait("the load starts", lambda: cluster.leader()[1] > idle_batch + CONNECTIONS)
    time.sleep(seconds / 4)
    killed, _ = cluster.leader()
    progress(f"failover: killing the leader, {killed.name}")
    cluster.kill(killed)

    figures = cluster.finish_load()
    gains = [total - earlier for total, earlier in zip(branch_totals(cluster), before)]
    successor, _ = cluster.leader()
    cluster.start(killed)

    text = "The leader gets SIGKILL under load. The outage is the longest time without a reply."
    header = "Killed leader", "New leader", "Deposits/s", "Outage ms", "Slowest request ms"
    times_ms = figures["longest_silence_ns"] / 1e6, figures["latency_ns"]["max"] / 1e6
    page.section("Failover", text, header, [(killed.name, successor.name, float(rate), *times_ms)])
    plot_timeline(page, cluster.client.call("read", "timeline.csv"))
    return judge_deposits(figures, gains)


def compare_hashes(cluster):
    """Returns the verdict on the hashes. Gives the restarted member time to catch up."""
    progress("comparing the hashes")
    _, last_batch = cluster.leader()
    deadline = time.monotonic() + WAIT_S
    while True:
        cluster.check_running()
        cluster.request_checkpoint()
        done = cluster.admin("compare", "--json")
        if not done.output:
            return Verdict(NOT_CHECKED, f"could not compare: {done.log.strip()}")

        verdict = judge_hashes(json.loads(done.output), last_batch)
        if verdict.result != NOT_CHECKED or time.monotonic() > deadline:
            return verdict
        time.sleep(1)
