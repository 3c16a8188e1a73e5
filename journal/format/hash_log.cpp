// SPDX-License-Identifier: Apache-2.0
#include "journal/format/hash_log.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "journal/disk/file_contents.hpp"
#include "journal/format/block.hpp"
#include "journal/format/flipped_bit.hpp"

namespace lockstep {
namespace {

constexpr std::size_t piece_bytes = std::size_t{1} << 20;
constexpr std::uint64_t entries_per_read = 512;

template <class T>
Digest checksum_of(const T& object) {
  return xxh3_128(std::as_bytes(std::span(&object, 1)).subspan(sizeof(Digest)));
}

std::uint64_t offset_of(std::uint64_t entry) {
  return sizeof(HashLogHeader) + entry * sizeof(HashEntry);
}

Result<void> check_header(const HashLogHeader& header, const std::string& path) {
  if (header.magic != hash_log_magic || header.checksum != checksum_of(header))
    return fail(
        ErrorCode::corrupt,
        fmt::format(
            "{}: the header is corrupt; move the file away, and the next startup will rebuild it from the journal",
            path));
  if (header.version != journal_version || header.flags != 0 || header.endian != endian_marker ||
      !all_zero(std::as_bytes(std::span(header.zero))))
    return fail(ErrorCode::incompatible, fmt::format("{} was written by {} version of lockstep", path,
                                                     header.version < journal_version ? "an older" : "a newer"));
  return {};
}

/// Rebuilds a corrupt header from its cluster and replica ids. Returns nullopt unless the checksum confirms the result.
std::optional<HashLogHeader> restored(const HashLogHeader& corrupt) {
  HashLogHeader header;
  header.cluster_id = corrupt.cluster_id;
  header.replica_id = corrupt.replica_id;
  header.checksum = checksum_of(header);
  if (is_corrupt_checksum(corrupt.checksum, header.checksum)) return header;
  header.checksum = corrupt.checksum;
  return without_flipped_bit(header, offsetof(HashLogHeader, cluster_id), offsetof(HashLogHeader, zero),
                             [](const HashLogHeader& tried) { return tried.checksum == checksum_of(tried); });
}

/// Corrects a corrupt header in memory, if possible. The append-only file is not modified.
void restore(HashLogHeader& header) {
  if (header.magic == hash_log_magic && header.checksum == checksum_of(header)) return;
  header = restored(header).value_or(header);
}

/// Returns the last valid entry that has all of `flags`, skipping corrupt entries.
Result<std::optional<HashEntry>> last_entry_with(Disk& disk, FileId file, std::uint32_t flags) {
  const auto bytes = LOCKSTEP_TRY(disk.size(file));
  std::uint64_t end = (bytes - std::min<std::uint64_t>(bytes, sizeof(HashLogHeader))) / sizeof(HashEntry);
  AlignedBuffer piece(entries_per_read * sizeof(HashEntry));
  while (end > 0) {
    const std::uint64_t begin = end - std::min(end, entries_per_read);
    const std::size_t got =
        read_past_errors(disk, file, offset_of(begin), piece.span().first((end - begin) * sizeof(HashEntry)));
    for (std::uint64_t i = got / sizeof(HashEntry); i > 0; --i) {
      HashEntry entry;
      std::memcpy(&entry, piece.data() + (i - 1) * sizeof entry, sizeof entry);
      if ((entry.flags & flags) == flags && entry.checksum == checksum_of(entry)) return entry;
    }
    end = begin;
  }
  return std::nullopt;
}

struct Beginning {
  HashLogHeader header;  ///< The file's header, with any flipped bit corrected.
  bool empty = false;    ///< The file has no header and no entries.
};

/// Reads the header. If the header is missing but entries follow, the file is corrupt. If both are missing, a crash
/// interrupted the file's creation.
Result<Beginning> read_beginning(Disk& disk, FileId file, const std::string& path) {
  Beginning beginning;
  const auto bytes = std::as_writable_bytes(std::span(&beginning.header, 1));
  const std::size_t got = read_past_errors(disk, file, 0, bytes);
  if (got < sizeof(HashLogHeader) || all_zero(bytes)) {
    const auto last = LOCKSTEP_TRY(last_entry_with(disk, file, 0));
    beginning.empty = !last;
    if (last)
      return fail(ErrorCode::corrupt,
                  fmt::format("{}: the header is corrupt (all zeros, followed by entries up to batch {}); move the "
                              "file away, and the next startup will rebuild it from the journal",
                              path, last->index));
  }
  restore(beginning.header);
  return beginning;
}

/// Returns the entries before the first invalid one.
std::vector<HashEntry> read_entries(Disk& disk, FileId file, std::uint64_t first = 0,
                                    std::uint64_t limit = UINT64_MAX) {
  std::vector<HashEntry> entries;
  AlignedBuffer piece(piece_bytes);
  for (;;) {
    const std::size_t whole =
        read_past_errors(disk, file, offset_of(first + entries.size()), piece.span()) / sizeof(HashEntry);
    for (std::size_t i = 0; i < whole; ++i) {
      HashEntry entry;
      std::memcpy(&entry, piece.data() + i * sizeof entry, sizeof entry);
      const bool ascends = entries.empty() || entry.index >= entries.back().index;
      if (entry.checksum != checksum_of(entry) || !ascends) return entries;
      entries.push_back(entry);
      if (entries.size() == limit) return entries;
    }
    if (whole * sizeof(HashEntry) < piece.size()) return entries;
  }
}

}  // namespace

Result<HashLog> HashLog::open(Disk& disk, const std::string& directory, const ClusterId& cluster_id,
                              std::uint64_t replica_id, std::uint64_t last_index) {
  const std::string path = directory + "/" + hash_log_name;
  const auto existed = LOCKSTEP_TRY(has_hash_log(disk, directory));
  auto file = LOCKSTEP_TRY(disk.open(path, OpenMode::append));
  HashLog log(disk, file, path);
  HashLogHeader header;
  header.cluster_id = cluster_id;
  header.replica_id = replica_id;
  LOCKSTEP_TRY(log.start(header, last_index));
  LOCKSTEP_TRY(disk.sync_directory(directory));
  log.recreated_ = log.recreated_ && existed;
  return log;
}

/// Writes and syncs the header. It must be durable before any entry is written, because entries without a header count
/// as corruption.
Result<void> HashLog::write_header(HashLogHeader header) {
  header.checksum = checksum_of(header);
  LOCKSTEP_TRY(disk_->truncate(file_.id(), 0));
  LOCKSTEP_TRY(disk_->write(file_.id(), 0, std::as_bytes(std::span(&header, 1))));
  return disk_->sync(file_.id());
}

Result<void> HashLog::start(const HashLogHeader& wanted, std::uint64_t last_index) {
  const auto beginning = LOCKSTEP_TRY(read_beginning(*disk_, file_.id(), path_));
  recreated_ = beginning.empty;
  if (beginning.empty) return write_header(wanted);
  LOCKSTEP_TRY(check_header(beginning.header, path_));
  LOCKSTEP_TRY(check_owner(beginning.header, path_, wanted.cluster_id, wanted.replica_id));
  std::vector<HashEntry> entries = read_entries(*disk_, file_.id());
  const std::size_t good = entries.size();
  if (!entries.empty() && entries.back().index > last_index) truncated_index_ = entries.back().index;
  while (!entries.empty() && entries.back().index > last_index) entries.pop_back();
  entries_ = entries.size();
  last_index_ = entries.empty() ? 0 : entries.back().index;
  const auto bytes = LOCKSTEP_TRY(disk_->size(file_.id()));
  if (bytes == offset_of(entries_)) return {};
  torn_bytes_ = bytes - std::min(bytes, offset_of(good));
  LOCKSTEP_TRY(disk_->truncate(file_.id(), offset_of(entries_)));
  // Sync before appending, or a crash could bring back the truncated entries.
  return disk_->sync(file_.id());
}

Result<void> HashLog::append(HashEntry entry) {
  if (entry.index <= last_index_) {
    auto stored = LOCKSTEP_TRY(find(entry.index));
    if (stored) {
      const HashEntry& before = *stored;
      const char* what = before.chain != entry.chain             ? "chain"
                         : before.effects != entry.effects       ? "effects"
                         : before.state_root != entry.state_root ? "state"
                                                                 : nullptr;
      if (what == nullptr) return {};
      return fail(ErrorCode::diverged,
                  fmt::format("at batch {} the {} hash differs from {} (root: recorded {}, computed {}; effects: "
                              "recorded {}, computed {}); run `verify --checked` to find out which is correct",
                              entry.index, what, path_, before.state_root.short_hex(), entry.state_root.short_hex(),
                              before.effects.short_hex(), entry.effects.short_hex()));
    }
    // The log has entries for later batches but none for this batch, because the hashing interval changed or entries
    // were lost. Drop the new entry to keep the log sorted.
    return {};
  }
  entry.checksum = checksum_of(entry);
  LOCKSTEP_TRY(disk_->write(file_.id(), offset_of(entries_), std::as_bytes(std::span(&entry, 1))));
  ++entries_;
  last_index_ = entry.index;
  return first_needed_ && entries_ % prune_interval == 0 ? prune() : Result<void>{};
}

Result<void> HashLog::enable_pruning(Disk& disk, std::function<std::uint64_t()> first_needed) {
  file_ = LOCKSTEP_TRY(OwnedFile::open(disk, path_, OpenMode::append));
  disk_ = &disk;
  first_needed_ = std::move(first_needed);
  return {};
}

/// Drops old entries by replacing the file with a shorter copy. A crash leaves either the old file or the copy.
Result<void> HashLog::prune() {
  const std::uint64_t first_index = std::min(first_needed_(), last_index_);
  const std::uint64_t middle = entries_ / 2;
  if (const auto found = read_entries(*disk_, file_.id(), middle, 1); found.empty() || found[0].index >= first_index)
    return {};
  std::vector<HashEntry> kept = read_entries(*disk_, file_.id(), middle);
  if (kept.size() != entries_ - middle)
    return fail(ErrorCode::corrupt,
                fmt::format("{}: offset {}: the entry is corrupt", path_, offset_of(middle + kept.size())));
  std::erase_if(kept, [&](const HashEntry& entry) { return entry.index < first_index; });
  const std::string directory = path_.substr(0, path_.rfind('/'));
  if (disk_->available_bytes(directory) < 2 * offset_of(kept.size())) return {};

  const Beginning beginning = LOCKSTEP_TRY(read_beginning(*disk_, file_.id(), path_));
  auto copy = LOCKSTEP_TRY(OwnedFile::open(*disk_, path_ + ".tmp", OpenMode::append));
  LOCKSTEP_TRY(disk_->truncate(copy.id(), 0));
  LOCKSTEP_TRY(disk_->write(copy.id(), 0, object_bytes(beginning.header)));
  LOCKSTEP_TRY(disk_->write(copy.id(), offset_of(0), std::as_bytes(std::span(kept))));
  LOCKSTEP_TRY(disk_->sync(copy.id()));
  LOCKSTEP_TRY(disk_->rename(path_ + ".tmp", path_));
  file_ = std::move(copy);
  entries_ = kept.size();
  return disk_->sync_directory(directory);
}

Result<std::optional<HashEntry>> HashLog::find(std::uint64_t index) {
  std::uint64_t low = 0;
  std::uint64_t high = entries_;
  while (low < high) {
    const std::uint64_t middle = low + (high - low) / 2;
    HashEntry entry;
    const auto got =
        LOCKSTEP_TRY(disk_->read(file_.id(), offset_of(middle), std::as_writable_bytes(std::span(&entry, 1))));
    if (got < sizeof entry || entry.checksum != checksum_of(entry))
      return fail(ErrorCode::corrupt, fmt::format("{}: offset {}: the entry is corrupt", path_, offset_of(middle)));
    if (entry.index == index) return entry;
    if (entry.index < index) low = middle + 1;
    if (entry.index > index) high = middle;
  }
  return std::nullopt;
}

Result<void> HashLog::sync() {
  return disk_->sync(file_.id());
}

const HashEntry* HashLogContent::find(std::uint64_t index) const {
  const auto found = std::ranges::lower_bound(entries, index, {}, &HashEntry::index);
  return found == entries.end() || found->index != index ? nullptr : &*found;
}

Result<HashLogContent> read_hash_log(Disk& disk, const std::string& directory, std::uint64_t first,
                                     std::uint64_t limit) {
  const std::string path = directory + "/" + hash_log_name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  const auto beginning = LOCKSTEP_TRY(read_beginning(disk, file.id(), path));
  if (beginning.empty)
    return fail(
        ErrorCode::incomplete,
        fmt::format(
            "{} is empty, probably after a crash during its creation; start a node on the directory to recreate it",
            path));
  LOCKSTEP_TRY(check_header(beginning.header, path));
  // Read the size first, so that entries that a running node appends do not count as torn.
  const auto bytes = LOCKSTEP_TRY(disk.size(file.id()));
  HashLogContent content{.header = beginning.header, .entries = read_entries(disk, file.id(), first, limit)};
  if (content.entries.size() < limit)
    content.torn_bytes = bytes - std::min(bytes, offset_of(first + content.entries.size()));
  return content;
}

Result<std::vector<HashEntry>> read_hash_entries_from(Disk& disk, const std::string& directory, std::uint64_t index,
                                                      std::uint64_t limit) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + hash_log_name, OpenMode::read));
  std::uint64_t low = 0;
  for (std::uint64_t high = LOCKSTEP_TRY(disk.size(file.id())) / sizeof(HashEntry); low < high;) {
    const std::uint64_t middle = low + (high - low) / 2;
    HashEntry entry;
    LOCKSTEP_TRY(disk.read(file.id(), offset_of(middle), std::as_writable_bytes(std::span(&entry, 1))));
    if (entry.checksum == checksum_of(entry) && entry.index < index)
      low = middle + 1;
    else
      high = middle;
  }
  return read_entries(disk, file.id(), low, limit);
}

