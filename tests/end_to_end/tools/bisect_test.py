# SPDX-License-Identifier: Apache-2.0
"""Makes real members diverge in several ways (faults.hpp of cards and of market). `replay bisect` must name the value,
its two versions and the source line, or state what it could not determine.
Its only input is the diagnostic bundle that each member saves."""

import contextlib
import glob
import json
import os
import re
import shutil
import urllib.request
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from cards_cluster import send_event, start, wait_bundle
from node import run
from programs import bank as other_program, cards, market, root
from support import fails, flip_bit, journal_records, load, run_json, send_request, serve, wait_idle_checkpoint

source = (root / "tests/programs/cards/faults.hpp").read_text().splitlines()


def prepare(cluster):
    """Starts the cluster and returns the leader. Node 3 differs from its peers in the variable SALT and in its number
    of executors."""
    cluster.overrides[2] |= {"threads.executors": 2}
    leader = start(cluster, [{"SALT": "0"}, {"SALT": "0"}, {"SALT": "3"}])
    send_event(leader, "fill")
    cluster.wait_converged()
    return leader


def take_bundles(cluster):
    """Returns the bundles of nodes 1 and 3, after deleting the rest of the data directories."""
    paths = [wait_bundle(cluster, i) for i in range(3)]
    cluster.end()
    moved = [shutil.move(path, cluster.work) for path in paths[::2]]
    for i in range(3):
        shutil.rmtree(cluster.data(i))
    return moved


def bundles_of(cluster, fault, **options):
    send_event(prepare(cluster), fault, **options)
    return take_bundles(cluster)


def bisect(paths, salt=0, program=cards):
    return run_json("env", f"SALT={salt}", program, "replay", "bisect", *paths, status=1)


def expect(report, cause, name, values, fault=None):
    """Requires the report to show exactly one differing field, written by the line of faults.hpp that implements
    `fault`."""
    assert [(each["name"], each["a"], each["b"]) for each in report["differences"]] == [(name, *values)], report
    assert report["cause"] == cause and report["actor"] == "cards.Faults/1", report
    lines = [(Path(store["file"]).name, store["line"]) for store in report["differences"][0]["stores"]]
    assert lines == [("faults.hpp", n) for n, text in enumerate(source, 1) if f'== "{fault}"' in text], report


def query_node_3(cluster, program, *request):
    return run(program, "query", *request, "--stale", "--connect", cluster.address(2))


def use_up_the_rebuild(cluster, program, *flip_request):
    """Gives node 3 its first memory fault, which it repairs by itself. The next one gets it fenced."""
    run(program, "cluster", "snapshot", cluster.admin(cluster.leader()))
    cluster.wait_converged()
    query_node_3(cluster, program, *flip_request)
    cluster.wait_log("rebuilt the corrupt state from the disk", 2)
    cluster.wait_healthy()


@contextlib.contextmanager
def flipped_while_paused(cluster, program, *locate_request):
    """Flips a bit on node 3. Its scrubber cannot end its execution before the requests of the body have committed."""
    address = int(re.findall(r"\d+", query_node_3(cluster, program, *locate_request))[-1])
    cluster.pause(2)
    with open(f"/proc/{cluster.nodes[2].process.pid}/mem", "r+b", 0) as memory:
        os.pwrite(memory.fileno(), bytes([64]), address)
    yield
    cluster.resume(2)


@pytest.fixture
def cluster(new_cluster):
    return new_cluster(cards, start=False)


def test_all_three_read_the_clock(cluster):
    report = bisect(bundles_of(cluster, "clock", status=None))
    a, b = (report["differences"][0][side] for side in "ab")
    assert 0 < abs(int(a) - int(b)) < min(int(a), int(b)), report
    expect(report, "handler", "cards.Faults/1.plain", (a, b), "clock")
    assert not report["a"]["reproduced"] and not report["b"]["reproduced"] and not report["undetermined"], report


