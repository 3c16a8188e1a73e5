// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/snapshot_schedule.hpp"

#include <doctest/doctest.h>

#include <vector>

namespace lockstep::snapshot_schedule_test {

constexpr std::uint64_t gib = 1U << 30U;
constexpr std::uint64_t second_ns = 1'000'000'000;
constexpr SnapshotTriggers defaults{
    .every_bytes = std::nullopt, .every_replay_ns = second_ns / 2, .batch_overhead_bytes = 4096};

/// Returns the seconds until a snapshot is due, if each second adds `rate`.
std::uint64_t seconds_until_due(const SnapshotTriggers& triggers, const JournalWork& rate, std::uint64_t state_bytes,
                                std::uint64_t affordable_bytes = UINT64_MAX) {
  SnapshotSchedule schedule(triggers, 0, state_bytes);
  for (std::uint64_t seconds = 1;; ++seconds) {
    const JournalWork work{seconds * rate.batch, seconds * rate.record_bytes, seconds * rate.executed_ns};
    schedule.update(work, state_bytes);
    const auto is_due = [&] {
      return schedule.is_replay_too_long() || schedule.is_journal_too_large(16 * gib, affordable_bytes);
    };
    if (!is_due()) continue;
    schedule.cover(work, state_bytes);
    CHECK_FALSE(is_due());
    return seconds;
  }
}

TEST_CASE("padding causes a snapshot only to bound the journal's disk space") {
  constexpr JournalWork light{200, 20'000, 2'000'000};
  CHECK(seconds_until_due(defaults, light, 2 * gib) > 2 * 3600);
  CHECK(seconds_until_due(defaults, light, 2 * gib) < 3 * 3600);
  CHECK(seconds_until_due(defaults, light, 2 * gib, gib / 8) < 180);
  CHECK(seconds_until_due({.every_bytes = 2'000'000, .batch_overhead_bytes = 4096}, light, gib) == 100);
}

TEST_CASE("snapshots let a small journal budget be kept, unless the state is larger") {
  SnapshotSchedule schedule(defaults, 0, 0);
  schedule.update({1, gib / 16, 0}, 1000);
  CHECK(schedule.is_journal_too_large(gib / 8, UINT64_MAX));
  CHECK_FALSE(schedule.is_journal_too_large(gib / 4, UINT64_MAX));
  schedule.update({1, gib / 16, 0}, gib / 2);
  CHECK_FALSE(schedule.is_journal_too_large(gib / 8, UINT64_MAX));
}

TEST_CASE("the interval between snapshots grows with their cost") {
  constexpr JournalWork computing{10, 1000, second_ns};
  CHECK(seconds_until_due(defaults, computing, 1'000'000) == 1);
  CHECK(seconds_until_due(defaults, computing, 1'000'000'000) == 40);
  constexpr JournalWork writing{100, gib / 8, 0};
  CHECK(seconds_until_due(defaults, writing, gib / 2) == 8);
  CHECK(seconds_until_due(defaults, writing, 4 * gib) == 32);
}

TEST_CASE("a state that grows as fast as the journal does not postpone the next snapshot") {
  struct Row {
    JournalWork rate;
    std::uint64_t start_bytes;
    std::vector<std::uint64_t> snapshot_seconds;
  };
  // The state grows by a quarter of a GiB in each second.
  const Row rows[] = {
      {.rate = {100, gib / 8, 0}, .start_bytes = 0, .snapshot_seconds = {8, 24, 72}},
      {.rate = {100, gib / 8, 0}, .start_bytes = 4 * gib, .snapshot_seconds = {32, 128}},
      {.rate = {10, 1000, second_ns}, .start_bytes = 0, .snapshot_seconds = {11, 130}},
  };

  for (const Row& row : rows) {
    SnapshotSchedule schedule(defaults, 0, row.start_bytes);
    std::vector<std::uint64_t> snapshot_seconds;
    for (std::uint64_t seconds = 1; seconds <= 200; ++seconds) {
      const JournalWork work{seconds * row.rate.batch, seconds * row.rate.record_bytes, seconds * row.rate.executed_ns};
      const std::uint64_t state_bytes = row.start_bytes + seconds * gib / 4;
      schedule.update(work, state_bytes);
      if (!schedule.is_replay_too_long() && !schedule.is_journal_too_large(8 * state_bytes + 16 * gib, UINT64_MAX))
        continue;

      schedule.cover(work, state_bytes);
      snapshot_seconds.push_back(seconds);
    }
    CHECK(snapshot_seconds == row.snapshot_seconds);
  }
}

TEST_CASE("snapshots bound the memory of a member's log entries") {
  CHECK(seconds_until_due({.every_bytes = gib, .keeps_log_entries = true}, {1024, 1024, 0}, gib) == 1024);
}

TEST_CASE("peers get the log only while it is cheaper than a snapshot") {
  const auto after = [](std::uint64_t seconds, std::uint64_t state_bytes) {
    SnapshotSchedule schedule(defaults, 0, 0);
    for (std::uint64_t batch = 1; batch <= 10 * seconds; ++batch)
      schedule.update({batch, 0, batch * second_ns / 10}, state_bytes);
    return schedule;
  };
  CHECK(after(5, gib).catch_up_index() == 0);
  CHECK(after(5, gib).far_behind_index() == 0);
  CHECK(after(5, 0).catch_up_index() == 2);
  CHECK(after(5, 0).far_behind_index() == 31);
  CHECK(after(100, 0).catch_up_index() == 891);
  CHECK(after(100, 1'000'000'000).catch_up_index() == 831);
}

}  // namespace lockstep::snapshot_schedule_test
