// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::journal_test {

TEST_CASE("batches are read back across segments and restarts") {
  const ScratchDirectory scratch;
  const std::string directory = scratch.file("data");
  const std::vector<std::byte> schema(5000, std::byte{7});
  std::vector<BatchHeader> history;
  PosixDisk disk;
  for (std::uint64_t run_number = 1; run_number <= 3; ++run_number) {
    const std::size_t before = history.size();
    auto run = must(JournalRun::start(disk, directory, history, run_number, small_journal, schema));
    CHECK(history.size() == before);
    CHECK(run->writer().hard_state().incarnation == run_number);
    for (int i = 0; i < 60; ++i) REQUIRE(run->append_random());
    REQUIRE(run->writer().close());
    CHECK(run->writer().durable_index() == history.size());
    CHECK(run->writer().counters().segments > 3);
  }
  CHECK(must(read_and_compare(disk, directory, history)) == 180);
  auto reader = must(JournalReader::open(disk, directory, 100));
  const auto batch = must(reader.next());
  CHECK((*batch).header->index == 100);
  const auto stored = reader.schema(schema_id_of(schema));
  CHECK(std::vector<std::byte>(stored.begin(), stored.end()) == schema);
}

}  // namespace lockstep::journal_test
