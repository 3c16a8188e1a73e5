# SPDX-License-Identifier: Apache-2.0
"""Passes 100,000 records through the Kafka example, while it kills the workers and the leader."""

import signal
from random import Random

from kafka_example import Pipeline, bad_values, partitions
from programs import accounts

rounds, round_records = 20, 5000


def test_each_record_is_applied_once(new_cluster):
    random = Random(7)
    cluster = new_cluster(accounts, start=False)
    addresses = cluster.start_with_http(8080)

    with Pipeline(",".join(f"http://{address}" for address in addresses)) as pipeline:
        consumers = [pipeline.start_consumer(group="shared") for _ in range(2)]
        producers = [pipeline.start_producer() for _ in range(2)]

        def wait_output(events):
            def has_events():
                for each in consumers + producers:
                    each.check_running()
                return pipeline.read_output() >= events

            consumers[0].wait(f"the output has {events} events", has_events)

        def kill_consumer():
            consumers.pop(0).kill()
            consumers.append(pipeline.start_consumer(group="shared"))

        def kill_producer():
            producers.pop(0).kill()
            producers.append(pipeline.start_producer())

        def pause_workers():
            """The paused consumer loses its partitions. Both workers then continue with what they had read."""
            paused = [consumers[1], producers[1]]
            for each in paused:
                each.process.send_signal(signal.SIGSTOP)
            wait_output(pipeline.records())
            for each in paused:
                each.process.send_signal(signal.SIGCONT)

        faults = [kill_consumer, kill_producer, cluster.kill_and_restart_leader, pause_workers] * (rounds // 4)
        random.shuffle(faults)
        for fault in faults:
            earlier = pipeline.records()
            for value, error in bad_values.items():
                pipeline.write(random.randrange(partitions), value, error)
            pipeline.write_gap(random.randrange(partitions))
            pipeline.write_random(random, round_records - len(bad_values))
            wait_output(earlier + random.randrange(1, round_records // 4))
            print(f"{fault.__name__}: {pipeline.records()} records written, {len(pipeline.output)} events read")
            fault()

        pipeline.check(*consumers, *producers)
        assert len(pipeline.output) == 100_000
        print(f"the output has {pipeline.duplicates} duplicates")
    cluster.stop_and_verify()
