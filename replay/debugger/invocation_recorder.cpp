// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/invocation_recorder.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "replay/debugger/invocation_record.hpp"
#include "runtime/executor/actor_host.hpp"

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
        !delivery.is_outcome() && find_timer_slot(*observed.host.find(delivery.target), id) != nullptr;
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
  record_ = begin_record(observed);
  record_.parent = links_.take_parent(observed);
  detail_ = select_(record_);
  host_ = &observed.host;
  host_->traps().report_to(this);
  if (detail_ == RecordDetail::full) host_->log_to(this);
}

void InvocationRecorder::before(const Actor& actor, const Handler&, const Delivery&) {
  actor_ = &actor;
  writes_.clear();
  record_.created = actor.is_new();
  last_events_.clear();
  for (const StreamType& stream : actor.type->streams)
    last_events_.push_back(record_.created ? 0 : stream.log_in(actor.root()).stored().last);
  if (detail_ != RecordDetail::full || record_.created || tracked_.contains(actor.address())) return;
  tracked_[actor.address()].tracker.follow(current_state(), {actor.arena->image()});
}

void InvocationRecorder::on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset,
                                        std::uint64_t bytes) {
  if (actor_ == nullptr || event == WriteEvent::inspect) return;
  writes_.push_back({offset, bytes, event});
  if (event != WriteEvent::declare || bytes != sizeof(TimerSlot)) return;
  const ActorHeader& header = actor_->header();
  if (offset - (std::uint64_t{header.timer_slots.units} << 4U) >= header.timer_capacity * sizeof(TimerSlot)) return;
  // The write is to an entry of the timer table. A handler writes to a pending timer's entry only to cancel the timer.
  // Entries with message type 0 are unused or belong to calls.
  const auto& slot = *reinterpret_cast<const TimerSlot*>(arena.at_offset(offset));
  if (slot.message_type != 0) record_.timers_cancelled.push_back(describe_timer(slot));
}

void InvocationRecorder::after(TrapKind trap, std::span<const std::byte>) {
  record_.trap = trap;
}

void InvocationRecorder::settled() {
  if (record_.trap == TrapKind::none) {
    record_.stopped = actor_->header().stopped != 0;
    if (detail_ != RecordDetail::none) record_.digest.state = digest_writes(*actor_, writes_);
    track_timers();
  } else {
    record_.created = false;
    record_.timers_cancelled.clear();
  }
  track_changes();
  if (record_.trap == TrapKind::none && detail_ == RecordDetail::full) track_events();
  actor_ = nullptr;
}

void InvocationRecorder::track_changes() {
  const bool is_full = detail_ == RecordDetail::full;
  if (!is_full && !tracked_.contains(record_.address)) return;
  Tracked& tracked = tracked_[record_.address];
  const WrittenImage image{actor_->arena->image(), writes_};
  if (record_.trap == TrapKind::none && is_full) record_.changes = tracked.tracker.update(current_state(), image);
  if (record_.trap == TrapKind::none && !is_full) tracked.tracker.follow(current_state(), image);
  tracked.unrecorded = is_full ? 0 : tracked.unrecorded + 1;
  // The tracker finds changed fields by comparing the actor with a copy. Keeping that copy current costs time even for
  // invocations that are not recorded, so drop it once that cost is about that of making a new copy.
  if (record_.stopped || (tracked.unrecorded + 1) * small_image_bytes >= image.bytes.size())
    tracked_.erase(record_.address);
}

/// Lists each stream event that the handler published among the record's effects. A stream is part of the actor's
/// state, so the events would also appear as field changes. Those duplicates are removed.
void InvocationRecorder::track_events() {
  const CurrentArena current(*actor_->arena);
  auto last = last_events_.begin();
  for (const StreamType& stream : actor_->type->streams) {
    std::erase_if(record_.changes, [&](const FieldChange& change) {
      const std::string field = change.path.substr(0, change.path.find('['));
      return change.after && field.ends_with(stream.name) && current_state()[field].type().kind.contains("stream");
    });
    stream.log_in(actor_->root()).for_each(*last++, [&](std::uint64_t number, const detail::StoredEvent& event) {
      record_.effects.push_back({"publish", fmt::format("{}[{}]", stream.name, number),
                                 decode_message(replayer_.directory(), event.message_type, event.message())});
      return true;
    });
  }
}

void InvocationRecorder::track_timers() {
  for (const StagedTimer& timer : host_->new_timers()) {
    const TimerSlot* const slot = find_timer_slot(*actor_, timer.id);
    if (slot == nullptr || detail_ != RecordDetail::full) continue;
    links_.add_timer(record_.address, timer.id, record_.id);
    if (slot->message_type != 0) record_.timers_set.push_back(describe_timer(*slot));
  }
  for (const TimerRecord& timer : record_.timers_cancelled) links_.remove_timer(record_.address, timer.id);
  if (record_.stopped) links_.remove_timers(record_.address);
}

void InvocationRecorder::write(std::string_view line) {
  const std::string prefix = replayer_.directory().name_of(record_.address) + ' ';
  line.remove_suffix(1);
  // Omit the log line that reports a trap, because on_trap() already stores the trap in the record.
  if (record_.trap == TrapKind::none) record_.log.emplace_back(line.substr(line.find(prefix) + prefix.size()));
}

void InvocationRecorder::on_trap(const TrapReport& report) {
  record_.trap = report.kind;
  record_.trap_what = report.limit == 0 ? report.what : fmt::format("{} (limit {})", report.what, report.limit);
}

void InvocationRecorder::end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) {
  host_->traps().report_to(nullptr);
  host_->log_to(nullptr);
  if (detail_ == RecordDetail::none) return;
  record_.digest.effects = xxh3_64(effects);
  if (detail_ == RecordDetail::full) {
    decode_delivery(replayer_, observed.delivery, effects, record_);
    for (const EffectHeader& effect : Effects{effects})
      if (effect.kind == EffectKind::send) links_.add_message(observed.delivery, effect, record_.id);
    if (observed.delivery.is_outcome() && record_.trap != TrapKind::none)
      links_.add_timer(record_.address, host_->new_timers()[0].id, record_.id);
  }
  receive_(std::move(record_));
}

StateView InvocationRecorder::current_state() const {
  return {*replayer_.directory().descriptor_of(record_.address.type), actor_->arena->image()};
}

TimerRecord InvocationRecorder::describe_timer(const TimerSlot& slot) const {
  TimerRecord timer{static_cast<std::uint64_t>(slot.id), slot.deadline_ns, slot.period_ns, {}};
  if (detail_ == RecordDetail::full)
    timer.message =
        decode_message(replayer_.directory(), slot.message_type, {actor_->arena->at(slot.payload), slot.length});
  return timer;
}

}  // namespace lockstep
