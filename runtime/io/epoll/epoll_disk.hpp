// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Disk implementation for hosts without io_uring. Two worker threads run writes and syncs, and three more run
/// background work. Not thread-safe.

#include <vector>

#include "journal/disk/posix_disk.hpp"
#include "runtime/io/disk_operations.hpp"
#include "runtime/io/epoll/disk_threads.hpp"

namespace lockstep::io {

class EpollDisk final : public PosixFiles {
 public:
  /// A worker thread calls `notify` after each completion to wake the reactor.
  explicit EpollDisk(const std::function<void()>& notify);

  void close(FileId file) override { operations_.close(file); }
  void submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                    WriteMode mode) override;
  void submit_sync(FileId file, std::uint64_t token) override;
  void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) override;
  std::span<const DiskCompletion> poll() override;

  // Called by the reactor.
  /// Collects finished jobs. Returns the number of completions ready for poll().
  std::size_t gather();

 private:
  DiskOperations operations_;
  std::vector<DiskCompletion> finished_;  ///< Finished writes and syncs. Each token is an index into operations_.
  std::vector<DiskCompletion> gathered_;
  std::vector<DiskCompletion> delivered_;
  DiskThreads writers_;
  DiskThreads background_;
};

}  // namespace lockstep::io
