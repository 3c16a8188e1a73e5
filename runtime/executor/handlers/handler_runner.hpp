// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The life cycle that all handlers share, whether a message or a transaction has caused them:
///
///     prepare() ──▶ call() ──▶ commit(), then note_committed()
///         └───────────┴──────▶ undo()
///
/// The caller passes the actor's ActorStep, and runs the first two functions inside TrapReporter::guard(). Executor
/// thread only.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/transaction.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/crash/invocation_monitor.hpp"
#include "runtime/executor/actor_store.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/handlers/actor_step.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"

namespace lockstep {

class EvidenceRecorder;
class HostedObjects;

/// Selects an instance of the code that runs a handler. The first two leave out the checks that they cannot need.
enum class Path : std::uint8_t {
  request,  ///< A client's request, in a batch that has no observer, breakpoint or skip.
  message,  ///< A message from an actor, in such a batch.
  general,
};

/// Returns the delivery that runs an actor's upgraded(). Like a timer's, it has no client and starts a cascade.
[[nodiscard]] Delivery upgrade_delivery(const Address& actor, std::uint64_t cause_seq, std::int64_t stamp_ns);

/// Tells how a handler relates to its actor's step.
enum class Visit : std::uint8_t {
  delivered,  ///< It handles the delivered message, and begins the step.
  first,      ///< It is invoked, and begins the step.
  later,      ///< It is invoked, and an earlier handler of the actor has returned.
  self,       ///< It is invoked by a running handler of the same actor.
};

class HandlerRunner {
 public:
  HandlerRunner(const Genesis& genesis, ActorStore& actors, InvocationMonitor& monitor, HostedObjects& hosted)
      : stage_(genesis), environment_(genesis.hash_secret), actors_(actors), monitor_(monitor), hosted_(hosted) {}

  /// Begins the step if necessary, and runs the constructor and start() of a new actor. Returns the actor's header.
  template <Path path, Visit visit>
  ActorHeader& prepare(ActorStep& step, Transaction& context, const Delivery& delivery,
                       const Application::Dispatch& dispatch);
  /// Runs the handler function `handle`. `header` is the result of prepare().
  template <Path path, Visit visit>
  void call(ActorStep& step, ActorHeader& header, Transaction& context, auto handle, const std::byte* message);

  /// Checks a handler that has stopped its actor, or that ran while a stop was postponed. May trap.
  static void check_stop(const Actor& actor, const Delivery& delivery);
  /// Returns true if a HeldStream keeps the actor from stopping.
  [[nodiscard]] static bool has_held_events(const Actor& actor);

  /// Commits a step that has set `timers`. If there is a recorder(), `record(is_hashed)` must make it commit the arena.
  template <Path path>
  void commit(ActorStep& step, Shard& shard, const auto& timers, const auto& record);
  /// Applies what an actor has published, scheduled or stopped. All steps of the delivery must have been committed.
  void note_committed(const ActorStep& step, bool has_events, std::span<const StagedTimer> timers);
  void undo(ActorStep& step, TrapKind trap) {
    step.undo();
    if (reports_undo_) report_undo(step, trap);
  }

  /// `recorder` may be null. Call only between handlers.
  void set_recorder(EvidenceRecorder* recorder) { recorder_ = recorder; }
  [[nodiscard]] InvocationObserver* observer() const { return observer_; }
  [[nodiscard]] EvidenceRecorder* recorder() const { return recorder_; }
  /// Returns the buffer for the output of the running handler.
  [[nodiscard]] EffectStage& stage() { return stage_; }
  [[nodiscard]] const EffectStage& stage() const { return stage_; }
  [[nodiscard]] HandlerEnvironment& environment() { return environment_; }
  [[nodiscard]] TrapReporter& traps() { return traps_; }

 protected:
  void set_observer(InvocationObserver* observer) {
    observer_ = observer;
    reports_undo_ = observer != nullptr || actors_.application().has_hosted_objects();
  }
  [[nodiscard]] ActorStore& actors() const { return actors_; }
  [[nodiscard]] const InvocationMonitor& monitor() const { return monitor_; }

 private:
  void start_actor(const Actor& actor, Transaction& context, bool is_delivered);
  void report_undo(const ActorStep& step, TrapKind trap);

  EffectStage stage_;
  HandlerEnvironment environment_;
  InvocationObserver* observer_ = nullptr;
  EvidenceRecorder* recorder_ = nullptr;
  ActorStore& actors_;
  InvocationMonitor& monitor_;
  HostedObjects& hosted_;
  bool reports_undo_ = actors_.application().has_hosted_objects();  // To the hosted objects or to an observer.
  TrapReporter traps_{actors_.application()};
};

template <Path path, Visit visit>
inline ActorHeader& HandlerRunner::prepare(ActorStep& step, Transaction& context, const Delivery& delivery,
                                           const Application::Dispatch& dispatch) {
  if constexpr (visit == Visit::delivered || visit == Visit::first)
    step.begin<path == Path::general>(dispatch.first_block_bytes);
  if constexpr (visit == Visit::later) step.begin_handler();

  ActorHeader& header = step.header();
  if constexpr (visit != Visit::self) {
    header.last_now_ns = std::max(header.last_now_ns, delivery.stamp_ns);
    step.arena.reserve_capacity(std::uint64_t{header.reserved_units} * 16);
  }

  context.begin(delivery, *dispatch.type, header);
  if constexpr (visit == Visit::delivered)
    context.owes_answer_ = path != Path::request && delivery.role == MessageRole::call;

  if constexpr (visit != Visit::self) {
    const bool is_new = header.invocations == 0;
    ++header.invocations;
    if (is_new) [[unlikely]]
      start_actor(step.actor, context, visit == Visit::delivered);
  }
  return header;
}

template <Path path, Visit visit>
inline void HandlerRunner::call(ActorStep& step, ActorHeader& header, Transaction& context, auto handle,
                                const std::byte* message) {
  if (path == Path::general && observer_ != nullptr) [[unlikely]]
    observer_->prepare_stack();
  if constexpr (visit == Visit::delivered) {
    environment_.reset();
  } else {
    environment_.reset_errno();
  }

  handle(reinterpret_cast<std::byte*>(&header + 1), message, context);
  if constexpr (visit != Visit::self) step.end_handler();
}

template <Path path>
inline void HandlerRunner::commit(ActorStep& step, Shard& shard, const auto& timers, const auto& record) {
  const bool has_used_allocator = step.arena.has_used_allocator();
  step.commit<path == Path::general>([&] {
    shard.memory.commit(step.arena, [&](bool is_hashed) {
      if (recorder_ == nullptr) return step.arena.commit();
      record(is_hashed);
    });
  });

  if (path == Path::general && observer_ != nullptr) [[unlikely]]
    observer_->settled(step.actor, TrapKind::none, timers);
  if (has_used_allocator) actors_.note_allocations(step.actor, step.arena.old_header());
}

}  // namespace lockstep