def test_only_a_reply_differs_under_load(cluster):
    leader = prepare(cluster)
    run(cards, "cluster", "snapshot", leader.addresses["admin"])
    send_event(leader, "reply", 20_000)
    bundles = [wait_bundle(cluster, i) for i in range(3)]
    assert any(glob.glob(f"{path}/*.snp") for path in bundles)
    compared = run_json(cards, "cluster", "compare", cluster.admin(0), cluster.data(1), cluster.data(2), status=1)
    assert compared["differences"][0]["actors"] == [{"actor": "cards.Faults/1", "state": False, "effects": True}], (
        compared
    )
    assert "equal up to" in run(cards, "replay", "bisect", *bundles[:2])
    values = [f'cards.Number {{"value": {n}}} to the client' for n in (0, 3)]
    for paths in ([cluster.data(0), cluster.data(2)], bundles[1:]):
        expect(bisect(paths, salt=9), "handler", "reply", values, "reply")


def test_the_sender_precedes_the_receiver(cluster):
    values = [f'cards.Number {{"value": {n}}} to cards.Faults/2' for n in (0, 3)]
    expect(bisect(bundles_of(cluster, "send")), "handler", "actor message", values, "send")


def test_a_new_block_differs(cluster):
    values = [f'"a note that needs a block of its own: {n}"' for n in (0, 3)]
    expect(bisect(bundles_of(cluster, "insert"), salt=9), "handler", "cards.Faults/1.notes[5]", values, "insert")


def test_the_actor_is_compacted_before_and_after_the_fault(cluster):
    leader = prepare(cluster)
    compact = cards, "cluster", "compact", "cards.Faults/1", "--admin", *cluster.admins()
    run(*compact)
    send_request(leader, "cards.Faults/1", "cards.Fault", {"name": "insert"})
    run(*compact)
    load(leader, 2000)
    values = [f'"a note that needs a block of its own: {n}"' for n in (0, 3)]
    expect(bisect(take_bundles(cluster), salt=9), "handler", "cards.Faults/1.notes[5]", values, "insert")


def test_one_node_traps(cluster):
    expect(bisect(bundles_of(cluster, "trap")), "handler", "outcome", ("committed", "trapped (exception)"))


def test_the_writes_exceed_a_record(cluster):
    report = bisect(bundles_of(cluster, "sweep"))
    expect(report, "handler", "cards.Faults/1.values[40009]", "03", "sweep")
    assert report["values_at_batch"] == report["first_different_batch"], report


scrubber_finding = "the memory of cards.Faults/1 changed"


@pytest.mark.parametrize(
    "access, index", [("write", 1010), ("read", 1001), (None, 150_000)], ids=["beside_a_write", "only_read", "idle"]
)
@pytest.mark.usefixtures("idle_checkpoints")
def test_a_bit_flips(cluster, access, index):
    prepare(cluster)
    use_up_the_rebuild(cluster, cards, "cards.Faults/1", "cards.FlipBit", '{"index": 9000}')

    leader = cluster.nodes[cluster.leader()]
    load(leader, 100)  # Get past the next checkpoints now, so that none falls between the bit flip and the access.
    wait_idle_checkpoint(leader)
    cluster.wait_converged()
    with flipped_while_paused(cluster, cards, "cards.Faults/1", "cards.Locate", json.dumps({"index": index})):
        if access:
            send_event(leader, access, 501)
    if access != "read":  # The read makes the node diverge, which would end its scrubbing.
        cluster.wait("the scrubber finds it", lambda: cluster.nodes[2].log_text().count(scrubber_finding) == 2)
    load(leader, 2000)
    report = bisect(take_bundles(cluster))
    expect(report, "memory", f"cards.Faults/1.values[{index}]", ("0", "64"))
    assert ("invocation" in report) == (access == "read") and "what changed the memory" in report["undetermined"][0], (
        report
    )


