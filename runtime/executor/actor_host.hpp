// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Owns an executor's shards and runs each actor message handler atomically, by tracking its writes and buffering its
/// output ("effects": replies and messages to actors).
///
/// A handler that throws, exhausts its actor's memory or exceeds a limit is rolled back, including its writes,
/// allocations, timers, counters, effects and the creation of the actor. Only a failure report (`trap`) remains. If the
/// message was a call, that report is the call's outcome. If the handler was answered() or failed(), the outcome is
/// stored and retried by a timer (actors/src/messages/calls.hpp). A timer whose handler fails is retried too.
///
/// An actor that waits for upgraded() runs no other handler. The Executor delivers upgraded() before a message to such
/// an actor, and invoke() runs it inside the transaction.
///
/// A handler and those that it invokes (lockstep/transaction.hpp) are one transaction. The ActorStep of each actor
/// stays open until the first handler returns. All steps are then committed, which cannot fail, or all are undone.
/// Every handler goes through call_handler(), and every step ends in commit() or undo().
///
/// Executor thread only.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "control_generated.h"
#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/crash/invocation_monitor.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/handlers/actor_reader.hpp"
#include "runtime/executor/handlers/actor_step.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"
#include "runtime/executor/handlers/participants.hpp"
#include "runtime/executor/handlers/random_numbers.hpp"
#include "runtime/executor/hosted/hosted_objects.hpp"
#include "runtime/executor/indexes/change_watch.hpp"
#include "runtime/executor/indexes/derived_state.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/executor/snapshots/actor_loader.hpp"

namespace lockstep {

class Compactor;
class EffectRouter;
class EvidenceRecorder;
class SessionTable;

/// Selects an instance of the code that runs a handler. The first two leave out the checks that they cannot need.
enum class Path : std::uint8_t {
  request,  ///< A client's request, in a batch that has no observer, breakpoint or skip.
  message,  ///< A message from an actor, in such a batch.
  general,
};

/// Returns the delivery that runs an actor's upgraded(). Like a timer's, it has no client and starts a cascade.
[[nodiscard]] Delivery upgrade_delivery(const Address& actor, std::uint64_t cause_seq, std::int64_t stamp_ns);

class ActorHost final : private detail::Invoker {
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
  ~ActorHost();

  /// Call before any other function.
  void connect(const Services& services) {
    services_ = services;
    derived_.connect(*services.sessions);
  }

  /// Prepares the calling thread for deliver() and take_timer(), until the result is destroyed.
  [[nodiscard]] CurrentArena enter_thread(bool is_prepared = false) {
    if (!is_prepared) prepare_thread();
    return CurrentArena(first_.arena);
  }
  /// Does the part of enter_thread() that lasts until the thread runs application code.
  void prepare_thread() {
    environment_.enter_thread();
    monitor_.enter_thread();
  }

  /// Runs the handler for `delivery` in `shard`, unless it is skipped. Returns the handler's output in
  /// order, or one failure report. The messages of other actors in a transaction have been routed already. The result
  /// is valid until the next handler or query.
  template <Path path>
  [[nodiscard]] std::span<const std::byte> deliver(const InvocationInfo& info, const Delivery& delivery, Shard& shard);

  /// Returns the other actors of the latest handler's transaction, if it has committed. Valid as long as its output.
  [[nodiscard]] std::span<Participant* const> participants() const {
    return stage_.has_invoked() ? committed_ : std::span<Participant* const>();
  }
  /// Returns the number of handlers that transactions have invoked.
  [[nodiscard]] std::uint64_t invoked_handlers() const { return invoked_handlers_; }

  /// A null dereference or a failed assert() in a handler jumps here. Call sigsetjmp() on it before deliver(), and
  /// finish_after_jump() after a jump.
  [[nodiscard]] sigjmp_buf& landing() { return landing_; }
  /// Returns the message of the latest handler.
  [[nodiscard]] const Delivery& delivery() const { return *context_.delivery_; }
  /// Does the rest of the deliver() that was abandoned, and returns its result.
  [[nodiscard]] std::span<const std::byte> finish_after_jump();

  /// Applies an operator's decision to a StuckHandler of an actor in `shard`. Does nothing if there is none.
  void resolve(const Address& address, TimerId id, control::Resolution resolution, Shard& shard, std::int64_t now_ns);

  /// Makes all earlier positions in the actors' streams invalid, as if the actors had been created in `batch`. The host
  /// can only be saved afterwards.
  void renew_streams(std::uint64_t batch);

  /// Thread-safe.
  [[nodiscard]] bool has_hosted_objects() const { return application_.has_hosted_objects(); }
  /// Returns the actors that have any of the selected objects, in ascending order. Loads all that may have any.
  [[nodiscard]] std::vector<Address> actors_with(HostedObjects::Selection selection);
  /// Saves the selected objects of an actor, after the last handler of `batch`. That counts as an invocation, so that
  /// a crash or a timeout can be skipped.
  Result<void> save_objects(const Address& address, std::uint64_t batch,
                            HostedObjects::Selection selection = HostedObjects::Selection::changed);

