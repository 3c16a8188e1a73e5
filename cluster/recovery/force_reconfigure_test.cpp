// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/force_reconfigure.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "cluster/log_entry.hpp"
#include "cluster/membership/membership_history.hpp"
#include "cluster/recovery/member_state.hpp"
#include "cluster/stored_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/testing/memory_disk.hpp"
#include "journal/write/append_record.hpp"

namespace lockstep::force_reconfigure_test {

using namespace lockstep::cluster;

const std::string directory = "data";
const std::string schema_text(300, 's');
const auto schema = std::as_bytes(std::span(schema_text));

/// Creates the data directory of one of three members. Its log holds the membership and a no-op entry of term 4.
void make_member(MemoryDisk& disk, std::uint64_t node) {
  const consensus::Membership three{{1, "10.0.0.1:7100"}, {2, "10.0.0.2:7100"}, {3, "10.0.0.3:7100"}};
  for (const std::uint64_t term : {1U, 4U}) {
    auto recovered =
        must(recover(disk, {.directory = directory, .replica_id = node, .cluster = node != 0, .seed = term}));
    HardState state = recovered.hard_state.value();
    state.term = term;
    REQUIRE(recovered.hard_state.store(state));
    const RecordHeader record{.kind = term == 1 ? RecordKind::membership : RecordKind::no_op};
    REQUIRE(append_record(disk, std::move(recovered), record, term == 1 ? encode(three) : std::vector<std::byte>{}, 10,
                          schema, {.segment_bytes = 1 << 20, .max_batch_bytes = 4096}, term));
  }
}

StoredLog log_of(MemoryDisk& disk) {
  const auto state = must(load_hard_state(disk, directory));
  return must(read_stored_log(disk, directory, state, std::nullopt));
}

ErrorCode rejection_of(MemoryDisk& disk, ForceReconfigureRequest request) {
  request.directory = directory;
  std::vector<Finding> findings;
  const auto rejected = must_fail(force_reconfigure(disk, request, &findings));
  return rejected.code;
}

TEST_CASE("force_reconfigure appends a single-member configuration in a new term") {
  MemoryDisk disk;
  make_member(disk, 2);
  std::vector<Finding> findings;
  const auto reconfigured = must(force_reconfigure(disk, {.directory = directory, .address = ""}, &findings));
  CHECK(reconfigured.member == consensus::Member{2, "10.0.0.2:7100"});
  CHECK(reconfigured.batch == 3);
  CHECK(reconfigured.left_out == std::vector<consensus::NodeId>{1, 3});
  const StoredLog log = log_of(disk);
  CHECK(log.state.vote == consensus::HardVote{5, 2});
  REQUIRE(log.state.entries.size() == 3);
  CHECK(log.state.entries[2].term == 5);
  CHECK(MembershipHistory(log.state).newest()->membership == consensus::Membership{reconfigured.member});

  auto reader = must(JournalReader::open(disk, directory, 3));
  const auto batch = reader.next();
  REQUIRE((batch && *batch));
  CHECK((*batch)->header->schema_id == schema_id_of(schema));  // The new batch keeps the journal's schema.
  CHECK((*batch)->header->last_time_ns == 10);                 // Timestamps never decrease.
}

TEST_CASE("force_reconfigure can change the member's address") {
  MemoryDisk disk;
  make_member(disk, 3);
  std::vector<Finding> findings;
  CHECK(rejection_of(disk, {.address = "nowhere"}) == ErrorCode::usage);
  const auto reconfigured = force_reconfigure(disk, {.directory = directory, .address = "10.9.9.9:7100"}, &findings);
  REQUIRE(reconfigured);
  CHECK(MembershipHistory(log_of(disk).state).newest()->membership == consensus::Membership{{3, "10.9.9.9:7100"}});
}

TEST_CASE("force_reconfigure rejects an ineligible directory and leaves it unchanged") {
  MemoryDisk disk;
  SUBCASE("standalone node") {
    make_member(disk, 0);
    CHECK(rejection_of(disk, {}) == ErrorCode::usage);
  }
  SUBCASE("removed member") {
    make_member(disk, 1);
    std::ignore = note_removal(disk, directory, 1, 2, 3);
    CHECK(rejection_of(disk, {}) == ErrorCode::incompatible);
  }
  CHECK(log_of(disk).state.entries.size() == 2);
}

TEST_CASE("a fenced member can become the only member, and stays fenced") {
  MemoryDisk disk;
  make_member(disk, 1);
  REQUIRE(store_fence(disk, directory, {2}));
  CHECK(force_reconfigure(disk, {.directory = directory}, nullptr));
  CHECK(read_member_state(disk, directory).value().fence);
}

TEST_CASE("force_reconfigure requires accept_tail if acknowledged batches may be missing") {
  MemoryDisk disk;
  make_member(disk, 1);
  {
    auto file = must(HardStateFile::open(disk, directory));
    HardState state = file.value();
    state.recovery_state = RecoveryState::recovering;
    state.recovery_target_index = 9;
    REQUIRE(file.store(state));
  }
  CHECK(rejection_of(disk, {}) == ErrorCode::ambiguous);
  std::vector<Finding> findings;
  REQUIRE(force_reconfigure(disk, {.directory = directory, .address = "", .accept_tail = true}, &findings));
  CHECK(log_of(disk).state.recovery_target_index == 0);
}

TEST_CASE("force_reconfigure accepts a loss of unknown size only if it can be a corrupt tail") {
  for (const bool has_groups : {false, true}) {
    MemoryDisk disk;
    make_member(disk, 1);
    {
      auto file = must(HardStateFile::open(disk, directory));
      HardState state = file.value();
      state.recovery_state = RecoveryState::recovering;
      state.recovery_target_index = unknown_recovery_target;
      if (has_groups) state.flags |= hard_state_has_groups;
      REQUIRE(file.store(state));
    }
    std::vector<Finding> findings;
    check_error(force_reconfigure(disk, {.directory = directory, .address = ""}, &findings), ErrorCode::usage,
                has_groups ? "pass --accept-tail" : "had not caught up");
    const auto done = force_reconfigure(disk, {.directory = directory, .address = "", .accept_tail = true}, &findings);
    CHECK(done.has_value() == has_groups);
    CHECK(log_of(disk).state.entries.size() == (has_groups ? 3 : 2));
  }
}

}  // namespace lockstep::force_reconfigure_test
