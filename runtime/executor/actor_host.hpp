// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Delivers a message to an actor, atomically: it tracks the handler's writes, and buffers its output ("effects":
/// replies and messages to actors).
///
/// A handler that throws, exhausts its actor's memory or exceeds a limit is rolled back, including its writes,
/// allocations, timers, counters, effects and the creation of the actor. Only a failure report (`trap`) remains. If the
/// message was a call, that report is the call's outcome.
///
/// An actor that waits for upgraded() runs no other handler. The Executor delivers upgraded() before a message to such
/// an actor. The other subjects of a delivery have their own classes, which the host owns:
///
///     ActorStore          the shards and their actors
///     HandlerRunner       the steps that every handler goes through
///     TransactionRunner   a HandlerRunner that also runs invoked handlers
///     DueTimers           the messages of timers
///     HandlerRetries      the handlers that must still succeed after a failure
///     LostMessages        the sent messages whose handlers have failed
///     HostedObjects       the saves and rebuilds of hosted objects
///
/// Executor thread only.

#include <setjmp.h>  // <csetjmp> need not declare sigjmp_buf.

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/crash/invocation_monitor.hpp"
#include "runtime/executor/actor_store.hpp"
#include "runtime/executor/diagnostics/lost_messages.hpp"
#include "runtime/executor/handlers/actor_step.hpp"
#include "runtime/executor/handlers/due_timers.hpp"
#include "runtime/executor/handlers/handler_retries.hpp"
#include "runtime/executor/handlers/handler_runner.hpp"
#include "runtime/executor/handlers/random_numbers.hpp"
#include "runtime/executor/handlers/transaction_runner.hpp"
#include "runtime/executor/hosted/hosted_objects.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class EffectRouter;
class EvidenceRecorder;
class SessionTable;

class ActorHost {
 public:
  /// The other parts of the executor that a handler needs.
  struct Services {
    SessionTable* sessions = nullptr;
    EffectRouter* router = nullptr;             ///< Takes the messages of the actors that a transaction invokes.
    std::span<std::uint32_t> invocations = {};  ///< The number of invocations in the batch so far, by shard.
  };

  /// Creates the shards assigned to executor `index` by `placement`. `application` must outlive this object.
  ActorHost(const Application& application, const Genesis& genesis, std::uint32_t index, const Placement& placement,
            InvocationMonitor::Options monitor);

  /// Call before any other function.
  void connect(const Services& services);

  /// Prepares the calling thread for deliver() and DueTimers::take(), until the result is destroyed.
  [[nodiscard]] CurrentArena enter_thread(bool is_prepared = false) {
    if (!is_prepared) prepare_thread();
    return CurrentArena(first_.arena);
  }
  /// Does the part of enter_thread() that lasts until the thread runs application code.
  void prepare_thread() {
    environment().enter_thread();
    monitor_.enter_thread();
  }

  /// Runs the handler for `delivery` in `shard`, unless it is skipped. Returns the handler's output in
  /// order, or one failure report. The messages of other actors in a transaction have been routed already. The result
  /// is valid until the next handler or query.
  template <Path path>
  [[nodiscard]] std::span<const std::byte> deliver(const InvocationInfo& info, const Delivery& delivery, Shard& shard);

  /// A null dereference or a failed assert() in a handler jumps here. Call sigsetjmp() on it before deliver(), and
  /// finish_after_jump() after a jump.
  [[nodiscard]] sigjmp_buf& landing() { return landing_; }
  /// Does the rest of the deliver() that was abandoned, and returns its result.
  [[nodiscard]] std::span<const std::byte> finish_after_jump();

  /// Saves the selected objects of an actor, after the last handler of `batch`. That counts as an invocation, so that
  /// a crash or a timeout can be skipped.
  Result<void> save_objects(const Address& address, std::uint64_t batch,
                            HostedObjects::Selection selection = HostedObjects::Selection::changed);

  /// Returns the message of the latest handler.
  [[nodiscard]] const Delivery& delivery() const { return *context_.delivery_; }
  /// Returns the invocation that is running. In a transaction, that is the first.
  [[nodiscard]] const InvocationInfo& invocation() const { return monitor_.current(); }

  /// Sets the observer of all handlers and queries, which may be null. Call only between handlers.
  void observe_invocations(InvocationObserver* observer) { handlers_.observe(observer); }
  [[nodiscard]] InvocationObserver* invocation_observer() const { return handlers_.observer(); }
  /// Sets the object that records each handler's writes and output for diagnosing divergence. May be null. Call only
  /// between batches.
  void record_to(EvidenceRecorder* evidence);
  [[nodiscard]] EvidenceRecorder* recorder() const { return handlers_.recorder(); }
  /// Sets the sink for Context::log(). Null (the default) disables logging. Call between batches.
  void log_to(LogSink* sink);

  [[nodiscard]] const Application& application() const { return application_; }
  [[nodiscard]] ActorStore& actors() { return actors_; }
  [[nodiscard]] const ActorStore& actors() const { return actors_; }
  [[nodiscard]] TransactionRunner& transactions() { return handlers_; }
  [[nodiscard]] const TransactionRunner& transactions() const { return handlers_; }
  [[nodiscard]] DueTimers& timers() { return timers_; }
  [[nodiscard]] HandlerRetries& retries() { return retries_; }
  [[nodiscard]] LostMessages& lost_messages() { return lost_messages_; }
  [[nodiscard]] HostedObjects& hosted() { return hosted_; }
  [[nodiscard]] HandlerEnvironment& environment() { return handlers_.environment(); }
  [[nodiscard]] TrapReporter& traps() { return handlers_.traps(); }
  [[nodiscard]] EffectStage& stage() { return handlers_.stage(); }
  [[nodiscard]] UndoLog& undo_log() { return first_.arena.undo_log(); }
  [[nodiscard]] InvocationMonitor& monitor() { return monitor_; }

 private:
  template <Path path>
  [[nodiscard]] TrapKind run(const Delivery& delivery, Shard& shard);
  [[nodiscard]] TrapKind admit_to_restricted(const Delivery& delivery);
  template <Path path>
  void call_handler(const Delivery& delivery, const Application::Dispatch& dispatch);
  void prepare_commit(const Delivery& delivery);
  void check_runaway();
  void finish_commit(const Delivery& delivery);
  void save_due_objects();
  void roll_back(TrapKind trap, Shard& shard);
  [[nodiscard]] std::span<const std::byte> end_delivery(const Delivery& delivery, Shard& shard, TrapKind trap);
  void stage_failure(const Delivery& delivery, Shard& shard, TrapKind trap);
  void report_trap(const Delivery& delivery, TrapKind trap, const TransactionRunner::Failure& invoked);

  const Application& application_;
  std::uint64_t cascade_bytes_;
  Services services_;
  ActorStep first_;  // Of the actor that gets the delivered message. Between deliveries, its handle serves any actor.
  InvocationMonitor monitor_;
  ActorStore actors_;
  TransactionRunner handlers_;
  Transaction context_;
  RandomNumbers random_;
  sigjmp_buf landing_;
  DueTimers timers_{actors_};
  HandlerRetries retries_{actors_, stage()};
  HostedObjects hosted_{*this};
  LostMessages lost_messages_;
};

}  // namespace lockstep