def test_a_standalone_node_keeps_its_hashes_after_a_flipped_bit(work):
    data = f"{work}/standalone"
    with serve(cards, data) as node:
        send_event(node, "fill")
        run(cards, "query", "cards.Faults/1", "cards.FlipBit", '{"index": 5000}', "--connect", node.addresses["listen"])
        node.wait_log(scrubber_finding)
        node.wait_log("rebuilt the corrupt state from the disk")
        node.wait("the node is ready", lambda: node.try_status().get("ready"))
        assert node.metrics()['lockstep_condition{name="memory_fault"}'] == 1
        load(node, 2000)
        node.stop()
    assert run_json(cards, "verify", "--replay", "--data", data)["verdict"] == "equal"


def test_the_majority_has_overwritten_its_evidence(cluster):
    cluster.overrides[0] = {"cluster.evidence_bytes": 1, "threads.executors": 1}
    leader = prepare(cluster)
    cluster.stop(2)
    send_event(leader, "branch", 20_000)
    cluster.start(2)
    bundles = take_bundles(cluster)
    fails(1, ["has no divergence bundle that covers"], cards, "cluster", "compare", *bundles)
    expect(bisect(bundles), "handler", "cards.Faults/1.plain", "07")
    assert "evidence_bytes" in bisect(bundles, salt=3)["undetermined"][0]


def test_the_diverged_node_has_overwritten_its_evidence(cluster):
    """Node 3 executes the faulty request late, while catching up. By then its peers have hashes only for much later
    checkpoints, so the divergence is detected long after the fault."""
    cluster.overrides[2] = {"cluster.evidence_bytes": 1, "threads.executors": 1}
    leader = start(cluster, [{}, {}, {"UTC_OFFSET": "9"}])
    cluster.stop(2)
    send_event(leader, "afternoon", 20_000)
    cluster.start(2)
    report = run_json(cards, "replay", "bisect", *take_bundles(cluster), status=1)
    # Node 3 records only its last three batches or so. If it executes more than that before it stops, the report cannot
    # name the field either.
    fields = [(field["name"], field["b"]) for field in report["differences"]]
    assert fields in ([("cards.Issuer/7.cards[59383].last_used", "20260108")], []), report
    assert report["cause"] == "unknown" and report["a"]["reproduced"] and not report["b"]["reproduced"], report
    assert "evidence_bytes" in report["undetermined"][0], report


def test_missing_inputs_are_reported(cluster):
    bundles = bundles_of(cluster, "branch")
    report = bisect(bundles)
    assert report["hosts_differ_in"] == ["$SALT"] and "did not write the value" in report["undetermined"][0], report
    expect(bisect(bundles, salt=3), "handler", "cards.Faults/1.plain", "07", "branch")
    run("strip", "--strip-debug", "-o", f"{cluster.work}/stripped", cards)
    assert "with -g" in bisect(bundles, 3, f"{cluster.work}/stripped")["undetermined"][0]
    fails(4, ["written by a different application"], other_program, "replay", "bisect", *bundles)
    fails(2, ["listed twice"], cards, "replay", "bisect", bundles[0], bundles[0] + "/")
    flip_bit(f"{bundles[1]}/evidence", 5000)
    fails(3, ["evidence: the checksum does not match"], cards, "replay", "bisect", *bundles)
    os.remove(f"{bundles[1]}/evidence")
    report = bisect(bundles)
    assert report["cause"] == "unknown" and "has no log of its handlers" in report["undetermined"][0], report


# The remaining cases cover each input of the hashes (docs/reference/replay.md).

market_source = (root / "tests/programs/market/faults.hpp").read_text().splitlines()
ann, bob, cid = (f"market.Faults/{key}" for key in ("ann", "bob", "cid"))


def numbers(pattern):
    return [pattern.replace("#", f'market.Number {{"value": {n}}}') for n in (10, 13)]


def steps(target):
    return [f'market.Step {{"name": "store","value": {n}}} to {target}' for n in (10, 13)]


