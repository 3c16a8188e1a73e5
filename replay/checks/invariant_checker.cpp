// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/invariant_checker.hpp"

#include <fmt/format.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <ranges>

#include "actors/src/messages/calls.hpp"
#include "actors/src/trap_landing.hpp"
#include "base/child_process.hpp"
#include "lockstep/group_link.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/handlers/participants.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t long_time_ns = Duration(std::chrono::years(50)).count();

/// Returns the slots of an actor that hold a timer of the application.
auto timer_slots_in(std::span<const std::byte> image) {
  const auto& header = frame_at<ActorHeader>(image.subspan(sizeof(ArenaHeader)));
  const auto* const first = reinterpret_cast<const TimerSlot*>(image.data() + header.timer_slots.offset());
  const auto is_timer = [](const TimerSlot& slot) { return slot.has_message() && slot.message_type != call_slot_type; };
  return std::span(first, header.timer_capacity) | std::views::filter(is_timer);
}

std::vector<PendingTimer> timers_in(std::span<const std::byte> image) {
  std::vector<PendingTimer> timers;
  for (const TimerSlot& slot : timer_slots_in(image)) {
    timers.push_back({.id = slot.id,
                      .deadline = slot.session() != 0 ? Time::max() : Time(Duration(slot.deadline_ns)),
                      .period = Duration(std::max<std::int64_t>(slot.period_ns, 0)),
                      .session = slot.session(),
                      .message_type = slot.message_type,
                      .payload = image.data() + slot.payload.offset()});
  }
  return timers;
}

}  // namespace

std::string Violation::subject() const {
  return fmt::format("invariant \"{}\"{}{}", invariant, actor.empty() ? "" : " of ", actor);
}

bool has_invariants(const Application& application) {
  return std::ranges::any_of(application.actors(), [](const ActorType& type) {
    return type.invariants.of_actor != nullptr || type.invariants.of_all != nullptr ||
           type.idle_invariants.of_actor != nullptr || type.idle_invariants.of_all != nullptr;
  });
}

bool has_committed(std::span<const std::byte> effects) {
  return effects.empty() || (*Effects{effects}).trap == TrapKind::none;
}

InvariantChecker::InvariantChecker(const Application& application, HostHandle host)
    : application_(application), host_(host) {
  static_cast<void>(scratch_.create({}, Arena::max_capacity_bytes, sizeof(ActorHeader)));
  for (const std::uint32_t number : host.owned()) {
    const ShardMemory& memory = host.shard(number).memory;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) note_change(memory.owner_of(index));
  }
}

void InvariantChecker::note_commit(const Delivery& delivery) {
  now_ns_ = std::max(now_ns_, delivery.stamp_ns);
  note_change(delivery.target);
  for (const Participant* const each : host_.participants()) note_change(each->actor.address());
}

void InvariantChecker::note_saves() {
  for (const Address& actor : actors_)
    if (!application_.actor(actor.type)->hosted.empty()) note_change(actor);
}

void InvariantChecker::note_time(std::int64_t now_ns) {
  constexpr std::int64_t recheck_interval_ns = 1'000'000'000;
  now_ns_ = std::max(now_ns_, now_ns);
  // A late timer that traps changes no actor.
  if (now_ns_ - rechecked_ns_ < recheck_interval_ns && !postponed_invariant()) return;

  rechecked_ns_ = now_ns_;
  for (Changes* const changes : {&changed_, &changed_since_idle_}) {
    changes->actors.merge(std::exchange(changes->timed_actors, {}));
    changes->any |= changes->is_timed;
  }
}

void InvariantChecker::note_change(const Address& actor) {
  const ActorType& type = *application_.actor(actor.type);
  actors_.insert(actor);
  if (type.invariants.of_actor != nullptr) changed_.actors.insert(actor);
  if (type.idle_invariants.of_actor != nullptr) changed_since_idle_.actors.insert(actor);
  changed_.any = changed_since_idle_.any = true;
}

