// SPDX-License-Identifier: Apache-2.0
#include "cluster/saved_entries.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::cluster::saved_entries_test {

TEST_CASE("saved Raft entries are loaded only if they are intact and about the same batches") {
  const std::vector entries{consensus::no_op_entry(2), consensus::membership_entry(2, {{1, "a:1"}, {2, "b:2"}}),
                            consensus::batch_entry(3, {9, 20, 100, 101, {5, 6}, 160, 2})};
  const SavedRange range{7, 9, {1, 2}};
  const std::string path = std::string("/j/") + saved_entries_name;
  MemoryDisk disk;
  REQUIRE(disk.make_directory("/j"));
  CHECK(must(load_entries(disk, "/j", range)).empty());
  REQUIRE(save_entries(disk, "/j", range, [&](consensus::Index index) { return entries.at(index - 7); }));
  const std::vector<std::byte> bytes = disk.content(path);
  CHECK(dump(bytes) == golden("cluster/golden/saved_entries.txt", bytes));
  CHECK(must(load_entries(disk, "/j", range)) == entries);
  for (const SavedRange& other : {SavedRange{8, 9, {1, 2}}, SavedRange{7, 8, {1, 2}}, SavedRange{7, 9, {1, 3}}})
    CHECK(must(load_entries(disk, "/j", other)).empty());

  const auto is_rejected = [&] {
    const auto loaded = load_entries(disk, "/j", range);
    return !loaded || loaded->empty();
  };
  for (std::size_t at = 0; at < bytes.size(); ++at) {
    CAPTURE(at);
    disk.put(path, bytes);
    disk.flip_bit(path, 8 * at);
    CHECK(is_rejected());
    disk.put(path, std::vector(bytes.data(), bytes.data() + at));
    CHECK(is_rejected());
  }
}

}  // namespace lockstep::cluster::saved_entries_test
