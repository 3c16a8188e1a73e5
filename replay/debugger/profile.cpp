// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/profile.hpp"

#include <algorithm>
#include <cstring>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/histogram.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {
namespace {

/// Counts the bytes that the open step of one arena has written. It reads the undo log, because a WriteObserver would
/// slow down every write.
class WriteMeter {
 public:
  /// Returns the bytes that the step has written since the previous call.
  std::uint64_t take_bytes(const Arena& arena) {
    read_new_entries(arena.undo_log());
    std::uint64_t bytes = logged_bytes_ + changed_root_bytes(arena);
    arena.for_each_fresh([&](std::uint64_t begin, std::uint64_t end) { bytes += end - begin; });
    const std::uint64_t added = bytes - std::min(bytes, taken_bytes_);
    taken_bytes_ += added;
    return added;
  }

 private:
  void read_new_entries(const UndoLog& undo_log) {
    const std::span<const std::byte> entries = undo_log.contents().subspan(undo_log.root().size());
    while (read_offset_ < entries.size()) {
      const auto& entry = *reinterpret_cast<const UndoLog::Entry*>(&entries[read_offset_]);
      logged_bytes_ += entry.bytes();
      read_offset_ += entry.size();
    }
  }
  /// The undo log holds the whole actor struct, whether or not the handler writes to it.
  static std::uint64_t changed_root_bytes(const Arena& arena) {
    constexpr std::size_t unit_bytes = 16;
    static_assert(sizeof(ActorHeader) % unit_bytes == 0);
    const std::span<const std::byte> old = arena.undo_log().root();
    std::uint64_t bytes = 0;
    for (std::size_t at = sizeof(ActorHeader); at < old.size(); at += unit_bytes)
      if (std::memcmp(&old[at], arena.first_block_data() + at, unit_bytes) != 0) bytes += unit_bytes;
    return bytes;
  }

  std::size_t read_offset_ = 0;
  std::uint64_t logged_bytes_ = 0;
  std::uint64_t taken_bytes_ = 0;
};

/// Measures the handlers of a Replayer with one executor, for as long as it exists. Each callback stops the time first
/// and restarts it last, so that its own work is not measured.
class HandlerProfiler final : DeliveryObserver, InvocationObserver {
 public:
  HandlerProfiler(Replayer& replayer, CpuStopwatch::ReadClock read_clock)
      : replayer_(replayer), handlers_(replayer.application()), rows_(handlers_.all().size()), stopwatch_(read_clock) {
    replayer_.execution().executor(0).observe_deliveries(this);
    replayer_.execution().host(0).observe_invocations(this);
  }
  ~HandlerProfiler() {
    replayer_.execution().executor(0).observe_deliveries(nullptr);
    replayer_.execution().host(0).observe_invocations(nullptr);
  }
  HandlerProfiler(const HandlerProfiler&) = delete;
  HandlerProfiler& operator=(const HandlerProfiler&) = delete;

  void add_results(Profile& profile) const {
    for (const std::unique_ptr<Row>& row : rows_) {
      if (row == nullptr) continue;
      const auto faster =
          std::ranges::upper_bound(profile.handlers, row->totals.total_ns, std::greater(), &HandlerProfile::total_ns);
      HandlerProfile& added = *profile.handlers.insert(faster, row->totals);
      added.p50_ns = row->times.percentile(50);
      added.p99_ns = row->times.percentile(99);
    }
    profile.slowest = slowest_;
  }

 private:
  struct Row {
    HandlerProfile totals;
    Histogram times = {};
  };
  /// An invocation that has not ended.
  struct Running {
    InvocationId id;
    const Delivery* delivery;
    const Arena* arena = nullptr;  ///< Null unless user code has begun to run.
    std::uint64_t self_ns = 0;
    std::uint64_t written_bytes = 0;
    HandlerProfile::Work saves = {};
    HandlerProfile::Work rebuilds = {};
  };

