// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/session_table.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/eviction.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

constexpr std::size_t initial_slots = 64;
constexpr std::size_t first_waiting = 1024;

/// Returns the index of the first entry whose request number is at least `request`.
std::uint32_t lower_bound(const Ring<SessionRequest>& requests, std::uint64_t request) {
  auto end = static_cast<std::uint32_t>(requests.size());
  if (end == 0) return 0;
  // Fast path: most lookups are for the newest request or a later one.
  const std::uint64_t newest = requests.peek(end - 1).request;
  if (newest <= request) return newest < request ? end : end - 1;
  std::uint32_t begin = 0;
  while (begin < end) {
    const std::uint32_t middle = begin + (end - begin) / 2;
    if (requests.peek(middle).request < request) {
      begin = middle + 1;
    } else {
      end = middle;
    }
  }
  return begin;
}

bool holds(const Ring<SessionRequest>& requests, std::uint32_t index, std::uint64_t request) {
  return index < requests.size() && requests.peek(index).request == request;
}

}  // namespace

SessionTable::SessionTable(Arena& arena, const Genesis& genesis)
    : arena_(arena),
      max_sessions_(genesis.max_sessions),
      session_reply_bytes_(genesis.session_reply_bytes),
      max_reply_bytes_(2 * std::max<std::uint64_t>(session_reply_bytes_, 32U << 20U)),
      slots_(initial_slots),
      keys_(arena, sizeof(Sessions), genesis) {
  waiting_.reserve(first_waiting);
  const FinalStep step(arena_);
  if (arena_.header().blocks == 0) static_cast<void>(arena_.allocate(sizeof(Sessions) + IdempotencyTable::root_bytes));
  static_assert(sizeof(Sessions) % 8 == 0);
  sessions().for_each([this](Handle<Session> handle, const Session& session) {
    add_slot({session.number, handle, arena_.offset_of(&session)});
    reply_bytes_ += session.reply_bytes;
    for (std::uint32_t i = 0; i < session.requests.size(); ++i) {
      const SessionRequest& entry = session.requests.peek(i);
      if (entry.state == SessionRequest::State::running) waiting_.push_back({session.number, entry.request});
    }
  });
  running_ = waiting_.size();
  keys_.list_running(waiting_);
}

const SessionTable::Sessions& SessionTable::sessions() const {
  return *reinterpret_cast<const Sessions*>(arena_.at(Arena::first_block));
}

SessionTable::Sessions& SessionTable::writable_sessions() {
  auto& root = *reinterpret_cast<Sessions*>(arena_.at(Arena::first_block));
  arena_.before_write(&root, sizeof root);
  return root;
}

bool SessionTable::open(std::uint64_t number, std::uint64_t secret, std::uint64_t route, std::int64_t stamp_ns) {
  if (size() >= max_sessions_) return false;
  const FinalStep step(arena_);
  Sessions& all = writable_sessions();
  Session session;
  session.number = number;
  session.secret = secret;
  session.route = route;
  session.last_activity_ns = stamp_ns;
  const Handle<Session> handle = all.insert(std::move(session));
  add_slot({number, handle, arena_.offset_of(std::as_const(all).peek(handle))});
  return true;
}

std::optional<std::uint64_t> SessionTable::resume(std::uint64_t number, std::uint64_t secret, std::uint64_t route,
                                                  std::int64_t stamp_ns) {
  Session* const session = session_of(number);
  if (session == nullptr || session->secret != secret) return std::nullopt;
  const FinalStep step(arena_);
  arena_.before_write(session, sizeof *session);
  const std::uint64_t before = std::exchange(session->route, route);
  session->last_activity_ns = stamp_ns;
  session->epoch += 1;
  return before;
}

std::optional<std::uint64_t> SessionTable::route_of(std::uint64_t number) {
  const Session* const session = session_of(number);
  if (session == nullptr) return std::nullopt;
  return session->route;
}

std::optional<std::uint64_t> SessionTable::close(std::uint64_t number) {
  Slot* const slot = find(number);
  if (slot == nullptr) return std::nullopt;
  const FinalStep step(arena_);
  Session& session = *session_at(*slot);
  const std::uint64_t route = session.route;
  arena_.before_write(&session, sizeof session);
  while (!session.requests.empty()) drop_oldest(session);
  static_cast<void>(writable_sessions().erase(slot->handle));
  remove_slot(slot);
  return route;
}

[[gnu::flatten]] SessionTable::Admission SessionTable::admit(std::uint64_t number, std::uint64_t request,
                                                             std::uint32_t ack_distance, std::int64_t stamp_ns) {
  Session* const session = session_of(number);
  if (session == nullptr) return {Verdict::no_session};
  const FinalStep step(arena_);
  arena_.before_write(session, sizeof *session);
  session->last_activity_ns = stamp_ns;
  session->ack_below = std::max(session->ack_below, request - std::min<std::uint64_t>(ack_distance, request));
  while (!session->requests.empty() && session->requests.peek(0).request < session->ack_below) drop_oldest(*session);
  if (request < session->ack_below) return {Verdict::stale, session->route};
  const std::uint32_t index = lower_bound(session->requests, request);
  if (holds(session->requests, index, request)) return admit_known(*session, index);
  return {insert(*session, request) ? Verdict::fresh : Verdict::no_capacity, session->route};
}

