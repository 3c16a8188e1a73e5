// SPDX-License-Identifier: Apache-2.0
#pragma once

/// While an InvocationRecorder exists, it describes the invocations that a Replayer runs, in execution order. With
/// several executors, only the order within a shard is fixed. The Replayer must not use `own_threads`. The recorder
/// replaces the executors' observers, log sinks and trap sinks.

#include <functional>
#include <map>
#include <optional>
#include <utility>

#include "replay/core/replayer.hpp"
#include "replay/debugger/change_tracker.hpp"
#include "replay/debugger/cpu_stopwatch.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "runtime/crash/source_finder.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"

namespace lockstep {

/// CausalLinks remembers which invocation sent each undelivered message and set each pending timer. Not thread-safe.
class CausalLinks {
 public:
  void add_message(const Delivery& cause, const EffectHeader& message, const InvocationId& sender);
  /// Records which invocation set a timer. Also used when an answered() or failed() handler traps and is scheduled for
  /// a retry. In that case, `timer` is the id of the stuck call.
  void add_timer(const Address& actor, std::uint64_t timer, const InvocationId& setter) {
    timers_[{actor, timer}] = setter;
  }
  void remove_timer(const Address& actor, std::uint64_t timer) { timers_.erase({actor, timer}); }
  void remove_timers(const Address& actor);

  /// Returns the invocation that sent the delivered message or set the timer, if known. Then forgets the entry, unless
  /// it is for a periodic timer.
  [[nodiscard]] std::optional<InvocationId> take_parent(const ObservedDelivery& observed);

  [[nodiscard]] std::size_t messages() const { return messages_.size(); }
  [[nodiscard]] std::size_t timers() const { return timers_.size(); }

 private:
  /// Matches a delivered message to the invocation that sent it. Messages with equal keys are delivered in the order in
  /// which they were sent, so the oldest entry is the right one.
  struct MessageKey {
    std::uint64_t cause_seq, request;
    Address sender, target;
    MessageRole role;
    std::uint64_t content_hash;
    friend auto operator<=>(const MessageKey&, const MessageKey&) = default;
  };

  std::multimap<MessageKey, InvocationId> messages_;
  std::map<std::pair<Address, std::uint64_t>, InvocationId> timers_;
};

enum class RecordDetail {
  none,
  digest,  ///< Records hashes of the results. Decodes no messages and copies no state.
  /// Also records messages and field changes. Copies a large actor once, when a handler changes one of its containers.
  /// Otherwise, the cost of an invocation is proportional to what it writes, and to the hosted objects that it changes.
  full,
};

class InvocationRecorder final : DeliveryObserver, InvocationObserver, LogSink, TrapSink {
 public:
  /// Called before an invocation to choose how much to record. In the record that it receives, only `parent` and the
  /// fields from `id` to `principal` are set. An invoked handler gets at least the detail of its invoker.
  using Select = std::function<RecordDetail(const InvocationRecord&)>;
  /// Called for each selected invocation once its transaction has ended, in the order in which they began. Both
  /// callbacks may read the Replayer's state, but must not advance the replay.
  using Receive = std::function<void(InvocationRecord&&)>;

  InvocationRecorder(Replayer& replayer, Select select, Receive receive);
  ~InvocationRecorder();
  InvocationRecorder(const InvocationRecorder&) = delete;
  InvocationRecorder& operator=(const InvocationRecorder&) = delete;

  /// Returns the messages and timers that recorded handlers have created but that have not run yet. Only handlers
  /// recorded with RecordDetail::full are included.
  [[nodiscard]] const CausalLinks& pending() const { return links_; }
  /// Empties pending(). Those messages and timers will be recorded without a parent.
  void forget_causes() { links_ = {}; }
  /// Makes the recorder time the handlers. The times include the tracking of their writes and log lines.
  void measure_time(CpuStopwatch::ReadClock read_clock) { stopwatch_.emplace(read_clock); }
  /// Limits the changes of hosted objects to one value. Call before the replay advances.
  void focus_on(ActorPath path) { focus_ = std::move(path); }
  /// Makes the recorder set InvocationRecord::trap_source, which takes the time to read the debug information.
  void find_trap_sources() { sources_.emplace(); }

 private:
  struct Tracked {
    ChangeTracker tracker;
    /// Number of the actor's handler calls since the last one whose field changes were recorded.
    std::uint64_t unrecorded = 0;
  };

  /// One invocation of the current transaction.
  struct Entry {
    InvocationRecord record;
    RecordDetail detail = RecordDetail::none;
    Delivery delivery = {};  ///< Set for an invoked handler, like the next field.
    std::vector<std::byte> effects = {};
  };
  /// One actor of the current transaction.
  struct OpenActor {
    const Actor* actor = nullptr;
    std::size_t entry = 0;                   ///< Its first invocation.
    std::vector<std::uint64_t> last_events;  ///< The last event number of each stream, before the transaction.
    std::vector<WrittenRange> writes;
    std::optional<std::vector<FieldChange>> plain_changes;  ///< Set if the changes were found without a tracker.
    HostedTracker* hosted = nullptr;  ///< Set if the actor has hosted objects, and is recorded in full.
  };

  void begin_delivery(const ObservedDelivery& observed) override;
  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) override;
  void compacted(const Actor& actor) override { tracked_.erase(actor.address()); }
  void before(const Invocation& invocation) override;
  void after(TrapKind trap, std::span<const std::byte> effects) override;
  void settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) override;
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) override;
  void before_load() override { pause_time(); }
  void after_load() override { resume_time(); }
  void before_rebuild(const detail::Rebuild&) override { pause_time(); }
  void after_rebuild(const detail::Rebuild&) override { resume_time(); }
  void after_save(const Actor& actor, const detail::HostedField& field) override;
  void write(std::string_view line) override;
  void on_trap(const TrapReport& report) override;

  [[nodiscard]] StateView state_of(const Actor& actor) const;
  [[nodiscard]] TimerRecord describe_timer(const OpenActor& open, const TimerSlot& slot) const;
  void pause_time();
  void resume_time();
  void add_invoked(const Invocation& invocation);
  void open_actor(const Actor& actor);
  [[nodiscard]] HostedTracker* follow_objects(const Actor& actor, RecordDetail detail);
  static void keep_invoked_effects(Entry& entry, std::span<const std::byte> effects);
  void prepare_tracking(OpenActor& open);
  void track_changes(const OpenActor& open, bool has_committed);
  void track_timers(const OpenActor& open, std::span<const StagedTimer> timers);
  void track_events(const OpenActor& open);
  void finish(Entry& entry, const Delivery& delivery, std::span<const std::byte> effects);

  Replayer& replayer_;
  Select select_;
  Receive receive_;
  CausalLinks links_;
  std::map<Address, Tracked> tracked_;
  AsideSaver saver_;
  std::map<Address, HostedTracker> hosted_;
  std::optional<ActorPath> focus_;
  std::optional<CpuStopwatch> stopwatch_;
  std::optional<SourceFinder> sources_;

  // The current transaction.
  std::optional<HostHandle> host_;
  std::vector<Entry> entries_;
  std::vector<std::size_t> running_;  // Indexes of entries_.
  std::vector<OpenActor> open_;       // Only the first open_count_ are in use. The others keep their memory.
  std::size_t open_count_ = 0;
  std::size_t settled_count_ = 0;
  bool is_firing_ = false;       // The next write to a timer table fires the delivered timer.
  std::int64_t elapsed_ns_ = 0;  // Excludes the time in before() and after().
};

}  // namespace lockstep
