// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reactor for hosts without io_uring, using epoll and disk worker threads. It delivers the same events per connection
/// as UringReactor, but needs a system call for each receive and send.

#include <sys/epoll.h>

#include <array>
#include <thread>
#include <vector>

#include "base/descriptor.hpp"
#include "journal/disk/posix_disk.hpp"
#include "runtime/io/backend.hpp"
#include "runtime/io/epoll/disk_threads.hpp"
#include "runtime/io/epoll/epoll_network.hpp"
#include "runtime/io/reactor.hpp"

namespace lockstep::io {

/// Disk implementation for hosts without io_uring. Two worker threads run writes and syncs, and three more run
/// background work. Not thread-safe.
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

class EpollReactor final : public Reactor {
 public:
  [[nodiscard]] static Result<std::unique_ptr<Reactor>> make(const ReactorOptions& options);

  EpollReactor(Descriptor epoll, const ReactorOptions& options);

  Network& network() override { return network_; }
  Disk& disk() override { return disk_; }
  int run_once() override;
  void wait(std::int64_t timeout_ns) override;
  void change_owner() override { owner_ = std::this_thread::get_id(); }
  void wake() override { waker_.wake(); }
  std::string_view backend() const override { return "epoll"; }
  ReactorCounters counters() const override;

 private:
  Result<void> start();
  void bind_owner();
  int await(std::int64_t timeout_ns);

  Descriptor epoll_;
  std::thread::id owner_;
  ReactorCounts counts_;
  Waker waker_;
  EpollNetwork network_;
  EpollDisk disk_;
  std::array<epoll_event, 256> ready_{};
  int ready_count_ = 0;
};

}  // namespace lockstep::io