SessionTable::Admission SessionTable::admit_known(Session& session, std::uint32_t index) {
  const SessionRequest& known = session.requests.peek(index);
  const std::byte* const payload =
      known.payload.is_null() ? object_bytes(known.small_payload).data() : arena_.at(known.payload);
  switch (known.state) {
    case SessionRequest::State::replied:
      return {Verdict::replied, session.route, {known.kind, known.trap, known.message_type, {payload, known.length}}};
    case SessionRequest::State::lost:
      return {Verdict::lost, session.route};
    case SessionRequest::State::running:
      break;
  }
  SessionRequest& entry = session.requests[index];
  if (entry.epoch != session.epoch) {
    entry.epoch = session.epoch;
    entry.waiters = 0;
  }
  if (entry.waiters != UINT16_MAX) entry.waiters += 1;
  return {Verdict::attached, session.route};
}

/// Records a request that is about to run. Returns false if the table is full.
bool SessionTable::insert(Session& session, std::uint64_t request) {
  Ring<SessionRequest>& requests = session.requests;
  if (requests.size() == requests.capacity()) {
    const std::uint64_t larger = std::max<std::uint64_t>(2 * std::uint64_t{requests.capacity()}, 2);
    if (!has_capacity(larger * sizeof(SessionRequest), arena_.capacity_bytes() / 4 * 3)) return false;
  }
  // Fill the entry in place: copying a freshly written struct would stall on store forwarding.
  SessionRequest& entry = requests.emplace_back();
  entry.request = request;
  entry.epoch = session.epoch;
  entry.waiters = 1;
  ++running_;
  for (std::size_t at = requests.size() - 1; at > 0 && requests.peek(at - 1).request > request; --at)
    std::swap(requests[at], requests[at - 1]);
  return true;
}

/// Removes the session's oldest request and its cached reply. The caller must have called before_write() on `session`.
void SessionTable::drop_oldest(Session& session) {
  const SessionRequest& oldest = session.requests.peek(0);
  session.reply_bytes -= oldest.length;
  reply_bytes_ -= oldest.length;
  if (oldest.state == SessionRequest::State::running) --running_;
  if (!oldest.payload.is_null()) arena_.free(oldest.payload, oldest.length);
  session.requests.pop_front();
}

[[gnu::flatten]] std::optional<SessionTable::Recipient> SessionTable::reply(std::uint64_t number, std::uint64_t request,
                                                                            const Reply& reply) {
  Session* const session = session_of(number);
  if (session == nullptr) return std::nullopt;
  const FinalStep step(arena_);
  const std::uint32_t index = lower_bound(session->requests, request);
  if (!holds(session->requests, index, request)) return std::nullopt;
  if (session->requests.peek(index).state != SessionRequest::State::running) return std::nullopt;
  SessionRequest& entry = session->requests[index];
  --running_;
  entry.state = keep(*session, entry, reply) ? SessionRequest::State::replied : SessionRequest::State::lost;
  if (reply_bytes_ > max_reply_bytes_) evict_replies(session->last_activity_ns);
  return Recipient{session->route, entry.epoch == session->epoch ? entry.waiters : 0U};
}

bool SessionTable::keep(Session& session, SessionRequest& entry, const Reply& reply) {
  entry.kind = reply.kind;
  entry.trap = reply.trap;
  entry.message_type = reply.message_type;
  if (reply.payload.empty()) return true;
  const auto bytes = static_cast<std::uint32_t>(reply.payload.size());
  if (bytes > session_reply_bytes_ - session.reply_bytes) return false;
  const bool is_small = bytes <= sizeof entry.small_payload;
  if (!is_small && !has_capacity(bytes, arena_.capacity_bytes() / 2)) return false;
  arena_.before_write(&session, sizeof session);
  session.reply_bytes += bytes;
  reply_bytes_ += bytes;
  entry.length = bytes;
  void* to = entry.small_payload.data();
  if (!is_small) {
    entry.payload = arena_.allocate(bytes);
    to = arena_.at(entry.payload);
    arena_.before_write(to, bytes);
  }
  std::memcpy(to, reply.payload.data(), bytes);
  return true;
}

