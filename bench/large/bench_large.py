# SPDX-License-Identifier: Apache-2.0
# builds: bench/large/tatp-1 bench/large/tatp-2 bench/large/tatp_client bench/large/fleet-1 bench/large/fleet-2
"""Measures what debugging, restarting and upgrading cost on one node with millions of actors. The application is TATP, with
an actor for each subscriber. Every reply is compared with a model. The workload `timers` has a fleet of devices instead. Times are CPU times, and the goals are for the default sizes."""

import collections
import datetime
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import node
from goals import Run
from servers import fatal
from support import journal_records, run_json, send_request
from usage import counters, cpu_ms_between, sampled, usage_of

SUBSCRIBERS = 2_000_000
UPGRADED_SUBSCRIBERS = 900_000
UPGRADE_RATE = 5000
SHORT_MIX = 20_000  # A fifth of these transactions are journaled.
REPLAYED_RECORDS = 1000
DEVICES = 1_000_000
FIRED_SHARE = 85 / 300  # Of the devices' timers, between the snapshot and the end of the journal.

node.timeout_s = 3600
os.environ.setdefault("LOCKSTEP_TIMEOUT_MS", "600000")


def progress(text):
    print(f"    {text}", file=sys.stderr)


class Tatp:
    """A data directory with a snapshot of all subscribers, and a short mix after it. It is loaded once. Nodes then run on
    copies, so no workload depends on another."""

    def __init__(self, run, subscribers=SUBSCRIBERS):
        self.subscribers = run.options.subscribers or subscribers
        self.programs = Path(run.options.build, "bench/large").resolve()
        self.program = f"{self.programs}/tatp-1"
        self.data = f"{run.options.keep}/tatp-{self.subscribers}"
        self.sent = 0  # The number of transactions that the current node has run.
        facts = Path(f"{self.data}.json")
        if facts.exists() and os.path.exists(self.data):
            progress(f"using {self.data}")
        else:
            facts.unlink(missing_ok=True)
            facts.write_text(json.dumps(self._load()))
        self.facts = json.loads(facts.read_text())

    def _load(self):
        progress(f"loading {self.subscribers:,} subscribers into {self.data}")
        shutil.rmtree(self.data, ignore_errors=True)
        os.makedirs(self.data, mode=0o700)
        with node.Node(self.program, self.data) as server:
            if subprocess.call(self.client(server, "populate")) != 0:
                fatal(f"cannot load the subscribers; the node's log is:\n{server.log_text()}")
            self.take_snapshot(server)
            (last,) = journal_records(self.program, self.data, "--last", "1")
            facts = {"snapshot_seq": last["seq"], "state_bytes": server.metrics()["lockstep_state_bytes"]}
            self.mix(server, SHORT_MIX)
        return facts

    def serve_copy(self, work, *arguments, **options):
        """Starts a node on a new copy of the data, in WORK/data."""
        progress("starting a node on a copy")
        shutil.rmtree(copy := f"{work}/data", ignore_errors=True)
        node.run("cp", "--archive", self.data, copy)
        self.sent = SHORT_MIX
        return node.Node(self.program, copy, *arguments, **options)

    def take_snapshot(self, server):
        """Returns the size of the file."""
        progress("taking a snapshot")
        return os.path.getsize(
            node.run(self.program, "cluster", "snapshot", "--admin", server.addresses["admin"]).strip()
        )

    def client(self, server, command, **options):
        options |= {"port": server.port("listen"), "subscribers": self.subscribers}
        return f"{self.programs}/tatp_client", command, *(f"--{name}={value}" for name, value in options.items())

    def mix(self, server, count):
        node.run(*self.client(server, "mix", first=self.sent, count=count))
        self.sent += count
        progress(f"{count:,} replies equal those of the model")


def medians(run, measure, *arguments):
    """Calls `measure` once per round, and returns the median of each figure that it returns."""
    return map(statistics.median, zip(*(measure(*arguments) for _ in range(run.options.rounds))))


def command_cost(expected, *command):
    """Returns the CPU time in ms and the peak memory in MB of a command whose output must match `expected`."""
    with node.Process(*command) as child:
        _, status, used = os.wait4(child.process.pid, 0)
        if status != 0 or not re.search(expected, child.output()):
            fatal(f"{' '.join(command)} does not show {expected}:\n{child.output()}{child.log_text()}")
    return 1000 * (used.ru_utime + used.ru_stime), used.ru_maxrss * 1024 / 1e6


def size(run, _work):
    """The size of the state after loading."""
    tatp = Tatp(run)
    run.compare(
        "state for each subscriber", " bytes", tatp.facts["state_bytes"] / tatp.subscribers, "limit", 800, at_most=1
    )


