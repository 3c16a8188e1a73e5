// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/stored_history.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <random>

namespace lockstep::stored_history_test {

/// A batch takes one byte and one nanosecond.
constexpr std::uint64_t segment_batches = 10;

struct Directory {
  void append_and_snapshot(std::uint64_t batches, bool is_pinned = false) {
    limits.previous_index = last;
    for (const std::uint64_t end = last + batches; last < end; ++last)
      if (last % segment_batches == 0) history.segments.push_back({last + 1, now_ns(), segment_batches});
    history.snapshots.push_back({last, 100, now_ns(), is_pinned});
    history.prune_segments(limits, now_ns());
    history.prune_snapshots(limits);
  }
  [[nodiscard]] std::int64_t now_ns() const { return static_cast<std::int64_t>(last); }
  [[nodiscard]] std::uint64_t retained() const { return last + 1 - history.first_index(); }
  [[nodiscard]] bool starts_at_snapshot() const {
    const std::uint64_t start = history.snapshots.front().index + 1;
    return history.first_index() == 1 ||
           (start >= history.first_index() && start <= history.first_index() + segment_batches);
  }

  HistoryLimits limits;
  StoredHistory history = {};
  std::uint64_t last = 0;
};

TEST_CASE("the retained journal can be replayed and stays near its limits, without a budget for snapshots") {
  for (std::uint64_t seed = 1; seed <= 10; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Directory by_size{{.journal = {1000}}};
    Directory by_age{{.journal = {1'000'000, 1000}}};
    for (int step = 0; step < 300; ++step) {
      for (Directory* directory : {&by_size, &by_age}) {
        directory->append_and_snapshot(1 + random() % (10 * seed));
        REQUIRE(directory->starts_at_snapshot());
        REQUIRE(directory->history.snapshots.size() <= 7);
      }
      REQUIRE(by_size.retained() + segment_batches >= std::min<std::uint64_t>(by_size.last, 1000));
      REQUIRE(by_size.retained() <= 1500 + segment_batches);
      REQUIRE(by_age.retained() >= std::min<std::uint64_t>(by_age.last, 500));
      REQUIRE(by_age.retained() <= 1000 + segment_batches);
    }
  }
}

TEST_CASE("the retained journal can be replayed while the limits, the free space and a backup change") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Directory directory{};
    HistoryLimits& limits = directory.limits;
    for (int step = 0; step < 300; ++step) {
      if (step % 30 == 0)
        limits = {.journal = {random() % 1000, static_cast<std::int64_t>(random() % 2000)},
                  .history_bytes = random() % 1000,
                  .spare_bytes = random() % 3 == 0 ? random() % 500 : UINT64_MAX,
                  .backup_index = random() % 2 == 0 ? directory.last : 0,
                  .backup_bytes = 1'000'000};
      directory.append_and_snapshot(1 + random() % 50, random() % 50 == 0);
      REQUIRE(directory.starts_at_snapshot());
      REQUIRE(directory.history.first_index() <= limits.previous_index + 1);
      if (limits.backup_index == 0 && limits.spare_bytes != UINT64_MAX)
        REQUIRE(directory.retained() <=
                std::max(limits.spare_bytes, directory.last - limits.previous_index) + segment_batches);
      else if (limits.backup_index != 0 &&
               directory.last - limits.backup_index + 2 * segment_batches < limits.spare_bytes)
        REQUIRE(directory.history.first_index() <= limits.backup_index);
    }
  }
}

TEST_CASE("a journal whose snapshots were deleted keeps its length until it starts at a snapshot again") {
  Directory directory{{.journal = {1000}}};
  for (int step = 0; step < 100; ++step) directory.append_and_snapshot(20);
  directory.history.snapshots.clear();
  for (int step = 0; step < 52; ++step) {
    directory.append_and_snapshot(20);
    REQUIRE(directory.retained() == 1000 + (step == 51 ? 20U : 0U));
  }
  CHECK(directory.starts_at_snapshot());
}

TEST_CASE("budgets that are not set follow the size of the state") {
  constexpr std::uint64_t gib = 1U << 30U;
  const HistorySettings automatic{.journal_bytes = std::nullopt, .history_bytes = std::nullopt};
  CHECK(automatic.limits_for(0).journal.max_bytes == 16 * gib);
  CHECK(automatic.limits_for(0).history_bytes == 2 * gib);
  CHECK(automatic.limits_for(10 * gib).journal.max_bytes == 80 * gib);
  CHECK(automatic.limits_for(10 * gib).history_bytes == 40 * gib);
  CHECK(HistorySettings{.history_bytes = 5}.limits_for(10 * gib).history_bytes == 5);
}

}  // namespace lockstep::stored_history_test
