// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tracks each handler call ("invocation") of one executor. Checks whether it must be skipped, and
/// records it for the crash handler and the watchdog. Also recovers from crashed queries. Executor thread only.

#include <atomic>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/application.hpp"
#include "runtime/crash/bans.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/query_bans.hpp"

namespace lockstep {

/// Returns the bytes that malloc() has handed out. Takes time in proportion to the number of free blocks.
[[nodiscard]] std::int64_t allocated_heap_bytes();

class InvocationMonitor {
 public:
  /// The targets of the pointers must outlive the monitor.
  struct Options {
    std::vector<Skip> skips = {};
    InvocationId unskip = {};         ///< Runs as if it had not been skipped, for a debugger.
    CrashMarker* marker = nullptr;    ///< Shows the running handler to the watchdog and to the next process.
    CrashFile* file = nullptr;        ///< If null, a crash is only logged.
    QueryBans* query_bans = nullptr;  ///< If null, a query has no time limit and its crash ends the process.
    Bans* bans = nullptr;             ///< If null, nothing bounds the memory that traps leak.
  };

  /// `delivery` is the variable that points to the message of the running handler.
  InvocationMonitor(const Application& application, Options options, const Delivery* const* delivery);
  InvocationMonitor(const InvocationMonitor&) = delete;
  InvocationMonitor& operator=(const InvocationMonitor&) = delete;

  /// `batch` must stay valid until end_batch().
  void begin_batch(const BatchHeader& batch) {
    context_.batch = &batch;
    if (!options_.skips.empty() || batch_has_skips_) select_skips();
    if (measured_batches_ != 0) measure_heap();
  }
  /// Call on the thread that will run the next handlers.
  void enter_thread() {
    const PreparedThread thread = prepare_thread_for_crashes();
    marker_.thread.store(thread.id, std::memory_order_relaxed);
    marker_.cpu_clock.store(thread.cpu_clock, std::memory_order_relaxed);
  }
  void end_batch() { marker_.next_batch = context_.batch->index + 1; }

  [[nodiscard]] bool batch_has_skips() const { return batch_has_skips_; }
  /// Applies the batch_limits record of the current batch.
  void set_bans(const RecordView& record);
  /// Skips an invocation of the current batch. Only a DeliveryObserver may call this.
  void add_skip(const InvocationId& id) {
    batch_skips_.push_back({id});
    batch_has_skips_ = true;
  }
  [[nodiscard]] bool is_skipped(const InvocationId& id, const Delivery& delivery) const {
    return batch_has_skips() && matches_skip(id, delivery);
  }
  /// Returns true if the invocation is skipped because it has crashed itself, and not just because its handler has.
  [[nodiscard]] bool has_crashed(const InvocationId& id, const Delivery& delivery) const;
  /// Returns the source line of the crash for which a skip covers the invocation, if there is one.
  [[nodiscard]] std::string source_of_skip(const InvocationId& id, const Delivery& delivery) const;
  /// Returns true if the saves that the records of this batch demand must not run. One skip covers them all, because
  /// other actors are likely to crash too, and a skipped save loses nothing.
  [[nodiscard]] bool skips_saves() const;

  /// Accounts for the heap memory of a handler that a null dereference, an assertion or an abort has ended. Such a trap
  /// runs no destructors. `request` is the client's request that led to it, if that is known.
  void note_abandoned(const Delivery& delivery, const std::optional<Skip::Request>& request);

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
  /// See CrashMarker::steps.
  [[nodiscard]] const std::atomic<std::uint64_t>& steps() const { return marker_.steps; }
  [[nodiscard]] bool is_running() const { return marker_.steps.load(std::memory_order_relaxed) % 2 != 0; }
  [[nodiscard]] const InvocationInfo& current() const { return marker_.invocation; }
  /// Records whether the current invocation is running the constructor or start() of a new actor.
  void set_starting(bool is_starting) { marker_.invocation.is_starting = is_starting ? 1 : 0; }

  /// Returns the monitor of the invocation that the calling thread is running, or null.
  [[nodiscard]] static InvocationMonitor* of_this_thread() {
    return active_crash_context == nullptr ? nullptr : active_crash_context->monitor;
  }
  /// These two functions enclose the rebuild of a hosted object. Its time and memory do not count for the running
  /// invocation. Its crash ends the process, and never leads to an automatic skip.
  void pause();
  void resume();
  /// Keeps all later crashes from leading to an automatic skip.
  void note_wrong_object() { context_.has_wrong_object = true; }

  struct QueryCall {
    const Handler& handler;
    const std::byte* root;
    const std::byte* payload;
    GlobalQuery& context;
  };
  /// Runs a query handler. Traps if the handler crashes, times out or has been suspended after earlier failures. After
  /// a crash or timeout, the destructors of the handler's local variables do not run.
  void run_query(const QueryCall& call, const Delivery& query);
  /// Adds the cost of a rebuild to the failure of `query`, which has made it necessary.
  void charge_query(const Delivery& query, const Handler& handler, const QueryBans::Failure& rebuild) const;

 private:
  void select_skips();
  void measure_heap();
  void shift_baselines(std::int64_t sign);
  [[nodiscard]] bool matches_skip(const InvocationId& id, const Delivery& delivery) const;
  [[nodiscard]] bool try_query(const QueryCall& call, TimeLimit limit);
  void leave_query();
  void fail_query(const QueryBans::Source& source, QueryBans::Failure failure, const StringKey& key);
  [[nodiscard]] std::int64_t resident_bytes();

  Options options_;
  std::unique_ptr<CrashMarker> own_marker_;
  CrashMarker& marker_;
  std::vector<Skip> batch_skips_;           // The skips that affect the current batch.
  std::vector<HandlerBan> bans_;            // Those of its batch_limits record.
  bool batch_has_skips_ = false;            // One of those two is not empty.
  int measured_batches_ = 0;                // The number of batches for which heap_bytes_ is still kept.
  std::optional<std::int64_t> heap_bytes_;  // At the start of the batch, or after its latest trap.
  std::int64_t measured_leak_bytes_ = 0;
  std::int64_t measured_leaks_ = 0;
  Descriptor memory_statistics_;
  CrashContext context_;
  TimeLimit paused_limit_ = TimeLimit::handler;
  std::uint64_t paused_step_ = 0;  // Of the latest invocation that has paused. The next two are its totals.
  std::int64_t paused_ns_ = 0;
  std::int64_t paused_resident_bytes_ = 0;
};

}  // namespace lockstep