# Fault: the kind of the invocation that differs, its actor, the name of the value, and patterns for nodes 1 and 3.
hashed = {
    "refusal": ("request", ann, "refusal", *numbers("refusal # to the client")),
    "one_refusal": ("request", ann, "refusal", "absent", "refusal *13} to the client"),
    "exception": ("request", ann, "outcome", "committed", "trapped (exception)"),
    "misuse": ("request", ann, "outcome", "committed", "trapped (misuse)"),
    "large_reply": ("request", ann, "reply", *["market.Step (* bytes) to the client, hash *"] * 2),
    "call": ("request", ann, "call", *steps(bob)),
    "call/answer": ("message", bob, "answer", *numbers(f"# to {ann}")),
    "call/one_refusal": ("message", bob, "outcome", "committed", "refused"),
    "call/answered": ("answered", ann, "reply", *numbers("# to the client")),
    "remote_call": ("request", ann, "call", f"market.Step * to {bob} in group eu", f"* to {cid} in group eu"),
    "timer": ("request", ann, "timer", *numbers("# at 2*")),
    "call/last_statement": ("answered", ann, "timer", *numbers("# at 2*")),
    "cancel": ("request", ann, "timer", "market.Number * at 2*", "absent"),
    "cancelled_timer": ("request", ann, "number of timers ever set", "1", "2"),
    "after/send": ("timer", ann, "actor message", *steps(cid)),
    "event": ("request", ann, f"{ann}.events[1]", *numbers("#")),
    "stop": ("request", ann, "stop", "continues", "stops"),
    "temporary": ("request", ann, f"arena size of {ann}", "* bytes", "* bytes"),
    "invoke": ("request", ann, "invoke", *steps(cid)),
    "one_invoke": ("request", ann, "invoke", "absent", f"market.Step * to {cid}"),
    "invoke/invoke": ("invoked", bob, "invoke", *steps(cid)),
    "invoke/answer": ("invoked", bob, "answer", *numbers("# to the invoker")),
    "invoke/refusal": ("invoked", bob, "refusal", *numbers("refusal # to the invoker")),
    "invoke/null": ("invoked", bob, "outcome", "returned", "trapped (null_pointer)"),
    "invoke/send": ("invoked", bob, "actor message", *steps(cid)),
    "invoke/deadline": ("invoked", bob, "timer", "* at 2100-01-01*10:00:00*", "* at 2100-01-01*13:00:00*"),
    "invoke/write": ("invoked", bob, f"{bob}.plain", "10", "13"),
    "read": ("request", ann, "reply", *numbers("# to the client")),
}


@pytest.fixture
def markets(new_cluster):
    """A running cluster of `market`, in which only node 3 has the variable SALT."""
    cluster = new_cluster(market, {"http.listen": "127.0.0.1:0"}, start=False)
    cluster.overrides[0] = {"cluster.election_ms": 200}  # Shortens the first election.
    start(cluster, [{}, {}, {"SALT": "3"}])
    send_fault(cluster, "prepare")
    return cluster


def send_fault(cluster, fault):
    send_request(cluster.nodes[cluster.leader()], ann, "market.Fault", {"name": fault}, status=None)


def explain(cluster, actor, name, patterns, has_request=True):
    """Requires the JSON and the text to name the actor, the second Fault, and both versions of the value `name`.
    Returns the JSON and the source lines of that value."""
    seq = journal_records(market, cluster.data(cluster.leader()), "--type", "Fault")[1]["seq"]
    cluster.request_checkpoint()
    bundles = take_bundles(cluster)
    report = bisect(bundles, 3, market)
    text = run("env", "SALT=3", market, "replay", "bisect", *bundles, status=1)
    found = {each["name"]: each for each in report["differences"]}.get(name)
    assert found and report["actor"] == actor and found["a"] != found["b"], text
    assert fnmatchcase(found["a"], patterns[0]) and fnmatchcase(found["b"], patterns[1]), text
    assert f"  {name}\n    A: {found['a']}\n    B: {found['b']}\n" in text and "(? " not in text, text
    lines = [f"{Path(store['file']).name}:{store['line']}" for store in found["stores"]]
    assert all(line in text for line in lines), text
    if has_request:
        assert f"request market.Fault to {ann}, seq {seq}" in text, text
        assert report["request"].items() >= {"type": "market.Fault", "actor": ann, "seq": seq}.items(), report
    else:
        assert "request" not in report and f"a timer, at seq {report['invocation']['seq']}" in text, text
    return report, lines