  /// Returns the handle that find() attaches between handlers.
  [[nodiscard]] Arena& arena() { return first_.arena; }
  [[nodiscard]] const Application& application() const { return application_; }
  [[nodiscard]] HandlerEnvironment& environment() { return environment_; }
  [[nodiscard]] DerivedState& derived() { return derived_; }
  [[nodiscard]] ChangeWatch& changes() { return changes_; }
  [[nodiscard]] Compactor& compactor() { return *compactor_; }
  [[nodiscard]] HostedObjects& hosted() { return hosted_; }
  [[nodiscard]] EffectStage& stage() { return stage_; }

  /// Returns the message of a due timer of an actor in `shard`. Its payload is valid until the next call. Returns
  /// nullopt if the timer was cancelled or is a compaction's.
  [[nodiscard]] std::optional<Delivery> take_timer(const TimerIndex::Entry& entry, Shard& shard);

  /// Sets a timer that passes `spare_bytes` to Compactor::resume() in the next batch. Does nothing if the actor has no
  /// room for a timer. Call at the end of a batch, whose last timestamp is `now_ns`.
  void postpone_compaction(const Address& address, std::uint64_t spare_bytes, std::int64_t now_ns);

  /// Deletes the actors that called Context::stop(). Call at the end of each batch, before hashing the state.
  void remove_stopped();

  /// Sets the observer of all handlers and queries, which may be null. Call only between handlers.
  void observe_invocations(InvocationObserver* observer) {
    observer_ = observer;
    reports_undo_ = observer != nullptr || has_hosted_objects();
    first_.arena.observe_writes(observer);
  }
  [[nodiscard]] InvocationObserver* invocation_observer() const { return observer_; }

  /// Sets the object that records each handler's writes and output for diagnosing divergence. May be null. Call only
  /// between batches.
  void record_to(EvidenceRecorder* evidence);
  [[nodiscard]] EvidenceRecorder* recorder() const { return recorder_; }
  [[nodiscard]] UndoLog& undo_log() { return first_.arena.undo_log(); }
  /// Returns the invocation that is running. In a transaction, that is the first.
  [[nodiscard]] const InvocationInfo& invocation() const { return monitor_.current(); }

  /// Sets the sink for Context::log(). Null (the default) disables logging. Call between batches.
  void log_to(LogSink* sink);

  /// Adds an actor from a snapshot to a new host; call in snapshot order, once the sessions have been restored. The
  /// host is unusable after an error.
  [[nodiscard]] Result<void> restore_actor(std::uint32_t number, const ShortAddress& expected,
                                           std::uint64_t image_bytes, GrowingBuffer buffer);

  /// Makes this host ask `loader` for each actor that it lacks.
  void load_from(ActorLoader& loader) { loader_ = &loader; }
  [[nodiscard]] ActorLoader* loader() const { return loader_; }
  /// Like restore_actor(), for the stored arena `index`. May be called during a handler.
  [[nodiscard]] Result<void> load_actor(std::uint32_t number, std::uint32_t index, const ShortAddress& expected,
                                        std::uint64_t image_bytes, GrowingBuffer buffer);

  /// Returns an actor of this executor, or null if it does not exist or has stopped. The result is valid until the next
  /// call to this object. A debugger may call this while a handler runs.
  [[nodiscard]] Actor* find(const Address& address);
  /// Returns shard `number`, which must belong to this executor.
  [[nodiscard]] Shard& shard(std::uint32_t number) { return shards_[number]; }
  [[nodiscard]] Shard& shard_of(const ShortAddress& address) { return shards_.of(address); }
  [[nodiscard]] const ShardSet& shards() const { return shards_; }
  [[nodiscard]] bool owns(std::uint32_t number) const { return shards_.owns(number); }
  /// Returns the ids of this executor's shards in ascending order.
  [[nodiscard]] std::span<const std::uint32_t> owned() const { return shards_.owned(); }
  [[nodiscard]] std::uint64_t actor_count() const { return actor_count_; }
  [[nodiscard]] InvocationMonitor& monitor() { return monitor_; }
  [[nodiscard]] TrapReporter& traps() { return traps_; }
  /// Frees memory that only an unusual batch has needed. Call between handlers.
  void trim() {
    committed_ = {};
    participants_.trim();
  }
  [[nodiscard]] ActorMetrics& metrics() { return metrics_; }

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

  /// Tells how a handler relates to its actor's step.
  enum class Visit : std::uint8_t {
    delivered,  ///< It handles the delivered message, and begins the step.
    first,      ///< It is invoked, and begins the step.
    later,      ///< It is invoked, and an earlier handler of the actor has returned.
    self,       ///< It is invoked by a running handler of the same actor.
  };

