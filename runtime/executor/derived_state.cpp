// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/derived_state.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <string_view>

#include "actors/src/messages/calls.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/group_link.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/session_table.hpp"

namespace lockstep {
namespace {

void for_each_timer(const Actor& actor, const auto& visit) {
  ActorTimers(*actor.arena, actor.header()).for_each([&](const TimerSlot& slot) {
    visit(TimerIndex::Entry{slot.deadline_ns, actor.address(), slot.id, actor.header().born}, slot.period_ns);
  });
}

void for_each_stuck_call(const Actor& actor, const auto& visit) {
  ActorCalls(*actor.arena, actor.header()).for_each([&](TimerId id, const CallRecord& call, std::int64_t) {
    visit(StuckCall{actor.address(), id, call});
  });
}

bool is_stopped_link(const Actor& actor) {
  return actor.type->is_link() &&
         reinterpret_cast<const detail::LinkState*>(actor.root())->progress.state != link::State::Running;
}

/// Adds a string that sorts like `actor`: its type, its string key, a zero and its key. The numbers are big-endian.
void add_sortable_address(StringSorter& sorter, const Address& actor) {
  const std::uint32_t type = std::byteswap(actor.type);
  const std::uint64_t key = std::byteswap(actor.key);
  char text[sizeof type + max_key_bytes + 1 + sizeof key] = {};
  std::memcpy(text, &type, sizeof type);
  const std::size_t length = actor.string_key.view().copy(text + sizeof type, max_key_bytes);
  const std::size_t key_offset = sizeof type + length + 1;
  std::memcpy(text + key_offset, &key, sizeof key);
  sorter.add({text, key_offset + sizeof key});
}

Address from_sortable_address(std::string_view text) {
  std::uint32_t type = 0;
  std::uint64_t key = 0;
  std::memcpy(&type, text.data(), sizeof type);
  std::memcpy(&key, &text[text.size() - sizeof key], sizeof key);
  text.remove_prefix(sizeof type);
  text.remove_suffix(1 + sizeof key);
  return {std::byteswap(type), 0, std::byteswap(key), StringKey::of(text)};
}

}  // namespace

void DerivedState::add_new(const Actor& actor) {
  if (actor.type->is_listable) listed_.insert(actor.address());
}

void DerivedState::remove_new(const Actor& actor) {
  if (actor.type->is_listable) listed_.erase(actor.address());
}

void DerivedState::restore(const Actor& actor) {
  if (is_bulk_loading_) {
    if (actor.type->is_listable) add_sortable_address(unsorted_listed_, actor.address());
    index_entries_.add_in_bulk(actor);
  } else {
    add_new(actor);
    index_entries_.add(actor);
  }
  schedule_timers(actor);
  for_each_stuck_call(actor, [this](const StuckCall& call) { stuck_calls_.put(call); });
  if (actor.type->is_link()) update_link(actor);
}

void DerivedState::end_bulk_load() {
  is_bulk_loading_ = false;
  index_entries_.end_bulk_load();
  unsorted_listed_.drain([this](std::string_view text) { listed_.insert(listed_.end(), from_sortable_address(text)); });
}

void DerivedState::remove(const Actor& actor) {
  remove_new(actor);
  index_entries_.remove(actor);
}

[[gnu::noinline]] void DerivedState::update_indexes(const Actor& actor) {
  index_entries_.update(actor);
}

void DerivedState::update_link(const Actor& link) {
  const std::string group(link.address().string_key.view());
  const std::lock_guard lock(links_mutex_);
  if (is_stopped_link(link)) {
    stopped_links_.insert(group);
  } else {
    stopped_links_.erase(group);
  }
}

std::set<std::string> DerivedState::stopped_links() const {
  const std::lock_guard lock(links_mutex_);
  return stopped_links_;
}

// Timers.

void DerivedState::schedule_timers(const Actor& actor) {
  for_each_timer(actor, [this](const TimerIndex::Entry& timer, std::int64_t period_ns) { schedule(timer, period_ns); });
}

void DerivedState::add_timers(const ActorHeader& actor, std::span<const StagedTimer> timers) {
  for (const StagedTimer& timer : timers)
    schedule({timer.deadline_ns, {actor.type, 0, actor.key}, TimerId{timer.id}, actor.born}, timer.period_ns);
  timers_.remove_dead([this](const TimerIndex::Entry& entry) { return has_timer(entry); });
}

void DerivedState::schedule(const TimerIndex::Entry& timer, std::int64_t period_ns) {
  const std::uint64_t session = TimerSlot::session_of_period(period_ns);
  if (session != 0 && sessions_->find(session) != nullptr) [[unlikely]]
    return timers_.add_at_session_end(session, timer);
  timers_.add(timer);
}

std::uint32_t DerivedState::find_owner(const TimerIndex::Entry& entry, const Shard& shard) {
  return shard.memory.find_if(entry.actor, [&](std::uint32_t index) {
    const std::byte* const image = shard.memory.image(index).data();
    const auto& header = *reinterpret_cast<const ActorHeader*>(image + sizeof(ArenaHeader));
    const auto* const slots = reinterpret_cast<const TimerSlot*>(image + header.timer_slots.offset());
    if (header.born != entry.born || header.stopped != 0) return false;
    // An entry is also out of date if ActorHost::resolve() has moved the deadline.
    const TimerSlot* const slot = ActorTimers::find_slot({slots, header.timer_capacity}, entry.id);
    return slot != nullptr && slot->deadline_ns == entry.deadline_ns;
  });
}

[[gnu::noinline]] std::int64_t DerivedState::earliest_deadline_ns() {
  while (!timers_.empty() && !has_timer(timers_.earliest())) timers_.pop();
  return timers_.empty() ? INT64_MAX : timers_.earliest().deadline_ns;
}

// The audit. It looks up each item instead of building a second DerivedState, which would allocate.

struct DerivedState::Counts {
  std::size_t actors = 0;
  std::size_t listed = 0;
  std::size_t index_entries = 0;
  std::size_t stuck_calls = 0;
  std::size_t stopped_links = 0;
};

[[gnu::cold]] void DerivedState::audit() {
  if (!audits_.is_due()) return;
  timers_.copy_sorted(audited_timers_);
  Counts counts;
  for (const std::uint32_t number : shards_.owned()) {
    ShardMemory& memory = shards_[number].memory;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      if (memory.is_stored(index)) continue;
      memory.attach(audited_arena_, index);
      audit({application_.actor(memory.short_owner_of(index).type), &audited_arena_}, counts);
    }
  }
  LOCKSTEP_ASSERT(counts.listed == listed_.size(), "each listed actor must exist");
  LOCKSTEP_ASSERT(counts.index_entries == index_entries_.size(), "each index entry must belong to an actor");
  LOCKSTEP_ASSERT(counts.stuck_calls == stuck_calls_.size(), "each listed call must be stuck");
  LOCKSTEP_ASSERT(counts.stopped_links == stopped_links_.size(), "exactly the stopped links must be listed");
  // An actor costs more to audit than the items for which AuditPacer is made.
  audits_.note_audited(16 * (counts.actors + shards_.owned().size()) + audited_timers_.size());
}

void DerivedState::audit(const Actor& actor, Counts& counts) const {
  counts.actors += 1;
  counts.listed += actor.type->is_listable ? 1U : 0U;
  counts.stopped_links += is_stopped_link(actor) ? 1U : 0U;
  LOCKSTEP_ASSERT(listed_.contains(actor.address()) == actor.type->is_listable, "each listable actor must be listed");
  counts.index_entries += actor.type->indexes.size();
  LOCKSTEP_ASSERT(index_entries_.contains(actor), "an index must hold the committed values of each actor");
  for_each_stuck_call(actor, [&](const StuckCall& call) {
    counts.stuck_calls += 1;
    LOCKSTEP_ASSERT(stuck_calls_.find(call.actor, call.id).has_value(), "each stuck call must be listed");
  });
  for_each_timer(actor, [&](const TimerIndex::Entry& timer, std::int64_t) {
    LOCKSTEP_ASSERT(timer.deadline_ns == ActorCalls::never || std::ranges::binary_search(audited_timers_, timer),
                    "each pending timer must be scheduled");
  });
}

}  // namespace lockstep
