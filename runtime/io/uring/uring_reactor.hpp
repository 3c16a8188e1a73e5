// SPDX-License-Identifier: Apache-2.0
#pragma once

/// io_uring implementation of Reactor. Any thread may create it and call listen(). The first run_once() or wait() binds
/// it to the calling thread.

#include <thread>
#include <vector>

#include "journal/disk/posix_disk.hpp"
#include "runtime/io/backend.hpp"
#include "runtime/io/epoll/disk_threads.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/uring/io_uring.hpp"
#include "runtime/io/uring/uring_network.hpp"

namespace lockstep::io {

/// io_uring implementation of Disk. Syncs run on a kernel thread, and background jobs on worker threads. Buffers
/// are not registered with io_uring, because that uses locked memory for no measurable gain. Not thread-safe.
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

class UringReactor final : public Reactor {
 public:
  /// Creates the reactor. If io_uring cannot be set up, the error explains why.
  [[nodiscard]] static Result<std::unique_ptr<Reactor>> make(const ReactorOptions& options);

  explicit UringReactor(const ReactorOptions& options);
  ~UringReactor() override;

  Network& network() override { return network_; }
  Disk& disk() override { return disk_; }
  int run_once() override;
  int submit() override { return ring_.has_submissions() ? run_once() : 0; }
  void wait(std::int64_t timeout_ns) override;
  void change_owner() override;
  void wake() override { waker_.wake(); }
  std::string_view backend() const override { return "io_uring"; }
  ReactorCounters counters() const override;

 private:
  [[nodiscard]] Result<void> start(const ReactorOptions& options);
  void bind_owner();
  void arm_wake();
  void dispatch(const RingCompletion& completion);

  std::thread::id owner_;
  std::thread::id first_owner_;
  ReactorCounts counts_;
  Waker waker_;
  std::uint64_t wake_count_ = 0;  ///< Buffer for eventfd reads.
  IoUring ring_;
  UringNetwork network_;
  UringDisk disk_;
};

}  // namespace lockstep::io
