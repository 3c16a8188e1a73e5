// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An io_uring owned by one thread. Prefers SINGLE_ISSUER | DEFER_TASKRUN and falls back to fewer flags on older
/// kernels. See io_uring_setup_flags(7).
///
/// The ring starts disabled, so one thread may create it and queue submissions before another thread takes ownership
/// with bind_to_this_thread(). After that call, the kernel rejects all other threads with EEXIST.
///
/// open_polled() uses SQPOLL. The polling thread spins and needs a dedicated core.
///
/// queue() never fails: entries that do not fit wait in an ordered backlog. A completion handler may call queue(), but
/// not reap().

#include <liburing.h>

#include <array>
#include <cstdint>
#include <deque>
#include <span>
#include <string>
#include <thread>

#include "base/metrics.hpp"
#include "runtime/io/backend.hpp"

namespace lockstep::io {

/// Returns the setup flag combinations in order of preference.
[[nodiscard]] std::span<const unsigned> setup_flag_candidates();
/// Formats flags as "SINGLE_ISSUER|DEFER_TASKRUN|...".
[[nodiscard]] std::string setup_flags_text(unsigned flags);

struct RingCompletion {
  Tag tag;
  std::int32_t result = 0;
  std::uint32_t flags = 0;  ///< IORING_CQE_F_*
};

class IoUring {
 public:
  IoUring() = default;
  ~IoUring() { close(); }
  IoUring(const IoUring&) = delete;
  IoUring& operator=(const IoUring&) = delete;

  /// Creates the ring, and retries with smaller queues if too little memory can be locked. Returns 0 or -errno.
  /// Without `single_issuer`, several threads may use the ring in turn.
  [[nodiscard]] int open(std::uint32_t submission_entries, std::uint32_t completion_entries, bool single_issuer = true);
  /// Opens the ring with an SQPOLL thread on `cpu` that sleeps after `idle_ms` without submissions. `idle_ms` must be
  /// at least 1, because the kernel treats 0 as one second.
  [[nodiscard]] int open_polled(std::uint32_t submission_entries, std::uint32_t completion_entries, unsigned cpu,
                                unsigned idle_ms, bool single_issuer = true);
  /// Enables the ring and registers its descriptor for the calling thread. Returns 0 or -errno.
  [[nodiscard]] int bind_to_this_thread();
  /// Cancels in-flight operations. Their buffers must outlive this call. Call on the owning thread or after it exits.
  void close();

  [[nodiscard]] io_uring* native() { return &ring_; }
  [[nodiscard]] unsigned setup_flags() const { return setup_flags_; }
  [[nodiscard]] unsigned features() const { return ring_.features; }
  [[nodiscard]] unsigned completion_entries() const { return completion_entries_; }

  /// Queues a submission that `prepare(io_uring_sqe*)` fills in. `tag` overwrites its user data.
  template <class Prepare>
  void queue(Tag tag, Prepare&& prepare) {
    io_uring_sqe* entry = next_entry();
    prepare(entry);
    io_uring_sqe_set_data64(entry, tag.packed());
  }

  /// Submits queued entries and runs deferred completions without blocking. Makes no system call when idle.
  void submit_and_gather();
  /// Submits queued entries and waits for a completion or the timeout. A negative timeout never expires.
  void submit_and_sleep(std::int64_t timeout_ns);

  /// Returns true if completions are ready, or will be after submit_and_gather().
  [[nodiscard]] bool has_completions() const;

  /// Returns true if operations are queued that the kernel has not seen.
  [[nodiscard]] bool has_submissions() const { return io_uring_sq_ready(&ring_) != 0 || !waiting_.empty(); }

  /// Calls `sink(const RingCompletion&)` for each ready completion. Returns the count.
  template <class Sink>
  int reap(Sink&& sink) {
    int total = 0;
    for (;;) {
      const unsigned count = take(reaped_);
      for (unsigned i = 0; i < count; ++i) sink(reaped_[i]);
      total += static_cast<int>(count);
      if (count < reaped_.size()) return total;
    }
  }

  /// Returns how often the ring was submitted to, polled or waited on. With SQPOLL, few of these operations need a
  /// system call. Thread-safe.
  [[nodiscard]] std::uint64_t enters() const { return enters_.value(); }
  /// Returns how often the completion queue overflowed. An overflow loses no completions. Thread-safe.
  [[nodiscard]] std::uint64_t overflows() const { return overflows_.value(); }

 private:
  int open_with(const io_uring_params& params, std::span<const unsigned> steps, std::uint32_t submission_entries,
                std::uint32_t completion_entries);
  int try_flag_sets(const io_uring_params& wanted, std::span<const unsigned> steps, std::uint32_t submission_entries,
                    std::uint32_t completion_entries);
  io_uring_sqe* next_entry();
  void submit();
  void move_waiting();
  void check(const char* operation, int result);
  unsigned take(std::span<RingCompletion> batch);
  [[nodiscard]] unsigned kernel_flags() const;

  std::array<RingCompletion, 256> reaped_;  // Not a local variable, which each reap() would initialise.
  io_uring ring_{};
  bool open_ = false;
  bool bound_ = false;
  unsigned setup_flags_ = 0;
  unsigned completion_entries_ = 0;
  std::deque<io_uring_sqe> waiting_;  ///< Backlog of entries that did not fit in the submission queue.
  Counter enters_;
  Counter overflows_;
  std::thread::id owner_;
};

}  // namespace lockstep::io
