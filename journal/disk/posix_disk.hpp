// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Disk for tools and tests that uses plain system calls. Submitted operations run synchronously and are reported by
/// the next poll(). The destructor closes all open files. Only one thread may submit and poll. Any thread may make
/// blocking calls.

#include <mutex>
#include <set>

#include "journal/disk/posix_files.hpp"

namespace lockstep {

class PosixDisk final : public PosixFiles {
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