  void begin_delivery(const ObservedDelivery& observed) override {
    running_.push_back({observed.id, &observed.delivery});
    trap_ = TrapKind::none;
    meters_.clear();
    stopwatch_.restart();
  }

  void before(const Invocation& invocation) override {
    stop_time();
    Arena& arena = *invocation.actor.arena;
    // Without a WriteObserver, the write barrier takes the same path as on a node.
    if (invocation.is_first) arena.observe_writes(nullptr);
    if (invocation.delivery.is_invoked) {
      if (running_.back().arena == &arena) count_writes();
      running_.push_back({invocation.info.id, &invocation.delivery});
    }
    running_.back().arena = &arena;
    stopwatch_.restart();
  }

  void after(TrapKind trap, std::span<const std::byte> /*effects*/) override {
    stop_time();
    count_writes();
    if (running_.size() > 1) {
      // The handlers between the first and the one that failed only pass the failure on.
      finish(trap_ == TrapKind::none ? trap : TrapKind::none, trap == TrapKind::refused);
    }
    trap_ = trap;
    stopwatch_.restart();
  }

  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) override {
    stop_time();
    if (running_.back().arena == nullptr) trap_ = (*Effects{effects}).trap;  // No handler could run.
    // As on a node, a refusal that no sender is told about counts as a trap.
    const Delivery& delivery = observed.delivery;
    const bool is_reported = delivery.sender.type == 0 || delivery.role == MessageRole::call;
    finish(trap_, trap_ == TrapKind::refused && is_reported);
  }

  void before_load() override {
    if (!running_.empty()) stop_time();
  }
  void after_load() override { stopwatch_.restart(); }

  void before_save(const Actor&, const detail::HostedField&) override { begin_work(); }
  void after_save(const Actor&, const detail::HostedField&) override { end_work(&Running::saves); }
  void before_rebuild(const detail::Rebuild&) override { begin_work(); }
  void after_rebuild(const detail::Rebuild& rebuild) override {
    if (rebuild.cause == detail::Rebuild::Cause::load) return stopwatch_.restart();
    end_work(&Running::rebuilds);
  }

  /// The saves before an upgrade belong to no handler.
  void begin_work() {
    if (!running_.empty()) stop_time();
    stopwatch_.restart();
  }
  void end_work(HandlerProfile::Work Running::* kind) {
    if (!running_.empty()) (running_.back().*kind).add({1, stop_time()});
    stopwatch_.restart();
  }

  /// Returns the nanoseconds that it has added to the running invocation.
  std::uint64_t stop_time() {
    const auto lap_ns = static_cast<std::uint64_t>(stopwatch_.lap_ns());
    running_.back().self_ns += lap_ns;
    return lap_ns;
  }
  void count_writes() {
    Running& current = running_.back();
    current.written_bytes += meters_[current.arena].take_bytes(*current.arena);
  }

  /// Adds the innermost invocation to its row, unless its actor has no handler for the message.
  void finish(TrapKind trap, bool has_refused) {
    const Running ended = running_.back();
    running_.pop_back();
    const Delivery& delivery = *ended.delivery;
    const auto position = handlers_.find(delivery.target.type, delivery.message_type, delivery.is_outcome());
    if (!position) return;
    std::unique_ptr<Row>& row = rows_[*position];
    if (row == nullptr) row = std::make_unique<Row>(HandlerProfile{handlers_.all()[*position]});
    HandlerProfile& totals = row->totals;
    ++totals.invocations;
    if (trap != TrapKind::none) ++(has_refused ? totals.refusals : totals.traps);
    totals.written_bytes += ended.written_bytes;
    totals.total_ns += ended.self_ns;
    totals.saves.add(ended.saves);
    totals.rebuilds.add(ended.rebuilds);
    if (ended.self_ns > totals.max_ns || totals.invocations == 1) {
      totals.max_ns = ended.self_ns;
      totals.slowest = ended.id;
    }
    row->times.add(ended.self_ns);
    rank(ended, totals.handler);
  }

