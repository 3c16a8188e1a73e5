// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/snapshot_reader.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/aligned_buffer.hpp"
#include "journal/format/block.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

constexpr std::size_t read_chunk_bytes = std::size_t{1} << 20;

template <class T>
bool zeroes(const T& reserved) {
  return all_zero(std::as_bytes(std::span(reserved)));
}

/// Returns true if the snapshot uses an unknown version, flag or reserved byte.
bool is_newer(const SnapshotHeader& header, const SnapshotFooter& footer) {
  return header.version > snapshot_version || header.flags != 0 || !zeroes(header.zero) ||
         footer.version != header.version || footer.flags != 0 || !zeroes(footer.zero);
}

}  // namespace

Result<SnapshotReader> SnapshotReader::open_without_table(Disk& disk, const std::string& path, OpenMode mode) {
  auto file = LOCKSTEP_TRY(disk.open(path, mode));
  SnapshotReader reader(disk, path, file);
  reader.buffer_ = AlignedBuffer(disk_block_bytes);
  LOCKSTEP_TRY(reader.read_ends());
  LOCKSTEP_TRY(reader.read_manifest());
  LOCKSTEP_TRY(reader.check_counts());
  return reader;
}

Result<SnapshotSummary> read_snapshot_summary(Disk& disk, const std::string& path) {
  auto reader = LOCKSTEP_TRY(SnapshotReader::open_without_table(disk, path, OpenMode::read));
  return SnapshotSummary{reader.header_, reader.digest_, std::move(reader.manifest_)};
}

Result<SnapshotReader> SnapshotReader::open(Disk& disk, const std::string& path, OpenMode mode) {
  auto reader = LOCKSTEP_TRY(open_without_table(disk, path, mode));
  if (mode != OpenMode::read) reader.read_alignment_ = disk_block_bytes;
  reader.buffer_ = AlignedBuffer(std::min<std::uint64_t>(read_chunk_bytes, reader.header_.total_bytes));
  LOCKSTEP_TRY(reader.read_table());
  return reader;
}

SnapshotReader::SnapshotReader(std::string name, SnapshotContents parts, std::unique_ptr<SharedMemory> images)
    : path_(std::move(name)),
      header_(parts.header),
      manifest_(std::move(parts.manifest)),
      shards_(std::move(parts.shards)),
      arenas_(std::move(parts.arenas)),
      memory_(std::move(images)),
      buffered_(memory_->bytes()) {}

std::unexpected<Error> SnapshotReader::corrupt(const std::string& what) const {
  return fail(ErrorCode::corrupt, fmt::format("{}: {}; the snapshot cannot be used", path_, what));
}

Result<void> SnapshotReader::read_at(std::uint64_t offset, std::span<std::byte> into) const {
  const auto got = LOCKSTEP_TRY(disk_->read(file_.id(), offset, into));
  if (got != into.size()) return corrupt(fmt::format("unexpected end of file at offset {}", offset + got));
  return {};
}

Result<void> SnapshotReader::read_ends() {
  const auto bytes = LOCKSTEP_TRY(disk_->size(file_.id()));
  if (bytes < 3 * disk_block_bytes || bytes % disk_block_bytes != 0)
    return corrupt(fmt::format("invalid file size of {} bytes", bytes));
  const auto page = buffer_.span().first(disk_block_bytes);
  LOCKSTEP_TRY(read_at(0, page));
  std::memcpy(&header_, page.data(), sizeof header_);
  LOCKSTEP_TRY(read_at(bytes - disk_block_bytes, page));
  std::memcpy(&footer_, page.data(), sizeof footer_);
  digest_ = footer_.checksum;
  if (footer_.magic != snapshot_end_magic || footer_.checksum != page_checksum(footer_))
    return corrupt("invalid footer");
  if (header_.magic != snapshot_magic || header_.checksum != page_checksum(header_)) return corrupt("invalid header");
  if (header_.version < oldest_snapshot_version)
    return fail(ErrorCode::incompatible,
                fmt::format("{} has snapshot format {}, but this program reads only formats {} to {}; use the lockstep "
                            "version that wrote it",
                            path_, header_.version, oldest_snapshot_version, snapshot_version));
  if (is_newer(header_, footer_))
    return fail(ErrorCode::incompatible, fmt::format("{} was written by a newer version of lockstep", path_));
  if (header_.endian != endian_marker || footer_.endian != endian_marker) return corrupt("unknown byte order");
  if (footer_.header_checksum != header_.checksum)
    return corrupt("the header and footer belong to different snapshots");
  if (header_.total_bytes != bytes || footer_.total_bytes != bytes)
    return corrupt(fmt::format("the file has {} bytes instead of {}", bytes, header_.total_bytes));
  return {};
}