std::optional<Violation> InvariantChecker::check(InvariantFunctions ActorType::* kind, Changes& changes) {
  if (!changes.any) return std::nullopt;
  changes.any = false;
  checking_ = &changes;
  for (const Address& actor : std::exchange(changes.actors, {})) {
    checked_actor_ = &actor;
    const ActorType& type = *application_.actor(actor.type);
    Invariants conditions(*this, actor);
    run(type, [&] {
      const std::byte* const root = open(actor);
      if (root != nullptr && reinterpret_cast<const ActorHeader*>(root)[-1].awaits_upgrade == 0)
        (type.*kind).of_actor(root, conditions);
    });
    if (violation_) break;
  }
  checked_actor_ = nullptr;
  for (const ActorType& type : application_.actors()) {
    if (violation_ || (type.*kind).of_all == nullptr || has_waiting_actors()) continue;
    GlobalInvariants conditions(*this, *this);
    run(type, [&] {
      open(scratch_, 0);  // A stray lockstep container must not allocate in the actor that ran last.
      (type.*kind).of_all(conditions);
    });
  }
  return std::exchange(violation_, std::nullopt);
}

void InvariantChecker::run(const ActorType& type, const std::function<void()>& function) {
  const std::pair subject(type.id, checked_actor_ != nullptr ? std::optional(*checked_actor_) : std::nullopt);
  const auto earlier = checking_->postponed.extract(subject);

  Evaluation evaluation = evaluate(type, function, {.time_ns = now_ns_});
  if (evaluation.has_read_time && !evaluation.broken.empty()) {
    if (const auto name = allow_for_late_timers(evaluation.broken, type, function))
      checking_->postponed.emplace(subject, *name);
  }

  for (BrokenCondition& condition : evaluation.broken) {
    if (earlier && earlier.mapped() == condition.id.first)
      condition.detail +=
          fmt::format("{}it was broken before, while a timer was due", condition.detail.empty() ? "" : "; ");
    report(std::move(condition));
  }
}

/// While a timer is late, no one time suits both `created <= now()` and `deadline > now()`. This function removes the
/// conditions that hold just before the deadline. It also removes those that the timer may still repair, and returns
/// the name of one.
std::optional<std::string> InvariantChecker::allow_for_late_timers(std::vector<BrokenCondition>& broken,
                                                                   const ActorType& type,
                                                                   const std::function<void()>& function) {
  const LateTimers late = find_late_timers();
  if (late.before_ns == now_ns_ && !late.waits_for_memory) return std::nullopt;

  const auto evaluate_at = [&](std::int64_t time_ns) {
    return evaluate(type, function, {.time_ns = time_ns, .is_repeated = true});
  };
  const Evaluation before = evaluate_at(late.before_ns);
  std::set<ConditionId> broken_before;
  for (const BrokenCondition& each : before.broken) broken_before.insert(each.id);
  std::erase_if(broken, [&](const BrokenCondition& each) {
    return before.is_complete ? !broken_before.contains(each.id) : before.passed.contains(each.id);
  });
  if (broken.empty() || receive_) return std::nullopt;

  // A condition that holds at some distant time has only one of the two forms, so no timer excuses it. A timer that
  // waits for memory has lost its deadline, which may be any earlier time.
  std::set<ConditionId> inexcusable = evaluate_at(std::min(now_ns_, INT64_MAX - long_time_ns) + long_time_ns).passed;
  if (!late.waits_for_memory) inexcusable.merge(evaluate_at(now_ns_ - long_time_ns).passed);
  const auto may_recover = [&](const BrokenCondition& each) {
    return each.id.second != 0 && !inexcusable.contains(each.id);
  };

  const auto first = std::ranges::find_if(broken, may_recover);
  if (first == broken.end()) return std::nullopt;

  std::string name = first->id.first;
  std::erase_if(broken, may_recover);
  return name;
}

