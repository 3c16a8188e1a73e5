// SPDX-License-Identifier: Apache-2.0
#pragma once

/// io_uring implementation of Disk. Syncs run on a kernel thread, and background jobs on worker threads. Buffers
/// are not registered with io_uring, because that uses locked memory for no measurable gain. Not thread-safe.

#include <vector>

#include "journal/disk/posix_disk.hpp"
#include "runtime/io/disk_operations.hpp"
#include "runtime/io/epoll/disk_threads.hpp"
#include "runtime/io/uring/io_uring.hpp"

namespace lockstep::io {

class UringDisk final : public PosixFiles {
 public:
  /// Creates a Disk that submits its asynchronous I/O to `ring`. Background jobs run on a worker thread, which calls
  /// `notify` after each job to wake the reactor.
  UringDisk(IoUring& ring, const std::function<void()>& notify);

  void close(FileId file) override { operations_.close(file); }
  int register_buffer(std::span<std::byte> memory) override;
  void submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                    WriteMode mode) override;
  void submit_sync(FileId file, std::uint64_t token) override;
  void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) override;
  std::span<const DiskCompletion> poll() override;

  // Called by the reactor.
  void on_completion(const RingCompletion& completion);
  /// Collects finished background jobs. Returns the number of completions ready for poll().
  std::size_t gather();
  /// Returns the number of writes and syncs still in flight.
  [[nodiscard]] std::uint32_t in_flight() const { return operations_.in_flight(); }

 private:
  IoUring& ring_;
  std::span<std::byte> registered_;
  DiskOperations operations_;
  std::vector<DiskCompletion> gathered_;
  std::vector<DiskCompletion> delivered_;
  DiskThreads background_;
};

}  // namespace lockstep::io
