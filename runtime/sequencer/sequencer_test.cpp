// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/sequencer.hpp"

#include <doctest/doctest.h>

#include <cstring>
#include <optional>
#include <string>
#include <string_view>

#include "control_generated.h"

namespace lockstep::sequencer_test {

constexpr std::uint32_t small_batch_bytes = 4096;

std::span<const std::byte> bytes_of(std::string_view text) {
  return std::as_bytes(std::span(text.data(), text.size()));
}

RecordHeader header_for(std::string_view payload, std::uint64_t request) {
  RecordHeader header;
  header.length = static_cast<std::uint32_t>(payload.size());
  header.actor_type = 7;
  header.requester = Requester::of_session(1);
  header.request = request;
  return header;
}

/// A sequencer with four 4 KiB batch buffers. The test advances the cursors of the journal and the executor.
struct Fixture {
  explicit Fixture(const JournalPosition& end = {}, std::uint32_t seal_depth = 1, std::uint32_t spare_buffers = 0,
                   std::int64_t idle_checkpoint_ns = 0)
      : pool({.buffers = 4, .max_batch_bytes = small_batch_bytes, .executors = 1, .last_index = end.index}),
        sequencer(pool, end,
                  {.seal_depth = seal_depth,
                   .spare_buffers = spare_buffers,
                   .schema_id = 99,
                   .session_expiry_ns = 60'000'000'000,
                   .idle_checkpoint_ns = idle_checkpoint_ns}) {}

  bool add(std::string_view payload, std::int64_t arrival_ns) {
    std::byte* const at = sequencer.claim(payload.size());
    if (at == nullptr) return false;
    CHECK(reinterpret_cast<std::uintptr_t>(at) % record_alignment == 0);
    std::memcpy(at, payload.data(), payload.size());
    sequencer.commit(header_for(payload, ++requests), arrival_ns);
    return true;
  }
  int work(std::int64_t real_ns = 0) { return sequencer.do_work({.real_ns = real_ns, .steady_ns = real_ns / 2}); }
  void finish(std::uint64_t index) {
    pool.publish_durable(index);
    pool.publish_committed(index);
    pool.publish_executed(0, index);
  }
  const BatchHeader& header(std::uint64_t index) { return *pool.view(index).header; }

  BatchPool pool;
  Sequencer sequencer;
  std::uint64_t requests = 0;
};

void enqueue(ByteRing& ring, const InboundFrame& inbound, std::string_view payload) {
  const auto frame = ring.claim(sizeof inbound + payload.size());
  REQUIRE(!frame.empty());
  std::memcpy(frame.data(), &inbound, sizeof inbound);
  std::memcpy(frame.data() + sizeof inbound, payload.data(), payload.size());
  ring.publish();
}

void enqueue(ByteRing& ring, std::string_view payload, std::uint64_t step_downs = 0) {
  enqueue(ring, {.step_downs = step_downs, .record = header_for(payload, 1)}, payload);
}

TEST_CASE_FIXTURE(Fixture, "records that were queued before the node stepped down are discarded") {
  ByteRing ring(1 << 16, 4096);
  sequencer.add_inbound(ring);
  sequencer.set_step_downs(1);
  enqueue(ring, "outdated", 0);
  enqueue(ring, "new", 1);
  work();
  REQUIRE(sequencer.last_seq() == 1);
  CHECK(RecordCursor(pool.view(1).payload).next()->payload.size() == 3);
}

TEST_CASE_FIXTURE(Fixture, "the sequencer asks to be woken only for work that it can do") {
  ByteRing ring(1 << 16, 4096);
  sequencer.add_inbound(ring);
  CHECK_FALSE(sequencer.may_have_work());
  enqueue(ring, "first");
  CHECK(sequencer.may_have_work());
  work();
  enqueue(ring, "waits for the commit");
  CHECK_FALSE(sequencer.may_have_work());
  enqueue(ring, std::string(small_batch_bytes / 2, 'x'));
  CHECK(sequencer.may_have_work());
  finish(1);
  work();
  finish(2);
  work();
  CHECK_FALSE(sequencer.may_have_work());
  enqueue(ring, "can be sealed");
  CHECK(sequencer.may_have_work());
  work();
  CHECK_FALSE(sequencer.may_have_work());
  finish(3);
  CHECK(sequencer.may_have_work());
  work();
  CHECK_FALSE(sequencer.may_have_work());
}

TEST_CASE("all records that wait in a ring join one batch") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = 1 << 16, .executors = 1});
  Sequencer sequencer(pool, {}, {});
  ByteRing ring(1 << 16, 4096);
  sequencer.add_inbound(ring);
  for (int i = 0; i < 200; ++i) enqueue(ring, "request");
  sequencer.do_work({});
  CHECK(pool.header(1).record_count == 200);
}

