// SPDX-License-Identifier: Apache-2.0
#include "journal/write/packing.hpp"

#include <doctest/doctest.h>

#include <cerrno>

#include "base/testing/results.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/repair.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::packing_test {

const std::string first_segment = "data/" + segment_name(1);

struct Journal {
  MemoryDisk disk;
  std::vector<BatchHeader> history;

  std::unique_ptr<JournalRun> write(const JournalOptions& options, int batches,
                                    const std::vector<std::uint32_t>& lengths = {48}) {
    auto run = must(JournalRun::start(disk, "data", history, 1, options));
    for (int i = 0; i < batches; ++i) REQUIRE(run->write_batch(lengths));
    for (int i = 0; i < 20; ++i) run->poll();
    return run;
  }
  void write_and_shrink(int batches) {
    JournalOptions options = packed_journal;
    options.segment_bytes = 1 << 20;
    const auto run = write(options, batches);
    REQUIRE(run->writer().close());
    REQUIRE(run->writer().shrink());
  }
  SegmentImage first_image() {
    SegmentImage image(disk);
    REQUIRE(image.open(first_segment));
    return image;
  }
  std::uint64_t batches() { return must(read_and_compare(disk, "data", history)); }
};

TEST_CASE("a journal of single requests retains less than 500 bytes for each") {
  Journal journal;
  journal.write_and_shrink(900);
  std::size_t bytes = 0;
  const JournalFiles files = must(list_journal(journal.disk, "data"));
  for (const std::uint64_t id : files.segments) bytes += journal.disk.bytes("data/" + segment_name(id)).size();
  CHECK(bytes < 900 * 500);
  journal.write(packed_journal, 5);
  CHECK(journal.batches() == 905);
}

TEST_CASE("a clean stop marks its segment before it shortens the file, so that no watcher takes that for damage") {
  int truncations = 0;
  for (std::uint64_t step = 1; step <= 30; ++step) {
    Journal journal;
    JournalOptions options = packed_journal;
    options.segment_bytes = 1 << 20;
    const auto run = journal.write(options, 20);
    REQUIRE(run->writer().close());

    journal.disk.fail_at(step, DiskFault::error, EIO);
    const Result<void> shrunk = run->writer().shrink();
    if (shrunk || !shrunk.error().message.contains("truncate")) continue;

    ++truncations;
    CHECK(run->writer().maintenance().marks().last_packed.load() == 1);
  }
  CHECK(truncations == 1);
}

TEST_CASE("a segment of large batches is not packed") {
  Journal journal;
  journal.write(packed_journal, 40, std::vector<std::uint32_t>(10, 48));
  CHECK(!journal.first_image().is_packed());
}

TEST_CASE("a restart packs the segments of earlier runs while a reader has one open") {
  Journal journal;
  journal.write(small_journal, 40);
  auto reader = must(JournalReader::open(journal.disk, "data", 3));
  journal.write(packed_journal, 0);
  CHECK(journal.first_image().is_packed());
  for (std::uint64_t index = 3; index <= 40; ++index) CHECK(must(reader.next()).value().header->index == index);
}

TEST_CASE("any range of a packed segment reads as it did before packing") {
  for (const std::uint32_t length : {0U, 48U, 1700U, 3776U, 3777U, 8000U}) {
    CAPTURE(length);
    Journal journal;
    journal.write(small_journal, 3, {length});
    REQUIRE(recover(journal.disk, {.directory = "data"}));
    const MemoryDisk before = journal.disk.copy();
    const auto original = before.bytes(first_segment);
    REQUIRE(pack_segment(journal.disk, "data", 1, original.size()));
    SegmentImage image = journal.first_image();
    std::mt19937_64 random(length);
    for (int i = 0; i < 50; ++i) {
      const std::size_t offset = random() % original.size();
      std::vector<std::byte> bytes(1 + random() % (original.size() - offset));
      REQUIRE(image.read(offset, bytes) == bytes.size());
      CHECK(std::ranges::equal(bytes, original.subspan(offset, bytes.size())));
    }
    REQUIRE(unpack_segment(journal.disk, "data", 1));
    CHECK(journal.disk.has_files_of(before));
  }
}

TEST_CASE("a packed copy that the disk did not store never replaces the segment") {
  Journal journal;
  journal.write(small_journal, 20);
  const MemoryDisk before = journal.disk.copy();
  journal.disk.fail_at(2, DiskFault::lost_write, 0);
  CHECK(!pack_segment(journal.disk, "data", 1, min_segment_bytes));
  CHECK(journal.disk.has_files_of(before));
}

TEST_CASE("a corrupt page loses only its own batches, and a peer's copies repair it") {
  for (const std::uint64_t page : {1U, 5U}) {
    Journal journal;
    journal.write_and_shrink(100);
    MemoryDisk peer = journal.disk.copy();
    journal.disk.overwrite(first_segment, page * disk_block_bytes, std::vector<std::byte>(disk_block_bytes));
    const Gap gap = must(find_gaps(journal.disk, "data")).at(0);
    CHECK(gap.last_index - gap.before.index <= 12);
    auto reader = must(JournalReader::open(peer, "data", gap.before.index + 1));
    while (reader.next_index() <= gap.last_index) {
      const StoredBatch batch{must(reader.next()).value()};
      REQUIRE(fill_gap(journal.disk, "data", must(find_gaps(journal.disk, "data")).at(0), {&batch, 1}));
    }
    CHECK(journal.batches() == 100);
  }
}

TEST_CASE("recovery seals a packed segment again if its SEAL block is corrupt") {
  Journal journal;
  journal.write_and_shrink(20);
  const auto bytes = journal.disk.bytes(first_segment);
  std::size_t last = bytes.size() - 1;
  while (bytes[last] == std::byte{0}) --last;
  journal.disk.flip_bit(first_segment, last * 8);
  CHECK(!recover(journal.disk, {.directory = "data"}));
  REQUIRE(recover(journal.disk, {.directory = "data", .accept_tail = true}));
  journal.write(packed_journal, 1);
  CHECK(journal.batches() == 21);
}

TEST_CASE("the packed format matches its golden file, and a newer version is incompatible") {
  Journal journal;
  journal.write(packed_journal, 1, {0});
  journal.write(packed_journal, 0);
  const auto bytes = journal.disk.bytes(first_segment);
  CHECK(dump(bytes) == golden("journal/golden/packed-segment.hex", bytes));

  std::vector<std::byte> page(bytes.begin() + disk_block_bytes, bytes.end());
  auto& header = *reinterpret_cast<PackedPageHeader*>(page.data());
  ++header.version;
  header.checksum = packed_page_checksum(page, header.run_count);
  journal.disk.overwrite(first_segment, disk_block_bytes, page);
  CHECK(recover(journal.disk, {.directory = "data"}).error().code == ErrorCode::incompatible);
}

}  // namespace lockstep::packing_test
