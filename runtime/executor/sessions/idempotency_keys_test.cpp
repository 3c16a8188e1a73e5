// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <cstddef>
#include <cstring>
#include <map>
#include <string>

#include "runtime/testing/session_table_fixture.hpp"
#include "runtime/testing/workload.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep::idempotency_keys_test {

using testing::Op;

constexpr std::int64_t window_ns = 1'000'000'000;
constexpr Limits limits{.idempotency_window_ms = 1000, .reply_bytes = 320U << 10U};

struct Keys : testing::SessionTableFixture {
  Keys() : SessionTableFixture(limits) {}

  /// Admits a request in a new batch and, unless it is a duplicate or is rejected, stores a reply for it.
  Verdict run(std::uint64_t key, Principal principal = 1, std::size_t reply_bytes = 32) {
    next_batch();
    return run_in_batch(key, principal, reply_bytes);
  }
  Verdict run_in_batch(std::uint64_t key, Principal principal, std::size_t reply_bytes) {
    const Verdict verdict = admit_key(key, principal).verdict;
    if (verdict == Verdict::fresh)
      REQUIRE(reply(key_requester, key, std::string(reply_bytes, 'x')).value().route == key_route);
    return verdict;
  }
};

TEST_CASE("a key is remembered for exactly its window, or while its request runs") {
  Keys keys;
  CHECK(keys.admit_key(1).verdict == Verdict::fresh);
  CHECK(keys.run(2) == Verdict::fresh);
  keys.set_time(window_ns);
  CHECK(keys.run(2) == Verdict::replied);
  CHECK(keys.admit_key(2, 1, "another message").verdict == Verdict::mismatch);
  keys.set_time(window_ns + 1);
  CHECK(keys.admit_key(1).verdict == Verdict::attached);
  CHECK(keys.admit_key(2).verdict == Verdict::fresh);
  CHECK(keys.run(1) == Verdict::attached);
  CHECK(keys.run(2) == Verdict::attached);
}

TEST_CASE("a lookup does not return the reply to a different message") {
  Keys keys;
  REQUIRE(keys.run(1) == Verdict::fresh);
  const auto look_up = [&](std::string_view message) {
    const RecordHeader header{.kind = RecordKind::lookup, .requester = Keys::key_requester, .request = 1};
    return keys.table().look_up_request({&header, std::as_bytes(std::span(message))}, 0).verdict;
  };
  CHECK(look_up("message") == Verdict::replied);
  CHECK(look_up("") == Verdict::replied);
  CHECK(look_up("another message") == Verdict::mismatch);
}

