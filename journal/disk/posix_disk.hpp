// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Disk for tools and tests that uses plain system calls. Submitted operations run synchronously and are reported by
/// the next poll(). The destructor closes all open files. Only one thread may submit and poll. Any thread may make
/// blocking calls.

#include <mutex>
#include <set>

#include "journal/disk/disk.hpp"

namespace lockstep {

/// Implements the blocking calls of Disk with plain system calls. A FileId is the file descriptor and there is no other
/// state, so any thread may call. Two threads must not use the same file concurrently. Subclasses implement the
/// asynchronous calls and close().
class PosixFiles : public Disk {
 public:
  Result<FileId> open(const std::string& path, OpenMode mode) override;
  Result<std::uint64_t> size(FileId file) override;
  Result<std::size_t> read(FileId file, std::uint64_t offset, std::span<std::byte> into) override;
  Result<void> write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) override;
  Result<void> sync(FileId file) override;
  Result<void> sync_directory(const std::string& path) override;
  Result<void> allocate(FileId file, std::uint64_t bytes) override;
  Result<void> write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) override;
  void drop_cache(FileId file) override;
  Result<std::uint64_t> data_end(FileId file) override;
  Result<void> truncate(FileId file, std::uint64_t bytes) override;
  Result<void> rename(const std::string& from, const std::string& to) override;
  Result<void> remove(const std::string& path) override;
  Result<void> make_directory(const std::string& path) override;
  Result<std::vector<std::string>> list(const std::string& path) override;
  Result<std::shared_ptr<std::byte[]>> map_shared(const std::string& path, std::size_t bytes) override;
  Result<void> lock(FileId file) override;
  Result<FileId> open_directory(const std::string& path) override;
  std::uint64_t available_bytes(const std::string& directory) override;
  Result<std::optional<FileIdentity>> identify(const std::string& path) override;
};

[[nodiscard]] inline int descriptor_of(FileId file) {
  return static_cast<int>(file);
}

/// Returns the flags for pwritev2().
[[nodiscard]] inline int write_flags_of(WriteMode mode) {
  return mode == WriteMode::synced ? RWF_DSYNC : 0;
}

class PosixDisk : public PosixFiles {
 public:
  PosixDisk() = default;
  PosixDisk(const PosixDisk&) = delete;
  PosixDisk& operator=(const PosixDisk&) = delete;
  ~PosixDisk() override;

  Result<FileId> open(const std::string& path, OpenMode mode) override;
  Result<FileId> open_directory(const std::string& path) override;
  void close(FileId file) override;

  void submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                    WriteMode mode) override;
  void submit_sync(FileId file, std::uint64_t token) override;
  void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) override;
  std::span<const DiskCompletion> poll() override;

 private:
  Result<FileId> remember(Result<FileId> opened);

  std::mutex mutex_;  // Guards open_.
  std::set<FileId> open_;
  std::vector<DiskCompletion> done_;
  std::vector<DiskCompletion> reported_;
};

}  // namespace lockstep