TEST_CASE_FIXTURE(Fixture, "all client I/O threads get buffers from a full pool") {
  ByteRing first(1 << 16, 4096), second(1 << 16, 4096);
  sequencer.add_inbound(first);
  sequencer.add_inbound(second);
  for (int i = 0; i < 12; ++i) {
    enqueue(first, std::string(3000, 'a'));
    enqueue(second, std::string(3000, 'b'));
  }
  std::string sources;
  for (std::uint64_t index = 1; index <= 10; ++index) {
    while (add(std::string(3000, 'c'), 0)) continue;
    work();
    sources += static_cast<char>(pool.view(index).payload[sizeof(RecordHeader)]);
    finish(index);
  }
  CHECK(sources == "ccccbcabca");
}

TEST_CASE_FIXTURE(Fixture, "an idle sequencer immediately publishes a single record as a valid batch") {
  REQUIRE(add("hello", 1000));
  CHECK(pool.sealed() == 0);
  CHECK(work() == 1);
  REQUIRE(pool.sealed() == 1);
  const BatchView batch = pool.view(1);
  CHECK(batch_defect(batch) == std::nullopt);
  CHECK(batch.header->first_seq == 1);
  CHECK(batch.header->record_count == 1);
  CHECK(batch.header->schema_id == 99);
  CHECK(batch.header->first_time_ns == 1000);
  CHECK(batch.header->prev_chain.is_zero());
}

TEST_CASE_FIXTURE(Fixture, "records are batched while an earlier batch waits to commit or to execute") {
  REQUIRE(add("first", 1));
  work();
  for (int i = 0; i != 3; ++i) {
    REQUIRE(add("next", 2 + i));
    CHECK(work() == 0);
  }
  pool.publish_committed(1);
  CHECK(work() == 0);
  CHECK(pool.sealed() == 1);
  finish(1);
  CHECK(work() == 1);
  CHECK(header(2).record_count == 3);
  CHECK(header(2).first_seq == 2);
  CHECK(header(2).prev_chain == header(1).chain);
}

TEST_CASE_FIXTURE(Fixture,
                  "a full batch is published immediately and its buffer is reused only after all readers release it") {
  const std::string payload(1000, 'x');  // Three records fit a batch.
  int accepted = 0;
  while (add(payload, 5)) ++accepted;
  CHECK(accepted == 12);
  CHECK(pool.sealed() == 4);
  for (std::uint64_t index = 1; index <= 4; ++index) CHECK(batch_defect(pool.view(index)) == std::nullopt);

  pool.publish_durable(1);
  pool.publish_committed(1);
  CHECK_FALSE(add(payload, 6));  // The executor has not released batch 1.
  pool.publish_executed(0, 1);
  CHECK(add(payload, 6));
}

TEST_CASE_FIXTURE(Fixture, "the largest payload fills a batch alone") {
  REQUIRE(add("small", 1));
  REQUIRE(add(std::string(sequencer.max_payload_bytes(), 'y'), 2));
  CHECK(pool.sealed() == 1);
  finish(1);
  work();
  CHECK(header(2).payload_bytes == small_batch_bytes);
  CHECK(batch_defect(pool.view(2)) == std::nullopt);
}

TEST_CASE_FIXTURE(Fixture, "the last payload block is padded with 0xA5") {
  REQUIRE(add(std::string(3900, 'x'), 1));
  work();
  const std::span padded(pool.payload(1), 4096);
  REQUIRE(header(1).payload_bytes < padded.size());
  for (std::size_t i = header(1).payload_bytes; i != padded.size(); ++i) REQUIRE(padded[i] == std::byte{0xA5});
}

TEST_CASE("timestamps are monotonic, including across recovery") {
  Fixture fixture({.index = 9, .seq = 70, .time_ns = 5000, .chain = {1, 2}}, 4);
  REQUIRE(fixture.add("a", 4000));
  REQUIRE(fixture.add("b", 6000));
  REQUIRE(fixture.add("c", 5500));
  fixture.work();
  const BatchHeader& header = fixture.header(10);
  CHECK(header.first_seq == 71);
  CHECK(header.first_time_ns == 5000);
  CHECK(header.last_time_ns == 6000);
  CHECK(header.prev_chain == Digest{1, 2});
  CHECK(batch_defect(fixture.pool.view(10)) == std::nullopt);
}