std::optional<std::string> InvariantChecker::postponed_invariant() const {
  for (const Changes* const changes : {&changed_, &changed_since_idle_}) {
    if (!changes->postponed.empty()) return changes->postponed.begin()->second;
  }
  return std::nullopt;
}

/// Calls application code, and turns any way in which it fails into a broken condition.
InvariantChecker::Evaluation InvariantChecker::evaluate(const ActorType& type, const std::function<void()>& function,
                                                        Evaluation start) {
  std::string failure;
  evaluation_ = std::move(start);
  detail::clear_trap();
  try {
    static_cast<void>(run_with_landing(function));
  } catch (const std::exception& error) {
    failure = error.what();
  } catch (...) {
    failure = trap_text(TrapKind::exception);
  }
  if (const TrapError trap = detail::first_trap; trap.kind != TrapKind::none)
    failure = fmt::format("{}{}{}", trap_text(trap.kind), *trap.what != '\0' ? ": " : "", trap.what);
  detail::clear_trap();
  while (open_views_ != 0) close();

  if (!failure.empty()) {
    evaluation_.is_complete = false;
    for (const View& view : views_) detail::LiveObjects::interrupt(view.arena);
    failed(fmt::format("the invariants of {} can be evaluated", type.name), failure);
  }
  return std::move(evaluation_);
}

/// Returns the number of an actor's arena in its shard, or `none` if the actor is missing or has stopped.
std::uint32_t InvariantChecker::find(const Address& actor) const {
  const ShardMemory& memory = host_.shard_of(actor).memory;
  const std::uint32_t index = memory.find(actor);
  const bool exists = index != ShardMemory::none &&
                      frame_at<ActorHeader>(memory.image(index).subspan(sizeof(ArenaHeader))).stopped == 0;
  return exists ? index : ShardMemory::none;
}

void InvariantChecker::open(ShardMemory& memory, std::uint32_t index) {
  if (open_views_ == views_.size())
    detail::trap(TrapKind::misuse, "the function passed to read() must not call read()");
  View& view = views_[open_views_++];
  memory.attach(view.arena, index);
  view.step.emplace(view.arena);
}

const std::byte* InvariantChecker::open(const Address& actor) {
  const std::uint32_t index = find(actor);
  if (index == ShardMemory::none) return nullptr;
  open(host_.shard_of(actor).memory, index);
  return views_[open_views_ - 1].arena.first_block_data() + sizeof(ActorHeader);
}

void InvariantChecker::close() {
  View& view = views_[--open_views_];
  view.step.reset();
  view.arena.undo();
}

const Address* InvariantChecker::next(const Address& from, bool is_inclusive) const {
  auto at = is_inclusive ? actors_.lower_bound(from) : actors_.upper_bound(from);
  while (at != actors_.end() && find(*at) == ShardMemory::none) at = actors_.erase(at);
  return at != actors_.end() && at->type == from.type ? &*at : nullptr;
}

bool InvariantChecker::has_waiting_actors() const {
  return host_.queued_upgrades() + host_.stuck_handlers().count(StuckHandler::Kind::upgrade) != 0;
}

bool InvariantChecker::has_remote_calls() const {
  for (const Address* link = next({detail::link_type}, true); link != nullptr; link = next(*link, false)) {
    const std::span<const std::byte> image = host_.shard_of(*link).memory.image(find(*link));
    if (frame_at<detail::LinkState>(image.subspan(sizeof(ArenaHeader) + sizeof(ActorHeader))).calls.size() != 0)
      return true;
  }
  return false;
}

InvariantChecker::LateTimers InvariantChecker::find_late_timers() const {
  LateTimers late{.before_ns = now_ns_};
  if (checked_actor_ != nullptr) {
    add_late_timers(*checked_actor_, late);
  } else {
    for (const Address& actor : actors_) add_late_timers(actor, late);
  }
  return late;
}

