// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/snapshot_reader.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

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

Result<SnapshotReader> SnapshotReader::open(Disk& disk, const std::string& path, OpenMode mode) {
  auto file = LOCKSTEP_TRY(disk.open(path, mode));
  SnapshotReader reader(disk, path, file);
  reader.buffer_ = AlignedBuffer(disk_block_bytes);
  LOCKSTEP_TRY(reader.read_ends());
  LOCKSTEP_TRY(reader.read_manifest());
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

Result<void> SnapshotReader::read_table() {
  const std::uint64_t body = header_.total_bytes - 2 * disk_block_bytes - round_up_to_block(manifest_.size());
  if (header_.shard_count == 0 || header_.shard_count > snapshot_shards_limit ||
      header_.genesis_bytes > snapshot_genesis_bytes || header_.image_bytes > body ||
      header_.image_bytes % disk_block_bytes != 0 || header_.table_bytes > body - header_.image_bytes ||
      round_up_to_block(header_.table_bytes) != body - header_.image_bytes ||
      header_.arena_count > header_.table_bytes / sizeof(SnapshotArena) ||
      header_.hole_count > (header_.version == oldest_snapshot_version ? 0 : header_.image_bytes / state_page_bytes) ||
      header_.shard_count * sizeof(SnapshotShard) + header_.arena_count * sizeof(SnapshotArena) +
              header_.hole_count * sizeof(SnapshotHole) !=
          header_.table_bytes)
    return corrupt("inconsistent counts or lengths in the header");
  if (!all_zero(std::as_bytes(std::span(header_.genesis)).subspan(header_.genesis_bytes)))
    return corrupt("nonzero padding after the genesis record");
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
  for (SnapshotShard& shard : shards_) LOCKSTEP_TRY(read_entry(shard));
  for (SnapshotArena& arena : arenas_) LOCKSTEP_TRY(read_entry(arena));
  for (SnapshotHole& hole : holes_) LOCKSTEP_TRY(read_entry(hole));
  if (table_digest != footer_.table_digest) return corrupt("the table of contents is corrupt");
  LOCKSTEP_TRY(check_padding(offset));
  return check_table();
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

/// Returns `bytes` bytes at a file offset, at most 4096. The result is valid until the next read.
Result<std::span<const std::byte>> SnapshotReader::view(std::uint64_t offset, std::size_t bytes) {
  LOCKSTEP_ASSERT(bytes <= disk_block_bytes && offset <= header_.total_bytes - bytes,
                  "view() must read at most 4096 bytes, all inside the snapshot file");
  if (offset < buffered_offset_ || offset + bytes > buffered_offset_ + buffered_.size()) {
    buffered_ = {};
    buffered_offset_ = offset / disk_block_bytes * disk_block_bytes;
    const auto into =
        buffer_.span().first(std::min<std::uint64_t>(buffer_.size(), header_.total_bytes - buffered_offset_));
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
  LOCKSTEP_TRY(read_image(arena, image));
  if (arena_digest(image) == arena.digest) return {};
  return corrupt(fmt::format("digest mismatch in the arena at offset {}", arena.offset));
}

std::unexpected<Error> SnapshotVerifier::corrupt(const std::string& what) const {
  return fail(ErrorCode::corrupt, fmt::format("{}: {}; the snapshot cannot be used", reader_.path(), what));
}

Result<bool> SnapshotVerifier::step() {
  const auto& arenas = reader_.arenas();
  for (const std::uint64_t until = read_ + read_chunk_bytes; read_ < until;) {
    if (state_.left_bytes() == 0) {
      if (std::exchange(started_, true)) LOCKSTEP_TRY(end_arena());
      if (arena_ == arenas.size()) {
        LOCKSTEP_TRY(end_shards());
        return true;
      }
      if (arenas_left_ == 0) arenas_left_ = reader_.shards()[shard_].arenas;
      state_.begin_arena(arenas[arena_].image_bytes);
    }
    const std::size_t bytes = std::min<std::uint64_t>(state_page_bytes, state_.left_bytes());
    const auto page = LOCKSTEP_TRY(reader_.page_at(disk_block_bytes + read_, bytes));
    state_.add_pages(page);
    read_ += bytes;
  }
  return false;
}

Result<void> SnapshotVerifier::end_arena() {
  if (state_.end_arena(reader_.arenas()[arena_].actor_type) != reader_.arenas()[arena_].digest)
    return corrupt(fmt::format("digest mismatch in arena {}", arena_));
  ++arena_;
  if (--arenas_left_ == 0) {
    state_.end_shard(reader_.shards()[shard_].tables_digest);
    ++shard_;
  }
  return {};
}

Result<void> SnapshotVerifier::end_shards() {
  std::vector<Digest> effects;
  for (const SnapshotShard& shard : reader_.shards()) effects.push_back(shard.effects);
  if (state_root(xxh3_128(reader_.genesis()), state_.shards()) != reader_.header().root)
    return corrupt("the saved actor memory does not match the state hash in the header");
  if (effects_root(effects) != reader_.header().effects)
    return corrupt("the per-shard output hashes do not match the combined effects hash in the header");
  return {};
}

Result<void> verify_snapshot(Disk& disk, const std::string& path) {
  auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  SnapshotVerifier verifier(std::move(reader));
  for (;;) {
    if (LOCKSTEP_TRY(verifier.step())) return {};
  }
}

}  // namespace lockstep
