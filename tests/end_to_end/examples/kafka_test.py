# SPDX-License-Identifier: Apache-2.0
"""Runs the Kafka example on one node, with bad records, kills, a full stream, lost offsets and a restore."""

import importlib
import shutil
from decimal import Decimal
from random import Random
from unittest.mock import Mock

import lockstep
import pytest
from confluent_kafka import KafkaError, TopicPartition

from kafka_example import Pipeline, actor, bad_values, largest_amount
from node import free_ports, run, wait_until
from programs import accounts, root
from support import serve


@pytest.fixture
def address():
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture
def node(address):
    return serve(accounts, "data", "--http", address)


@pytest.fixture
def pipeline(node, address):
    with Pipeline(f"http://{address}") as pipeline:
        yield pipeline


def apply(client, start, *offsets):
    """Deposits 1 into account 0 for each offset, and returns the next offset."""
    records = [{"offset": offset, "entry": {"account": 0, "amount": "1"}} for offset in offsets]
    return int(
        client.request(*actor, "accounts.Apply", {"topic": "in", "start": start, "records": records}).body["next"]
    )


def test_rejected_records_and_offset_gaps_do_not_block_a_partition(pipeline):
    pipeline.write_entry(4, largest_amount)
    for value, error in bad_values.items():
        pipeline.write(0, value, error)
        pipeline.write_entry(0, Decimal(1))
    for account, amount in (0, 0), (0, -1000), (4, 1), (0, 2):  # A refusal, an overdraft, a trap and a deposit.
        pipeline.write_gap(0)
        pipeline.write_entry(account, Decimal(amount))
    pipeline.flush()
    workers = [
        pipeline.start_consumer(group="first"),
        pipeline.start_consumer(group="second"),
        pipeline.start_producer(),
    ]
    pipeline.check(*workers)
    for each in workers:
        each.stop()


def test_consumer_accepts_cooperative_rebalancing_and_end_of_partition_events(pipeline):
    pipeline.write_random(Random(1), 20)
    properties = "-Xpartition.assignment.strategy=cooperative-sticky", "-Xenable.partition.eof=true"
    pipeline.check(pipeline.start_consumer(*properties, group="first"), pipeline.start_producer())


@pytest.mark.parametrize("added", [("in", 1), ("other", 0)])
def test_a_new_assignment_keeps_the_batch_of_another_partition(pipeline, monkeypatch, added):
    def polls():
        on_assign = kafka.subscribe.call_args.kwargs["on_assign"]
        on_assign(kafka, [TopicPartition("in", 0)])
        fields = {"error": None, "topic": "in", "partition": 0, "offset": 0, "value": b"", "timestamp": (1, 1)}
        yield Mock(**{f"{name}.return_value": value for name, value in fields.items()})
        on_assign(kafka, [TopicPartition(*added)])
        yield None

    monkeypatch.syspath_prepend(f"{root}/examples/kafka")
    consumer = importlib.import_module("consumer")
    kafka = Mock(poll=Mock(side_effect=polls()))
    monkeypatch.setattr(consumer, "Consumer", lambda _: kafka)
    options = Mock(properties={"partition.assignment.strategy": "cooperative-sticky"}, accept_loss=False)
    options.nodes = pipeline.urls
    with pytest.raises(StopIteration):
        consumer.consume(options)
    assert pipeline.offsets() == [1, 0, 0, 0]


def test_kills_and_a_full_stream_lose_nothing(node, address, pipeline):
    pipeline.write_random(Random(1), 13000)
    with pipeline.start_consumer(group="first") as consumer:
        consumer.wait_log("the event stream is full")
    consumer = pipeline.start_consumer(group="second")
    consumer.wait_log("the event stream is full")
    node.kill()
    serve(accounts, "data", "--http", address)
    oldest = pipeline.oldest_event()

    pipeline.kafka.fail_next_write(KafkaError.TOPIC_AUTHORIZATION_FAILED)
    pipeline.start_producer().finish(1)
    assert pipeline.oldest_event() == oldest

    pipeline.kafka.call("topic_set_error", b"missing", KafkaError.UNKNOWN_TOPIC_OR_PART)
    pipeline.start("producer.py", "missing", "-Xtopic.metadata.propagation.max.ms=0").finish(1)
    assert pipeline.oldest_event() == oldest

    pipeline.kafka.call("broker_set_down", 1)
    producer = pipeline.start_producer()
    producer.wait_log("waiting until Kafka acknowledges")
    assert pipeline.oldest_event() == oldest
    pipeline.kafka.call("broker_set_up", 1)
    pipeline.check(consumer, producer)