void InvariantChecker::add_late_timers(const Address& actor, LateTimers& late) const {
  const std::uint32_t index = find(actor);
  if (index == ShardMemory::none) return;

  for (const TimerSlot& slot : timer_slots_in(host_.shard_of(actor).memory.image(index))) {
    late.waits_for_memory |= slot.failure().trap == TrapKind::shard_full;
    if (slot.session() == 0) late.before_ns = std::min(late.before_ns, std::max(slot.deadline_ns, INT64_MIN + 1) - 1);
  }
}

Time InvariantChecker::now() {
  evaluation_.has_read_time = true;
  checking_->is_timed = true;
  if (checked_actor_ != nullptr) checking_->timed_actors.insert(*checked_actor_);
  return Time(Duration(evaluation_.time_ns));
}

std::vector<PendingTimer> InvariantChecker::pending_timers() const {
  if (checked_actor_ == nullptr && open_views_ == 1)
    detail::trap(TrapKind::misuse, "pending_timers() needs an actor; call it inside for_each()");
  return timers_in(views_[open_views_ - 1].arena.image());
}

/// Returns how often the evaluation has stated this condition since it read the time. That finds the condition again in
/// an evaluation at another time.
std::size_t InvariantChecker::count_occurrence(std::string_view name) {
  return evaluation_.has_read_time ? ++evaluation_.occurrences[std::string(name)] : 0;
}

void InvariantChecker::passed(std::string_view name) {
  const std::size_t occurrence = count_occurrence(name);
  if (evaluation_.is_repeated) {
    evaluation_.passed.emplace(name, occurrence);
    return;
  }

  constexpr std::size_t max_names = 256;  // A name may have been built from a key.
  const auto found = std::ranges::find(counts_, name, &InvariantCount::name);
  if (found != counts_.end()) {
    ++found->checks;
  } else if (counts_.size() < max_names) {
    counts_.push_back({std::string(name), 1});
  }
}

void InvariantChecker::failed(std::string_view name, std::string detail) {
  evaluation_.broken.push_back({{std::string(name), count_occurrence(name)}, std::move(detail)});
}

void InvariantChecker::report(BrokenCondition condition) {
  if (violation_) return;

  Violation violation{.invariant = std::move(condition.id.first),
                      .detail = std::move(condition.detail),
                      .is_idle = checking_ != &changed_};
  if (checked_actor_ != nullptr)
    violation.actor = detail::actor_name(application_.actor(checked_actor_->type)->name, *checked_actor_);
  if (receive_) return receive_(violation);
  violation_ = std::move(violation);
}

namespace {

bool is_idle(Execution& execution) {
  return execution.due(0).time_ns.load(std::memory_order_relaxed) != NextDue::messages_deferred &&
         execution.stuck_calls() == 0;
}

std::string describe_message(const DataDirectory& directory, const Address& actor, std::uint32_t message_type,
                             std::span<const std::byte> payload) {
  return fmt::format("{} {}", directory.name_of(actor), decode_message(directory, message_type, payload).text());
}

/// One replay that checks invariants. It stops at the end of the batch that has the first violation.
class CheckedReplay final : DeliveryObserver {
 public:
  CheckedReplay(Replayer& replayer, std::uint64_t every)
      : replayer_(replayer), every_(every), checker_(replayer.application(), replayer.execution().host(0)) {}

  Result<HistoryCheck> run(std::uint64_t last_batch) {
    Execution& execution = replayer_.execution();
    result_.from = replayer_.position();
    finished_batch_ = valid_batch_ = result_.from.batch;
    if (valid_batch_ != 0) check_state();
    result_.is_at_start = result_.violation.has_value();
    execution.executor(0).observe_deliveries(this);
    const auto after_batch = [&] {
      const auto finished_before = std::exchange(finished_batch_, execution.pool().executed_by_all());
      if (finished_before != finished_batch_) check_saves();
      if (finished_before != finished_batch_ && is_check_due_) check_state();
      return result_.violation.has_value();
    };
    if (!result_.violation) LOCKSTEP_TRY(replayer_.run_through(last_batch, after_batch));
    execution.executor(0).observe_deliveries(nullptr);
    finished_batch_ = replayer_.position().batch;
    check_saves();
    check_state();
    result_.to = replayer_.position();
    result_.counts = checker_.counts();
    return result_;
  }

