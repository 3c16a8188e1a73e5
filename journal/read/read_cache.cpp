// SPDX-License-Identifier: Apache-2.0
#include "journal/read/read_cache.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <array>
#include <cstring>

#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/format/snapshot_format.hpp"

namespace lockstep {
namespace {

constexpr std::size_t cache_mapping_bytes = 4U << 20U;

/// Returns the part of a sector before the run of equal bytes at its end, as a multiple of 64 bytes.
std::span<const std::byte> without_fill(std::span<const std::byte> sector) {
  std::array<std::byte, 64> fill = {};
  fill.fill(sector.back());
  while (!sector.empty() && std::memcmp(sector.last(fill.size()).data(), fill.data(), fill.size()) == 0)
    sector = sector.first(sector.size() - fill.size());
  return sector;
}

}  // namespace

bool ReadCache::Sector::copy_to(std::span<std::byte, disk_block_bytes> into) const {
  std::copy_n(data, data_bytes, into.data());
  std::memset(into.data() + data_bytes, static_cast<int>(fill), into.size() - data_bytes);
  return xxh3_64(into.first(data_bytes)) == checksum;
}

const ReadCache::Sector* ReadCache::File::find(std::uint64_t offset) const {
  const std::uint64_t number = offset / disk_block_bytes;
  const auto group = groups.find(number / sectors_per_group);
  if (number >= stable_sectors || group == groups.end()) return nullptr;
  const Sector& sector = group->second[number % sectors_per_group];
  return sector.is_cached ? &sector : nullptr;
}

void ReadCache::start(std::uint64_t max_bytes, std::uint64_t max_pinned_bytes) {
  stop();
  left_pinned_bytes_ = max_pinned_bytes;
  left_bytes_ = max_bytes;
  is_active_ = true;
}

void ReadCache::stop() {
  is_active_ = false;
  includes_snapshots_ = false;
  by_path_.clear();
  by_id_.clear();
  mappings_.clear();
  unused_ = {};
}

Result<FileId> ReadCache::open(const std::string& path, OpenMode mode) {
  const FileId id = LOCKSTEP_TRY(disk_.open(path, mode));
  const std::string_view name = std::string_view(path).substr(path.rfind('/') + 1);
  if (!is_active_) return id;
  if (name != hash_log_name && !segment_id_of(name) && !(includes_snapshots_ && snapshot_index_of(name))) return id;
  std::shared_ptr<File>& file = by_path_[path];
  if (file == nullptr) {
    file = std::make_shared<File>();
    file->stable_sectors = disk_.size(id).value_or(0) / disk_block_bytes;
  }
  by_id_[id] = file;
  return id;
}

void ReadCache::close(FileId file) {
  if (is_active_) by_id_.erase(file);
  disk_.close(file);
}

Result<std::size_t> ReadCache::read(FileId file, std::uint64_t offset, std::span<std::byte> into) {
  const auto found = by_id_.find(file);
  if (found == by_id_.end()) return disk_.read(file, offset, into);
  File& cached = *found->second;
  std::array<std::byte, disk_block_bytes> copy = {};
  std::size_t done = 0;
  while (done < into.size()) {
    const std::uint64_t at = offset + done;
    const std::span<std::byte> rest = into.subspan(done);
    const std::size_t skipped = at % disk_block_bytes;
    std::size_t wanted = std::min(rest.size(), disk_block_bytes - skipped);
    if (const Sector* const sector = cached.find(at); sector != nullptr && sector->copy_to(copy)) {
      std::memcpy(rest.data(), copy.data() + skipped, wanted);
      done += wanted;
      continue;
    }
    for (; wanted < rest.size(); wanted = std::min(rest.size(), wanted + disk_block_bytes))
      if (const Sector* const sector = cached.find(at + wanted); sector != nullptr && sector->copy_to(copy)) break;
    const std::size_t got = LOCKSTEP_TRY(read_missing(file, cached, at, rest.first(wanted)));
    done += got;
    if (got < wanted) break;
  }
  return done;
}

/// Reads a range from the disk, and keeps the whole sectors in it that were never cached.
Result<std::size_t> ReadCache::read_missing(FileId id, File& file, std::uint64_t offset, std::span<std::byte> into) {
  const std::size_t got = LOCKSTEP_TRY(disk_.read(id, offset, into));
  const std::uint64_t end = std::min(file.stable_sectors, (offset + got) / disk_block_bytes);
  for (std::uint64_t sector = round_up_to_block(offset) / disk_block_bytes; sector < end; ++sector)
    if (file.find(sector * disk_block_bytes) == nullptr)
      keep(file, sector, into.subspan(sector * disk_block_bytes - offset, disk_block_bytes));
  return got;
}

/// Copies a sector, if there is memory for it.
void ReadCache::keep(File& file, std::uint64_t number, std::span<const std::byte> sector) {
  if (left_bytes_ < sector.size() || left_pinned_bytes_ < sizeof(SectorGroup)) return;
  const std::span<const std::byte> data = without_fill(sector);
  const auto [group, is_new] = file.groups.try_emplace(number / sectors_per_group);
  if (is_new) left_pinned_bytes_ -= sizeof(SectorGroup);
  if (unused_.size() < data.size() && !add_mapping()) return;
  std::copy_n(data.data(), data.size(), unused_.data());
  group->second[number % sectors_per_group] = {unused_.data(), xxh3_64(data), static_cast<std::uint16_t>(data.size()),
                                               sector.back(), true};
  unused_ = unused_.subspan(data.size());
  left_bytes_ -= data.size();
}

/// Offers the last mapping to the kernel, and starts another. Returns false if there is no memory for that.
bool ReadCache::add_mapping() {
  void* const memory = ::mmap(nullptr, cache_mapping_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (memory == MAP_FAILED) return false;
  if (!mappings_.empty()) {
    void* const full = mappings_.back().get();
    // RLIMIT_DATA counts only writable mappings.
    const bool is_offered =
        ::madvise(full, cache_mapping_bytes, MADV_FREE) == 0 && ::mprotect(full, cache_mapping_bytes, PROT_READ) == 0;
    if (!is_offered) left_pinned_bytes_ -= std::min<std::uint64_t>(left_pinned_bytes_, cache_mapping_bytes);
  }
  mappings_.emplace_back(memory, [](void* mapping) { ::munmap(mapping, cache_mapping_bytes); });
  unused_ = {static_cast<std::byte*>(memory), cache_mapping_bytes};
  return true;
}

void ReadCache::forget_from(FileId file, std::uint64_t offset) {
  const auto found = by_id_.find(file);
  if (found == by_id_.end()) return;
  File& cached = *found->second;
  cached.stable_sectors = std::min(cached.stable_sectors, offset / disk_block_bytes);
}

Result<void> ReadCache::write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) {
  forget_from(file, offset);
  return disk_.write(file, offset, bytes);
}

Result<void> ReadCache::write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) {
  forget_from(file, offset);
  return disk_.write_zeros(file, offset, bytes);
}

Result<void> ReadCache::truncate(FileId file, std::uint64_t bytes) {
  forget_from(file, bytes);
  return disk_.truncate(file, bytes);
}

void ReadCache::submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                             WriteMode mode) {
  forget_from(file, offset);
  disk_.submit_write(file, offset, pieces, token, mode);
}

Result<void> ReadCache::rename(const std::string& from, const std::string& to) {
  if (is_active_) {
    by_path_.erase(from);
    by_path_.erase(to);
  }
  return disk_.rename(from, to);
}

Result<void> ReadCache::remove(const std::string& path) {
  if (is_active_) by_path_.erase(path);
  return disk_.remove(path);
}

}  // namespace lockstep
