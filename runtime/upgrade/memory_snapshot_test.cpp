// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/memory_snapshot.hpp"

#include <doctest/doctest.h>
#include <unistd.h>

#include <algorithm>
#include <vector>

#include "base/testing/skip.hpp"
#include "journal/testing/golden.hpp"

namespace lockstep::memory_snapshot_test {

/// Returns the bytes of three arenas: two small ones that share a page, and a large one that gets its own pages.
std::vector<std::vector<std::byte>> example_images() {
  return {std::vector(32, std::byte{0xA1}), std::vector(48, std::byte{0xB2}),
          std::vector(SharedMemory::min_mapped_bytes + 16, std::byte{0xC3})};
}

MemorySnapshot example_snapshot() {
  MemorySnapshot snapshot = MemorySnapshot::create().value();
  SnapshotContents contents{.header = {}, .manifest = std::vector(5, std::byte{0xD4})};
  contents.header.root = {0x11, 0x12};
  contents.header.effects = {0x13, 0x14};
  contents.shards = {{{0x21, 0x22}, 2, 0}, {{0x23, 0x24}, 1, 0}};
  for (const auto& image : example_images()) {
    const std::uint64_t key = contents.arenas.size() + 1;
    contents.arenas.push_back({7, 0, key, image.size(), snapshot.append(image).value(), {0x30 + key, 0x40 + key}});
  }
  REQUIRE(snapshot.seal(contents));
  REQUIRE(snapshot.set_position({.index = 42, .seq = 43, .time_ns = 44, .chain = {0x51, 0x52}}));
  return snapshot;
}

// The executables of two releases exchange this layout, and may be built with different versions of lockstep.
// The offsets in the golden file are those of a host with 4 KiB pages.
TEST_CASE("a memory snapshot matches its golden file") {
  if (SharedMemory::host_page_bytes() != 4096) return report_skip("the host's pages are not 4 KiB");
  const MemorySnapshot written = example_snapshot();
  std::vector<std::byte> bytes(static_cast<std::size_t>(::lseek(written.descriptor(), 0, SEEK_END)));
  REQUIRE(::pread(written.descriptor(), bytes.data(), bytes.size(), 0) == std::ssize(bytes));
  const std::string text = golden("runtime/upgrade/golden/memory_snapshot.hex", bytes);
  CHECK(dump(bytes) == text);

  const MemorySnapshot inherited = MemorySnapshot::create().value();
  bytes = undump(text);
  REQUIRE(::write(inherited.descriptor(), bytes.data(), bytes.size()) == std::ssize(bytes));
  const SnapshotReader reader = inherited.reader().value();
  CHECK(reader.header().index == 42);
  CHECK(reader.shards().size() == 2);
  CHECK(reader.manifest().size() == 5);
  const auto images = example_images();
  REQUIRE(reader.arenas().size() == images.size());
  for (const SnapshotArena& arena : reader.arenas()) {
    const auto image = reader.memory()->bytes().subspan(arena.offset, arena.image_bytes);
    CHECK(std::ranges::equal(image, images.at(arena.actor_key - 1)));
  }
}

TEST_CASE("a partly migrated snapshot matches its golden file, and cannot be loaded") {
  if (SharedMemory::host_page_bytes() != 4096) return report_skip("the host's pages are not 4 KiB");
  MemorySnapshot snapshot = example_snapshot();
  SnapshotContents contents = snapshot.view().value().contents();
  const auto seal_with = [&](const PendingArena& pending) {
    REQUIRE(snapshot.begin_update(contents.header));
    REQUIRE(snapshot.begin_table(contents.header, contents.shards));
    REQUIRE(snapshot.add_entries(contents.arenas));
    REQUIRE(snapshot.end_table(contents.header, contents.manifest, {&pending, 1}));
    return snapshot.view();
  };
  CHECK(!seal_with({3, 64}));
  CHECK(!seal_with({1, 1 << 20}));
  const MemorySnapshot::View view = seal_with({1, 64}).value();
  CHECK(view.pending.at(0).room_bytes == 64);
  CHECK(dump(view.memory->bytes()) == golden("runtime/upgrade/golden/partly_migrated.hex", view.memory->bytes()));
  CHECK(!snapshot.reader());
}

}  // namespace lockstep::memory_snapshot_test
