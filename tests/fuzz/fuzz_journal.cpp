// SPDX-License-Identifier: Apache-2.0

/// Fuzzes the parsers of on-disk data. The first input byte selects how the rest is parsed: as the records of a batch,
/// as the journal's initial (genesis) record, or as the files of a data directory.

#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/testing/memory_disk.hpp"
#include "journal/write/recovery.hpp"
#include "runtime/core/genesis.hpp"
#include "tests/fuzz/fuzzer.hpp"

namespace {

using namespace lockstep;

void read_records(std::span<const std::byte> payload) {
  BatchHeader header;
  header.index = 1;
  header.first_seq = 1;
  header.last_time_ns = INT64_MAX;
  header.payload_bytes = static_cast<std::uint32_t>(payload.size());
  header.chain = batch_chain(header);
  (void)batch_defect({&header, payload});
  RecordCursor records(payload);
  std::size_t bytes = 0;
  while (const auto record = records.next()) bytes += sizeof(RecordHeader) + record->payload.size();
  if (bytes > payload.size()) std::abort();  // The cursor read past the payload.
}

void read_directory(std::span<const std::byte> bytes) {
  MemoryDisk disk;
  (void)disk.make_directory("/d");
  const std::size_t half = bytes.size() / 2;
  disk.put("/d/hardstate", {bytes.begin(), bytes.begin() + static_cast<std::ptrdiff_t>(half)});
  disk.put("/d/" + segment_name(1), {bytes.begin() + static_cast<std::ptrdiff_t>(half), bytes.end()});
  disk.put("/d/hashlog", {bytes.begin(), bytes.end()});
  (void)read_hash_log(disk, "/d");
  (void)inspect_journal(disk, "/d", InspectDepth::records);
  (void)recover(disk, {.directory = "/d"});
}

}  // namespace

void fuzz(const std::uint8_t* data, std::size_t size) {
  if (size == 0) return;
  // Copy the input to a 16-byte aligned buffer, as the record parser requires.
  std::vector<std::max_align_t> aligned((size + sizeof(std::max_align_t) - 1) / sizeof(std::max_align_t));
  std::memcpy(aligned.data(), data + 1, size - 1);
  const std::span bytes(reinterpret_cast<const std::byte*>(aligned.data()), size - 1);
  switch (data[0] % 3) {
    case 0:
      read_records(bytes);
      break;
    case 1:
      (void)decode_genesis(bytes);
      break;
    default:
      read_directory(bytes);
      break;
  }
}
