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
  REQUIRE(append_marker(at.disk, "data", fence_line({64, right}) + "node 1: batch 64, seq 7, root and so on\n"));
  const auto fence = at.look();
  REQUIRE(fence);
  REQUIRE(*fence);
  CHECK((*fence)->batch == 64);
  CHECK((*fence)->expected == right);

  Directory alone;
  REQUIRE(append_marker(alone.disk, "data", fence_line({64, {}})));
  CHECK(alone.look().value()->batch == 64);
  CHECK_FALSE(alone.look().value()->expected);
}

TEST_CASE("the last line of the marker file holds the next step, and a torn one orders nothing") {
  const Fence ordered{64, right, Fence::Cause::leader, 60, Fence::Next::resume, 70, {58, 170, 66}};
  Directory at;
  REQUIRE(append_marker(at.disk, "data", fence_line({64, right}) + fence_line(ordered)));
  CHECK(at.look().value() == ordered);
  REQUIRE(append_marker(at.disk, "data", fence_line(ordered).substr(0, 200) + "\n"));
  CHECK(at.look().value()->next == Fence::Next::wait);
}

TEST_CASE("the marker files of version 0.4.0 still fence a member") {
  const auto read = [](const std::string& line) {
    Directory at;
    REQUIRE(append_marker(at.disk, "data", line + "\nnode 1: batch 64, seq 7\n"));
    return at.look().value();
  };
  CHECK(read("undecided at batch 64") == Fence{64, {}, Fence::Cause::undecided});
  CHECK(read("fenced at batch 64") == Fence{64, {}, Fence::Cause::replay});
  CHECK(read("fenced at batch 64; the majority has seq 190, time 17, root " + right.root.hex() + ", effects " +
             right.effects.hex() + ", chain " + right.chain.hex()) == Fence{64, right});
}

TEST_CASE("a member does not start if it was removed") {
  Directory removed;
  REQUIRE(append_marker(removed.disk, "data", "by batch 7\n", removal_name));
  CHECK(removed.look().error().code == ErrorCode::incompatible);
}

TEST_CASE("a partly written line in the marker file is ignored and does not corrupt the next line") {
  const std::string whole = fence_line({64, right});
  const std::string later_piece = std::string(512, '\0') + "7, root 0f\nnode 2: batch 64, seq 7\n";
  for (const std::string& torn :
       {std::string(), whole.substr(0, 9), whole.substr(0, 60), std::string(70, '\0'), later_piece}) {
    Directory at;
    REQUIRE(append_marker(at.disk, "data", torn));
    REQUIRE(at.look());
    CHECK_FALSE(*at.look());
    REQUIRE(append_marker(at.disk, "data", whole));
    REQUIRE(at.look().value());
    CHECK((*at.look())->expected == right);
  }
}

}  // namespace lockstep::marker_files_test