TEST_CASE_FIXTURE(Fixture, "the genesis record comes before any client record in the first batch") {
  sequencer.append_genesis(bytes_of("configuration"), 10);
  REQUIRE(add("hello", 11));
  work();
  const BatchView batch = pool.view(1);
  CHECK(batch_defect(batch) == std::nullopt);
  RecordCursor records(batch.payload);
  const auto genesis = records.next();
  CHECK(genesis->header->kind == RecordKind::genesis);
  CHECK(genesis->header->seq == 1);
  CHECK(records.next()->header->seq == 2);
}

TEST_CASE("the sequencer publishes one empty batch when a timer becomes due") {
  const JournalPosition start{.index = 3, .seq = 5, .time_ns = 100, .chain = {}};
  NextDue due;
  Fixture without_timer(start);
  without_timer.sequencer.add_due(due);
  CHECK(without_timer.work(200) == 0);

  Fixture fixture(start);
  fixture.sequencer.add_due(due);
  due.time_ns.store(300);
  CHECK(fixture.work(200) == 0);
  // The monotonic clock reads half the wall clock, so 100. The timer is due 300 - 200 = 100 ns later.
  CHECK(fixture.sequencer.deadline_ns() == 100 + 100);
  CHECK(fixture.work(320) == 1);
  const BatchView tick = fixture.pool.view(4);
  CHECK(batch_defect(tick) == std::nullopt);
  CHECK(tick.header->record_count == 0);
  CHECK(tick.header->first_time_ns == 320);
  CHECK(tick.header->last_time_ns == 320);
  CHECK(tick.header->first_seq == 6);
  CHECK(fixture.work(330) == 0);  // The previous empty batch has not executed yet.
  due.time_ns.store(NextDue::nothing_due);
  fixture.finish(4);
  CHECK(fixture.work(340) == 0);
  CHECK(fixture.sequencer.deadline_ns() == INT64_MAX);
}

TEST_CASE("undelivered actor messages trigger an empty batch at once, and its timestamp does not go backwards") {
  Fixture fixture({.index = 3, .seq = 5, .time_ns = 1000, .chain = {}});
  NextDue due;
  due.time_ns.store(NextDue::messages_deferred);
  fixture.sequencer.add_due(due);
  CHECK(fixture.work(200) == 1);
  CHECK(fixture.header(4).first_time_ns == 1000);
}

TEST_CASE("requests and ticks carry the limit on the replies of users, and the records of Raft do not") {
  Fixture fixture({.index = 3, .seq = 5, .time_ns = 1000, .chain = {}});
  const auto limit_of = [&](std::uint64_t index) {
    CHECK(batch_defect(fixture.pool.view(index)) == std::nullopt);
    return RecordCursor(fixture.pool.view(index).payload).next().value().header->user_reply_kib;
  };
  NextDue due;
  due.time_ns.store(NextDue::messages_deferred);
  fixture.sequencer.add_due(due);
  fixture.sequencer.set_user_reply_kib(7);
  REQUIRE(fixture.work(200) == 1);
  CHECK(limit_of(4) == 7);
  REQUIRE(fixture.add("request", 2000));
  fixture.sequencer.seal_open();
  CHECK(limit_of(5) == 7);
  fixture.sequencer.set_sequencing(false);
  REQUIRE(fixture.sequencer.seal_control(RecordKind::no_op, {}));
  CHECK(limit_of(6) == 0);
}

TEST_CASE("records from multiple client I/O threads are merged with monotonic timestamps") {
  Fixture fixture({}, 4);
  ByteRing left(4096);
  ByteRing right(4096);
  fixture.sequencer.add_inbound(left);
  fixture.sequencer.add_inbound(right);
  const auto push = [](ByteRing& ring, std::string_view payload, std::int64_t arrival_ns, bool is_rejected = false) {
    RecordHeader header = header_for(payload, 1);
    header.timestamp_ns = arrival_ns;
    enqueue(ring, {.kind = is_rejected ? InboundFrame::Kind::rejected : InboundFrame::Kind::record, .record = header},
            payload);
  };
  push(left, "l1", 50);
  push(left, "rejected", 55, true);
  push(left, "l2", 60);
  push(right, "r1", 40);
  push(right, "r2", 70);
  CHECK(fixture.work() == 6);
  const BatchView batch = fixture.pool.view(1);
  CHECK(batch_defect(batch) == std::nullopt);
  CHECK(batch.header->record_count == 4);
  RecordCursor records(batch.payload);
  std::string order;
  while (const auto record = records.next())
    order.append(reinterpret_cast<const char*>(record->payload.data()), record->payload.size());
  CHECK(order == "l1l2r1r2");
  CHECK(left.is_empty());
}