@pytest.mark.parametrize("fault", hashed)
def test_a_hashed_value_is_explained(markets, fault):
    kind, actor, name, *patterns = hashed[fault]
    send_fault(markets, fault)
    if kind == "timer":
        run(*markets.nodes[markets.leader()].client_command("send", "market.Player/ann", "market.Enter"))
    report, lines = explain(markets, actor, name, patterns, has_request=kind != "timer")
    assert report["cause"] == "handler" and report["invocation"]["kind"] == kind and not report["undetermined"], report
    step = fault.split("/")[-1]
    assert kind == "answered" or json.loads(report["invocation"]["message"])["name"] == step, report
    condition = f'fault == "{step}"'
    assert lines == [f"faults.hpp:{n}" for n, text in enumerate(market_source, 1) if condition in text], report


def test_a_transaction_reads_different_actors(markets):
    send_fault(markets, "read_target")
    explain(markets, ann, "read", (bob, cid))


def test_a_transaction_reads_a_flipped_bit(markets):
    use_up_the_rebuild(markets, market, bob, "market.FlipBit")
    run(market, "cluster", "snapshot", markets.admin(markets.leader()))
    markets.wait_converged()
    with flipped_while_paused(markets, market, bob, "market.Locate"):
        send_fault(markets, "read_values")
    report, _ = explain(markets, bob, f"{bob}.values[1000]", ("0", "64"))
    assert report["cause"] == "memory", report


def replace_in_memory(pid, old, new):
    """Replaces the bytes in the resident anonymous pages of a process."""
    page = os.sysconf("SC_PAGE_SIZE")
    mappings = re.findall(r"^(\w+)-(\w+) rw-p \w+ 00:00 ", Path(f"/proc/{pid}/maps").read_text(), re.MULTILINE)
    with open(f"/proc/{pid}/mem", "r+b", 0) as memory, open(f"/proc/{pid}/pagemap", "rb", 0) as pagemap:
        for begin, end in ((int(address, 16) for address in mapping) for mapping in mappings):
            entries = os.pread(pagemap.fileno(), (end - begin) // page * 8, begin // page * 8)
            for resident in re.finditer(rb"[\x80-\xff]+", entries[7::8]):
                address = begin + resident.start() * page
                for match in re.finditer(re.escape(old), os.pread(memory.fileno(), len(resident[0]) * page, address)):
                    os.pwrite(memory.fileno(), new, address + match.start())


def test_a_stored_reply_is_corrupt(markets):
    use_up_the_rebuild(markets, market, bob, "market.FlipBit")
    url = f"http://{markets.nodes[markets.leader()].addresses['http']}/v1/{ann}/Fault"
    headers = {"Idempotency-Key": "the-key-of-this-request", "Content-Type": "application/json"}
    request = urllib.request.Request(url, b'{"name": "negate", "value": -123456789012}', headers)
    urllib.request.urlopen(request).close()
    run(market, "cluster", "snapshot", markets.admin(markets.leader()))
    markets.wait_converged()
    values = 123456789012, 123456789013
    replace_in_memory(markets.nodes[2].process.pid, *(value.to_bytes(8, "little") for value in values))
    with contextlib.suppress(OSError):  # Node 3 fails the retry if it leads.
        urllib.request.urlopen(request).close()
    markets.wait_log("does not match its checksum", 2)
    report, _ = explain(markets, ann, "stored reply", [f"market.Number *{value}*" for value in values])
    assert report["cause"] == "memory", report