  /// Returns the last batch after which all invariants were checked and held.
  [[nodiscard]] std::uint64_t valid_batch() const { return valid_batch_; }
  [[nodiscard]] bool has_waiting_actors() const { return checker_.has_waiting_actors(); }
  [[nodiscard]] std::optional<std::string> postponed_invariant() const { return checker_.postponed_invariant(); }

 private:
  void check_state() {
    checker_.note_time(replayer_.execution().executor(0).executed().time_ns);
    if (!result_.violation) result_.violation = checker_.check();
    if (result_.violation || !is_idle(replayer_.execution()) || checker_.has_remote_calls()) return;
    result_.violation = checker_.check_idle();
    if (!result_.violation && !checker_.postponed_invariant()) valid_batch_ = finished_batch_;
    is_check_due_ = false;
  }

  [[nodiscard]] std::uint64_t count_saves() {
    std::uint64_t saves = 0;
    for (const ActorType& type : replayer_.application().actors())
      if (!type.hosted.empty()) saves += replayer_.execution().host(0).metrics().of(type).saves_total.value();
    return saves;
  }

  /// Checks the state if hosted objects were saved since the last handler.
  void check_saves() {
    const std::uint64_t earlier_saves = std::exchange(saves_, count_saves());
    if (result_.violation || saves_ == earlier_saves) return;
    checker_.note_saves();
    check_state();
    if (!result_.violation) return;
    result_.invocation = {.batch = finished_batch_};
    result_.cause = fmt::format("a save of the hosted objects in batch {}", finished_batch_);
  }

  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) override {
    saves_ = count_saves();
    if (result_.violation) return;
    const Delivery& delivery = observed.delivery;
    if (has_committed(effects)) checker_.note_commit(delivery);
    if (++result_.handlers % every_ != 0) return;
    is_check_due_ = true;
    result_.violation = checker_.check();
    if (!result_.violation) return;
    result_.invocation = observed.id;
    result_.seq = !delivery.requester.is_none() ? delivery.cause_seq : 0;
    result_.cause = fmt::format("{} {}", invocation_kind_name(observed.kind),
                                describe_message(replayer_.directory(), delivery.target, delivery.message_type,
                                                 delivery.is_outcome() ? delivery.call_request : delivery.payload));
  }

  Replayer& replayer_;
  std::uint64_t every_;
  InvariantChecker checker_;
  HistoryCheck result_;
  std::uint64_t finished_batch_ = 0;
  std::uint64_t valid_batch_ = 0;
  std::uint64_t saves_ = count_saves();
  bool is_check_due_ = false;
};

/// The history up to a batch, which is cut after `records` of its records.
struct Cut {
  std::uint64_t batch = 0;
  std::uint32_t records = 0;
};

/// Returns true if an idle invariant is broken once the messages of `cut` have all been delivered. Leaves `replayer`
/// unusable.
Result<bool> breaks_idle_invariant(Replayer& replayer, Cut cut) {
  constexpr int max_further_batches = 10'000;
  LOCKSTEP_TRY(replayer.run_through(cut.batch - 1));
  auto reader = LOCKSTEP_TRY(JournalReader::open(replayer.directory().disk(), replayer.directory().path(), cut.batch));
  const BatchView whole = LOCKSTEP_TRY(reader.next()).value();
  BatchHeader header = *whole.header;
  header.record_count = cut.records;
  header.last_time_ns = header.first_time_ns;  // The further batches have this time, so that no timer fires.
  header.payload_bytes = 0;
  RecordCursor records(whole.payload);
  for (std::uint32_t i = 0; i < cut.records; ++i)
    header.payload_bytes += static_cast<std::uint32_t>(record_bytes(records.next()->header->length));
  Execution& execution = replayer.execution();
  for (int batches = 0; batches == 0 || (!is_idle(execution) && batches < max_further_batches); ++batches) {
    execution.pool().add_committed({&header, whole.payload.first(header.payload_bytes)});
    while (execution.pool().executed_by_all() < header.index) {
      execution.agent(0).do_work({});
      while (execution.collector().poll()) continue;
    }
    header.index += 1;
    header.first_seq += std::exchange(header.record_count, 0U);
    header.payload_bytes = 0;
  }
  InvariantChecker checker(replayer.application(), execution.host(0));
  checker.note_time(whole.header->last_time_ns);
  return is_idle(execution) && checker.check_idle().has_value();
}

