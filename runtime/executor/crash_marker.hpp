// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A crash marker records which handler an executor is running, so that a crash can be attributed to it. A node keeps
/// its markers in a file that survives a process crash (see crash_markers.hpp). Only the executor's thread and its
/// signal handlers use the fields that are not atomic.

#include <atomic>
#include <cstddef>
#include <cstdint>

#include "journal/format/invocation_id.hpp"

namespace lockstep {

enum class InvocationKind : std::uint32_t {
  request,
  message,  ///< A message or call from another actor.
  timer,
  answered,  ///< The caller's answered() handler, which receives the result of a Context::call().
  failed,    ///< The caller's failed() handler, which runs if the called actor's handler failed.
  query,
};

struct InvocationInfo {
  InvocationId id = {};  ///< Zero for a query.
  std::uint64_t key = 0;
  std::uint64_t cause_seq = 0;
  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  InvocationKind kind = InvocationKind::request;
  std::uint32_t is_starting = 0;  ///< 1 while the constructor or start() of a new actor runs.
};
static_assert(sizeof(InvocationInfo) == 48 && offsetof(InvocationInfo, actor_type) == 32);

/// The time limit that the watchdog thread enforces on the running code. `reduced_query` is a shorter limit for a query
/// handler that has failed recently (see query_quarantine.hpp).
enum class TimeLimit : std::uint32_t { handler, query, reduced_query };

/// Saves the in-memory crash markers to their file.
class CrashMarkerStore {
 public:
  /// May block on the disk. Thread-safe, and safe in an executor's signal handler.
  virtual void save() = 0;

 protected:
  ~CrashMarkerStore() = default;
};

/// Records the handler that one executor is running. Relaxed ordering suffices: if the watchdog thread reads a stale
/// value and signals a timeout, the signal handler rechecks `steps` and ignores the signal.
struct alignas(128) CrashMarker {
  InvocationInfo invocation;
  std::atomic<std::uint64_t> steps{0};         ///< Incremented before and after user code, so odd while it runs.
  std::atomic<std::uint64_t> overdue_step{0};  ///< Value of `steps` when the watchdog last detected a timeout.
  /// The first batch that the executor has not finished. 0 if no executor uses the marker.
  std::uint64_t next_batch = 0;
  std::atomic<TimeLimit> limit{TimeLimit::handler};
  std::atomic<std::int32_t> thread{0};  ///< Kernel ID of the executor's thread.
  std::uint32_t has_crashed = 0;        ///< 1 if the handler call in `invocation` crashed the process.
  std::uint32_t zero0 = 0;
  /// The object that copies this marker to its file. Null if no copy is needed, because the marker is memory-mapped or
  /// has no file. This field is always null in the file.
  CrashMarkerStore* store = nullptr;
  std::uint64_t zero1[4] = {};

  void step() { steps.store(steps.load(std::memory_order_relaxed) + 1, std::memory_order_relaxed); }
};
static_assert(sizeof(CrashMarker) == 128 && std::atomic<std::uint64_t>::is_always_lock_free);
static_assert(offsetof(CrashMarker, steps) == 48 && offsetof(CrashMarker, next_batch) == 64);
static_assert(offsetof(CrashMarker, has_crashed) == 80);

}  // namespace lockstep
