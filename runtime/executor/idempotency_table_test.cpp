// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/idempotency_table.hpp"

#include <doctest/doctest.h>

#include <map>
#include <string>

#include "lockstep/detail/standalone_arena.hpp"
#include "replay/inline_replayer.hpp"
#include "runtime/testing/workload.hpp"

namespace lockstep::idempotency_table_test {

using testing::Op;

constexpr std::int64_t window_ns = 1'000'000'000;
const Genesis limits({.idempotency_window_ms = 1000, .idempotency_bytes = 256U << 10U}, 0);

struct Keys {
  Verdict admit(std::uint64_t key, std::uint64_t principal = 1, std::uint64_t fingerprint = 0) {
    return table.keys().admit({{keyed_bit, key}, ++seq, now_ns, principal, fingerprint, 1}).verdict;
  }
  /// Admits a request and, unless it is a duplicate or is rejected, stores a reply for it.
  Verdict run(std::uint64_t key, std::uint64_t principal = 1, std::size_t reply_bytes = 32) {
    const Verdict verdict = admit(key, principal);
    if (verdict != Verdict::fresh) return verdict;
    REQUIRE(table.keys().reply({keyed_bit, key}, {.payload = std::vector<std::byte>(reply_bytes)}));
    REQUIRE(table.keys().take_waiter({keyed_bit, key}).has_value());
    return verdict;
  }

  StandaloneArena arena;
  SessionTable table{arena.arena(), limits};
  std::uint64_t seq = 0;
  std::int64_t now_ns = 0;
};

TEST_CASE("a key is remembered for exactly its window, or while its request runs") {
  Keys keys;
  CHECK(keys.admit(1) == Verdict::fresh);
  CHECK(keys.run(2) == Verdict::fresh);
  keys.now_ns = window_ns;
  CHECK(keys.admit(2) == Verdict::replied);
  CHECK(keys.admit(2, 1, 99) == Verdict::mismatch);
  ++keys.now_ns;
  CHECK(keys.admit(1) == Verdict::attached);
  CHECK(keys.admit(2) == Verdict::fresh);
}

TEST_CASE("a full table rejects the new keys of its largest user and forgets none") {
  Keys keys;
  std::uint64_t count = 0;
  while (keys.run(count) == Verdict::fresh) ++count;
  CHECK(count > 1100);
  CHECK(keys.arena.arena().image().size() < limits.idempotency_bytes);
  CHECK(keys.run(count, 2, 100'000) == Verdict::fresh);
  CHECK(keys.run(count, 2) == Verdict::lost);
  for (std::uint64_t key = 0; key < count; ++key) REQUIRE(keys.admit(key) == Verdict::replied);
  keys.now_ns = window_ns;
  for (std::uint64_t key = count + 1; key < 5 * count; ++key) {
    keys.now_ns += window_ns / 1000;
    REQUIRE(keys.run(key) == Verdict::fresh);
  }
  CHECK(keys.arena.arena().image().size() < limits.idempotency_bytes);
}

TEST_CASE("a restored table still completes its running requests") {
  Keys keys;
  keys.run(1);
  keys.admit(2);
  StandaloneArena copy(keys.arena.copy_image(), StandaloneArena::default_capacity_bytes);
  SessionTable restored(copy.arena(), limits);
  CHECK(restored.take_waiting() == RequestKey{keyed_bit, 2});
  CHECK_FALSE(restored.take_waiting().has_value());
}

/// Returns the single response that each connection receives.
std::map<std::uint64_t, std::string> responses(const MemoryJournal& journal, std::uint32_t executors) {
  std::map<std::uint64_t, std::string> received;
  ByteRing ring(1024);
  InlineReplayer replica(testing::workload(), journal.genesis(), {.executors = executors, .replies = &ring});
  const auto drain = [&] {
    for (auto bytes = ring.peek(); !bytes.empty(); bytes = ring.peek()) {
      const std::uint64_t route = frame_at<ReplyFrame>(bytes).route;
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
                   .session = keyed_bit,
                   .request = i % count,
                   .prefix = {.route = session_number(1, 0, attempts++)}},
                  builder.encode<testing::Do>(static_cast<std::uint32_t>(op), op == Op::pass ? 15U : 2U, 9U, ""), 1000);
    }
    journal.seal(1000);
  }
  const auto received = responses(journal, 1);
  REQUIRE(received.size() == attempts);
  for (std::uint32_t i = count; i < attempts; ++i)
    REQUIRE(received.at(session_number(1, 0, i)) == received.at(session_number(1, 0, i % count)));
  CHECK(responses(journal, 3) == received);
}

}  // namespace lockstep::idempotency_table_test