def commands(run, _work):
    """`state show` of one field and `replay trace` of one request, 1,000 records after a snapshot."""
    tatp = Tatp(run)
    later = f"{tatp.facts['snapshot_seq'] + REPLAYED_RECORDS}..end"
    (record,) = journal_records(tatp.program, tatp.data, later, "--type", "UpdateLocation", "--limit", "1")
    seq, update = str(record["seq"]), record["body"]
    field = f"tatp.Subscriber/{int(update['number'])}.vlr_location"
    expected = rf"vlr_location.*(=|->) {update['vlr_location']}\b"

    for name, arguments in ("state show", [field, "--at", seq]), ("replay trace", [seq]):
        command = tatp.program, *name.split(), *arguments, "--data", tatp.data
        cpu_ms, peak_mb = medians(run, command_cost, expected, *command)
        run.compare(f"{name}: CPU time", " ms", cpu_ms, "limit", 3000, at_most=1)
        run.compare(f"{name}: peak memory", " MB", peak_mb, "limit", 400, at_most=1)


def console(run, work):
    """The console's first state page and its next, including all that the node does meanwhile."""
    tatp = Tatp(run)

    def page_cpu_ms(server, query, actor):
        before = usage_of(server)
        while (job := json.loads(server.get(f"/ui/api/state?{query}")))["running"]:
            pass  # The node delays each answer while the job runs.
        if job["status"] != 0 or actor not in job["output"]:
            fatal(f"the console's page '{query}' does not show {actor}: {job}")
        return usage_of(server).cpu_ms - before.cpu_ms

    def measure():
        with tatp.serve_copy(work) as server:
            first_ms = page_cpu_ms(server, "job=first", "tatp.Subscriber/1")
            return first_ms, page_cpu_ms(server, "job=next&path=tatp.Subscriber&offset=50", "tatp.Subscriber/51")

    first_ms, next_ms = medians(run, measure)
    run.compare("first state page: CPU time", " ms", first_ms, "limit", 3000, at_most=1)
    run.compare("next state page: CPU time", " ms", next_ms, "limit", 500, at_most=1)


