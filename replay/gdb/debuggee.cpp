// SPDX-License-Identifier: Apache-2.0
#include "replay/gdb/debuggee.hpp"

#include <fmt/format.h>

#include <array>

#include "replay/history/replayer.hpp"
#include "runtime/executor/delivery_observer.hpp"

namespace lockstep::gdb {

// debuggee.py declares the same three types.
enum class Event : std::uint64_t { ready, before_handler, arena_grew, after_handler, no_handler, missed, end };
enum class Goal : std::uint64_t { next, invocation, request, record };

struct Control {
  // Written by gdb.
  /// The latest batch from which the replay may start. The replay overwrites it with the batch actually used.
  std::uint64_t start_batch;
  InvocationId unskip;
  Goal goal;
  InvocationId goal_id;  ///< Only the batch is set, unless the goal is an invocation.
  std::uint64_t goal_seq;
  /// Lets gdb wait for actor memory that does not exist yet. If not 0, the replay pauses with the event `arena_grew`
  /// once the actor's arena has grown past this offset.
  std::uint64_t awaited_offset;

  // Written by the replay.
  Event event;
  InvocationId id;
  InvocationId previous;  ///< The most recent invocation that has finished.
  std::uint64_t seq, actor_type, actor_key, message_type, kind;
  std::uintptr_t handler, payload;
  std::uint64_t payload_bytes;
  std::uint64_t piece_count;                            ///< 0 between handlers.
  std::array<std::array<std::uint64_t, 2>, 64> pieces;  ///< Address and size of each contiguous part of the arena.
};
static_assert(sizeof(Control) == 1200);

extern "C" {
[[gnu::used]] Control lockstep_gdb_control{};

[[gnu::noinline, gnu::used]] void lockstep_gdb_pause() {
  asm volatile("" : : "r"(&lockstep_gdb_control) : "memory");
}
}

namespace {

/// Stores a description of each handler call in the global lockstep_gdb_control, which gdb reads. Doing so for every
/// call lets gdb's pretty-printers work at the user's own breakpoints. Pauses only at the call that gdb asked for.
class ControlUpdater final : public DeliveryObserver, public InvocationObserver {
 public:
  explicit ControlUpdater(const OnProgress& on_progress) : on_progress_(on_progress) {}

  void pause_for(Event event) {
    if (event != Event::ready) on_progress_(std::nullopt);
    control_.event = event;
    lockstep_gdb_pause();
  }

  void begin_delivery(const ObservedDelivery& observed) override {
    control_.id = observed.id;
    control_.kind = static_cast<std::uint64_t>(observed.kind);
    control_.seq = observed.delivery.cause_seq;
    at_goal_ = is_goal(observed);
    if (is_exact() && observed.id.batch > control_.goal_id.batch) pause_for(Event::missed);
  }
  void end_delivery(const ObservedDelivery&, std::span<const std::byte>) override {
    if (at_goal_ && is_exact() && control_.previous != control_.id) pause_for(Event::no_handler);
  }

  void before(const Actor& actor, const Handler& handler, const Delivery& delivery) override {
    control_.actor_type = delivery.target.type;
    control_.actor_key = delivery.target.key;
    control_.message_type = delivery.message_type;
    if (delivery.is_outcome() && delivery.failure == TrapKind::none)
      control_.message_type = actor.type->find_call(delivery.message_type)->answer_type;
    control_.handler = reinterpret_cast<std::uintptr_t>(handler.handle);
    control_.payload = reinterpret_cast<std::uintptr_t>(delivery.payload.data());
    control_.payload_bytes = delivery.payload.size();
    arena_ = actor.arena;
    publish_pieces();
    if (at_goal_) pause_for(Event::before_handler);
  }
  void started() override {}
  void after(TrapKind, std::span<const std::byte>) override {
    if (at_goal_) pause_for(Event::after_handler);
    control_.previous = control_.id;
    control_.piece_count = 0;
    arena_ = nullptr;
  }
  void settled() override {}

  void on_write_event(const Arena& arena, WriteEvent, std::uint64_t, std::uint64_t) override {
    if (&arena != arena_ || arena.header().high_water_bytes == published_bytes_) return;
    publish_pieces();
    if (control_.awaited_offset != 0 && control_.awaited_offset < published_bytes_) pause_for(Event::arena_grew);
  }

 private:
  [[nodiscard]] bool is_exact() const { return control_.goal == Goal::invocation || control_.goal == Goal::request; }

  [[nodiscard]] bool is_goal(const ObservedDelivery& observed) const {
    switch (control_.goal) {
      case Goal::invocation:
        return observed.id == control_.goal_id;
      case Goal::request:
        return observed.kind == InvocationKind::request && control_.seq == control_.goal_seq;
      case Goal::record:
        return observed.id.batch >= control_.goal_id.batch &&
               (observed.kind != InvocationKind::request || control_.seq >= control_.goal_seq);
      case Goal::next:
        break;
    }
    return true;
  }

  void publish_pieces() {
    control_.piece_count = published_bytes_ = 0;
    while (published_bytes_ < arena_->header().high_water_bytes && control_.piece_count < control_.pieces.size()) {
      const std::span<std::byte> piece = arena_->piece_at(published_bytes_);
      control_.pieces[control_.piece_count++] = {reinterpret_cast<std::uintptr_t>(piece.data()), piece.size()};
      published_bytes_ += piece.size();
    }
  }

  const OnProgress& on_progress_;
  Control& control_ = lockstep_gdb_control;
  const Arena* arena_ = nullptr;
  std::uint64_t published_bytes_ = 0;
  bool at_goal_ = false;
};

}  // namespace

Result<void> run_debuggee(const DataDirectory& directory, const Application& application,
                          const OnProgress& on_progress) {
  Control& control = lockstep_gdb_control;
  ControlUpdater updater(on_progress);
  updater.pause_for(Event::ready);
  ReplayerOptions options;
  options.unskip = control.unskip;
  options.on_progress = [&](std::uint64_t seq) {
    if (control.id.batch < control.goal_id.batch) on_progress(seq);
  };
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, application, control.start_batch, options));
  control.start_batch = replayer->start().batch;
  replayer->execution().executor(0).observe_deliveries(&updater);
  replayer->execution().host(0).observe_invocations(&updater);
  if (control.goal_id.batch > control.start_batch + 1) {
    LOCKSTEP_TRY(replayer->run_through(control.goal_id.batch - 1));
    const Verification so_far = LOCKSTEP_TRY(replayer->verify_here());
    if (so_far.verdict == Verification::Verdict::diverged)
      fmt::print(stderr, "warning: the replayed state differs from the node's: {}\n", so_far.reason);
  }
  LOCKSTEP_TRY(replayer->run_to(directory.last()));
  updater.pause_for(Event::end);
  return {};
}

}  // namespace lockstep::gdb