Result<bool> has_hash_log(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  return std::ranges::contains(names, hash_log_name);
}

Result<std::vector<HashEntry>> recorded_entries(Disk& disk, const std::string& directory, const ClusterId& cluster_id,
                                                std::uint64_t replica_id, std::uint64_t last_index) {
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory))) return std::vector<HashEntry>{};
  auto content = read_hash_log(disk, directory);
  if (!content && content.error().code == ErrorCode::incomplete) return std::vector<HashEntry>{};
  if (!content) return std::unexpected(content.error());
  const std::string path = directory + "/" + hash_log_name;
  LOCKSTEP_TRY(check_owner(content->header, path, cluster_id, replica_id));
  const bool reaches = !content->entries.empty() && content->entries.back().index >= last_index;
  if (content->torn_bytes != 0 && !reaches)
    return fail(ErrorCode::incomplete,
                fmt::format("{}; start the node once to rebuild the file, or move it away to continue without it",
                            describe_torn(*content, directory)));
  return std::move(content->entries);
}

Result<void> check_hash_log(Disk& disk, const std::string& directory, const ClusterId& cluster_id,
                            std::uint64_t replica_id) {
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory))) return {};
  const std::string path = directory + "/" + hash_log_name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  const auto beginning = LOCKSTEP_TRY(read_beginning(disk, file.id(), path));
  if (beginning.empty) return {};
  LOCKSTEP_TRY(check_header(beginning.header, path));
  return check_owner(beginning.header, path, cluster_id, replica_id);
}

