// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Per-thread I/O event loop. Its Network and Disk share one io_uring or epoll instance, so one wait() covers both.
///
/// The first thread to call run_once() or wait() becomes the owner. Only the owner may call them afterwards.

#include <cstdint>
#include <memory>
#include <string_view>

#include "base/error.hpp"
#include "base/metrics.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::io {

/// Totals since the reactor was created.
struct ReactorCounters {
  std::uint64_t enters = 0;                ///< System calls made to submit, poll or wait for I/O.
  std::uint64_t sleeps = 0;                ///< wait() calls that entered the kernel.
  std::uint64_t wakes = 0;                 ///< wake() calls that needed a system call.
  std::uint64_t completions = 0;           ///< Completions or readiness events.
  std::uint64_t queue_overflows = 0;       ///< Polls that detected a completion queue overflow.
  std::uint64_t buffer_shortages = 0;      ///< Times a connection waited for a receive buffer.
  std::uint64_t receives_rearmed = 0;      ///< io_uring multishot receives resubmitted after they ended.
  std::uint64_t partial_sends = 0;         ///< Sends that transferred only part of their data.
  std::uint64_t accept_pauses = 0;         ///< Accept backoffs caused by a lack of descriptors or memory.
  std::uint64_t rejected_connections = 0;  ///< Connections closed because max_connections was reached.
};

/// Destroy a Reactor on its owning thread, or after that thread has exited. Destruction waits for running disk writes.
class Reactor {
 public:
  virtual ~Reactor() = default;
  [[nodiscard]] virtual Network& network() = 0;
  [[nodiscard]] virtual Disk& disk() = 0;
  /// Returns a Disk with the same files as disk(), on which any thread may make blocking calls.
  [[nodiscard]] virtual Disk& blocking_disk();
  /// Submits queued operations and collects completions without blocking. Returns the number of completions.
  virtual int run_once() = 0;
  /// Like run_once(), but may do nothing if no operation is queued.
  virtual int submit() { return run_once(); }
  /// Sleeps until I/O completes, wake() is called or the timeout expires (never, if negative). Call run_once() next.
  virtual void wait(std::int64_t timeout_ns) = 0;
  /// Makes the calling thread the owner. Requires ReactorOptions::changes_owner. The previous owner must have stopped
  /// using the reactor, and must not exit while the reactor is in use.
  virtual void change_owner() {}
  /// Interrupts the current or next wait(). Thread-safe.
  virtual void wake() = 0;
  /// Returns "io_uring" or "epoll".
  [[nodiscard]] virtual std::string_view backend() const = 0;
  /// Returns the counters. Thread-safe, but they are not read as one atomic snapshot.
  [[nodiscard]] virtual ReactorCounters counters() const { return {}; }
};

enum class Backend { automatic, uring, epoll };

struct ReactorOptions {
  std::uint32_t max_connections = 4096;        ///< Connections beyond this limit are accepted and closed at once.
  std::uint32_t receive_buffers = 512;         ///< Size of the shared buffer pool. A power of two, at most 32768.
  std::uint32_t receive_buffer_bytes = 32768;  ///< Size of each buffer. Must be a multiple of 64.
  std::uint32_t submission_entries = 1024;     ///< Size of the io_uring submission queue.
  std::uint32_t completion_entries = 32768;    ///< Size of the io_uring completion queue. The kernel caps it at 65536.
  bool changes_owner = false;  ///< Allows Reactor::change_owner(), which rules out io_uring's SINGLE_ISSUER.
  int sqpoll_cpu = -1;         ///< CPU of a kernel thread that submits the I/O, or -1 for none. Requires io_uring.
};

/// Creates a reactor. If io_uring is blocked or unsupported, `automatic` logs a warning and uses epoll, and `uring`
/// fails. If locked memory is short, `uring` first waits up to two seconds for it.
[[nodiscard]] Result<std::unique_ptr<Reactor>> make_reactor(Backend backend, const ReactorOptions& options = {});

/// Counters written by the reactor's thread and readable from any thread.
struct ReactorCounts {
  Counter enters;  ///< System calls that poll epoll. The io_uring backend counts its calls in IoUring.
  Counter sleeps;
  Counter completions;
  Counter buffer_shortages;
  Counter receives_rearmed;
  Counter partial_sends;
  Counter accept_pauses;
  Counter rejected_connections;

  /// Returns the current values, except the wakeup and io_uring counts, which the caller fills in.
  [[nodiscard]] ReactorCounters read() const {
    return {.enters = enters.value(),
            .sleeps = sleeps.value(),
            .completions = completions.value(),
            .buffer_shortages = buffer_shortages.value(),
            .receives_rearmed = receives_rearmed.value(),
            .partial_sends = partial_sends.value(),
            .accept_pauses = accept_pauses.value(),
            .rejected_connections = rejected_connections.value()};
  }
};

}  // namespace lockstep::io