Result<void> SnapshotReader::read_manifest() {
  if (header_.manifest_bytes == 0) return {};
  if (header_.manifest_bytes > header_.total_bytes - 2 * disk_block_bytes) return corrupt("invalid manifest size");
  AlignedBuffer padded(header_.manifest_bytes);
  LOCKSTEP_TRY(read_at(header_.total_bytes - disk_block_bytes - padded.size(), padded.span()));
  manifest_.assign(padded.data(), padded.data() + header_.manifest_bytes);
  if (xxh3_64(manifest_) != header_.manifest_digest || !all_zero(padded.span().subspan(manifest_.size())))
    return corrupt("the manifest is corrupt");
  return {};
}

Result<void> SnapshotReader::check_counts() const {
  const std::uint64_t body = header_.total_bytes - 2 * disk_block_bytes - round_up_to_block(manifest_.size());
  if (header_.shard_count == 0 || header_.shard_count > snapshot_shards_limit ||
      header_.genesis_bytes > snapshot_genesis_bytes || header_.image_bytes > body ||
      header_.image_bytes % disk_block_bytes != 0 || header_.table_bytes > body - header_.image_bytes ||
      round_up_to_block(header_.table_bytes) != body - header_.image_bytes ||
      header_.arena_count > header_.table_bytes / sizeof(SnapshotArena) ||
      header_.hole_count > (header_.version == oldest_snapshot_version ? 0 : header_.image_bytes / state_page_bytes) ||
      header_.wakeup_count > header_.table_bytes / sizeof(SnapshotWakeup) || header_.key_bytes > header_.table_bytes ||
      table_bytes_of(header_) != header_.table_bytes)
    return corrupt("inconsistent counts or lengths in the header");
  if (!all_zero(std::as_bytes(std::span(header_.genesis)).subspan(header_.genesis_bytes)))
    return corrupt("nonzero padding after the genesis record");
  return {};
}

Result<void> SnapshotReader::read_table() {
  std::uint64_t offset = disk_block_bytes + header_.image_bytes;
  Digest table_digest;
  const auto read_entry = [&](auto& entry) -> Result<void> {
    const auto bytes = LOCKSTEP_TRY(view(offset, sizeof entry));
    std::memcpy(&entry, bytes.data(), sizeof entry);
    table_digest = chain_table_entry(table_digest, entry);
    offset += sizeof entry;
    return {};
  };
  shards_.resize(header_.shard_count);
  arenas_.resize(header_.arena_count);
  holes_.resize(header_.hole_count);
  wakeups_.resize(header_.wakeup_count);
  keys_.reserve(header_.key_bytes);
  for (SnapshotShard& shard : shards_) LOCKSTEP_TRY(read_entry(shard));
  for (SnapshotArena& arena : arenas_) LOCKSTEP_TRY(read_entry(arena));
  for (SnapshotHole& hole : holes_) LOCKSTEP_TRY(read_entry(hole));
  for (SnapshotWakeup& wakeup : wakeups_) LOCKSTEP_TRY(read_entry(wakeup));
  while (keys_.size() != header_.key_bytes) {
    const auto part =
        LOCKSTEP_TRY(view(offset, std::min<std::size_t>(disk_block_bytes, header_.key_bytes - keys_.size())));
    keys_.append(reinterpret_cast<const char*>(part.data()), part.size());
    offset += part.size();
  }
  if (!keys_.empty()) table_digest = chain_table_entry(table_digest, xxh3_128(std::as_bytes(std::span(keys_))));
  if (table_digest != footer_.table_digest) return corrupt("the table of contents is corrupt");
  LOCKSTEP_TRY(check_padding(offset));
  LOCKSTEP_TRY(check_keys_and_wakeups());
  return check_table();
}

Result<void> SnapshotReader::check_keys_and_wakeups() const {
  for (std::size_t at = 0, count = 0; at != keys_.size(); ++count) {
    const auto length = static_cast<std::uint8_t>(keys_[at]);
    at += 1U + length;
    if (length > ImageIndexer::stored_key_bytes || at > keys_.size() || count == arenas_.size())
      return corrupt("invalid key in the table of contents");
  }
  for (const SnapshotWakeup& wakeup : wakeups_)
    if (wakeup.arena >= arenas_.size() || arenas_[wakeup.arena].actor_type == 0)
      return corrupt("invalid wakeup in the table of contents");
  return {};
}

Result<void> SnapshotReader::check_root() const {
  std::vector<Digest> states;
  std::vector<Digest> effects;
  std::span<const SnapshotArena> rest = arenas_;
  for (const SnapshotShard& shard : shards_) {
    Digest state{shard.tables_digest, 0};
    std::uint64_t number = 0;
    for (const SnapshotArena& arena : rest.first(shard.arenas))
      if (arena.actor_type != 0) state += shard_term(number++, arena.digest);
    rest = rest.subspan(shard.arenas);
    states.push_back(state);
    effects.push_back(shard.effects);
  }
  if (state_root(xxh3_128(genesis()), states) != header_.root)
    return corrupt("the saved actor memory does not match the state hash in the header");
  if (effects_root(effects) != header_.effects)
    return corrupt("the per-shard output hashes do not match the combined effects hash in the header");
  return {};
}

