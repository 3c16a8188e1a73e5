// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Disk that reads each sector of the segments and of the hash log only once. A start passes over the same batches
/// several times: recovery verifies them before it changes anything, Raft lists them, and the replay executes them.
///
/// The cache keeps the first sectors that fit its limits, and reads the others again. Zeros and padding at the end of a
/// sector take no memory. The replayed state may need all memory, so the kernel can take the copies back at any time
/// (MADV_FREE in madvise(2)). A checksum detects that, and the sector is then read again.
///
/// While it is active, it is single-threaded, and a file that was read must be changed only through it. Otherwise it
/// only forwards each call, and has the thread rules of the underlying Disk.

#include <array>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

class ReadCache final : public Disk {
 public:
  explicit ReadCache(Disk& disk) : disk_(disk) {}

  /// Starts with an empty cache, for the files that are opened from now on. The copies take at most `max_bytes`.
  /// `max_pinned_bytes` limits the memory that the kernel cannot take back, which is normally only the index.
  void start(std::uint64_t max_bytes, std::uint64_t max_pinned_bytes = UINT64_MAX);
  /// Also caches the snapshots that are opened from now on, until stop().
  void include_snapshots() { includes_snapshots_ = true; }
  /// Frees the cache. Open files stay valid.
  void stop();
  [[nodiscard]] bool is_active() const { return is_active_; }

  Result<FileId> open(const std::string& path, OpenMode mode) override;
  void close(FileId file) override;
  Result<std::size_t> read(FileId file, std::uint64_t offset, std::span<std::byte> into) override;
  Result<void> write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) override;
  Result<void> write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) override;
  Result<void> truncate(FileId file, std::uint64_t bytes) override;
  Result<void> rename(const std::string& from, const std::string& to) override;
  Result<void> remove(const std::string& path) override;
  void submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                    WriteMode mode) override;

  Result<std::uint64_t> size(FileId file) override { return disk_.size(file); }
  Result<void> sync(FileId file) override { return disk_.sync(file); }
  Result<void> sync_directory(const std::string& path) override { return disk_.sync_directory(path); }
  Result<void> allocate(FileId file, std::uint64_t bytes) override { return disk_.allocate(file, bytes); }
  void drop_cache(FileId file) override { disk_.drop_cache(file); }
  Result<std::uint64_t> data_end(FileId file) override { return disk_.data_end(file); }
  Result<void> make_directory(const std::string& path) override { return disk_.make_directory(path); }
  Result<std::vector<std::string>> list(const std::string& path) override { return disk_.list(path); }
  Result<std::shared_ptr<std::byte[]>> map_shared(const std::string& path, std::size_t bytes) override {
    return disk_.map_shared(path, bytes);
  }
  Result<void> lock(FileId file) override { return disk_.lock(file); }
  Result<FileId> open_directory(const std::string& path) override { return disk_.open_directory(path); }
  std::uint64_t available_bytes(const std::string& directory) override { return disk_.available_bytes(directory); }
  void submit_sync(FileId file, std::uint64_t token) override { disk_.submit_sync(file, token); }
  void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) override {
    disk_.submit_background(std::move(work), token);
  }
  std::span<const DiskCompletion> poll() override { return disk_.poll(); }

 private:
  struct Sector {
    const std::byte* data = nullptr;
    std::uint64_t checksum = 0;  ///< Of the data.
    std::uint16_t data_bytes = 0;
    std::byte fill = {};  ///< The value of all bytes after the data.
    bool is_cached = false;

    /// Returns false if the kernel has taken the data back.
    [[nodiscard]] bool copy_to(std::span<std::byte, disk_block_bytes> into) const;
  };
  static constexpr std::size_t sectors_per_group = 64;
  using SectorGroup = std::array<Sector, sectors_per_group>;
  struct File {
    std::uint64_t stable_sectors = 0;  ///< The whole sectors at the start of the file that no call has changed.
    std::map<std::uint64_t, SectorGroup> groups;  ///< By number.

    /// Returns the cached sector that holds `offset`, or null.
    [[nodiscard]] const Sector* find(std::uint64_t offset) const;
  };

  [[nodiscard]] Result<std::size_t> read_missing(FileId id, File& file, std::uint64_t offset,
                                                 std::span<std::byte> into);
  void keep(File& file, std::uint64_t number, std::span<const std::byte> sector);
  [[nodiscard]] bool add_mapping();
  void forget_from(FileId file, std::uint64_t offset);

  Disk& disk_;
  bool is_active_ = false;
  bool includes_snapshots_ = false;
  std::map<std::string, std::shared_ptr<File>> by_path_;
  std::map<FileId, std::shared_ptr<File>> by_id_;
  std::vector<std::shared_ptr<void>> mappings_;  // Not from malloc, so that stop() returns the memory to the kernel.
  std::span<std::byte> unused_;                  // The rest of the last mapping.
  std::uint64_t left_bytes_ = 0;
  std::uint64_t left_pinned_bytes_ = 0;
};

}  // namespace lockstep
