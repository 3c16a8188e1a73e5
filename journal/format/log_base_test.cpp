// SPDX-License-Identifier: Apache-2.0
#include "journal/format/hard_state.hpp"

#include <doctest/doctest.h>

#include <cstring>

namespace lockstep::log_base_test {

TEST_CASE("the Raft log's compaction point (index, term, membership) round-trips through the hard state") {
  HardState state;
  CHECK_FALSE(log_base_of(state).value());
  const LogBase base{70, 3, 12, {std::byte{1}, std::byte{2}, std::byte{3}}};
  put_log_base(base, state);
  CHECK(log_base_of(state).value() == base);
  // These offsets are part of the disk format.
  std::uint64_t word = 0;
  std::memcpy(&word, state.config, sizeof word);
  CHECK(word == 70);
  std::memcpy(&word, state.config + 8, sizeof word);
  CHECK(word == 3);
  CHECK(state.config[18] == 3);
  CHECK((state.config_index == 12 && state.config_bytes == 19));

  const LogBase shorter{71, 3, 12, {std::byte{9}}};
  put_log_base(shorter, state);
  CHECK(log_base_of(state).value() == shorter);
  CHECK(state.config[17] == 0);
}

TEST_CASE("a stored log compaction point with an invalid length, index or term is rejected") {
  const auto decode_modified = [](auto modify) {
    HardState state;
    put_log_base({70, 3, 12, std::vector<std::byte>(5)}, state);
    modify(state);
    return log_base_of(state);
  };
  CHECK(decode_modified([](HardState&) {}));
  CHECK_FALSE(decode_modified([](HardState& state) { state.config_bytes = 15; }));
  CHECK_FALSE(decode_modified([](HardState& state) { state.config_bytes = sizeof state.config + 1; }));
  CHECK_FALSE(decode_modified([](HardState& state) { state.config_index = 71; }));
  CHECK_FALSE(decode_modified([](HardState& state) { state.config_index = 0; }));
  CHECK_FALSE(decode_modified([](HardState& state) { state.config[0] = 0; }));
  CHECK_FALSE(decode_modified([](HardState& state) { state.config[8] = 0; }));
}

TEST_CASE("the hard state returns the membership of its newest snapshot, unless that is stale or too large") {
  HardState state;
  state.snapshot_index = 9;
  state.snapshot_term = 2;
  CHECK_FALSE(snapshot_base_of(state));
  LogBase newest{9, 2, 5, std::vector<std::byte>(SnapshotMembers().members.size(), std::byte{7})};
  put_snapshot_members(newest, state);
  CHECK(snapshot_base_of(state) == newest);
  newest.index = 10;
  state.snapshot_index = 10;
  CHECK_FALSE(snapshot_base_of(state));
  newest.members.emplace_back();
  put_snapshot_members(newest, state);
  CHECK_FALSE(snapshot_base_of(state));
}

TEST_CASE("the hints for a start use only bytes that version 0.4.0 ignores, and give way to a large log base") {
  HardState state;
  put_recorded_skips({.last_batch = 7}, state);
  put_snapshot_members({9, 2, 5, {std::byte{1}}}, state);
  const HardState empty;
  const auto* const bytes = reinterpret_cast<const std::uint8_t*>(&state);
  CHECK(bytes[1248] == 9);
  CHECK(bytes[2016] == 7);
  CHECK(std::memcmp(state.zero2, empty.zero2, sizeof state.zero2) == 0);

  LogBase base{70, 3, 12, std::vector<std::byte>(1000, std::byte{0xFF})};
  put_log_base(base, state);
  CHECK(log_base_of(state).value() == base);
  CHECK(start_hints_of(state).recorded_skips.last_batch == 7);

  for (const std::size_t size : {std::size_t{1001}, log_base_members_bytes}) {
    base.members.resize(size, std::byte{0xFF});
    put_log_base(base, state);
    put_recorded_skips({.last_batch = 8}, state);
    CHECK(log_base_of(state).value() == base);
    CHECK(start_hints_of(state).recorded_skips.last_batch == 0);
  }
  base.members.resize(1);
  put_log_base(base, state);
  CHECK(start_hints_of(state).recorded_skips.last_batch == 0);
}

}  // namespace lockstep::log_base_test