/// Checks that the bytes from `offset` to the next multiple of 4096 are zero.
Result<void> SnapshotReader::check_padding(std::uint64_t offset) {
  const auto padding = LOCKSTEP_TRY(view(offset, round_up_to_block(offset) - offset));
  if (!all_zero(padding)) return corrupt(fmt::format("nonzero padding after offset {}", offset));
  return {};
}

/// Checks that each hole consists of pages of one image, and follows a stored page. Returns the size of all holes.
Result<std::uint64_t> SnapshotReader::check_holes() {
  std::uint64_t total_bytes = 0;
  auto hole = holes_.begin();
  for (const SnapshotArena& arena : arenas_) {
    std::uint64_t previous_end = 0;
    for (; hole != holes_.end() && hole->position - arena.offset < arena.image_bytes; ++hole) {
      const std::uint64_t begin = hole->position - arena.offset;
      if (begin <= previous_end || begin % state_page_bytes != 0 || hole->bytes % state_page_bytes != 0 ||
          hole->bytes == 0 || hole->bytes > std::min(SnapshotHole::max_bytes, arena.image_bytes - begin))
        return corrupt("invalid hole in the table of contents");
      previous_end = begin + hole->bytes;
      hole->earlier_bytes = total_bytes;
      total_bytes += hole->bytes;
    }
  }
  if (hole != holes_.end()) return corrupt("a hole in the table of contents is outside the images");
  return total_bytes;
}

Result<void> SnapshotReader::check_table() {
  const std::uint64_t hole_bytes = LOCKSTEP_TRY(check_holes());
  std::uint64_t arenas = 0;
  std::uint64_t images = 0;
  for (const SnapshotShard& shard : shards_) {
    if (shard.arenas == 0 || shard.arenas > arenas_.size() - arenas)
      return corrupt("invalid shard entry in the table of contents");
    arenas += shard.arenas;
  }
  for (const SnapshotArena& arena : arenas_) {
    if (arena.image_bytes == 0 || arena.image_bytes > header_.image_bytes + hole_bytes - images || arena.zero != 0 ||
        arena.offset != disk_block_bytes + images)
      return corrupt("invalid arena entry in the table of contents");
    images += arena.image_bytes;
  }
  if (arenas != arenas_.size() || round_up_to_block(images - hole_bytes) != header_.image_bytes)
    return corrupt("the totals in the table of contents do not match the header");
  return check_padding(disk_block_bytes + images - hole_bytes);
}

SnapshotReader::Extent SnapshotReader::extent_at(std::uint64_t position) const {
  const auto next = std::ranges::upper_bound(holes_, position, {}, &Hole::position);
  const std::uint64_t stored_bytes = next == holes_.end() ? UINT64_MAX : next->position - position;
  if (next == holes_.begin()) return {position, stored_bytes};
  const Hole& previous = next[-1];
  const std::uint64_t previous_end = previous.position + previous.bytes;
  if (position < previous_end) return {std::nullopt, previous_end - position};
  return {position - previous.earlier_bytes - previous.bytes, stored_bytes};
}

std::uint64_t SnapshotReader::stored_bytes_before(std::uint64_t position) const {
  const Extent extent = extent_at(position);
  const auto offset = extent.file_offset ? extent.file_offset : extent_at(position + extent.bytes).file_offset;
  return *offset - disk_block_bytes;
}

Result<std::span<const std::byte>> SnapshotReader::page_at(std::uint64_t position, std::size_t bytes) {
  static constexpr std::byte zeros[state_page_bytes] = {};
  const Extent extent = extent_at(position);
  LOCKSTEP_ASSERT(bytes <= std::min<std::uint64_t>(extent.bytes, sizeof zeros), "page_at() must read one page");
  if (!extent.file_offset) return std::span(zeros, bytes);
  return view(*extent.file_offset, bytes);
}

Result<void> SnapshotReader::read_part(const SnapshotArena& arena, std::uint64_t offset,
                                       std::span<std::byte> into) const {
  if (offset > arena.image_bytes || into.size() > arena.image_bytes - offset)
    return corrupt(fmt::format("the arena at offset {} is truncated", arena.offset));
  while (!into.empty()) {
    const Extent extent = extent_at(arena.offset + offset);
    const std::span<std::byte> piece = into.first(std::min<std::uint64_t>(into.size(), extent.bytes));
    if (extent.file_offset) {
      LOCKSTEP_TRY(read_at(*extent.file_offset, piece));
    } else {
      std::ranges::fill(piece, std::byte{0});
    }
    offset += piece.size();
    into = into.subspan(piece.size());
  }
  return {};
}