def restart(run, work):
    """The bytes that a start after SIGKILL reads, against those of its snapshot and the later journal."""
    tatp = Tatp(run)

    def segment_bytes():
        segments = run_json(tatp.program, "info", f"{work}/data")["segments"]
        return collections.Counter({each["file"]: each["used_bytes"] for each in segments})

    def measure():
        with tatp.serve_copy(work, env={"LOCKSTEP_SNAPSHOTS_EVERY_BYTES": "0"}) as server:
            snapshot_bytes = tatp.take_snapshot(server)
            before = segment_bytes()
            tatp.mix(server, tatp.subscribers // 4)
        journal_bytes = (segment_bytes() - before).total()
        with node.Node(tatp.program, f"{work}/data") as server:
            read_bytes = counters(server.process.pid, "io")["rchar"]
            progress(f"the restart took {usage_of(server).cpu_ms:,.0f} ms of CPU time")
            tatp.mix(server, SHORT_MIX)
        if read_bytes < snapshot_bytes / 2:
            fatal(f"/proc/PID/io counts only {read_bytes} bytes, so it misses the reads of the snapshot")
        return read_bytes / 1e6, (snapshot_bytes + journal_bytes) / 1e6

    read_mb, needed_mb = medians(run, measure)
    run.compare("restart: bytes read", " MB", read_mb, "snapshot and journal", needed_mb, at_most=1.1)


def logged_pause(server):
    """Returns the Unix times at which an upgrade paused and resumed the writes."""
    phrase = "writes were paused for"
    stamp, pause_ms = re.search(rf"^(\S+) .*{phrase} (\d+) ms", server.wait_log(phrase), re.MULTILINE).groups()
    end = datetime.datetime.strptime(stamp, "%Y-%m-%dT%H:%M:%S.%f%z").timestamp()
    return end - int(pause_ms) / 1000, end


def upgrade(run, work):
    """A live upgrade that adds a field to each subscriber, under 5,000 transactions per second."""
    tatp = Tatp(run, UPGRADED_SUBSCRIBERS)
    os.mkdir(releases := f"{work}/releases", mode=0o700)
    shutil.copy(tatp.programs / "tatp-2", releases)

    def measure():
        with (
            tatp.serve_copy(work, "--releases", releases) as server,
            node.Process(*tatp.client(server, "mix", first=tatp.sent, rate=UPGRADE_RATE)) as client,
        ):
            client.wait("the mix starts", client.output)
            progress("upgrading")
            with sampled(server) as samples:
                node.run(tatp.program, "upgrade", "2", "--admin", server.addresses["admin"], "--max-pause", "600")
                start, end = logged_pause(server)
            first, tatp.sent = map(int, client.finish().split())
            serving_s = time.time() - samples[0].unix_time - (end - start)
            progress(f"the node served for {serving_s:.1f} s, and paused writes for {end - start:.2f} s of wall time")
            rate = (tatp.sent - first) / serving_s
            tatp.mix(server, SHORT_MIX)
        memory_mb = [each.memory_bytes / 1e6 for each in samples]
        return cpu_ms_between(samples, start, end), max(memory_mb), memory_mb[0], rate

    pause_ms, peak_mb, before_mb, rate = medians(run, measure)
    run.compare("upgrade: CPU time in the pause", " ms", pause_ms, "limit", 1500, at_most=1)
    run.compare("upgrade: peak memory", " MB", peak_mb, "before", before_mb, at_most=2.3)
    run.compare("upgrade: load outside the pause", "/s", rate, "offered", UPGRADE_RATE, at_least=0.95)


def load_fleet(program, data, devices, period_s):
    """Creates the devices, takes a snapshot, lets some timers fire, sends one request and kills the node. Returns the
    size of the state and the path of the snapshot."""
    with node.Node(program, data) as server:
        fields = {"first": 0, "count": devices, "period_ms": round(1000 * period_s)}
        send_request(server, "fleet.Installer/0", "fleet.Install", fields)
        server.wait("the devices exist", lambda: server.metrics()['lockstep_actors{type="fleet.Device"}'] == devices)
        snapshot = node.run(program, "cluster", "snapshot", "--admin", server.addresses["admin"]).strip()
        time.sleep(FIRED_SHARE * period_s)
        send_request(server, "fleet.Device/7", "fleet.Report", {"value": 42})
        return server.metrics()["lockstep_state_bytes"], snapshot


def measure_fleet(run, work, period_s):
    """Returns the figures of one fleet, by their names and units."""
    devices = run.options.subscribers or DEVICES
    first, second = (str(Path(run.options.build, f"bench/large/fleet-{release}").resolve()) for release in (1, 2))
    shutil.rmtree(data := f"{work}/data", ignore_errors=True)
    progress(f"loading {devices:,} devices {'with' if period_s else 'without'} timers")
    state_bytes, snapshot = load_fleet(first, data, devices, period_s)
    figures = {("state", " MB"): state_bytes / 1e6}

    show = first, "state", "show", "fleet.Device/7", "--data", data
    cpu_ms, peak_mb = medians(run, command_cost, r"value.* 42\b", *show)
    figures |= {("state show: CPU time", " ms"): cpu_ms, ("state show: peak memory", " MB"): peak_mb}
    batches, median_ms, longest_ms = map(float, node.run(second, "time-upgraded", snapshot).split())
    progress(f"upgraded() took {batches:,.0f} batches, with a median of {median_ms:.2f} ms")

    os.makedirs(releases := f"{work}/releases", mode=0o700, exist_ok=True)
    shutil.copy(second, releases)
    with node.Node(first, data, "--releases", releases) as server:
        figures["restart: CPU time", " ms"] = usage_of(server).cpu_ms
        progress("upgrading")
        with sampled(server) as samples:
            node.run(first, "upgrade", "2", "--admin", server.addresses["admin"], "--max-pause", "600")
            start, end = logged_pause(server)
        figures["upgrade: CPU time in the pause", " ms"] = cpu_ms_between(samples, start, end)
        server.wait("no actor waits for upgraded()", lambda: server.metrics()["lockstep_actors_waiting"] == 0)
    return figures, longest_ms


def timers(run, work):
    """A million devices that each have a periodic timer, against idle ones. The upgrade also runs upgraded()."""
    idle, _ = measure_fleet(run, work, 0)
    timed, longest_ms = measure_fleet(run, work, run.options.period)
    for (name, unit), figure in timed.items():
        run.compare(f"timers, {name}", unit, figure, "idle", max(idle[name, unit], 1))
    run.compare("timers, longest batch of upgraded()", " us", 1000 * longest_ms, "limit", 10_000, at_most=1)


def main(temporary):
    def add_options(parser):
        parser.add_argument(
            "--subscribers",
            type=int,
            metavar="N",
            help=f"at least 100 (default: {SUBSCRIBERS}; {UPGRADED_SUBSCRIBERS} for upgrade; {DEVICES} for timers)",
        )
        parser.add_argument(
            "--period", type=float, default=300, metavar="SECONDS", help="of the devices' timers (default: 300)"
        )
        parser.add_argument(
            "--keep",
            default=temporary,
            metavar="DIR",
            help="keep the loaded data in DIR, or use the data that is there",
        )

    run = Run("large", __doc__, [size, commands, console, restart, upgrade, timers], add_options)
    if run.options.subscribers is not None and run.options.subscribers < 100:
        fatal("--subscribers must be at least 100")
    run.execute()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as directory:
        main(directory)
