// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/derived_state.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <string_view>

#include "actors/src/messages/calls.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/group_link.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/sessions/session_table.hpp"

namespace lockstep {
namespace {

void for_each_timer(const Actor& actor, const auto& visit) {
  ActorTimers(*actor.arena, actor.header()).for_each([&](const TimerSlot& slot) {
    visit(TimerIndex::Entry{slot.deadline_ns, actor.address(), slot.id, actor.header().born}, slot.period_ns);
  });
}

/// Visits the stuck calls and timers.
void for_each_stuck_slot(const Actor& actor, const auto& visit) {
  ActorTimers(*actor.arena, actor.header()).for_each([&](const TimerSlot& slot) {
    if (slot.message_type == call_slot_type) {
      visit(StuckHandler::of_call(actor.address(), slot.id, *ActorCalls(*actor.arena, actor.header()).find(slot.id)));
    } else if (slot.is_stuck()) {
      visit(StuckHandler::of_timer(actor.address(), slot));
    }
  });
}

/// Returns true if the actor in arena `index` has this pending timer.
bool is_owner(const Shard& shard, std::uint32_t index, const TimerIndex::Entry& entry) {
  const std::byte* const image = shard.memory.image(index).data();
  const auto& header = *reinterpret_cast<const ActorHeader*>(image + sizeof(ArenaHeader));
  const auto* const slots = reinterpret_cast<const TimerSlot*>(image + header.timer_slots.offset());
  if (header.born != entry.born || header.stopped != 0) return false;
  // An entry is also out of date if a failure or a retry has moved the deadline.
  const TimerSlot* const slot = ActorTimers::find_slot({slots, header.timer_capacity}, entry.id);
  return slot != nullptr && slot->deadline_ns == entry.deadline_ns;
}

[[gnu::noinline]] std::size_t count_owners(const Shard& shard, const TimerIndex::Entry& entry) {
  std::size_t owners = 0;
  static_cast<void>(shard.memory.find_if(entry.actor, [&](std::uint32_t index) {
    if (is_owner(shard, index, entry)) ++owners;
    return false;
  }));
  return owners;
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
  if (!actor.type->metrics.empty()) metric_sums_.add(actor);
  schedule_timers(actor);
  for_each_stuck_slot(actor, [this](const StuckHandler& handler) { stuck_handlers_.put(handler); });
  if (actor.header().awaits_upgrade != 0) update_upgrade(actor);
  if (actor.type->is_link()) update_link(actor);
}

void DerivedState::end_bulk_load() {
  is_bulk_loading_ = false;
  index_entries_.end_bulk_load();
  timers_.postpone_sweep();
  unsorted_listed_.drain([this](std::string_view text) { listed_.insert(listed_.end(), from_sortable_address(text)); });
}

void DerivedState::remove(const Actor& actor) {
  remove_new(actor);
  index_entries_.remove(actor);
  metric_sums_.remove(actor);
  if (stuck_handlers_.size() != 0) stuck_handlers_.erase_if(actor.address(), [](TimerId) { return true; });
  if (!upgrades_.empty()) upgrades_.erase(shards_.of(actor.address()).number, actor.arena->index());
}

[[gnu::noinline]] void DerivedState::update_upgrade(const Actor& actor) {
  const ActorHeader& header = actor.header();
  const std::uint32_t shard = shards_.of({header.type, 0, header.key}).number;
  const bool has_failed = header.upgrade_trap != TrapKind::none;
  const bool is_due = header.awaits_upgrade != 0 && !has_failed;

  // The actor joins one list before it leaves the other, so that the admin port does not take it for upgraded.
  if (has_failed) stuck_handlers_.put(StuckHandler::of_upgrade(header));
  if (is_due) {
    upgrades_.add(shard, actor.arena->index());
  } else {
    upgrades_.erase(shard, actor.arena->index());
  }
  if (!has_failed && stuck_handlers_.count(StuckHandler::Kind::upgrade) != 0)
    stuck_handlers_.erase(actor.address(), TimerId::none);
}

[[gnu::noinline]] void DerivedState::update_tracked_fields(const Actor& actor) {
  if (!actor.type->indexes.empty()) index_entries_.update(actor);
  if (!actor.type->metrics.empty()) metric_sums_.update(actor);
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

void DerivedState::add_timers(const Actor& actor, std::span<const StagedTimer> timers) {
  ActorHeader& header = actor.header();
  bool has_cancelled_stuck = false;
  for (const StagedTimer& timer : timers) {
    if (timer.period_ns == StagedTimer::cancelled) [[unlikely]] {
      has_cancelled_stuck = true;
    } else {
      schedule({timer.deadline_ns, {header.type, 0, header.key}, TimerId{timer.id}, header.born}, timer.period_ns);
    }
  }

  if (has_cancelled_stuck)
    stuck_handlers_.erase_if(actor.address(),
                             [&](TimerId id) { return !ActorTimers(*actor.arena, header).contains(id); });
  timers_.remove_dead(timers.size(), [this](const TimerIndex::Entry& entry) { return has_timer(entry); });
}

void DerivedState::schedule(const TimerIndex::Entry& timer, std::int64_t period_ns) {
  const std::uint64_t session = TimerSlot::session_of_period(period_ns);
  if (session != 0 && sessions_->find(session) != nullptr) [[unlikely]]
    return timers_.add_at_session_end(session, timer);
  timers_.add(timer);
}

std::uint32_t DerivedState::find_owner(const TimerIndex::Entry& entry, const Shard& shard) {
  return shard.memory.find_if(entry.actor, [&](std::uint32_t index) { return is_owner(shard, index, entry); });
}

/// A retry can give a timer an earlier deadline again, for which only some replicas still have an entry. Entries are
/// also equal if the string keys of their actors have the same hash.
[[gnu::noinline]] void DerivedState::take_due(std::int64_t now_ns, std::vector<TimerIndex::Entry>& due) {
  std::size_t copies = 0;
  while (has_due(now_ns)) {
    const TimerIndex::Entry entry = timers_.pop();
    copies = copies != 0 && due.back() == entry ? copies + 1 : 1;
    if (copies == 1 || copies <= count_owners(shards_.of(entry.actor), entry)) due.push_back(entry);
  }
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
  std::size_t stuck_handlers = 0;
  std::size_t queued_upgrades = 0;
  std::size_t stopped_links = 0;
};

[[gnu::cold]] void DerivedState::audit() {
  if (!audits_.is_due()) return;
  timers_.copy_sorted(audited_timers_);
  audited_sums_.clear();
  Counts counts;
  for (const std::uint32_t number : shards_.owned()) {
    ShardMemory& memory = shards_[number].memory;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      if (memory.is_stored(index)) continue;
      memory.attach(audited_arena_, index);
      const Actor actor{application_.actor(memory.short_owner_of(index).type), &audited_arena_};
      audit(actor, counts);
      audited_sums_.add(actor);
    }
  }
  LOCKSTEP_ASSERT(metric_sums_.has_same_sums(audited_sums_), "each metric must be the sum over the actors");
  LOCKSTEP_ASSERT(counts.listed == listed_.size(), "each listed actor must exist");
  LOCKSTEP_ASSERT(counts.index_entries == index_entries_.size(), "each index entry must belong to an actor");
  LOCKSTEP_ASSERT(counts.stuck_handlers == stuck_handlers_.size(), "each listed handler must be stuck");
  LOCKSTEP_ASSERT(counts.queued_upgrades == upgrades_.size(), "each queued actor must wait for upgraded()");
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
  const auto audit_stuck = [&](const StuckHandler& handler) {
    counts.stuck_handlers += 1;
    LOCKSTEP_ASSERT(stuck_handlers_.find(handler.actor, handler.id).has_value(), "each stuck handler must be listed");
  };
  for_each_stuck_slot(actor, audit_stuck);
  if (actor.header().upgrade_trap != TrapKind::none) {
    audit_stuck(StuckHandler::of_upgrade(actor.header()));
  } else if (actor.header().awaits_upgrade != 0) {
    counts.queued_upgrades += 1;
    LOCKSTEP_ASSERT(upgrades_.contains(shards_.of(actor.address()).number, actor.arena->index()),
                    "each actor that waits for upgraded() must be queued");
  }
  for_each_timer(actor, [&](const TimerIndex::Entry& timer, std::int64_t) {
    LOCKSTEP_ASSERT(timer.deadline_ns == TimerSlot::never || std::ranges::binary_search(audited_timers_, timer),
                    "each pending timer must be scheduled");
  });
}

}  // namespace lockstep