  // The handler of the delivered message.
  template <Path path>
  [[nodiscard]] TrapKind run(const Delivery& delivery, Shard& shard);
  [[nodiscard]] TrapKind admit_to_restricted(const Delivery& delivery);
  void fire_timer(const Delivery& timer);
  void prepare_commit(const Delivery& delivery);
  void check_runaway();
  void finish_commit(const Delivery& delivery);
  void finish_timer(const Delivery& timer);
  void save_due_objects();
  void roll_back(TrapKind trap, Shard& shard);
  [[nodiscard]] std::span<const std::byte> end_delivery(const Delivery& delivery, Shard& shard, TrapKind trap);
  void stage_failure(const Delivery& delivery, Shard& shard, TrapKind trap);
  void store_stuck_call(const Delivery& outcome, Shard& shard, TrapKind trap);
  void note_stuck_timer(const Delivery& timer, Shard& shard, TrapKind trap);
  void note_failed_upgrade(const Address& address, Shard& shard, TrapKind trap);

  // An operator's decisions.
  void resolve_timer(const Actor& actor, const StuckHandler& stuck, control::Resolution resolution,
                     std::int64_t now_ns);
  void resolve_upgrade(const Actor& actor, control::Resolution resolution);

  // The life cycle of every handler.
  template <Path path, Visit visit>
  void call_handler(ActorStep& step, Transaction& context, const Delivery& delivery,
                    const Application::Dispatch& dispatch);
  void start_actor(const Actor& actor, Transaction& context);
  template <Path path>
  void commit(ActorStep& step, Shard& shard, const auto& timers, const auto& record);
  void undo(ActorStep& step, TrapKind trap);
  void note_committed(const ActorStep& step, bool has_events, std::span<const StagedTimer> timers);

  // The life cycle of an actor.
  [[nodiscard]] std::uint32_t find_arena(Shard& shard, const Address& address);
  [[nodiscard]] std::uint32_t load_arena(Shard& shard, const Address& address);
  [[nodiscard]] bool has_failed_to_load() const { return loader_ != nullptr && loader_->has_failed(); }
  [[nodiscard]] Result<Address> check_image(std::uint32_t number, const ShortAddress& expected,
                                            std::span<const std::byte> image) const;
  void add_restored(const Address& address);
  [[nodiscard]] TrapKind create(const Delivery& delivery, Shard& shard, const Application::Dispatch& dispatch);
  void add_actor(const Actor& actor, const Address& address);
  void remove_if_new(const ActorStep& step, Shard& shard);
  void note_stop(const Actor& actor);
  void change_actor(Shard& shard, std::uint32_t index, const auto& change);

  // The rest of a transaction.
  const std::byte* invoke(const Address& target, std::uint32_t message_type, std::span<const std::byte> request,
                          std::uint32_t answer_type) override;
  void add_participant(Frame& frame, Shard& shard, std::uint32_t index, const Application::Dispatch& dispatch);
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
  void commit_participants(const Delivery& cause);
  void apply_participant_output(const Delivery& cause);
  void roll_back_participants(TrapKind trap);
  void end_transaction();
  const std::byte* open(const Address& actor) override;
  void close() override;

  const Application& application_;
  Genesis genesis_;
  HandlerEnvironment environment_;
  InvocationObserver* observer_ = nullptr;
  EvidenceRecorder* recorder_ = nullptr;
  ActorStep first_;  // Of the actor that gets the delivered message. Between deliveries, its handle serves any actor.
  EffectStage stage_;
  Transaction context_;
  InvocationMonitor monitor_;
  RandomNumbers random_;
  ShardSet shards_;
  DerivedState derived_{application_, shards_};
  std::uint64_t actor_count_ = 0;
  std::vector<std::byte> timer_payload_;
  bool was_timer_stuck_ = false;                // Of the latest timer, like the next field.
  std::optional<std::int64_t> next_firing_ns_;  // Set if it is periodic.
  std::vector<Address> stopped_;                // Actors that stopped in the current batch, in order.
  Services services_;
  ActorLoader* loader_ = nullptr;
  TrapReporter traps_{application_};
  sigjmp_buf landing_;
  ActorMetrics metrics_{application_};
  ChangeWatch changes_;
  std::unique_ptr<Compactor> compactor_;
  HostedObjects hosted_{*this};
  bool reports_undo_ = has_hosted_objects();  // To the hosted objects or to an observer.
  // find() uses these while a handler runs.
  Arena bystander_arena_{UndoLog::min_budget_bytes};
  Actor bystander_{.arena = &bystander_arena_};

  // The running transaction.
  Participants participants_{genesis_.handler_write_bytes};
  std::vector<std::unique_ptr<Frame>> frames_;  // Empty if the application has no transactions.
  std::uint32_t depth_ = 0;                     // The number of frames in use.
  bool has_created_ = false;
  bool has_participant_output_ = false;  // A participant has sent, set a timer, published, stopped or is watched.
  const Frame* failed_frame_ = nullptr;  // Where the pending trap began, if that was an invoked handler.
  TrapKind frame_trap_ = TrapKind::none;
  std::span<Participant* const> committed_;
  std::unique_ptr<std::byte[]> scratch_memory_;
  std::uint64_t invoked_handlers_ = 0;
  ActorReader reader_{genesis_.handler_write_bytes};  // For Transaction::read() of an actor without a step.
  ActorStep* read_step_ = nullptr;                    // The step of the actor that is being read, if it has one.
};

}  // namespace lockstep
