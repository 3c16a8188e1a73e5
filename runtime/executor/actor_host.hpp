// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Owns an executor's shards and runs each actor message handler atomically, by tracking its writes and buffering its
/// output ("effects": replies and messages to actors). Each shard keeps a running hash of its effects.
///
/// A handler that throws, exhausts its actor's memory or exceeds a limit is rolled back, including its writes,
/// allocations, timers, counters, effects and the creation of the actor. Only a failure report (`trap`) remains.
///
/// Executor thread only.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/detail/effects.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "lockstep/detail/write_barrier.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/actor_metrics.hpp"
#include "runtime/executor/call_manager.hpp"
#include "runtime/executor/delivery.hpp"
#include "runtime/executor/handler_environment.hpp"
#include "runtime/executor/invocation_monitor.hpp"
#include "runtime/executor/invocation_observer.hpp"
#include "runtime/executor/publisher_watch.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/executor/timer_index.hpp"
#include "runtime/executor/trap_reporter.hpp"

namespace lockstep {

class EvidenceRecorder;

class ActorHost {
 public:
  /// Creates the shards assigned to executor `index` by executor_of(). `application` and `monitor` must outlive this
  /// object.
  ActorHost(const Application& application, const Genesis& genesis, std::uint32_t index, std::uint32_t executors,
            InvocationMonitor& monitor);

  /// Runs the handler for `delivery` in shard `home.shard`. Returns the handler's output in order, or one failure
  /// report if it failed. The result is already included in the shard's output hash and is valid until the next call.
  [[nodiscard]] std::span<const std::byte> deliver(const Delivery& delivery, const Home& home, std::uint64_t batch);

  /// Treats a message as failed without running its handler, and returns the encoded failure report. A periodic timer
  /// is cancelled if two of its firings in a row are rejected in this way.
  [[nodiscard]] std::span<const std::byte> reject(const Delivery& delivery, const Home& home, TrapKind kind);

  /// What a query does if its actor does not exist: fail, or run on a temporary, newly constructed actor. The query
  /// always fails if the actor type has start(), or has a `Creates` list that restricts which messages create it.
  enum class IfMissing : bool { trap, use_initial_state };
  /// Runs a read-only query on the current state. Returns its replies, or one trap effect if the handler failed.
  [[nodiscard]] std::span<const std::byte> reply(const Delivery& query, const Home& home,
                                                 IfMissing if_missing = IfMissing::trap);

  /// Runs a function supplied by lockstep as a query on `actor`, so that failures in any application code that it calls
  /// are caught. Stream reads use this to call may_read(). Returns the kind of failure, or TrapKind::none. Discards any
  /// replies.
  [[nodiscard]] TrapKind inspect(const Actor& actor, const Handler& handler, const Delivery& query);
  [[nodiscard]] PublisherWatch& publishers() { return publishers_; }

  /// Starts collecting output that no handler produced, such as session events. end_own_effects() adds that output to
  /// the shard's effects hash and returns it.
  [[nodiscard]] EffectStage& begin_own_effects();
  [[nodiscard]] std::span<const std::byte> end_own_effects(std::uint32_t shard);

  /// Removes a due timer, or reschedules it if it is periodic. Returns the timer's message, whose payload is valid
  /// until the next call. Returns nullopt if the timer was cancelled.
  [[nodiscard]] std::optional<Delivery> take_timer(const TimerIndex::Entry& entry, std::int64_t now_ns);
  /// Returns the earliest deadline of any live timer, or INT64_MAX.
  [[nodiscard]] std::int64_t earliest_deadline_ns();
  [[nodiscard]] TimerIndex& timers() { return timers_; }
  /// Returns the timers that the latest handler set.
  [[nodiscard]] std::span<const StagedTimer> new_timers() const { return stage_.timers(); }

  /// Deletes the actors that called Context::stop(). Call at the end of each batch, before hashing the state.
  void remove_stopped();

  /// Sets the observer of all handlers and queries, which may be null. Call only between handlers.
  void observe_invocations(InvocationObserver* observer) {
    observer_ = observer;
    barrier_.observe_writes(observer);
  }
  [[nodiscard]] InvocationObserver* invocation_observer() const { return observer_; }