def test_records_lost_to_retention_stop_the_consumer(pipeline):
    for _ in range(8):
        pipeline.write(0, bytes(900_000), "more than 1024 bytes")
    pipeline.write_entry(0, Decimal(1))
    pipeline.flush()
    oldest = pipeline.oldest_offset(0)
    assert oldest > 0
    consumer = pipeline.start_consumer(group="first")
    consumer.finish(1)
    assert "Kafka has no offset 0 in in[0]" in consumer.log_text()
    assert pipeline.offsets()[0] == 0

    pipeline.expected[0][:oldest] = [(oldest - 1, f"offsets 0 to {oldest - 1} were deleted")]
    pipeline.check(pipeline.start_consumer("--accept-loss", group="second"), pipeline.start_producer())


def test_a_topic_that_was_created_again_stops_the_consumer(pipeline):
    pipeline.write_entry(0, Decimal(1))
    pipeline.write_entry(0, Decimal(0))  # A refused record has a fingerprint too.
    pipeline.flush()
    with pipeline.start_consumer(group="first") as consumer:
        consumer.wait("the records are applied", lambda: pipeline.offsets() == pipeline.ends)
    with Pipeline(pipeline.urls) as recreated:
        for amount in 1, 0, 1:
            recreated.write_entry(0, Decimal(amount))
        recreated.flush()
        consumer = recreated.start_consumer("--accept-loss", group="first")
        wait_until("the consumer reaches the partition", lambda: "in[0]" in consumer.log_text())
        assert "offset 1 of in[0] is not the record that was applied" in consumer.log_text()
        consumer.finish(1)
    assert pipeline.offsets() == pipeline.ends


def test_consumer_continues_if_the_last_applied_record_is_gone(pipeline):
    pipeline.write_gap(0)
    pipeline.write_entry(0, Decimal(1))
    pipeline.flush()
    pipeline.client.request(*actor, "accounts.Apply", {"topic": "in", "records": [{"offset": 0, "fingerprint": 1}]})
    consumer = pipeline.start_consumer(group="first")
    consumer.wait("the record is applied", lambda: pipeline.offsets() == pipeline.ends)
    assert "cannot check whether in[0] was created again" in consumer.log_text()


def test_restore_skips_no_record_and_no_event(node, address, pipeline):
    node.stop()
    shutil.copytree("data", "backup")
    node = serve(accounts, "data", "--http", address)
    pipeline.write_entry(0, Decimal(1))
    pipeline.flush()
    consumer = pipeline.start_consumer(group="first")
    consumer.wait("the record is applied", lambda: pipeline.offsets() == pipeline.ends)
    old_position = pipeline.oldest_event().position
    node.kill()

    serve(accounts, "backup", "--http", address)
    pipeline.write_entry(0, Decimal(2))
    pipeline.flush()
    consumer.finish(1)
    assert "the offset of in[0] went back to 0" in consumer.log_text()
    consumer = pipeline.start_consumer(group="second")
    consumer.wait("the records are applied", lambda: pipeline.offsets() == pipeline.ends)
    with pytest.raises(lockstep.RequestFailed, match="refused"):
        pipeline.client.request(*actor, "accounts.Release", {"position": old_position})
    pipeline.check(consumer, pipeline.start_producer())


def test_only_the_worker_applies_reads_and_releases(address):
    tokens = [
        run(accounts, "credentials", "add", "credentials", "--principal", principal).strip() for principal in "12"
    ]
    serve(accounts, "data", "--http", address, settings={"clients.credentials": "credentials"})
    worker, other = (lockstep.Client(f"http://{address}", token=token) for token in tokens)
    assert apply(worker, 0, 0, 1) == 2
    with worker.subscribe(*actor, "events", start="oldest") as items:
        release = {"position": next(items).position}
    with pytest.raises(lockstep.RequestFailed, match="refused"):
        apply(other, 2, 2)
    with pytest.raises(lockstep.RequestFailed, match="refused"):
        other.request(*actor, "accounts.Release", release)
    with pytest.raises(lockstep.RequestFailed, match="refused"):
        other.request(*actor, "accounts.Post", {"account": 0, "amount": "1"})
    with pytest.raises(lockstep.RequestFailed, match="forbidden"):
        other.subscribe(*actor, "events")
    assert worker.request(*actor, "accounts.Release", release).body == {"events": "1"}
