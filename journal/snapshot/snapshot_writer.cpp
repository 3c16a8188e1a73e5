// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/snapshot_writer.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "journal/format/block.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

/// A sync of the journal may wait for one such write.
constexpr std::size_t write_chunk_bytes = std::size_t{256} << 10;

}  // namespace

Result<SnapshotWriter> SnapshotWriter::create(Disk& disk, const std::string& directory, std::uint64_t index) {
  const std::string path = directory + "/" + snapshot_name(index) + ".tmp";
  static_cast<void>(disk.remove(path));  // A crash may have left this file.
  auto file = LOCKSTEP_TRY(disk.open(path, OpenMode::create_direct));
  return SnapshotWriter(disk, directory, index, file);
}

SnapshotWriter::SnapshotWriter(Disk& disk, std::string directory, std::uint64_t index, FileId file)
    : disk_(&disk), directory_(std::move(directory)), index_(index), file_(disk, file), buffer_(write_chunk_bytes) {}

SnapshotWriter::~SnapshotWriter() {
  if (!file_.is_open()) return;
  verifier_.reset();
  file_.close();
  static_cast<void>(disk_->remove(temporary_path()));  // If this fails, the next startup removes the file.
}

std::string SnapshotWriter::temporary_path() const {
  return directory_ + "/" + snapshot_name(index_) + ".tmp";
}

void SnapshotWriter::begin_shard(const Digest& effects, std::uint64_t tables_digest) {
  end_shard();
  shards_.push_back({effects, 0, tables_digest});
}

void SnapshotWriter::begin_arena(std::uint32_t actor_type, std::uint64_t actor_key, std::uint64_t image_bytes) {
  end_arena();
  LOCKSTEP_ASSERT(!shards_.empty() && image_bytes > 0,
                  "an arena in a snapshot must belong to a shard and must not be empty");
  ++shards_.back().arenas;
  arenas_.push_back({actor_type, 0, actor_key, image_bytes, position_, {}});
  state_.begin_arena(image_bytes);
  arena_open_ = true;
}

Result<void> SnapshotWriter::add_pages(std::span<const std::byte> pages) {
  state_.add_pages(pages);
  while (!pages.empty()) {
    const std::span<const std::byte> page = pages.first(std::min(pages.size(), state_page_bytes));
    indexer_.add_page(arenas_.back(), position_ - arenas_.back().offset, page);
    if (!add_to_hole(page)) LOCKSTEP_TRY(put(page));
    position_ += page.size();
    pages = pages.subspan(page.size());
  }
  return {};
}

/// Starts or extends a hole with the page at position_. Returns false if the page must be stored.
bool SnapshotWriter::add_to_hole(std::span<const std::byte> page) {
  if (page.size() != state_page_bytes || position_ == arenas_.back().offset || !all_zero(page)) return false;
  if (holes_.empty() || holes_.back().position + holes_.back().bytes != position_) holes_.push_back({position_, 0});
  if (holes_.back().bytes == SnapshotHole::max_bytes) return false;
  holes_.back().bytes += page.size();
  return true;
}

void SnapshotWriter::end_arena() {
  if (arena_open_) {
    arena_open_ = false;
    arenas_.back().digest = state_.end_arena(arenas_.back().actor_type);
  }
}

void SnapshotWriter::end_shard() {
  end_arena();
  if (!shards_.empty()) state_.end_shard(shards_.back().tables_digest);
}

Result<void> SnapshotWriter::put(std::span<const std::byte> bytes) {
  while (!bytes.empty()) {
    const std::size_t taken = std::min(bytes.size(), buffer_.size() - buffered_);
    std::memcpy(buffer_.data() + buffered_, bytes.data(), taken);
    buffered_ += taken;
    bytes = bytes.subspan(taken);
    if (buffered_ < buffer_.size()) break;
    LOCKSTEP_TRY(flush());
  }
  return {};
}

