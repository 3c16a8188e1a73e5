# SPDX-License-Identifier: Apache-2.0
# builds: examples/bank/bank
"""Measures a cluster of the bank example on your hosts, or on this machine.

Measures the bare disks and network, and the latency of writes and reads at rising rates. Then kills the leader under
load, checks each acknowledged deposit, and compares the hashes of the members. Takes about two minutes, and writes
build/bench-results/cluster/report.html.

A host needs an SSH login without a prompt, Python 3, this machine's architecture and the shared libraries of the build.
Each host removes the benchmark's processes and files at the end, also if its SSH connection is lost."""

import argparse
import contextlib
import ipaddress
from pathlib import Path

import steps
from checks import NOT_CHECKED, PASSED, Verdict
from hosts import Host
from members import BankCluster, Member
from page import Page
from servers import exit_on_signals, fatal

LOCAL_HOSTS = [(None, "127.0.0.1")] * 3


def integer(lowest, highest):
    def parse(text):
        if not text.isdecimal() or not lowest <= int(text) <= highest:
            raise argparse.ArgumentTypeError(f"'{text}' must be an integer from {lowest} to {highest}")
        return int(text)

    return parse


def rate_list(text):
    return sorted(set(map(integer(1, 10**9), text.split(","))))


def host_list(text):
    """Returns the SSH destination and the optional IP address of each member."""
    hosts = []
    for entry in text.split(","):
        destination, _, address = entry.strip().partition("=")
        if not destination:
            raise argparse.ArgumentTypeError(f"'{text}' has an empty host name")
        try:
            hosts.append((destination, address and str(ipaddress.ip_address(address))))
        except ValueError:
            raise argparse.ArgumentTypeError(f"'{address}' in '{entry}' must be an IP address")

    if not 3 <= len(hosts) <= 9:
        raise argparse.ArgumentTypeError("name 3 to 9 hosts, so that a majority survives the kill of the leader")
    return hosts


def file_text(path):
    try:
        return Path(path).read_text()
    except OSError as error:
        raise argparse.ArgumentTypeError(f"cannot read {Path(path).absolute()}: {error.strerror}")


def parse_options():
    parser = argparse.ArgumentParser(
        prog="./dev bench cluster",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="example:\n  ./dev bench cluster --hosts db1,db2,admin@db3=10.0.0.3 --client app1 --data /mnt/nvme",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("build", help=argparse.SUPPRESS)
    add("--out", required=True, help=argparse.SUPPRESS)
    add(
        "--hosts",
        type=host_list,
        metavar="A,B,C",
        help="SSH destinations of the members (default: three members on this machine); a member listens on the "
        "address at which SSH reached it, unless you write HOST=ADDRESS",
    )
    add("--client", metavar="HOST", help="SSH destination that sends the load (default: the first host)")
    add(
        "--data",
        default="/var/tmp",
        metavar="DIR",
        help="existing directory for the data on each host (default: /var/tmp)",
    )
    add("--port", type=integer(1, 65533), metavar="N", help="listen on the ports N to N+2 (default: any free ports)")
    add("--config", type=file_text, metavar="FILE", help="TOML configuration file of the members")
    add("--seconds", type=integer(1, 600), default=5, metavar="N", help="time limit of each rate (default: 5)")
    add("--rates", type=rate_list, metavar="N,...", help="requests per second (default: 1%% to 90%% of the peak)")
    add("--ssh", default="ssh", metavar="COMMAND", help="SSH command, such as 'ssh -i KEY' (default: ssh)")
    add(
        "--timeout-ms",
        type=integer(1000, 600_000),
        default=30_000,
        metavar="MS",
        help="time to wait for a silent host (default: 30000)",
    )

    options = parser.parse_args()
    if not options.hosts and (options.client or options.port):
        parser.error("--client and --port need --hosts")
    return options


def prepare_cluster(options, stack):
    """Checks the hosts, and copies the program to them. Closing `stack` cleans them up."""

    def connect(destination, role):
        host = stack.enter_context(Host(destination, options))
        steps.progress(f"preparing {role} on {host.name}")
        host.prepare()
        return host

    hosts = options.hosts or LOCAL_HOSTS
    members = []
    for node, (destination, given_address) in enumerate(hosts, 1):
        host = connect(destination, f"member {node}")
        host.check_disk()

        address = given_address or host.facts["ssh_address"]
        if not address:
            fatal(f"cannot find the IP address of {host.name}; write {host.name}=ADDRESS in --hosts")
        members.append(Member(node, host, address, options.port))

    first_destination, _ = hosts[0]
    cluster = BankCluster(members, connect(options.client or first_destination, "the client"))

    steps.progress("copying the program")
    cluster.install(f"{options.build}/examples/bank/bank", options.config or "")
    return cluster


def measure(cluster, page, options, verdicts):
    steps.describe_hosts(cluster, page, options.config)
    steps.measure_disks(cluster, page, options.seconds / 5)
    steps.measure_network(cluster, page, options.seconds / 10)

    steps.start_members(cluster)
    writes = f"Deposits, withdrawals and transfers over 100,000 accounts, with durability {cluster.durability()}."
    peak_rate = steps.climb_ladder(cluster, page, options, "Writes", writes)
    reads = "Queries for a balance, which the leader answers."
    steps.climb_ladder(cluster, page, options, "Reads", reads, "--workload", "balances")

    rate = steps.round_rate(peak_rate / 4)
    verdicts["Exactly once"] = steps.kill_leader(cluster, page, rate, max(6, 2 * options.seconds))
    verdicts["Hashes"] = steps.compare_hashes(cluster)


def write_report(page, verdicts):
    text = "The failover must neither lose nor repeat an acknowledged request, and must leave the members equal."
    rows = [(name, *verdict) for name, verdict in verdicts.items()]
    page.section("Checks", text, ("Check", "Result", "Reason"), rows, is_first=True)
    page.write()


def main():
    options = parse_options()
    exit_on_signals()
    verdicts = dict.fromkeys(("Exactly once", "Hashes"), Verdict(NOT_CHECKED, "the run ended early"))

    with contextlib.ExitStack() as stack:
        cluster = prepare_cluster(options, stack)
        page = Page(options.out)
        try:
            measure(cluster, page, options, verdicts)
        except SystemExit:
            steps.progress(f"writing a partial report to {options.out}")
            raise
        finally:
            write_report(page, verdicts)
            cluster.save_logs(options.out)
            steps.progress("cleaning up")

    if any(verdict.result != PASSED for verdict in verdicts.values()):
        fatal(f"a check did not pass; see the report and the members' logs in {options.out}")


main()
