// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/invocation_recorder.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "lockstep/group_link.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {
namespace {

/// An actor up to this size is hashed or copied in full for each invocation, instead of incrementally.
constexpr std::uint64_t small_image_bytes = 1024;

/// Hashes the actor struct and the written bytes. The result does not depend on the order of the writes.
std::uint64_t digest_writes(const Actor& actor, std::vector<WrittenRange>& writes) {
  const std::span<const std::byte> image = actor.arena->image();
  if (image.size() <= small_image_bytes) return xxh3_64(image);
  std::ranges::sort(writes, {}, &WrittenRange::offset);
  std::uint64_t digest = 0;
  std::uint64_t begin = 0;
  std::uint64_t end = sizeof(ArenaHeader) + actor.type->first_block_bytes();
  for (const WrittenRange& range : writes) {
    if (range.offset > end) {
      digest = xxh3_64(image.subspan(begin, end - begin), digest + begin);
      begin = range.offset;
    }
    end = std::max(end, range.offset + range.bytes);
  }
  return xxh3_64(image.subspan(begin, end - begin), digest + begin);
}

}  // namespace

void CausalLinks::add_message(const Delivery& cause, const EffectHeader& message, const InvocationId& sender) {
  const MessageKey key{cause.cause_seq,  cause.request, cause.target,
                       message.target(), message.role,  xxh3_64(message.payload(), message.message_type)};
  messages_.emplace(key, sender);
}

void CausalLinks::remove_timers(const Address& actor) {
  timers_.erase(timers_.lower_bound({actor, 0}), timers_.upper_bound({actor, UINT64_MAX}));
}

std::optional<InvocationId> CausalLinks::take_parent(const ObservedDelivery& observed) {
  const Delivery& delivery = observed.delivery;
  if (delivery.is_timer()) {
    const auto id = static_cast<std::uint64_t>(delivery.timer);
    const auto timer = timers_.find({delivery.target, id});
    if (timer == timers_.end()) return std::nullopt;
    const bool is_periodic =
        !delivery.is_outcome() && find_timer_slot(*observed.host.find(delivery.target), id)->period_ns > 0;
    return is_periodic ? timer->second : timers_.extract(timer).mapped();
  }
  if (messages_.empty() || observed.kind == InvocationKind::request) return std::nullopt;
  const MessageKey key{delivery.cause_seq, delivery.request, delivery.sender,
                       delivery.target,    delivery.role,    xxh3_64(delivery.payload, delivery.message_type)};
  const auto message = messages_.lower_bound(key);
  if (message == messages_.end() || message->first != key) return std::nullopt;
  return messages_.extract(message).mapped();
}

InvocationRecorder::InvocationRecorder(Replayer& replayer, Select select, Receive receive)
    : replayer_(replayer), select_(std::move(select)), receive_(std::move(receive)) {
  Execution& execution = replayer_.execution();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    execution.executor(i).observe_deliveries(this);
    execution.host(i).observe_invocations(this);
  }
}

InvocationRecorder::~InvocationRecorder() {
  Execution& execution = replayer_.execution();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    execution.executor(i).observe_deliveries(nullptr);
    execution.host(i).observe_invocations(nullptr);
  }
}

void InvocationRecorder::begin_delivery(const ObservedDelivery& observed) {
  constexpr std::size_t max_hosted_trackers = 64;
  if (hosted_.size() > max_hosted_trackers) hosted_.clear();
  entries_.clear();
  open_count_ = settled_count_ = 0;
  elapsed_ns_ = 0;
  Entry& entry = entries_.emplace_back(begin_record(observed));
  entry.record.parent = links_.take_parent(observed);
  entry.detail = select_(entry.record);
  is_firing_ = observed.kind == InvocationKind::timer;
  host_ = observed.host;
  if (sources_) entry.record.trap_source = host_->source_of_skip(observed.id, observed.delivery);
  host_->traps().report_to(this);
  if (entry.detail == RecordDetail::full) host_->log_to(this);
}

void InvocationRecorder::pause_time() {
  if (stopwatch_ && !running_.empty()) elapsed_ns_ += stopwatch_->lap_ns();
}

void InvocationRecorder::resume_time() {
  if (stopwatch_ && !running_.empty()) stopwatch_->restart();
}