TEST_CASE_FIXTURE(Fixture, "incoming records stay queued while all batch buffers are in use") {
  ByteRing ring(1U << 16);
  sequencer.add_inbound(ring);
  const std::string payload(3000, 'z');
  for (int i = 0; i != 6; ++i) enqueue(ring, payload);
  while (work() != 0) continue;
  CHECK(pool.sealed() == 4);
  CHECK_FALSE(ring.is_empty());
  finish(4);
  while (work() != 0) finish(pool.sealed());
  CHECK(ring.is_empty());
  CHECK(sequencer.last_seq() == 6);
}

TEST_CASE_FIXTURE(Fixture, "disabling sequencing discards the batch that is still being filled") {
  REQUIRE(add("sealed", 1000));
  work();
  REQUIRE(add("open", 2000));  // Not published yet, because batch 1 is uncommitted.
  work();
  sequencer.set_sequencing(false);
  CHECK(pool.sealed() == 1);
  CHECK(sequencer.last_seq() == 1);
  CHECK_FALSE(sequencer.has_open_records());
  finish(1);
  CHECK(work(1'000'000) == 0);
  sequencer.set_sequencing(true);
  REQUIRE(add("next", 500));
  work();
  CHECK(header(2).first_seq == 2);
  CHECK(header(2).first_time_ns == 1000);  // Clamped to the last journaled timestamp.
}

TEST_CASE("session timeouts restart after an election or a forward clock jump") {
  constexpr std::int64_t second_ns = 1'000'000'000;
  BatchPool pool({.buffers = 4, .max_batch_bytes = small_batch_bytes, .executors = 1, .last_index = 0});
  Sequencer sequencer(pool, {}, {.session_expiry_ns = 60 * second_ns});
  sequencer.add_session(7, second_ns);
  const auto closes_at = [&](std::int64_t real_s, std::int64_t steady_s) {
    const std::uint64_t before = sequencer.last_seq();
    sequencer.do_work({.real_ns = real_s * second_ns, .steady_ns = steady_s * second_ns});
    return sequencer.last_seq() != before;
  };
  sequencer.set_sequencing(false);
  CHECK_FALSE(closes_at(100, 100));
  sequencer.set_sequencing(true);
  CHECK_FALSE(closes_at(200, 200));
  CHECK_FALSE(closes_at(259, 259));
  CHECK_FALSE(closes_at(4000, 260));
  CHECK_FALSE(closes_at(4059, 319));
  CHECK(closes_at(4060, 320));
}

TEST_CASE("an idle session is expired again if log truncation removes the record that expired it") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = small_batch_bytes, .executors = 1, .last_index = 0});
  Sequencer sequencer(pool, {}, {.session_expiry_ns = 60});
  sequencer.add_session(7, 1);
  const auto closes_at = [&](std::int64_t now_ns) {
    const std::uint64_t before = sequencer.last_seq();
    sequencer.do_work({.real_ns = now_ns, .steady_ns = now_ns});
    return sequencer.last_seq() != before;
  };
  CHECK_FALSE(closes_at(10));
  CHECK(closes_at(100));
  CHECK_FALSE(closes_at(1000));
  sequencer.rewind_to({});
  CHECK(closes_at(1001));
}