Result<bool> probe_in_child(Replayer& replayer, Cut cut) {
  const pid_t child = ::fork();
  if (child == 0) {
    become_expendable_child();
    const Result<bool> is_broken = breaks_idle_invariant(replayer, cut);
    std::_Exit(!is_broken ? 2 : *is_broken ? 1 : 0);
  }
  int status = 0;
  if (child < 0 || ::waitpid(child, &status, 0) < 0) return system_failure("run", "a forked replay", errno);
  if (WIFEXITED(status) && WEXITSTATUS(status) < 2) return WEXITSTATUS(status) == 1;
  return fail(ErrorCode::incomplete, fmt::format("an idle invariant is broken, but the replay of a part of batch {} "
                                                 "failed; `replay trace` lists its requests",
                                                 cut.batch));
}

/// An idle invariant is checked only after a whole batch. This function finds the request without which it would have
/// held, by a binary search over the places at which the history could have ended. `replayer` is at a valid state.
Result<void> find_cause(Replayer& replayer, HistoryCheck& result) {
  const DataDirectory& directory = replayer.directory();
  std::vector<Cut> cuts;
  auto reader = LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), replayer.position().batch + 1));
  while (reader.next_index() <= result.to.batch) {
    const BatchHeader header = *LOCKSTEP_TRY(reader.next()).value().header;
    for (std::uint32_t records = 0; records <= header.record_count; ++records) cuts.push_back({header.index, records});
  }
  std::size_t broken = cuts.size() - 1;
  for (std::size_t low = 0; low < broken;) {
    const std::size_t middle = low + (broken - low) / 2;
    LOCKSTEP_TRY(probe_in_child(replayer, cuts[middle])) ? broken = middle : low = middle + 1;
  }
  result.invocation = {.batch = cuts[broken].batch};
  result.cause = fmt::format("a timer of batch {}", cuts[broken].batch);
  reader = LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), cuts[broken].batch));
  RecordCursor records(LOCKSTEP_TRY(reader.next()).value().payload);
  for (std::uint32_t i = 1; i <= cuts[broken].records; ++i) {
    const RecordView record = records.next().value();
    if (i != cuts[broken].records) continue;
    result.seq = record.header->seq;
    result.cause = record.header->kind != RecordKind::message
                       ? "a record that is not a request"
                       : "request " + describe_message(directory, record_target(*record.header),
                                                       record.header->message_type, record.payload);
  }
  return {};
}

}  // namespace