Result<void> check_owner(const HashLogHeader& header, const std::string& path, const ClusterId& cluster_id,
                         std::uint64_t replica_id) {
  if (header.cluster_id == cluster_id && header.replica_id == replica_id) return {};
  return fail(
      ErrorCode::incompatible,
      fmt::format(
          "{} belongs to another cluster or replica: found cluster {}, replica {}; expected cluster {}, replica {}",
          path, header.cluster_id.hex(), header.replica_id, cluster_id.hex(), replica_id));
}

Result<std::optional<HashEntry>> last_hash_entry(Disk& disk, const std::string& directory, const ClusterId& cluster_id,
                                                 std::uint64_t replica_id, std::uint32_t flags) {
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory))) return std::nullopt;
  const std::string path = directory + "/" + hash_log_name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  HashLogHeader header;
  static_cast<void>(read_past_errors(disk, file.id(), 0, std::as_writable_bytes(std::span(&header, 1))));
  restore(header);
  // Use the entries even if the header is corrupt. Ignore them only if an intact header names another cluster, replica
  // or format version.
  const auto checked = check_header(header, path);
  const bool is_foreign =
      checked ? !check_owner(header, path, cluster_id, replica_id) : checked.error().code == ErrorCode::incompatible;
  if (is_foreign) return std::nullopt;
  return last_entry_with(disk, file.id(), flags);
}

std::string describe_torn(const HashLogContent& content, const std::string& directory) {
  if (content.torn_bytes == 0) return {};
  return fmt::format("{}/{}: the last {} bytes are corrupt; entries after batch {} are unreadable", directory,
                     hash_log_name, content.torn_bytes, content.entries.empty() ? 0 : content.entries.back().index);
}

}  // namespace lockstep
