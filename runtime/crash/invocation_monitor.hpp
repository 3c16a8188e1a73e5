// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tracks each handler call ("invocation") of one executor. Checks whether it must be skipped, and
/// records it for the crash handler and the watchdog. Also recovers from crashed queries. Executor thread only.

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <memory>
#include <vector>

#include "base/descriptor.hpp"
#include "lockstep/application.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/query_quarantine.hpp"

namespace lockstep {

class InvocationMonitor {
 public:
  /// The targets of the pointers must outlive the monitor.
  struct Options {
    std::vector<InvocationId> skips = {};   ///< Handler calls to skip, in ascending order.
    CrashMarker* marker = nullptr;          ///< Records a crash for the next start. If null, it is only logged.
    QueryQuarantine* quarantine = nullptr;  ///< If null, a query has no time limit and its crash ends the process.
  };

  /// `delivery` is the variable that points to the message of the running handler.
  InvocationMonitor(const Application& application, Options options, const Delivery* const* delivery);
  InvocationMonitor(const InvocationMonitor&) = delete;
  InvocationMonitor& operator=(const InvocationMonitor&) = delete;

  void begin_batch(std::uint64_t batch);
  /// Call on the thread that will run the next handlers.
  void enter_thread() { marker_.thread.store(prepare_thread_for_crashes(), std::memory_order_relaxed); }
  void end_batch() { marker_.next_batch = batch_ + 1; }

  [[nodiscard]] bool batch_has_skips() const { return batch_has_skips_; }
  /// Adds an invocation of the current batch to Options::skips. Only a DeliveryObserver may call this.
  void add_skip(const InvocationId& id) {
    options_.skips.insert(std::ranges::lower_bound(options_.skips, id), id);
    batch_has_skips_ = true;
  }
  /// Returns true if the invocation is listed in Options::skips, or repeats one that is.
  [[nodiscard]] bool is_skipped(const InvocationId& id, const Delivery& delivery) {
    return batch_has_skips_ && matches_skip(id, delivery);
  }

  // enter() and leave() tell the crash handler which handler call is running. The fences keep the compiler from
  // reordering the stores, because a signal can interrupt this thread at any point.
  void enter(const InvocationInfo& invocation) {
    marker_.invocation = invocation;
    marker_.step();
    std::atomic_signal_fence(std::memory_order_seq_cst);
    active_crash_context = &context_;
    std::atomic_signal_fence(std::memory_order_seq_cst);
  }
  void leave() {
    std::atomic_signal_fence(std::memory_order_seq_cst);
    active_crash_context = nullptr;
    std::atomic_signal_fence(std::memory_order_seq_cst);
    marker_.step();
  }
  [[nodiscard]] bool is_running() const { return marker_.steps.load(std::memory_order_relaxed) % 2 != 0; }
  [[nodiscard]] const InvocationInfo& current() const { return marker_.invocation; }
  /// Records whether the current invocation is running the constructor or start() of a new actor.
  void set_starting(bool is_starting) { marker_.invocation.is_starting = is_starting ? 1 : 0; }

  struct QueryCall {
    const Handler& handler;
    const std::byte* root;
    const std::byte* payload;
    GlobalQuery& context;
  };
  /// Runs a query handler. Traps if the handler crashes, times out or has been suspended after earlier failures. After
  /// a crash or timeout, the destructors of the handler's local variables do not run.
  void run_query(const QueryCall& call, std::uint64_t connection);

 private:
  struct Skipped {
    std::uint32_t shard;
    Address target;
    std::uint32_t message_type;
    std::uint64_t payload_hash;
  };

  [[nodiscard]] bool matches_skip(const InvocationId& id, const Delivery& delivery);
  [[nodiscard]] bool try_query(const QueryCall& call, TimeLimit limit);
  void leave_query();
  void fail_query(const QueryQuarantine::Source& source, QueryQuarantine::Failure failure, const StringKey& key);
  [[nodiscard]] std::int64_t resident_bytes();

  Options options_;
  std::unique_ptr<CrashMarker> own_marker_;
  CrashMarker& marker_;
  std::uint64_t batch_ = 0;
  bool batch_has_skips_ = false;
  std::vector<Skipped> skipped_;  // The listed skips of this batch so far.
  Descriptor memory_statistics_;
  CrashContext context_;
};

}  // namespace lockstep
