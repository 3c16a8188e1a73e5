// SPDX-License-Identifier: Apache-2.0
#pragma once

/// io_uring implementation of Reactor. Any thread may create it and call listen(). The first run_once() or wait() binds
/// it to the calling thread.

#include <thread>

#include "runtime/io/reactor.hpp"
#include "runtime/io/reactor_counts.hpp"
#include "runtime/io/uring/io_uring.hpp"
#include "runtime/io/uring/uring_disk.hpp"
#include "runtime/io/uring/uring_network.hpp"
#include "runtime/io/waker.hpp"

namespace lockstep::io {

class UringReactor final : public Reactor {
 public:
  /// Creates the reactor. If io_uring cannot be set up, the error explains why.
  [[nodiscard]] static Result<std::unique_ptr<Reactor>> make(const ReactorOptions& options);

  explicit UringReactor(const ReactorOptions& options);
  ~UringReactor() override;

  Network& network() override { return network_; }
  Disk& disk() override { return disk_; }
  int run_once() override;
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
