# SPDX-License-Identifier: Apache-2.0
"""Reads the CPU time and the memory of a process and its descendants from proc(5)."""

import collections
import concurrent.futures
import contextlib
import os
import re
import threading
import time
from pathlib import Path

Usage = collections.namedtuple("Usage", "unix_time cpu_ms memory_bytes")


def counters(pid, file):
    """Parses the lines "NAME: NUMBER" of /proc/PID/FILE. A missing name counts as 0."""
    lines = re.findall(r"^(\w+):\s+(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE)
    return collections.Counter({name: int(value) for name, value in lines})


def _process_tree(pid):
    yield pid
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in children.read_text().split():
            yield from _process_tree(child)


def _cpu_ms(pid):
    """Adds utime, stime, cutime and cstime. The last two are those of the children that have ended."""
    after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return 1000 * sum(map(int, after_name[11:15])) / os.sysconf("SC_CLK_TCK")


def _memory_bytes(pids):
    """Adds anonymous and shared memory. A memfd counts once, whether it is mapped, open or both."""
    # Until a child calls exec, it reports the command line and the memory of its parent.
    distinct = {Path(f"/proc/{pid}/cmdline").read_bytes(): counters(pid, "status") for pid in pids}.values()
    descriptors = [each for pid in pids for each in Path(f"/proc/{pid}/fd").iterdir()]
    memfds = [each.stat() for each in descriptors if os.readlink(each).startswith("/memfd:")]
    open_bytes = 512 * sum({each.st_ino: each.st_blocks for each in memfds}.values())
    mapped_bytes = 1024 * max(status["RssShmem"] for status in distinct)
    return 1024 * sum(status["RssAnon"] for status in distinct) + max(open_bytes, mapped_bytes)


def usage_of(server):
    """Returns the Usage of a node.Process. Reads again if a thread, a child or a descriptor disappears meanwhile."""
    while True:
        server.check_running()
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            pids = list(_process_tree(server.process.pid))
            return Usage(time.time(), sum(map(_cpu_ms, pids)), _memory_bytes(pids))


@contextlib.contextmanager
def sampled(server, interval_s=0.025):
    """Yields a list that receives a Usage at the start of the block, after each interval, and at its end."""
    samples, is_over = [usage_of(server)], threading.Event()

    def sample():
        while not is_over.wait(interval_s):
            samples.append(usage_of(server))
        samples.append(usage_of(server))

    with concurrent.futures.ThreadPoolExecutor() as threads:
        sampler = threads.submit(sample)
        try:
            yield samples
        finally:
            is_over.set()
        sampler.result()


def cpu_ms_between(samples, start, end):
    """Returns the CPU time between the nearest samples that enclose two Unix times."""
    before = max((each for each in samples if each.unix_time <= start), default=samples[0])
    after = min((each for each in samples if each.unix_time >= end), default=samples[-1])
    return after.cpu_ms - before.cpu_ms
