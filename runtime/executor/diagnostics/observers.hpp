// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The interfaces through which debugging tools watch an executor.

#include <cstddef>
#include <span>

#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/write_observer.hpp"
#include "runtime/crash/crash_marker.hpp"
#include "runtime/executor/host_handle.hpp"
#include "runtime/executor/sessions/verdict.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

/// A handler or query that is about to run. The objects are valid until the actor's settled() call.
struct Invocation {
  const Actor& actor;  ///< The same object for all handlers of one actor in a transaction.
  const Handler& handler;
  const Delivery& delivery;    ///< Valid only until after() if it `is_invoked`. Its payload stays valid.
  const InvocationInfo& info;  ///< Valid as long as `delivery`, or only during before() for a query.
  /// False if the actor has run earlier in this transaction. Its arena then has uncommitted writes, and must not move.
  bool is_first = true;
};

/// An InvocationObserver is called around each handler and query that an ActorHost runs, and for each write to an
/// arena. The constructor and start() of an actor are part of its first invocation. Only offline tools and TestKit set
/// an observer. All calls are made on the executor thread, and must not throw.
///
/// In a transaction, the calls to before() and after() are nested like the handlers. After the outermost after(),
/// settled() is called once for each actor, in the order of their first handlers.
class InvocationObserver : public WriteObserver {
 public:
  /// Called before user code runs. The arena of a new actor holds only an ArenaHeader at this point.
  virtual void before(const Invocation& invocation) = 0;
  /// Called for a new actor, after its constructor and start() and before the handler.
  virtual void started() {}
  /// Called directly before an actor's start() and before a handler. An observer can fill the unused stack with garbage
  /// here, to expose reads of uninitialised variables.
  virtual void prepare_stack() {}
  /// Called when user code has returned or trapped, before its writes and `effects` are committed or discarded.
  virtual void after(TrapKind /*trap*/, std::span<const std::byte> /*effects*/) {}
  /// Called after the commit, or after the rollback if there is a `trap`. `timers` are those that the actor has set. An
  /// actor that called Context::stop() still exists at this point.
  virtual void settled(const Actor& /*actor*/, TrapKind /*trap*/, std::span<const StagedTimer> /*timers*/) {}
  /// Called between handlers, before an attempt to compact an actor. All its offsets may then change.
  virtual void before_compaction(const Actor& /*actor*/) {}
  /// Called between handlers, around an attempt to save a hosted object and to construct it again. The writes of a save
  /// are not reported, and the arena may move.
  virtual void before_save(const Actor& /*actor*/, const detail::HostedField& /*field*/) {}
  virtual void after_save(const Actor& /*actor*/, const detail::HostedField& /*field*/) {}
  /// Called around the rebuild of a hosted object, inside a handler, a query or a save.
  virtual void before_rebuild(const detail::Rebuild& /*rebuild*/) {}
  virtual void after_rebuild(const detail::Rebuild& /*rebuild*/) {}
  /// Called around the loading of an actor from a snapshot, which a replay may do inside a handler.
  virtual void before_load() {}
  virtual void after_load() {}
  void on_write_event(const Arena&, WriteEvent, std::uint64_t, std::uint64_t) override {}

 protected:
  ~InvocationObserver() = default;
};

struct ObservedDelivery {
  InvocationId id;
  InvocationKind kind;
  std::uint32_t round;
  const Delivery& delivery;
  HostHandle host;
};

/// A DeliveryObserver is called before and after an Executor delivers each message, even if no handler runs because the
/// message is skipped or its actor does not exist. A whole transaction is one delivery. Only offline tools set
/// one. All calls are made on the executor thread.
class DeliveryObserver {
 public:
  virtual void begin_delivery(const ObservedDelivery& /*observed*/) {}
  /// Called after the commit or rollback. `effects` holds the handler's output or the report of its trap.
  virtual void end_delivery(const ObservedDelivery& /*observed*/, std::span<const std::byte> /*effects*/) {}
  /// Called when a reply reaches the shard that received request `seq`. The client gets only the first.
  virtual void replied(std::uint64_t /*seq*/, const EffectHeader& /*reply*/) {}
  /// Called if request `seq` does not run, because it is a retry or is rejected.
  virtual void declined(std::uint64_t /*seq*/, Verdict /*verdict*/) {}
  /// Called at the end of a batch for each actor that was compacted. Its values are the same, at new offsets.
  virtual void compacted(const Actor& /*actor*/) {}

 protected:
  ~DeliveryObserver() = default;
};

}  // namespace lockstep