/// Frees memory by discarding the cached replies of some sessions. Their requests stay recorded, so a retry is not
/// executed a second time.
[[gnu::noinline]] void SessionTable::evict_replies(std::int64_t now_ns) {
  std::vector<MemoryHolder> holders;
  sessions().for_each([&](Handle<Session>, const Session& each) {
    if (each.reply_bytes != 0) holders.push_back({each.number, each.reply_bytes, now_ns - each.last_activity_ns});
  });
  for (const MemoryHolder& victim : choose_memory_victims(std::move(holders), max_reply_bytes_)) {
    Session& session = *session_of(victim.id);
    arena_.before_write(&session, sizeof session);
    reply_bytes_ -= std::exchange(session.reply_bytes, 0U);
    for (std::uint32_t i = 0; i < session.requests.size(); ++i) {
      if (session.requests.peek(i).length == 0) continue;
      SessionRequest& entry = session.requests[i];
      arena_.free(std::exchange(entry.payload, Link{}), std::exchange(entry.length, 0U));
      entry.state = SessionRequest::State::lost;
    }
  }
}

/// Returns true if a block can be allocated without growing the arena beyond `limit_bytes`.
bool SessionTable::has_capacity(std::uint64_t bytes, std::uint64_t limit_bytes) const {
  const auto block_bytes = static_cast<std::uint32_t>(bytes);
  return arena_.header().high_water_bytes + class_bytes(size_class(block_bytes)) <= limit_bytes ||
         arena_.has_free_block(block_bytes);
}

void SessionTable::wait(std::uint64_t session, std::uint64_t request) {
  if (waiting_.size() == waiting_.capacity()) {
    std::erase_if(waiting_, [this](const Waiting& waiting) { return !is_running(waiting); });
  }
  waiting_.push_back({session, request});
  sorted_ = false;
}

std::optional<SessionTable::Waiting> SessionTable::take_waiting() {
  if (running_ == 0 && !keys_.has_running()) waiting_.clear();
  if (!std::exchange(sorted_, true)) std::ranges::sort(waiting_, std::greater{});
  while (!waiting_.empty()) {
    const Waiting next = waiting_.back();
    waiting_.pop_back();
    if (is_running(next)) return next;
  }
  return std::nullopt;
}

bool SessionTable::is_running(const Waiting& waiting) {
  if (is_keyed(waiting.session)) return keys_.is_running(waiting);
  const Session* const session = session_of(waiting.session);
  if (session == nullptr) return false;
  const CurrentArena current(arena_);
  const std::uint32_t index = lower_bound(session->requests, waiting.request);
  return holds(session->requests, index, waiting.request) &&
         session->requests.peek(index).state == SessionRequest::State::running;
}

std::size_t SessionTable::home_of(std::uint64_t number) const {
  return detail::fold_multiply(number, 0x9E3779B97F4A7C15ULL) & (slots_.size() - 1);
}

SessionTable::Slot* SessionTable::find(std::uint64_t number) {
  for (std::size_t at = home_of(number); slots_[at].number != 0; at = (at + 1) & (slots_.size() - 1)) {
    if (slots_[at].number == number) return &slots_[at];
  }
  return nullptr;
}

Session* SessionTable::session_of(std::uint64_t number) {
  if (number == last_.number) return number == 0 ? nullptr : session_at(last_);
  const Slot* const slot = find(number);
  if (slot == nullptr) return nullptr;
  last_ = *slot;
  return session_at(*slot);
}

void SessionTable::add_slot(const Slot& slot) {
  // Vary the maximum load factor between shards, using this table's address. Every shard holds the same sessions, so
  // otherwise all of them would rehash in the same batch. Execution stays deterministic, because the size of the hash
  // table affects no result.
  const std::size_t load_in_256ths = 128 + xxh3_64(object_bytes(reinterpret_cast<std::uintptr_t>(this))) % 64;
  if (256 * (size() + 1) > load_in_256ths * slots_.size()) grow_slots();
  std::size_t at = home_of(slot.number);
  while (slots_[at].number != 0) at = (at + 1) & (slots_.size() - 1);
  slots_[at] = slot;
}

/// Removes a session from the hash table. Later entries shift backward, so that probe sequences stay intact.
void SessionTable::remove_slot(Slot* slot) {
  const std::size_t mask = slots_.size() - 1;
  auto gap = static_cast<std::size_t>(slot - slots_.data());
  slots_[gap] = last_ = {};
  for (std::size_t at = (gap + 1) & mask; slots_[at].number != 0; at = (at + 1) & mask) {
    if (((at - home_of(slots_[at].number)) & mask) < ((at - gap) & mask)) continue;
    slots_[gap] = std::exchange(slots_[at], Slot{});
    gap = at;
  }
}

void SessionTable::grow_slots() {
  std::vector<Slot> old(2 * slots_.size());
  old.swap(slots_);
  for (const Slot& slot : old) {
    if (slot.number == 0) continue;
    std::size_t at = home_of(slot.number);
    while (slots_[at].number != 0) at = (at + 1) & (slots_.size() - 1);
    slots_[at] = slot;
  }
}

}  // namespace lockstep
