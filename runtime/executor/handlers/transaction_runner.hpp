// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A HandlerRunner that also runs the handlers that a transaction invokes (lockstep/transaction.hpp), and lets it read
/// other actors.
///
/// The ActorStep of each invoked actor stays open until the transaction's first handler has returned. The ActorHost
/// then ends that handler's own step, and calls commit_invoked(), which cannot fail, or undo_invoked(). An actor that
/// waits for upgraded() runs it inside the transaction. Executor thread only.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "lockstep/transaction.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/crash/invocation_monitor.hpp"
#include "runtime/executor/actor_store.hpp"
#include "runtime/executor/handlers/actor_reader.hpp"
#include "runtime/executor/handlers/actor_step.hpp"
#include "runtime/executor/handlers/handler_runner.hpp"
#include "runtime/executor/handlers/participants.hpp"

namespace lockstep {

class EffectRouter;

class TransactionRunner final : public detail::Invoker, public HandlerRunner {
 public:
  struct Parts {
    ActorStore& actors;
    InvocationMonitor& monitor;
    HostedObjects& hosted;
    detail::RandomSource& random;
    ActorStep& first;            ///< The step of the transaction's first handler.
    Transaction& first_context;  ///< Its context, which must invoke through this object.
  };
  /// The invoked handler in which a trap began.
  struct Failure {
    const Delivery* delivery = nullptr;  ///< Null if it began in the first handler.
    TrapKind trap = TrapKind::none;
  };

  TransactionRunner(const Parts& parts, const Genesis& genesis);

  /// Call before the first transaction. `invocations` counts those of the batch so far, by shard.
  void connect(EffectRouter& router, std::span<std::uint32_t> invocations) {
    router_ = &router;
    invocations_ = invocations;
  }
  void log_to(LogSink* sink);
  /// `observer` may be null. Call only between handlers.
  void observe(InvocationObserver* observer) {
    set_observer(observer);
    first_.arena.observe_writes(observer);
    participants_.observe_writes(observer);
  }

  /// Commits the invoked actors, and routes their messages. `cause` is the message of the first handler.
  void commit_invoked(const Delivery& cause);
  void undo_invoked(TrapKind trap);
  /// Ends the invoked handlers that a jump out of the transaction has abandoned. Call undo_invoked() afterwards.
  void unwind(TrapKind trap);
  /// Returns the failure of the latest transaction, and forgets it. It is valid until the next handler.
  [[nodiscard]] Failure take_failure() { return std::exchange(failure_, {}); }

  /// Returns the invoked actors of the latest handler's transaction, if it has committed. Valid as long as its output.
  [[nodiscard]] std::span<Participant* const> participants() const {
    return stage().has_invoked() ? committed_ : std::span<Participant* const>();
  }
  /// Returns the invoked actors of the running transaction.
  [[nodiscard]] std::span<Participant* const> running_participants() const { return participants_.all(); }
  /// Returns the handle through which read() has last opened an actor that takes no part in its transaction.
  [[nodiscard]] const Arena& read_arena() { return reader_.arena(); }
  /// Returns the number of handlers that transactions have invoked.
  [[nodiscard]] std::uint64_t invoked_handlers() const { return invoked_handlers_; }
  /// Frees memory that only an unusual transaction has needed. Call between handlers.
  void trim() {
    committed_ = {};
    participants_.trim();
  }

 private:
  /// A running handler that a transaction has invoked.
  struct Frame {
    Transaction context;
    Transaction* invoker;
    Delivery delivery = {.is_invoked = true};  ///< Its `answer` has the type that the invoker expects, or 0.
    EffectStage::Mark mark = {};
    InvocationInfo info = {};            ///< Set only for an observer or for evidence.
    Participant* participant = nullptr;  ///< Null for the actor of the transaction's first handler.
  };

  const std::byte* invoke(const Address& target, std::uint32_t message_type, std::span<const std::byte> request,
                          std::uint32_t answer_type) override;
  [[nodiscard]] const std::byte* invoke_new_actor(Frame& frame, Shard& shard, const Application::Dispatch& dispatch);
  [[nodiscard]] const std::byte* invoke_again(Frame& frame, Shard& shard, const Application::Dispatch& dispatch);
  [[nodiscard]] const std::byte* invoke_waiting(Frame& frame, Shard& shard, std::uint32_t index,
                                                const Application::Dispatch& dispatch);
  [[nodiscard]] const std::byte* reject(Frame& frame, TrapKind trap);
  template <Visit visit>
  [[nodiscard]] const std::byte* run_invoked(Frame& frame, ActorStep& step, Shard& shard,
                                             const Application::Dispatch& dispatch);
  void identify_invoked(Frame& frame, const Shard& shard);
  void observe_invoked(Frame& frame, const Shard& shard, const Actor& actor, const Handler& handler, bool is_first);
  [[nodiscard]] const std::byte* finish_invoked(Frame& frame, bool is_self);
  [[nodiscard]] const std::byte* take_output(const Frame& frame, bool is_self);
  void note_failure(const Frame& frame);
  void apply_output(const Delivery& cause);
  void end();
  const std::byte* open(const Address& actor) override;
  void close() override;

  const Application& application_;
  ActorStep& first_;
  Transaction& first_context_;
  EffectRouter* router_ = nullptr;
  std::span<std::uint32_t> invocations_;

  Participants participants_;
  std::vector<std::unique_ptr<Frame>> frames_;  // Empty if the application has no transactions.
  std::uint32_t depth_ = 0;                     // The number of frames in use.
  bool has_created_ = false;
  bool has_output_ = false;  // A participant has sent, set a timer, published, stopped or is watched.
  Failure failure_;
  std::span<Participant* const> committed_;
  std::unique_ptr<std::byte[]> scratch_memory_;
  std::uint64_t invoked_handlers_ = 0;
  ActorReader reader_;              // For Transaction::read() of an actor without a step.
  ActorStep* read_step_ = nullptr;  // The step of the actor that is being read, if it has one.
};

}  // namespace lockstep
