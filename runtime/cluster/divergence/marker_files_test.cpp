// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/divergence/marker_files.hpp"

#include <doctest/doctest.h>

#include "journal/testing/memory_disk.hpp"

namespace lockstep::marker_files_test {

using namespace lockstep::cluster;

constexpr Checkpoint right{.batch = 64, .seq = 190, .time_ns = 17, .root = {1, 2}, .effects = {3, 4}, .chain = {5, 6}};

struct Directory {
  Directory() { REQUIRE(disk.make_directory("data")); }
  Result<std::optional<Fence>> look() { return read_fence(disk, "data"); }
  MemoryDisk disk;
};

TEST_CASE("the majority's state hashes round-trip through the `diverged` marker file") {
  Directory at;
  CHECK_FALSE(at.look().value());
  REQUIRE(write_evidence(at.disk, "data", first_line({64, right}) + "node 1: batch 64, seq 7, root and so on\n"));
  const auto fence = at.look();
  REQUIRE(fence);
  REQUIRE(*fence);
  CHECK((*fence)->batch == 64);
  CHECK((*fence)->majority == right);

  Directory alone;
  REQUIRE(write_evidence(alone.disk, "data", first_line({64, {}})));
  CHECK(alone.look().value()->batch == 64);
  CHECK_FALSE(alone.look().value()->majority);
}

TEST_CASE("a member does not start if it was removed or if no state hash had a majority") {
  Directory undecided;
  REQUIRE(write_evidence(undecided.disk, "data", first_line_undecided(64) + "node 1: batch 64, seq 7\n"));
  CHECK(undecided.look().error().code == ErrorCode::diverged);
  CHECK(read_evidence(undecided.disk, "data")->undecided_at == 64);
  Directory removed;
  REQUIRE(write_evidence(removed.disk, "data", "by batch 7\n", removal_name));
  CHECK(removed.look().error().code == ErrorCode::incompatible);
}

TEST_CASE("a partly written line in the marker file is ignored and does not corrupt the next line") {
  const std::string whole = first_line({64, right});
  const std::string later_piece = std::string(512, '\0') + "7, root 0f\nnode 2: batch 64, seq 7\n";
  for (const std::string& torn :
       {std::string(), whole.substr(0, 9), whole.substr(0, 60), std::string(70, '\0'), later_piece}) {
    Directory at;
    REQUIRE(write_evidence(at.disk, "data", torn));
    REQUIRE(at.look());
    CHECK_FALSE(*at.look());
    REQUIRE(write_evidence(at.disk, "data", whole));
    REQUIRE(at.look().value());
    CHECK((*at.look())->majority == right);
  }
}

}  // namespace lockstep::marker_files_test