TEST_CASE("a session with heartbeats does not expire while the node stalls, or just after that") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = small_batch_bytes, .executors = 1, .last_index = 0});
  Sequencer sequencer(pool, {}, {.session_expiry_ns = 60'000'000'000});
  sequencer.add_session(7, 0, 300);
  sequencer.add_session(8, 0, 3000);
  std::int64_t now_ms = 0;
  const auto run_until = [&](std::int64_t end_ms) {
    for (; now_ms < end_ms; now_ms += 10)
      sequencer.do_work({.real_ns = now_ms * 1'000'000, .steady_ns = now_ms * 1'000'000});
    return sequencer.last_seq();
  };
  CHECK(run_until(320) == 0);
  now_ms = 1000;  // The sequencer's thread has stalled.
  CHECK(run_until(1050) == 0);
  CHECK(run_until(1070) == 1);
  CHECK(run_until(5000) == 1);  // The executor has stalled.
  pool.publish_durable(1);
  pool.publish_committed(1);
  pool.publish_executed(0, 1);
  CHECK(run_until(5040) == 1);
  CHECK(run_until(5060) == 2);
}

TEST_CASE_FIXTURE(Fixture,
                  "a session does not expire while its heartbeat waits in the open batch, and then in a slow one") {
  sequencer.add_session(1, 0, 300);
  std::int64_t now_ms = 0;
  const auto run_until = [&](std::int64_t end_ms) {
    for (; now_ms < end_ms; now_ms += 10)
      sequencer.do_work({.real_ns = now_ms * 1'000'000, .steady_ns = now_ms * 1'000'000});
    return sequencer.open_sessions();
  };

  REQUIRE(add("slow", 0));
  run_until(10);
  REQUIRE(add("heartbeat", 0));
  CHECK(run_until(1000) == 1);

  finish(1);
  CHECK(run_until(2000) == 1);

  finish(2);
  CHECK(run_until(2100) == 0);
}

TEST_CASE("sessions that expire together are closed over several batches") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = 1 << 20, .executors = 1, .last_index = 0});
  Sequencer sequencer(pool, {}, {.session_expiry_ns = 60});
  for (std::uint64_t session = 1; session <= 300; ++session) sequencer.add_session(session, 1);
  for (const std::int64_t now_ns : {10, 100, 101, 102}) {
    sequencer.do_work({.real_ns = now_ns, .steady_ns = now_ns});
    pool.publish_committed(pool.sealed());
    pool.publish_executed(0, pool.sealed());
  }
  CHECK(pool.sealed() == 3);
  CHECK(sequencer.last_seq() == 300);
}

TEST_CASE("a leader's no-op record gets its own batch and reuses the previous timestamp") {
  Fixture fixture({.index = 4, .seq = 9, .time_ns = 700, .chain = {}});
  fixture.sequencer.set_sequencing(false);
  REQUIRE(fixture.sequencer.seal_control(RecordKind::no_op, {}));
  CHECK(fixture.header(5).record_count == 1);
  CHECK(fixture.header(5).last_time_ns == 700);
  CHECK(batch_defect(fixture.pool.view(5)) == std::nullopt);
  CHECK(RecordCursor(fixture.pool.view(5).payload).next()->header->kind == RecordKind::no_op);
  for (int buffers = 0; buffers < 3; ++buffers) REQUIRE(fixture.sequencer.seal_control(RecordKind::no_op, {}));
  CHECK_FALSE(fixture.sequencer.seal_control(RecordKind::no_op, {}));  // The batch pool is full.
}

TEST_CASE("client records cannot use the batch buffers reserved for a new leader's no-op record") {
  Fixture fixture({}, 1, 2);
  while (fixture.add(std::string(1000, 'x'), 5)) {
  }
  CHECK(fixture.pool.sealed() == 2);
  fixture.sequencer.set_sequencing(false);
  CHECK(fixture.sequencer.seal_control(RecordKind::no_op, {}));
  CHECK(fixture.sequencer.seal_control(RecordKind::no_op, {}));
  CHECK_FALSE(fixture.sequencer.seal_control(RecordKind::no_op, {}));
}

TEST_CASE("a follower's sequencer appends replicated batches and continues after truncation") {
  Fixture leader;
  Fixture follower;
  follower.sequencer.set_sequencing(false);
  const auto copy = [&](std::uint64_t index) { follower.sequencer.follow(leader.pool.view(index)); };
  for (std::uint64_t index = 1; index <= 3; ++index) {
    REQUIRE(leader.add("x", static_cast<std::int64_t>(index * 100)));
    leader.work();
    leader.finish(index);
    copy(index);
  }
  CHECK(follower.sequencer.end() == leader.sequencer.end());
  CHECK(follower.pool.sealed() == 3);
  follower.sequencer.rewind_to(position_after(leader.header(1)));
  CHECK(follower.pool.sealed() == 1);
  follower.sequencer.set_sequencing(true);
  follower.finish(1);
  REQUIRE(follower.add("another", 50));
  follower.work();
  REQUIRE(follower.pool.sealed() == 2);
  CHECK(follower.header(2).first_seq == 2);
  CHECK(follower.header(2).first_time_ns == 100);
  CHECK(follower.header(2).prev_chain == leader.header(1).chain);
}