void InvocationRecorder::before(const Invocation& invocation) {
  pause_time();
  if (invocation.delivery.is_invoked) add_invoked(invocation);
  running_.push_back(entries_.size() - 1);
  entries_.back().record.offset_ns = elapsed_ns_;
  if (invocation.is_first) open_actor(invocation.actor);
  resume_time();
}

void InvocationRecorder::open_actor(const Actor& actor) {
  Entry& entry = entries_.back();
  if (open_.size() == open_count_) open_.emplace_back();
  OpenActor& open = open_[open_count_++];
  open.actor = &actor;
  open.entry = entries_.size() - 1;
  open.writes.clear();
  open.plain_changes.reset();
  open.last_events.clear();
  open.hosted = follow_objects(actor, entry.detail);
  entry.record.created = actor.is_new();
  for (const StreamType& stream : actor.type->streams)
    open.last_events.push_back(actor.is_new() ? 0 : stream.log_in(actor.root()).stored().last);
}

HostedTracker* InvocationRecorder::follow_objects(const Actor& actor, RecordDetail detail) {
  if (actor.type->hosted.empty()) return nullptr;
  const Address address = entries_.back().record.address;
  if (detail != RecordDetail::full) {
    hosted_.erase(address);
    return nullptr;
  }
  const std::string path = focus_ && focus_->actor == address ? focus_->field : "";
  HostedTracker& tracker = hosted_.try_emplace(address, replayer_.directory(), *actor.type, saver_, path).first->second;
  tracker.follow(actor);
  return &tracker;
}

void InvocationRecorder::after_save(const Actor& actor, const detail::HostedField&) {
  for (const OpenActor& open : std::span(open_).first(open_count_))
    if (open.actor == &actor && open.hosted != nullptr)
      open.hosted->update(actor, entries_[open.entry].record.changes, "a save");
}

void InvocationRecorder::add_invoked(const Invocation& invocation) {
  const Entry& invoker = entries_[running_.back()];
  Entry entry{
      begin_record({invocation.info.id, invocation.info.kind, invoker.record.round, invocation.delivery, *host_})};
  entry.record.request = invoker.record.request;
  entry.record.parent = invoker.record.id;
  entry.detail = std::max(invoker.detail, select_(entry.record));
  entry.delivery = invocation.delivery;
  entries_.push_back(std::move(entry));
}

void InvocationRecorder::on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset,
                                        std::uint64_t bytes) {
  if (event == WriteEvent::inspect) return;
  const std::span unsettled = std::span(open_).first(open_count_).subspan(settled_count_);
  const auto open = std::ranges::find(unsettled, &arena, [](const OpenActor& each) { return each.actor->arena; });
  if (open == unsettled.end()) return;
  open->writes.push_back({offset, bytes, event});
  if (event != WriteEvent::declare || bytes != sizeof(TimerSlot)) return;
  const ActorHeader& header = open->actor->header();
  if (offset - header.timer_slots.offset() >= header.timer_capacity * sizeof(TimerSlot)) return;
  if (std::exchange(is_firing_, false)) return;
  // The write is to an entry of the timer table. A handler writes to a pending timer's entry only to cancel the timer.
  // Entries with message type 0 are unused or belong to calls.
  const auto& slot = *reinterpret_cast<const TimerSlot*>(arena.at_offset(offset));
  if (slot.message_type != 0) entries_[open->entry].record.timers_cancelled.push_back(describe_timer(*open, slot));
}

void InvocationRecorder::after(TrapKind trap, std::span<const std::byte> effects) {
  pause_time();
  Entry& entry = entries_[running_.back()];
  running_.pop_back();
  entry.record.trap = trap;
  entry.record.duration_ns = elapsed_ns_ - entry.record.offset_ns;
  if (!running_.empty() && entry.detail != RecordDetail::none) keep_invoked_effects(entry, effects);
  if (running_.empty() && trap == TrapKind::none)
    for (OpenActor& open : std::span(open_).first(open_count_)) prepare_tracking(open);
  resume_time();
}