  /// Sets the object that records each handler's writes and output for diagnosing divergence. May be null. Call only
  /// between batches.
  void record_to(EvidenceRecorder* evidence) { recorder_ = evidence; }
  [[nodiscard]] EvidenceRecorder* recorder() const { return recorder_; }
  /// Returns the invocation that is running.
  [[nodiscard]] const InvocationInfo& invocation() const { return monitor_.current(); }

  /// Sets the sink for Context::log(). Null disables logging.
  void log_to(LogSink* sink) { log_sink_ = sink; }

  /// Restores one snapshot arena into a new host; call in snapshot order. `key` is the actor key, or the index of an
  /// internal shard arena if `actor_type` is 0. The host is unusable after an error.
  [[nodiscard]] Result<void> restore_arena(std::uint32_t number, std::uint32_t actor_type, std::uint64_t key,
                                           std::uint64_t image_bytes, GrowingBuffer buffer);

  /// Returns an actor of this executor, or null. The result is valid until the next call to this object.
  [[nodiscard]] Actor* find(const Address& address) {
    const Home home = home_of(address, genesis_.shards);
    return shards_[home.shard]->find(address, home.hash);
  }
  /// Returns shard `number`, which must belong to this executor.
  [[nodiscard]] Shard& shard(std::uint32_t number) { return *shards_[number]; }
  [[nodiscard]] Shard& shard_of(const Address& address) { return shard(home_of(address, genesis_.shards).shard); }
  [[nodiscard]] bool owns(std::uint32_t number) const { return shards_[number] != nullptr; }
  /// Returns the ids of this executor's shards in ascending order.
  [[nodiscard]] std::span<const std::uint32_t> owned() const { return owned_; }
  [[nodiscard]] HandlerEnvironment& environment() { return environment_; }
  [[nodiscard]] TrapReporter& traps() { return traps_; }
  [[nodiscard]] const CallManager& calls() const { return calls_; }
  [[nodiscard]] ActorMetrics& metrics() { return metrics_; }
  /// Updates the metrics that describe whole shards. Call only between handlers.
  void measure_shards();

 private:
  [[nodiscard]] TrapKind run(Shard& shard, const Delivery& delivery, std::uint64_t hash, const Handler& handler);
  [[nodiscard]] TrapKind call(Actor& actor, bool fresh, const Handler& handler, const Delivery& delivery);
  [[nodiscard]] TrapKind run_query(const Actor& actor, const Handler& handler, const Delivery& query);
  [[nodiscard]] TrapKind query_initial_state(Shard& shard, const Handler& handler, const Delivery& query);
  void stage_failure(const Delivery& delivery, const Home& home, TrapKind trap);
  void postpone(const Delivery& outcome, const Home& home, TrapKind trap);
  [[nodiscard]] EffectHeader header_of(const Delivery& delivery) const;
  void index_timers(const Actor& actor);
  [[nodiscard]] Actor* owner_of(const TimerIndex::Entry& entry);
  [[nodiscard]] bool has_timer(const TimerIndex::Entry& entry);
  static void hash_effects(Shard& shard, std::span<const std::byte> effects);

  const Application& application_;
  InvocationMonitor& monitor_;
  Genesis genesis_;
  HandlerEnvironment environment_{genesis_.hash_secret};
  LogSink* log_sink_ = nullptr;
  std::unique_ptr<std::byte[]> log_;  // The undo log. Uninitialised, so that only the used part takes physical memory.
  InvocationObserver* observer_ = nullptr;
  EvidenceRecorder* recorder_ = nullptr;
  WriteBarrier barrier_;
  EffectStage stage_;
  TimerIndex timers_;
  std::vector<std::unique_ptr<Shard>> shards_;  // Indexed by shard; null if owned by another executor.
  std::vector<std::uint32_t> owned_;
  std::vector<std::byte> timer_payload_;
  std::uint64_t batch_ = 0;       // Index of the current batch.
  std::vector<Address> stopped_;  // Actors that stopped in the current batch, in order.
  TrapReporter traps_{application_};
  CallManager calls_{application_};
  ActorMetrics metrics_{application_.actors()};
  PublisherWatch publishers_;
};

}  // namespace lockstep