TEST_CASE("a requested snapshot starts at a checkpoint record") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = small_batch_bytes, .executors = 1, .last_index = 5});
  SnapshotControl control;
  Sequencer sequencer(pool, {.index = 5, .seq = 35, .time_ns = 7, .chain = {}},
                      {.snapshots = &control, .checkpoint_interval = 16});
  CHECK(sequencer.do_work({}) == 0);
  control.wanted = true;
  CHECK(sequencer.do_work({}) == 1);
  REQUIRE(pool.sealed() == 6);
  CHECK(pool.snapshot_wanted(6));
  CHECK(batch_defect(pool.view(6)) == std::nullopt);
  CHECK(is_only(pool.view(6), RecordKind::checkpoint));
  CHECK_FALSE(control.wanted);
  CHECK(sequencer.do_work({}) == 0);
}

TEST_CASE("one checkpoint record follows a fixed time after the first unhashed request, or when the node stops") {
  constexpr std::int64_t idle_ns = 1000;
  Fixture fixture({}, 1, 0, idle_ns);
  const auto work_at = [&](std::int64_t steady_ns) { return fixture.work(2 * steady_ns); };
  for (const std::int64_t now_ns : {50, 100, 900}) {  // Batch 1 needs no hash.
    REQUIRE(fixture.add("request", 0));
    work_at(now_ns);
    fixture.finish(fixture.pool.sealed());
  }
  CHECK_FALSE(fixture.sequencer.is_hashed());
  CHECK(work_at(100 + idle_ns - 1) == 0);
  CHECK(fixture.sequencer.deadline_ns() == 100 + idle_ns);
  SUBCASE("idle") {
    CHECK(work_at(100 + idle_ns) == 1);
  }
  SUBCASE("stopping") {
    fixture.sequencer.begin_stopping();
    CHECK(work_at(100 + idle_ns - 1) == 1);
  }
  CHECK(is_only(fixture.pool.view(4), RecordKind::checkpoint));
  CHECK(fixture.sequencer.is_hashed());
  fixture.finish(4);
  CHECK(work_at(100 * idle_ns) == 0);
}

TEST_CASE("after begin_stopping(), deferred messages cause a batch but a due timer does not") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = 16'384, .executors = 1});
  Sequencer sequencer(pool, {}, {});
  NextDue due;
  sequencer.add_due(due);
  sequencer.begin_stopping();
  due.time_ns = 5;
  sequencer.do_work({10, 10});
  CHECK(pool.sealed() == 0);
  due.time_ns = NextDue::messages_deferred;
  sequencer.do_work({10, 10});
  CHECK(pool.sealed() == 1);
}

TEST_CASE("a session expires despite records that the executors reject") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = small_batch_bytes, .executors = 1, .last_index = 0});
  Sequencer sequencer(pool, {}, {.seal_depth = 4, .session_expiry_ns = 60});
  sequencer.add_session(7, 1, 0, {.secret = 99, .route = RouteId{5}});
  sequencer.do_work({.real_ns = 1, .steady_ns = 1});
  flatbuffers::FlatBufferBuilder fbb;
  RecordKind kind = RecordKind::session_open;
  SUBCASE("a hello with a wrong secret") {
    fbb.Finish(control::CreateSessionOpen(fbb, 98));
  }
  SUBCASE("a goodbye from another connection") {
    kind = RecordKind::session_close;
    fbb.Finish(control::CreateSessionClose(fbb, control::CloseReason::goodbye));
  }
  std::memcpy(sequencer.claim(fbb.GetSize()), fbb.GetBufferPointer(), fbb.GetSize());
  sequencer.commit({.length = fbb.GetSize(), .kind = kind, .requester = Requester::of_session(7)}, 50);
  sequencer.do_work({.real_ns = 70, .steady_ns = 70});
  CHECK(sequencer.last_seq() == 2);
}

TEST_CASE("a buffer stays free when the journal later reports an earlier batch as released") {
  BatchPool pool({.buffers = 4, .max_batch_bytes = small_batch_bytes});
  for (std::uint64_t index = 1; index <= 4; ++index) pool.publish_sealed(index);
  pool.publish_committed(4);
  pool.publish_executed(0, 4);

  // Without durability, the journal copies small batches, and releases them before it has written them.
  pool.release(3);
  REQUIRE(pool.can_open(5));

  // It then borrows the buffer of a large batch, and reports only what it has written.
  pool.release(0);
  CHECK_FALSE(pool.can_open(8));
  CHECK(pool.can_open(5));
}

}  // namespace lockstep::sequencer_test