/// Writes the snapshot's table of contents and returns the table's hash. Empties arenas_ along the way to free memory.
Result<Digest> SnapshotWriter::put_table() {
  Digest table_digest;
  const auto put_entry = [&](const auto& entry) {
    table_digest = chain_table_entry(table_digest, entry);
    return put(object_bytes(entry));
  };
  for (const SnapshotShard& shard : shards_) LOCKSTEP_TRY(put_entry(shard));
  for (; !arenas_.empty(); arenas_.pop_front()) LOCKSTEP_TRY(put_entry(arenas_.front()));
  for (const SnapshotHole& hole : holes_) LOCKSTEP_TRY(put_entry(hole));
  const ImageIndexer indexed = std::exchange(indexer_, {});
  for (const SnapshotWakeup& wakeup : indexed.wakeups()) LOCKSTEP_TRY(put_entry(wakeup));
  const auto keys = std::as_bytes(std::span(indexed.keys()));
  LOCKSTEP_TRY(put(keys));
  return keys.empty() ? table_digest : chain_table_entry(table_digest, xxh3_128(keys));
}

Result<void> SnapshotWriter::flush() {
  const std::size_t bytes = round_up_to_block(buffered_);
  std::memset(buffer_.data() + buffered_, 0, bytes - buffered_);
  buffered_ = 0;
  if (bytes == 0) return {};
  auto written = disk_->write(file_.id(), offset_, buffer_.span().first(bytes));
  offset_ += bytes;
  return written;
}

Result<void> SnapshotWriter::seal(SnapshotHeader header, std::span<const std::byte> manifest) {
  end_shard();
  std::vector<Digest> effects;
  effects.reserve(shards_.size());
  for (const SnapshotShard& shard : shards_) effects.push_back(shard.effects);
  const Digest root = state_root(xxh3_128(encoded_genesis_of(header)), state_.shards());
  if (root != header.root || effects_root(effects) != header.effects)
    return fail(ErrorCode::diverged,
                fmt::format("the snapshot of batch {} has state hash {} and output hash {}, but executing that batch "
                            "gave {} and {}: actor memory was changed by a write that lockstep did not track; run "
                            "`verify --checked` to find the write",
                            index_, root.hex(), effects_root(effects).hex(), header.root.hex(), header.effects.hex()));
  LOCKSTEP_TRY(flush());
  header.version = snapshot_version;  // The header may come from a snapshot of an older version.
  header.index = index_;
  header.image_bytes = offset_ - disk_block_bytes;
  header.shard_count = static_cast<std::uint32_t>(shards_.size());
  header.arena_count = arenas_.size();
  header.hole_count = holes_.size();
  header.wakeup_count = indexer_.wakeups().size();
  header.key_bytes = indexer_.keys().size();
  header.table_bytes = table_bytes_of(header);
  header.manifest_bytes = manifest.size();
  header.manifest_digest = manifest.empty() ? 0 : xxh3_64(manifest);
  header.total_bytes =
      offset_ + round_up_to_block(header.table_bytes) + round_up_to_block(manifest.size()) + disk_block_bytes;
  header.checksum = page_checksum(header);
  SnapshotFooter footer;
  footer.header_checksum = header.checksum;
  footer.table_digest = LOCKSTEP_TRY(put_table());
  footer.total_bytes = header.total_bytes;
  footer.checksum = digest_ = page_checksum(footer);

  LOCKSTEP_TRY(flush());
  LOCKSTEP_TRY(put(manifest));
  LOCKSTEP_TRY(flush());
  LOCKSTEP_TRY(put(object_bytes(footer)));
  LOCKSTEP_TRY(flush());
  std::memcpy(buffer_.data(), &header, sizeof header);
  LOCKSTEP_TRY(disk_->write(file_.id(), 0, buffer_.span().first(sizeof header)));
  return disk_->sync(file_.id());
}

Result<bool> SnapshotWriter::verify() {
  if (!verifier_) {
    verifier_.emplace(LOCKSTEP_TRY(SnapshotReader::open(*disk_, temporary_path(), OpenMode::read_direct)));
  }
  return verifier_->step();
}

Result<void> SnapshotWriter::publish(std::string_view suffix) {
  const std::string path = directory_ + "/" + snapshot_name(index_) + std::string(suffix);
  verifier_.reset();
  file_.close();
  LOCKSTEP_TRY(disk_->rename(temporary_path(), path));
  return disk_->sync_directory(directory_);
}

}  // namespace lockstep