Result<HistoryCheck> check_history(const DataDirectory& directory, const Application& application,
                                   const HistoryCheckOptions& options) {
  bool has_diverged = false;
  const auto replay_to = [&](std::uint64_t batch) -> Result<std::unique_ptr<Replayer>> {
    // If this build differs from the node's, a later snapshot is not a state of the first replay.
    auto replayer =
        LOCKSTEP_TRY(Replayer::open(directory, application, has_diverged ? options.from.completed_batch() : batch,
                                    {.loads_all_actors = true, .on_progress = options.on_progress}));
    LOCKSTEP_TRY(replayer->run_through(batch));
    return replayer;
  };
  auto replayer = LOCKSTEP_TRY(replay_to(options.from.completed_batch()));
  std::optional<CheckedReplay> replay(std::in_place, *replayer, options.every);
  HistoryCheck result = LOCKSTEP_TRY(replay->run(options.last_batch));
  std::uint64_t valid_batch = replay->valid_batch();
  result.verification = LOCKSTEP_TRY(replayer->verify());
  has_diverged = result.verification.verdict == Verification::Verdict::diverged;
  const bool has_idle_invariants = std::ranges::any_of(application.actors(), [](const ActorType& type) {
    return type.idle_invariants.of_actor != nullptr || type.idle_invariants.of_all != nullptr;
  });
  if (result.counts.empty()) {
    result.incomplete_reason = "no invariant was checked";
  } else if (has_idle_invariants && replayer->execution().stuck_calls() != 0) {
    result.incomplete_reason =
        fmt::format("a stuck call prevented the checks of idle invariants after batch {}", valid_batch);
  } else if (replay->has_waiting_actors()) {
    result.incomplete_reason =
        "actors still wait for upgraded(), so they and the invariants across actors were not checked";
  } else if (const auto name = replay->postponed_invariant()) {
    result.incomplete_reason = fmt::format("invariant \"{}\" is broken at the end, but a timer is still late", *name);
  } else if (has_diverged) {
    result.incomplete_reason =
        "this build computes other states than the node did, so the node's states were not checked";
  }
  if (!result.violation || result.is_at_start) return result;

  if (options.every != 1) {
    replay.reset();
    replayer = LOCKSTEP_TRY(replay_to(valid_batch));
    HistoryCheck exact = LOCKSTEP_TRY(replay.emplace(*replayer, 1).run(result.to.batch));
    if (!exact.violation)
      return fail(ErrorCode::diverged, result.violation->subject() + " is broken in one replay, but not in a second");
    exact.from = result.from;
    exact.verification = result.verification;
    result = std::move(exact);
    valid_batch = replay->valid_batch();
  }
  if (!result.cause.empty() || valid_batch == result.to.batch) return result;
  replay.reset();
  replayer.reset();
  replayer = LOCKSTEP_TRY(replay_to(valid_batch));
  LOCKSTEP_TRY(find_cause(*replayer, result));
  return result;
}

void HistoryCheck::extend(const HistoryCheck& later) {
  if (violation) return;
  const HistoryCheck earlier = std::exchange(*this, later);
  if (violation) return;

  from = earlier.from;
  handlers += earlier.handlers;
  if (incomplete_reason.empty()) incomplete_reason = earlier.incomplete_reason;
  for (const InvariantCount& count : earlier.counts) {
    const auto same = std::ranges::find(counts, count.name, &InvariantCount::name);
    if (same == counts.end())
      counts.push_back(count);
    else
      same->checks += count.checks;
  }
}

void to_json(nlohmann::json& out, const InvariantCount& count) {
  out = {{"name", count.name}, {"checks", count.checks}};
}

void to_json(nlohmann::json& out, const HistoryCheck& check) {
  out = {{"schema", "lockstep.check/1"},
         {"verdict", check.violation                   ? "broken"
                     : check.incomplete_reason.empty() ? "holds"
                                                       : "incomplete"},
         {"from", check.from},
         {"to", check.to},
         {"invariants", check.counts},
         {"verification", check.verification}};
  if (!check.violation && !check.incomplete_reason.empty()) out["reason"] = check.incomplete_reason;
  if (!check.violation) return;
  nlohmann::json& violation = out["violation"] = {
      {"invariant", check.violation->invariant}, {"detail", check.violation->detail}, {"actor", check.violation->actor},
      {"idle", check.violation->is_idle},        {"at_start", check.is_at_start},     {"cause", check.cause},
      {"batch", check.invocation.batch}};
  if (check.seq != 0) violation["seq"] = check.seq;
  if (check.invocation.ordinal != 0) violation["invocation"] = check.invocation.text();
}

}  // namespace lockstep