void InvocationRecorder::keep_invoked_effects(Entry& entry, std::span<const std::byte> effects) {
  // If an actor invokes itself, the messages count as the invoker's.
  const bool is_self = entry.delivery.sender == entry.delivery.target && !entry.delivery.is_upgrade();
  for (const EffectHeader& effect : Effects{effects}) {
    const std::span bytes(reinterpret_cast<const std::byte*>(&effect), effect.size());
    if (!is_self || effect.kind != EffectKind::send) entry.effects.append_range(bytes);
  }
}

void InvocationRecorder::settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) {
  OpenActor& open = open_[settled_count_++];
  Entry& entry = entries_[open.entry];
  if (trap == TrapKind::none) {
    entry.record.stopped = actor.header().stopped != 0;
    if (entry.detail != RecordDetail::none) entry.record.digest.state = digest_writes(actor, open.writes);
    track_timers(open, timers);
  } else {
    entry.record.created = false;
    entry.record.timers_cancelled.clear();
  }
  track_changes(open, trap == TrapKind::none);
  if (trap == TrapKind::none && entry.detail == RecordDetail::full) track_events(open);
  if (trap != TrapKind::none || open.hosted == nullptr) return;
  entry.record.applied = open.hosted->applied(actor);
  open.hosted->update(actor, entry.record.changes);
}

/// Takes what track_changes() needs of an actor's old state from the undo log, which the commit will discard.
void InvocationRecorder::prepare_tracking(OpenActor& open) {
  const Entry& entry = entries_[open.entry];
  if (entry.detail != RecordDetail::full || entry.record.created || tracked_.contains(entry.record.address)) return;
  const StateDescriptor& descriptor = *replayer_.directory().descriptor_of(open.actor->type->id);
  open.plain_changes = plain_field_changes(descriptor, *open.actor->arena);
  if (!open.plain_changes) tracked_[entry.record.address].tracker.follow_before_step(descriptor, *open.actor->arena);
}

void InvocationRecorder::track_changes(const OpenActor& open, bool has_committed) {
  InvocationRecord& record = entries_[open.entry].record;
  const bool is_full = entries_[open.entry].detail == RecordDetail::full;
  if (has_committed && open.plain_changes) record.changes = *open.plain_changes;
  if (!(is_full && record.created) && !tracked_.contains(record.address)) return;
  Tracked& tracked = tracked_[record.address];
  const WrittenImage image{open.actor->arena->image(), open.writes};
  if (has_committed && is_full) record.changes = tracked.tracker.update(state_of(*open.actor), image);
  if (has_committed && !is_full) tracked.tracker.follow(state_of(*open.actor), image);
  tracked.unrecorded = is_full ? 0 : tracked.unrecorded + 1;
  // The tracker finds changed fields by comparing the actor with a copy. Keeping that copy current costs time even for
  // invocations that are not recorded, so drop it once that cost is about that of making a new copy.
  if (record.stopped || (tracked.unrecorded + 1) * small_image_bytes >= image.bytes.size())
    tracked_.erase(record.address);
}

/// Lists each stream event that the handler published among the record's effects. A stream is part of the actor's
/// state, so the events would also appear as field changes. Those duplicates are removed.
void InvocationRecorder::track_events(const OpenActor& open) {
  const Actor& actor = *open.actor;
  InvocationRecord& record = entries_[open.entry].record;
  const CurrentArena current(*actor.arena);
  if (actor.type->is_link()) record.changes.clear();  // Its effects say the same in the application's terms.
  auto last = open.last_events.begin();
  for (const StreamType& stream : actor.type->streams) {
    std::erase_if(record.changes, [&](const FieldChange& change) {
      const std::string field = change.path.substr(0, change.path.find('['));
      return change.after && field.ends_with(stream.name) && state_of(actor)[field].type().kind.contains("stream");
    });
    stream.log_in(actor.root()).for_each(*last++, [&](std::uint64_t number, const detail::StoredEvent& event) {
      if (event.message_type == message_id<link::Changed>) return true;
      if (event.message_type == message_id<link::Call>)
        record.published_entry = {false, decode<link::Call>(event.message().data()).header()->hash()};
      if (event.message_type == message_id<link::Outcome>)
        record.published_entry = {true, decode<link::Outcome>(event.message().data()).header()->hash()};
      record.effects.push_back({"publish", fmt::format("{}[{}]", stream.name, number),
                                decode_message(replayer_.directory(), event.message_type, event.message())});
      return true;
    });
  }
}

