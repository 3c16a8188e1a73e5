// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/session_directory.hpp"

#include <algorithm>
#include <functional>
#include <utility>

#include "base/eviction.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

constexpr std::size_t initial_directory_slots = 64;
constexpr std::uint64_t no_session = UINT64_MAX;

}  // namespace

SessionDirectory::SessionDirectory(std::int64_t expiry_ns, const HashSecret& hash_secret)
    : expiry_ns_(expiry_ns), hash_secret_(hash_secret), slots_(initial_directory_slots) {}

std::size_t SessionDirectory::home_of(std::uint64_t session) const {
  return siphash13(hash_secret_, object_bytes(session)) & (slots_.size() - 1);
}

/// Returns the session's slot, or the free slot where it would be inserted.
std::size_t SessionDirectory::find(std::uint64_t session) const {
  std::size_t at = home_of(session);
  while (slots_[at].session != 0 && slots_[at].session != session) at = (at + 1) & (slots_.size() - 1);
  return at;
}

/// Makes a session the cached one. Returns false if it is unknown.
bool SessionDirectory::select(std::uint64_t session) {
  const std::size_t at = find(session);
  if (slots_[at].session == 0) return false;
  last_session_ = session;
  last_slot_ = at;
  return true;
}

void SessionDirectory::touch(std::uint64_t session, std::int64_t stamp_ns, std::uint32_t expiry_ms,
                             Principal principal) {
  if (expiry_ns_ == 0) return;
  std::size_t at = find(session);
  if (slots_[at].session == 0) {
    if (2 * (size() + 1) > slots_.size()) {
      grow();
      at = find(session);
    }
    slots_[at] = {.session = session, .last_activity_ns = stamp_ns, .expiry_ms = expiry_ms};
    slots_[at].owner.principal = principal;
    shares_.add(principal, session);
    push({due_ns(slots_[at]), session});
  }
  slots_[at].last_activity_ns = stamp_ns;
  ++slots_[at].uses;
  last_session_ = session;
  last_slot_ = at;
}

void SessionDirectory::set_owner(std::uint64_t session, const Owner& owner) {
  if (!select(session)) return;
  const Owner before = std::exchange(slots_[last_slot_].owner, owner);
  if (before.principal == owner.principal) return;
  shares_.remove(before.principal, session);
  shares_.add(owner.principal, session);
}

std::optional<std::int64_t> SessionDirectory::remove(std::uint64_t session) {
  std::size_t gap = find(session);
  if (slots_[gap].session == 0) return std::nullopt;
  const std::int64_t last_activity_ns = slots_[gap].last_activity_ns;
  const std::size_t mask = slots_.size() - 1;
  shares_.remove(slots_[gap].owner.principal, session);
  slots_[gap] = {};
  // Backward-shift deletion keeps probe sequences intact.
  for (std::size_t at = (gap + 1) & mask; slots_[at].session != 0; at = (at + 1) & mask) {
    if (((at - home_of(slots_[at].session)) & mask) < ((at - gap) & mask)) continue;
    slots_[gap] = std::exchange(slots_[at], Slot{});
    gap = at;
  }
  last_session_ = no_session;
  return last_activity_ns;
}

std::int64_t SessionDirectory::due_ns(const Slot& slot) const {
  const std::int64_t from_ns = std::max(slot.last_activity_ns, start_ns_);
  const std::int64_t idle_ns =
      slot.expiry_ms == 0 ? expiry_ns_ : std::min(std::int64_t{slot.expiry_ms} * 1'000'000, expiry_ns_);
  return from_ns > INT64_MAX - idle_ns ? INT64_MAX : from_ns + idle_ns;
}

std::optional<SessionDirectory::Expired> SessionDirectory::find_expired(std::int64_t now_ns) {
  while (!queue_.empty() && queue_.front().due_ns <= now_ns) {
    const std::uint64_t session = queue_.front().session;
    const Slot& slot = slots_[find(session)];
    if (slot.session == 0) {
      pop();
      continue;
    }
    const std::int64_t due = due_ns(slot);
    if (due <= now_ns) return Expired{session, slot.last_activity_ns, due};
    pop();
    push({due, session});
  }
  return std::nullopt;
}

std::vector<SessionDirectory::Expired> SessionDirectory::choose_victims(Principal opener) {
  std::vector<SlotHolder> holders;
  for (const std::uint64_t session : shares_.candidates_for(opener)) {
    const Slot& slot = slots_[find(session)];
    holders.push_back({session, slot.owner.principal, slot.uses - 1, slot.last_activity_ns});
  }
  std::vector<Expired> victims;
  for (const SlotHolder& holder : choose_slot_victims(std::move(holders)))
    victims.push_back({holder.id, holder.last_use_ns});
  return victims;
}

std::optional<SessionDirectory::Expired> SessionDirectory::oldest_of(Principal principal) const {
  const std::uint64_t session = shares_.oldest_of(principal);
  if (session == 0) return std::nullopt;
  return Expired{session, slots_[find(session)].last_activity_ns};
}

void SessionDirectory::push(const Due& due) {
  queue_.push_back(due);
  std::ranges::push_heap(queue_, std::greater{});
}

void SessionDirectory::pop() {
  std::ranges::pop_heap(queue_, std::greater{});
  queue_.pop_back();
}

void SessionDirectory::grow() {
  std::vector<Slot> old(2 * slots_.size());
  old.swap(slots_);
  for (const Slot& slot : old) {
    if (slot.session != 0) slots_[find(slot.session)] = slot;
  }
  last_session_ = no_session;
}

}  // namespace lockstep
