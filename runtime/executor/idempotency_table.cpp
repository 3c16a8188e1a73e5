// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/idempotency_table.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep {
namespace {

/// A new key is accepted only if there is space for a reply of this size. A reply up to this size is therefore always
/// cached.
constexpr std::uint32_t assured_reply_bytes = 4096;

}  // namespace

RequestAdmission IdempotencyTable::admit(const Attempt& attempt) {
  const FinalStep step(arena_);
  arena_.before_write(&root(), sizeof(Root));
  remove_expired(attempt);
  if (const Entry* const known = root().entries.peek(attempt.id)) {
    if (known->fingerprint != attempt.fingerprint) return {Verdict::mismatch, attempt.route};
    if (known->verdict == Verdict::attached) waiters_.push_back({attempt.id, attempt.route});
    return {known->verdict,
            attempt.route,
            {known->kind, known->trap, known->message_type, {arena_.at(known->payload), known->length}}};
  }
  if (!has_room(attempt.principal, key_bytes + assured_reply_bytes)) return {Verdict::keys_full, attempt.route};
  charge(attempt.principal, key_bytes);
  root().entries.insert(attempt.id, {attempt.seq, attempt.time_ns, attempt.principal, attempt.fingerprint});
  ++root().running;
  waiters_.push_back({attempt.id, attempt.route});
  return {Verdict::fresh, attempt.route};
}

bool IdempotencyTable::reply(const RequestKey& id, const CachedReply& reply) {
  const FinalStep step(arena_);
  Entry* const entry = root().entries.get_if(id);
  if (entry == nullptr || entry->verdict != Verdict::attached) return false;
  arena_.before_write(&root(), sizeof(Root));
  --root().running;
  root().completed.insert(entry->seq, id);
  const auto bytes = static_cast<std::uint32_t>(reply.payload.size());
  const bool fits = bytes <= assured_reply_bytes || has_room(entry->principal, bytes);
  entry->verdict = fits ? Verdict::replied : Verdict::lost;
  entry->kind = reply.kind;
  entry->trap = reply.trap;
  entry->message_type = reply.message_type;
  if (!fits || bytes == 0) return true;
  charge(entry->principal, bytes);
  entry->payload = arena_.allocate(bytes);
  entry->length = bytes;
  arena_.before_write(arena_.at(entry->payload), bytes);
  std::memcpy(arena_.at(entry->payload), reply.payload.data(), bytes);
  return true;
}

std::optional<std::uint64_t> IdempotencyTable::take_waiter(const RequestKey& id) {
  const auto found = std::ranges::find(waiters_, id, &Waiter::id);
  if (found == waiters_.end() || is_running(id)) return std::nullopt;
  const std::uint64_t route = std::exchange(*found, waiters_.back()).route;
  waiters_.pop_back();
  return route;
}

bool IdempotencyTable::is_running(const RequestKey& id) const {
  const CurrentArena current(arena_);
  const Entry* const entry = root().entries.peek(id);
  return entry != nullptr && entry->verdict == Verdict::attached;
}

void IdempotencyTable::list_running(std::vector<RequestKey>& ids) const {
  if (root().running == 0) return;
  const CurrentArena current(arena_);
  for (const auto& [id, entry] : std::as_const(root().entries))
    if (entry.verdict == Verdict::attached) ids.push_back(id);
}

/// Returns true if `principal` may use `bytes` more. A principal may use up to four times the remaining free space, a
/// "dynamic threshold" (Choudhury and Hahne, IEEE/ACM Transactions on Networking, 1998).
bool IdempotencyTable::has_room(std::uint64_t principal, std::uint64_t bytes) const {
  const std::uint64_t free_bytes = max_bytes_ - std::min(max_bytes_, root().bytes + bytes);
  // For a large reply, also check the size of the arena. Fragmentation can make it much larger than root().bytes,
  // because a freed block is reused only for the same size class.
  return root().bytes_by_principal.get(principal, 0) + bytes <= 4 * free_bytes &&
         (bytes <= key_bytes + assured_reply_bytes || arena_.header().high_water_bytes < arena_.capacity_bytes() / 2);
}

void IdempotencyTable::charge(std::uint64_t principal, std::uint64_t bytes) {
  root().bytes += bytes;
  root().bytes_by_principal[principal] += bytes;
}

bool IdempotencyTable::remove_if_expired(RequestKey id, std::int64_t now_ns) {
  const Entry* const entry = root().entries.peek(id);
  if (entry == nullptr || entry->verdict == Verdict::attached || now_ns - entry->time_ns <= window_ns_) return false;
  const std::uint64_t bytes = key_bytes + entry->length;
  root().bytes -= bytes;
  if ((root().bytes_by_principal[entry->principal] -= bytes) == 0) root().bytes_by_principal.erase(entry->principal);
  arena_.free(entry->payload, entry->length);
  root().completed.erase(entry->seq);
  root().entries.erase(id);
  return true;
}

/// Removes expired idempotency keys, a few per request so that no request is delayed for long. Normally removes up to
/// four, oldest first. Removes more while the requesting client lacks the space to cache a 1 MiB reply.
void IdempotencyTable::remove_expired(const Attempt& attempt) {
  constexpr int usual_removals = 4;
  remove_if_expired(attempt.id, attempt.time_ns);
  for (int removed = 0; !root().completed.empty(); ++removed) {
    if (removed >= usual_removals && has_room(attempt.principal, 1U << 20U)) return;
    if (!remove_if_expired(root().completed.cbegin()->second, attempt.time_ns)) return;
  }
}

}  // namespace lockstep