void InvocationRecorder::track_timers(const OpenActor& open, std::span<const StagedTimer> timers) {
  InvocationRecord& record = entries_[open.entry].record;
  for (const StagedTimer& timer : timers) {
    const TimerSlot* const slot = find_timer_slot(*open.actor, timer.id);
    if (slot == nullptr || entries_[open.entry].detail != RecordDetail::full) continue;
    links_.add_timer(record.address, timer.id, record.id);
    if (slot->message_type != 0) record.timers_set.push_back(describe_timer(open, *slot));
  }
  for (const TimerRecord& timer : record.timers_cancelled) links_.remove_timer(record.address, timer.id);
  if (record.stopped) links_.remove_timers(record.address);
}

void InvocationRecorder::write(std::string_view line) {
  // A line after the handler reports its trap, which on_trap() has already stored in the record.
  if (running_.empty()) return;
  InvocationRecord& record = entries_[running_.back()].record;
  const std::string prefix = replayer_.directory().name_of(record.address) + ' ';
  line.remove_suffix(1);
  record.log.emplace_back(line.substr(line.find(prefix) + prefix.size()));
}

void InvocationRecorder::on_trap(const TrapReport& report) {
  const std::string what = report.limit == 0 ? report.what : fmt::format("{} (limit {})", report.what, report.limit);
  InvocationRecord& first = entries_.front().record;
  first.trap = report.kind;
  const bool is_recorded = std::ranges::count(entries_, RecordDetail::full, &Entry::detail) != 0;
  const std::string source = sources_ && is_recorded ? sources_->find(report.stack) : "";
  for (Entry& entry : entries_) {
    if (entry.record.trap != report.kind) continue;
    entry.record.trap_what = what;
    if (!source.empty()) entry.record.trap_source = source;
  }
  if (report.transaction_actor == nullptr) return;
  first.trap_what = fmt::format("{}, in {} {}", what.empty() ? trap_text(report.kind) : what,
                                replayer_.directory().name_of(report.address), report.message);
}

void InvocationRecorder::end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) {
  host_->traps().report_to(nullptr);
  host_->log_to(nullptr);
  open_count_ = settled_count_ = 0;
  const bool has_failed = entries_.front().record.trap != TrapKind::none;
  finish(entries_.front(), observed.delivery, effects);
  for (Entry& entry : std::span(entries_).subspan(1)) {
    entry.record.is_undone = has_failed && entry.record.trap == TrapKind::none;
    finish(entry, entry.delivery, has_failed ? std::span<const std::byte>() : entry.effects);
  }
}

void InvocationRecorder::finish(Entry& entry, const Delivery& delivery, std::span<const std::byte> effects) {
  InvocationRecord& record = entry.record;
  if (entry.detail == RecordDetail::none) return;
  record.digest.effects = xxh3_64(effects);
  if (entry.detail == RecordDetail::full) {
    decode_delivery(replayer_, delivery, effects, record);
    for (const EffectHeader& effect : Effects{effects})
      if (effect.kind == EffectKind::send) links_.add_message(delivery, effect, record.id);
    if (delivery.is_outcome() && record.trap != TrapKind::none)
      links_.add_timer(record.address, host_->stage().timers()[0].id, record.id);
    if (record.kind == InvocationKind::timer && record.trap != TrapKind::none)
      links_.add_timer(record.address, std::to_underlying(record.timer), record.parent.value_or(record.id));
  }
  receive_(std::move(record));
}

StateView InvocationRecorder::state_of(const Actor& actor) const {
  return {*replayer_.directory().descriptor_of(actor.type->id), actor.arena->image()};
}

TimerRecord InvocationRecorder::describe_timer(const OpenActor& open, const TimerSlot& slot) const {
  TimerRecord timer{static_cast<std::uint64_t>(slot.id), slot.deadline_ns, slot.period_ns, {}};
  if (entries_[open.entry].detail == RecordDetail::full)
    timer.message =
        decode_message(replayer_.directory(), slot.message_type, {open.actor->arena->at(slot.payload), slot.length});
  return timer;
}

}  // namespace lockstep
