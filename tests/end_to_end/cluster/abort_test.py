# SPDX-License-Identifier: Apache-2.0
"""abort(), std::terminate() and exit() in a handler are traps, unless a fault of the host may have caused them."""

import os
import re
from pathlib import Path
from signal import SIGABRT

import pytest

from node import Redis, run
from poison_node import crash_twice, poison_add, poison_probe, poison_total, send_fault, serve
from programs import compiler, lockstep, poison
from support import run_json

aborting_value = -660  # See poison/poison.cpp.
aborted_traps = 'lockstep_traps_total{kind="aborted"}'

library_source = """
#include <assert.h>
#include <err.h>
#include <error.h>
#include <stdlib.h>
void library_errx(void) { errx(1, "bad input"); }
void library_error(void) { error(1, 0, "bad input"); }
void library_abort(void) { abort(); }
void library_exit(void) { exit(1); }
void library_quick_exit(void) { quick_exit(1); }
void library_assert(void) { assert(0); }
"""

allocator_source = """
#include <stdlib.h>
void* __libc_malloc(size_t);
void* malloc(size_t bytes) { return __libc_malloc(bytes); }
void report_corrupt_heap(void) { abort(); }
"""


def build_library(source):
    """Compiles the shared library that the handlers open, and returns its path."""
    Path("library.c").write_text(source)
    run(*compiler.split(), "-x", "c", "-shared", "-fPIC", "library.c", "-o", "library.so")
    os.environ["POISON_LIBRARY"] = os.path.abspath("library.so")
    return os.environ["POISON_LIBRARY"]


def skip_if_sanitized():
    if re.search("lib[at]san", run("ldd", poison)):
        pytest.skip("a sanitizer has its own allocator")


def replay(*options):
    verdict = run_json(poison, "verify", "--replay", "--data", "data", *options)
    assert verdict["verdict"] == "equal", verdict
    return verdict


@pytest.mark.parametrize(
    "how, what",
    [
        ("abort", "abort()"),
        ("exit", "exit()"),
        ("quick_exit", "quick_exit()"),
        ("terminate", "std::terminate() was called for an exception:  [31mred"),
        ("library_abort", "abort()"),
        ("library_exit", "exit()"),
        ("library_errx", "exit()"),
        ("library_quick_exit", "quick_exit()"),
    ],
)
def test_an_attempt_to_end_the_program_is_a_trap(how, what):
    build_library(library_source)
    with serve("data") as node:
        assert "trap aborted" in str(send_fault(node, "request", how).read())
        node.wait_log(f"the handler tried to end the program: {what};")

        for where in "message", "call":
            assert send_fault(node, where, how).read() == 0
        node.wait("the send, the call and failed() trap", lambda: node.metrics()[aborted_traps] >= 4)

        assert send_fault(node, "request", "expect_no_exception").read() == 0
        assert "trap aborted" in poison_probe(node, how)
        assert Redis(node.port("resp")).ask("ADD", 1) == 1
        node.stop()
    assert replay("--executors", "3")["traps"] >= 4


def test_an_assertion_in_a_shared_library_is_a_trap():
    build_library(library_source)
    with serve("data") as node:
        assert "trap assertion" in str(send_fault(node, "request", "library_assert").read())


def test_a_checked_replay_and_a_restart_repeat_the_trap():
    with serve("data") as node:
        assert "trap aborted" in str(Redis(node.port("resp")).ask("ADD", aborting_value))
        assert Redis(node.port("resp")).ask("ADD", 1) == 1
        node.kill()
    with serve("data", 1) as node:
        assert Redis(node.port("resp")).ask("ADD", 1) == 2
        node.stop()
    assert replay("--checked")["traps"] == 1


@pytest.mark.parametrize("is_member_down", [False, True])
def test_a_cluster_serves_on(new_cluster, is_member_down):
    cluster = new_cluster(poison, resp=True)
    assert poison_add(cluster, 1) == 1
    follower = (cluster.leader() + 1) % 3
    if is_member_down:
        cluster.kill(follower)

    leader = cluster.nodes[cluster.leader()]
    assert "trap aborted" in str(send_fault(leader, "request", "abort").read())
    assert send_fault(leader, "message", "abort").read() == 0
    assert poison_add(cluster, 1) == 2

    if is_member_down:
        cluster.start(follower)
    cluster.wait_converged()
    assert [poison_total(node) for node in cluster.nodes] == [2] * 3
    assert "crashed the program" not in cluster.logs()
    cluster.stop_and_verify()


@pytest.mark.parametrize(
    "how, phrase",
    [
        ("failed_malloc_then_abort", "call to abort()"),
        ("new_in_noexcept", "call to std::terminate()"),
        ("bad_alloc_in_noexcept", "exception: std::bad_alloc"),
        ("hidden_new_then_abort", "call to abort()"),
        ("hidden_new_then_exit", "call to exit()"),
        ("hidden_new_then_assert", "abort signal"),
        ("no_address_space", "the blocks that a handler allocates"),
        ("no_address_space_for_commit", "bytes for actor state"),
        ("lockstep_assert", "the test must fail"),
        ("double_free", "abort signal"),
        ("raise_abort", "abort signal"),
        ("library_error", "call to exit() in the C library"),
        ("abort_in_signal_handler", "call to abort()"),
        ("abort_in_allocator", "call to abort()"),
    ],
)
def test_a_fault_of_the_host_is_a_crash(how, phrase):
    """hosted/hosted_rebuilds_test.py has the abort in a rebuild."""
    skip_if_sanitized()
    env = {"LD_PRELOAD": build_library(allocator_source)} if how == "abort_in_allocator" else {}
    if how.startswith("library_"):
        build_library(library_source)
    with serve("data", env=env) as node:
        _connection = send_fault(node, "request", how)
        node.finish(status=-SIGABRT)
        assert phrase in node.log_text() and "crashed the program" in node.log_text(), node.log_text()


@pytest.mark.parametrize("how", ["hidden_new", "failed_malloc"])
def test_a_failed_allocation_does_not_affect_the_next_handler(how):
    skip_if_sanitized()
    with serve("data", 1) as node:
        redis = Redis(node.port("resp"))
        redis.send(Redis.encode("FAULT", "request", how) + Redis.encode("FAULT", "request", "abort"))
        assert redis.read() == 0
        assert "trap aborted" in str(redis.read())


def test_the_child_of_a_handler_may_abort_and_exit():
    with serve("data") as node:
        assert send_fault(node, "request", "end_children").read() == 0
        node.stop()
        assert "crashed the program" not in node.log_text()


def test_the_leaks_of_aborts_are_bounded():
    with serve("data", 1) as node:
        redis = Redis(node.port("resp"))
        replies = [str(redis.ask("FAULT", "request", "abort_after_allocating")) for _ in range(200)]
        assert 60 <= sum("trap aborted" in reply for reply in replies) <= 100, replies  # Each leaks 1 MiB.
        node.wait_log("handlers have leaked over 64 MiB")


def test_the_skip_of_an_aborting_handler_stays_a_skip():
    """In version 0.6.0, abort() was a crash. The state hashes cover the kind of trap."""
    os.environ["POISON_ABORT_CRASHES"] = "1"
    run(lockstep, "recover", "skip", crash_twice("data", "request", "abort", SIGABRT), "--data", "data")
    with serve("data") as node:
        assert Redis(node.port("resp")).ask("ADD", 1) == 1
        node.stop()

    del os.environ["POISON_ABORT_CRASHES"]
    assert replay("--log", "traps.log")["traps"] == 1
    assert "trap skipped" in Path("traps.log").read_text()