  void rank(const Running& ended, const ListedHandler& handler) {
    if (slowest_.size() == Profile::max_slowest) {
      if (ended.self_ns <= slowest_.back().self_ns) return;
      slowest_.pop_back();
    }
    const auto place = std::ranges::upper_bound(slowest_, ended.self_ns, std::greater(), &SlowInvocation::self_ns);
    slowest_.insert(place, {ended.id, replayer_.directory().name_of(ended.delivery->target), handler, ended.self_ns});
  }

  Replayer& replayer_;
  HandlerList handlers_;
  std::vector<std::unique_ptr<Row>> rows_;  // Null for a handler that has not run.
  std::vector<SlowInvocation> slowest_;
  CpuStopwatch stopwatch_;

  // The current transaction.
  std::vector<Running> running_;
  std::map<const Arena*, WriteMeter> meters_;
  TrapKind trap_ = TrapKind::none;  // Of the handler that ended last.
};

nlohmann::json profiled_handler_json(const ListedHandler& handler, std::uint32_t release) {
  return {{"release", release},
          {"actor_type", handler.type->name},
          {"message", handler.message_name},
          {"kind", handler_kind_name(handler.kind)}};
}

}  // namespace

std::uint64_t Profile::invocations() const {
  std::uint64_t sum = 0;
  for (const HandlerProfile& row : handlers) sum += row.invocations;
  return sum;
}

std::uint64_t Profile::total_ns() const {
  std::uint64_t sum = 0;
  for (const HandlerProfile& row : handlers) sum += row.total_ns;
  return sum;
}

void to_json(nlohmann::json& out, const Profile& profile) {
  out = {{"from", profile.from},
         {"to", profile.to},
         {"invocations", profile.invocations()},
         {"handlers", nlohmann::json::array()},
         {"slowest", nlohmann::json::array()},
         {"verification", profile.verification}};
  for (const HandlerProfile& row : profile.handlers) {
    nlohmann::json& added = out["handlers"].emplace_back(profiled_handler_json(row.handler, profile.release));
    added.update({{"invocations", row.invocations},
                  {"refusals", row.refusals},
                  {"traps", row.traps},
                  {"written_bytes", row.written_bytes},
                  {"total_ns", row.total_ns},
                  {"p50_ns", row.p50_ns},
                  {"p99_ns", row.p99_ns},
                  {"max_ns", row.max_ns},
                  {"slowest", row.slowest.text()}});
    if (row.saves.count != 0) added.update({{"saves", row.saves.count}, {"saves_ns", row.saves.total_ns}});
    if (row.rebuilds.count != 0)
      added.update({{"rebuilds", row.rebuilds.count}, {"rebuilds_ns", row.rebuilds.total_ns}});
  }
  for (const SlowInvocation& slow : profile.slowest) {
    nlohmann::json& added = out["slowest"].emplace_back(profiled_handler_json(slow.handler, profile.release));
    added.update({{"id", slow.id.text()}, {"actor", slow.actor}, {"self_ns", slow.self_ns}});
  }
}

Result<Profile> profile_handlers(const DataDirectory& directory, const Application& application,
                                 const ProfileOptions& options) {
  const Position start = LOCKSTEP_TRY(directory.after_batch(options.after.completed_batch()));
  auto opened = LOCKSTEP_TRY(Replayer::open(directory, application, start.batch, {.on_progress = options.on_progress}));
  return retry_before_damage(opened, [&](Replayer& replayer) -> Result<Profile> {
    LOCKSTEP_TRY(replayer.run_to(start));
    Profile profile{.release = application.release(), .from = start, .to = start};
    {
      HandlerProfiler profiler(replayer, options.read_clock);
      LOCKSTEP_TRY(replayer.run_through(options.last_batch));
      profiler.add_results(profile);
    }
    profile.to = replayer.position();
    profile.verification = LOCKSTEP_TRY(replayer.verify());
    return profile;
  });
}

}  // namespace lockstep