TEST_CASE("a full table rejects the new keys of its largest user and forgets none") {
  Keys keys;
  std::uint64_t count = 0;
  while (keys.run(count) == Verdict::fresh) ++count;
  CHECK(count > 1100);
  CHECK(keys.run(count) == Verdict::keys_full);
  CHECK(keys.table().saved_bytes(0) < limits.reply_bytes);
  CHECK(keys.run(count, 2, 100'000) == Verdict::fresh);
  CHECK(keys.run(count, 2) == Verdict::lost);
  for (std::uint64_t key = 0; key < count; ++key) REQUIRE(keys.run(key) == Verdict::replied);
  keys.set_time(window_ns);
  for (std::uint64_t key = count + 1; key < 5 * count; ++key) {
    keys.set_time(keys.now_ns() + window_ns / 1000);
    REQUIRE(keys.run(key) == Verdict::fresh);
  }
  CHECK(keys.table().saved_bytes(0) < limits.reply_bytes);
}

TEST_CASE("a principal that floods a single batch leaves room for the keys and replies of others") {
  for (const std::size_t reply_bytes : {32U, 4096U, 5000U}) {
    CAPTURE(reply_bytes);
    Keys keys;
    std::uint64_t count = 0;
    while (keys.run_in_batch(count, 1, reply_bytes) == Verdict::fresh) ++count;
    CHECK(keys.run(count, 2, reply_bytes) == Verdict::fresh);
    CHECK(keys.run(count, 2) == Verdict::replied);
  }
}

TEST_CASE("a restored table still completes its running requests") {
  Keys keys;
  keys.run(1);
  keys.admit_key(2);
  testing::SessionTableFixture restored(limits, keys.save());
  CHECK(restored.table().running() == 1);
  CHECK_FALSE(restored.reply(Keys::key_requester, 1, "second"));
  CHECK(restored.reply(Keys::key_requester, 2, "first"));
  CHECK(restored.table().running() == 0);
  CHECK(restored.text_of(restored.admit_key(2)) == "first");
}

/// Returns the single response that each connection receives.
std::map<RouteId, std::string> responses(const MemoryJournal& journal, std::uint32_t executors) {
  std::map<RouteId, std::string> received;
  ByteRing ring(1024);
  InlineReplayer replica(testing::workload(), journal.genesis(), {.executors = executors, .replies = &ring});
  const auto drain = [&] {
    for (auto bytes = ring.peek(); !bytes.empty(); bytes = ring.peek()) {
      const RouteId route = frame_at<ReplyFrame>(bytes).route;
      const auto rest = bytes.subspan(sizeof route);
      REQUIRE(received.try_emplace(route, reinterpret_cast<const char*>(rest.data()), rest.size()).second);
      ring.release();
    }
  };
  for (std::size_t i = 0; i < journal.size(); ++i) replica.run(journal.batch(i), drain);
  drain();
  return received;
}

TEST_CASE("every attempt gets the first outcome, including those that arrive while the request runs") {
  constexpr Op ops[] = {Op::reply, Op::pass, Op::spread, Op::fail, Op::silent, Op::whisper, Op::fail_far};
  constexpr std::uint32_t count = std::size(ops);
  MemoryJournal journal(testing::workload_genesis(), testing::workload().schema_id(), 1000);
  MessageBuilder builder(1024);
  std::uint32_t attempts = 0;
  for (int batch = 0; batch < 8; ++batch) {
    for (std::uint32_t i = 0; i < 30 * count; ++i) {
      const Op op = ops[i % count];
      journal.add({.target = ref<testing::Worker>(1).address(),
                   .message_type = message_id<testing::Do>,
                   .requester = Keys::key_requester,
                   .request = i % count,
                   .prefix = {.route = route_id(1, 0, attempts++)}},
                  builder.encode<testing::Do>(static_cast<std::uint32_t>(op), op == Op::pass ? 15U : 2U, 9U, ""), 1000);
    }
    journal.seal(1000);
  }
  const auto received = responses(journal, 1);
  REQUIRE(received.size() == attempts);
  for (std::uint32_t i = count; i < attempts; ++i)
    REQUIRE(received.at(route_id(1, 0, i)) == received.at(route_id(1, 0, i % count)));
  CHECK(responses(journal, 3) == received);
}

TEST_CASE("a connection that wants sequence numbers gets that of the attempt that ran") {
  constexpr Op ops[] = {Op::reply, Op::pass, Op::spread, Op::fail, Op::silent, Op::whisper, Op::fail_far};
  MemoryJournal journal(testing::workload_genesis(), testing::workload().schema_id(), 1000);
  MessageBuilder builder(1024);
  std::map<RouteId, std::uint64_t> expected;
  std::map<Op, std::uint64_t> first_seqs;
  const auto add = [&](Op op, bool has_key) {
    const RouteId route = route_id(1, 0, static_cast<std::uint32_t>(expected.size()) | route_wants_seq);
    journal.add({.target = ref<testing::Worker>(1).address(),
                 .message_type = message_id<testing::Do>,
                 .requester = has_key ? Keys::key_requester : Requester::of_connection(route),
                 .request = static_cast<std::uint64_t>(op),
                 .prefix = {.route = has_key ? route : RouteId::none}},
                builder.encode<testing::Do>(static_cast<std::uint32_t>(op), op == Op::pass ? 15U : 2U, 9U, ""), 1000);
    const std::uint64_t seq = journal.last_seq();
    expected[route] = has_key ? first_seqs.try_emplace(op, seq).first->second : seq;
  };
  for (int batch = 0; batch < 8; ++batch) {
    for (int round = 0; round < 10; ++round) {
      for (const Op op : ops) add(op, /*has_key=*/true);
      if (batch == 0) add(round % 2 == 0 ? Op::reply : Op::fail, /*has_key=*/false);
    }
    journal.seal(1000);
  }
  for (const std::uint32_t executors : {1U, 3U}) {
    std::map<RouteId, std::uint64_t> seqs;
    for (const auto& [route, response] : responses(journal, executors)) {
      REQUIRE(response[offsetof(ReplyFrame, has_seq) - sizeof route] == 1);
      std::memcpy(&seqs[route], &response[response.size() - sizeof(std::uint64_t)], sizeof(std::uint64_t));
    }
    CHECK(seqs == expected);
  }
}

}  // namespace lockstep::idempotency_keys_test
