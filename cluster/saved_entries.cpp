// SPDX-License-Identifier: Apache-2.0
#include "cluster/saved_entries.hpp"

#include <algorithm>
#include <cstring>
#include <iterator>
#include <optional>
#include <span>
#include <utility>

#include "cluster/log_entry.hpp"

namespace lockstep::cluster {
namespace {

void append_saved_entry(const consensus::Entry& entry, std::vector<std::byte>& bytes) {
  const consensus::Descriptor& batch = entry.descriptor;
  SavedEntry saved{entry.term,   batch.first_seq,     batch.first_stamp_ns, batch.last_stamp_ns,
                   batch.digest, batch.payload_bytes, batch.records};
  std::vector<std::byte> members;
  if (entry.kind == consensus::EntryKind::membership) {
    members = encode(entry.membership);
    saved.payload_bytes = static_cast<std::uint32_t>(members.size());
  }
  std::ranges::copy(object_bytes(saved), std::back_inserter(bytes));
  std::ranges::copy(members, std::back_inserter(bytes));
}

/// Removes the entry of batch `index` from the start of `bytes`. Returns nullopt if it is invalid.
std::optional<consensus::Entry> take_saved_entry(consensus::Index index, std::span<const std::byte>& bytes) {
  SavedEntry saved;
  if (bytes.size() < sizeof saved) return std::nullopt;
  std::memcpy(&saved, bytes.data(), sizeof saved);
  bytes = bytes.subspan(sizeof saved);
  if (saved.first_seq != 0)
    return consensus::batch_entry(saved.term, {index, saved.first_seq, saved.first_stamp_ns, saved.last_stamp_ns,
                                               saved.digest, saved.payload_bytes, saved.records});
  if (saved.payload_bytes == 0) return consensus::no_op_entry(saved.term);
  if (bytes.size() < saved.payload_bytes) return std::nullopt;
  const std::vector<std::byte> aligned(bytes.begin(), bytes.begin() + saved.payload_bytes);
  bytes = bytes.subspan(aligned.size());
  auto members = decode_membership(aligned);
  if (!members) return std::nullopt;
  return consensus::membership_entry(saved.term, std::move(*members));
}

}  // namespace

Result<void> save_entries(Disk& disk, const std::string& directory, const SavedRange& range,
                          const std::function<consensus::Entry(consensus::Index)>& entry_at) {
  std::vector<std::byte> bytes(sizeof(SavedEntriesHeader));
  for (consensus::Index index = range.first_index; index <= range.last_index; ++index)
    append_saved_entry(entry_at(index), bytes);
  const SavedEntriesHeader header{.checksum = xxh3_128(std::span(bytes).subspan(sizeof header)), .range = range};
  std::ranges::copy(object_bytes(header), bytes.begin());
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + saved_entries_name, OpenMode::append));
  LOCKSTEP_TRY(disk.truncate(file.id(), 0));
  LOCKSTEP_TRY(disk.write(file.id(), 0, bytes));
  return disk.sync(file.id());
}

Result<std::vector<consensus::Entry>> load_entries(Disk& disk, const std::string& directory, const SavedRange& range) {
  std::vector<consensus::Entry> entries;
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  if (std::ranges::count(names, std::string(saved_entries_name)) == 0) return entries;
  const std::string path = directory + "/" + saved_entries_name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  SavedEntriesHeader header;
  const std::size_t got = LOCKSTEP_TRY(disk.read(file.id(), 0, std::as_writable_bytes(std::span(&header, 1))));
  if (got != sizeof header || header != SavedEntriesHeader{.checksum = header.checksum, .range = range}) return entries;

  constexpr std::uint64_t max_membership_bytes = 16U << 20U;  // Of all entries together.
  const std::uint64_t count = range.last_index + 1 - range.first_index;
  const std::uint64_t file_bytes = LOCKSTEP_TRY(disk.size(file.id()));
  std::vector<std::byte> bytes(std::min(file_bytes - sizeof header, count * sizeof(SavedEntry) + max_membership_bytes));
  LOCKSTEP_TRY(disk.read(file.id(), sizeof header, bytes));
  if (xxh3_128(bytes) != header.checksum) return fail(ErrorCode::corrupt, path + " has a wrong checksum");
  entries.reserve(count);
  for (std::span<const std::byte> rest = bytes; entries.size() < count;) {
    auto entry = take_saved_entry(range.first_index + entries.size(), rest);
    if (!entry) return fail(ErrorCode::corrupt, path + " has an invalid entry");
    entries.push_back(std::move(*entry));
  }
  return entries;
}

}  // namespace lockstep::cluster