/// Returns `bytes` bytes at a file offset, at most 4096. The result is valid until the next read. The read-ahead
/// doubles while the reads are sequential or skip less than a block, so a lone image costs little more than its size.
Result<std::span<const std::byte>> SnapshotReader::view(std::uint64_t offset, std::size_t bytes) {
  LOCKSTEP_ASSERT(bytes <= disk_block_bytes && offset <= header_.total_bytes - bytes,
                  "view() must read at most 4096 bytes, all inside the snapshot file");
  if (bytes == 0) return std::span<const std::byte>();
  if (offset < buffered_offset_ || offset + bytes > buffered_offset_ + buffered_.size()) {
    const bool is_sequential = offset - buffered_offset_ <= buffered_.size() + disk_block_bytes;
    const std::uint64_t read_ahead = is_sequential ? 2 * buffered_.size() : 0;
    buffered_ = {};
    buffered_offset_ = offset / read_alignment_ * read_alignment_;
    const std::uint64_t needed = round_up(offset + bytes, read_alignment_) - buffered_offset_;
    const auto into = buffer_.span().first(std::min<std::uint64_t>(
        {std::max(needed, read_ahead), buffer_.size(), header_.total_bytes - buffered_offset_}));
    LOCKSTEP_TRY(read_at(buffered_offset_, into));
    buffered_ = into;
  }
  return buffered_.subspan(offset - buffered_offset_, bytes);
}

Result<void> SnapshotReader::read_image(const SnapshotArena& arena, std::span<std::byte> into) {
  for (std::size_t done = 0; done < into.size(); done += state_page_bytes) {
    const auto page = LOCKSTEP_TRY(page_at(arena.offset + done, std::min(state_page_bytes, into.size() - done)));
    if (!all_zero(page)) std::memcpy(into.data() + done, page.data(), page.size());
  }
  return {};
}

Result<void> SnapshotReader::read_verified_image(const SnapshotArena& arena, std::vector<std::byte>& image) {
  image.clear();
  image.resize(arena.image_bytes);
  return read_verified_image(arena, std::span(image));
}

Result<void> SnapshotReader::read_verified_image(const SnapshotArena& arena, std::span<std::byte> into) {
  LOCKSTEP_TRY(read_image(arena, into));
  if (arena_digest(into) == arena.digest) return {};
  return corrupt(fmt::format("digest mismatch in the arena at offset {}", arena.offset));
}

std::unexpected<Error> SnapshotVerifier::corrupt(const std::string& what) const {
  return fail(ErrorCode::corrupt, fmt::format("{}: {}; the snapshot cannot be used", reader_.path(), what));
}

Result<bool> SnapshotVerifier::step() {
  for (const std::uint64_t until = read_ + read_chunk_bytes; arena_ != reader_.arenas().size();) {
    if (read_ >= until) return false;
    const SnapshotArena& arena = reader_.arenas()[arena_];
    if (state_.left_bytes() == 0) state_.begin_arena(arena.image_bytes);
    const std::size_t bytes = std::min<std::uint64_t>(state_page_bytes, state_.left_bytes());
    const auto page = LOCKSTEP_TRY(reader_.page_at(disk_block_bytes + read_, bytes));
    indexer_.add_page(arena, arena.image_bytes - state_.left_bytes(), page);
    state_.add_pages(page);
    if (check_) {
      image_.reserve(arena.image_bytes);
      image_.append_range(page);
    }
    read_ += bytes;
    if (state_.left_bytes() != 0) continue;
    if (state_.end_arena(arena.actor_type) != arena.digest)
      return corrupt(fmt::format("digest mismatch in arena {}", arena_));
    if (check_) LOCKSTEP_TRY(check_(arena, image_));
    image_.clear();
    ++arena_;
  }
  LOCKSTEP_TRY(check_table());
  return true;
}

Result<void> SnapshotVerifier::check_table() const {
  const bool is_indexed = reader_.header().version >= first_snapshot_version_with_wakeups;
  if (is_indexed && (indexer_.keys() != reader_.keys() || indexer_.wakeups() != reader_.wakeups()))
    return corrupt("the table of contents does not list the keys and timers that the actors have");
  return reader_.check_root();
}

Result<SnapshotReader> SnapshotVerifier::finish() && {
  for (bool is_done = false; !is_done;) is_done = LOCKSTEP_TRY(step());
  return std::move(reader_);
}

Result<void> verify_snapshot(Disk& disk, const std::string& path) {
  auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  LOCKSTEP_TRY(SnapshotVerifier(std::move(reader)).finish());
  return {};
}

}  // namespace lockstep
