// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/bans.hpp"

#include <algorithm>
#include <optional>

#include "base/log.hpp"
#include "lockstep/address.hpp"

namespace lockstep {
namespace {

/// Returns nothing if the skip has left its invocation stuck, or if no ban could prevent the next crash.
std::optional<Bans::Target> ban_target_of(const Skip& skip) {
  const SkipScope scope = skip.scope();
  if (scope == SkipScope::saves) return std::nullopt;
  if (scope == SkipScope::actor || scope == SkipScope::all_actors) return skip.handler();
  if (scope == SkipScope::user_requests) return Bans::UserRequests{skip.request.actor_type, skip.request.message_type};
  if (skip.has_client()) return skip.request;

  const bool can_repeat = (skip.delivery_kind & (delivery_kinds::request | delivery_kinds::call)) != 0;
  return can_repeat ? std::optional<Bans::Target>(skip.handler()) : std::nullopt;
}

}  // namespace

const Bans& Bans::none() {
  static const Bans empty;
  return empty;
}

bool Bans::is_wide(const Target& target) {
  const auto* const handler = std::get_if<HandlerBan>(&target);
  return handler != nullptr ? !handler->is_of_one_actor() : std::holds_alternative<UserRequests>(target);
}

// Starting and ending a ban.

void Bans::ban_after(const Skip& skip, std::int64_t start_ns) {
  const std::lock_guard guard(mutex_);
  const std::optional<Target> target = ban_target_of(skip);
  if (!target || start(*target, Cause::crash, skip.invocation, start_ns)) return;

  log(LogLevel::error, "node",
      "cannot ban the handler of invocation {}, because {} handlers are banned already; fix them",
      skip.invocation.text(), HandlerBan::max_per_record);
}

bool Bans::ban(const Target& target, Cause cause, const InvocationId& invocation, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  if (!leads_.load(std::memory_order_relaxed) || is_banned(target, now_ns)) return false;
  return start(target, cause, invocation, now_ns);
}

/// Returns false if a batch_limits record has no room for the ban.
bool Bans::start(const Target& target, Cause cause, const InvocationId& invocation, std::int64_t now_ns) {
  if (std::holds_alternative<HandlerBan>(target)) {
    if (!is_banned(target, now_ns) && handler_bans(now_ns).size() >= HandlerBan::max_per_record) return false;
    has_handler_bans_.store(true, std::memory_order_relaxed);
  }

  Ban& ban = bans_[target];
  const std::int64_t shortest_ns = is_wide(target) ? first_wide_period_ns : first_period_ns;
  ban.period_ns = std::clamp(2 * ban.period_ns, shortest_ns, longest_period_ns);
  ban.end_ns = now_ns + ban.period_ns;
  ban.cause = cause;
  ban.invocation = invocation;
  last_end_ns_.store(std::max(ban.end_ns, last_end_ns_.load(std::memory_order_relaxed)), std::memory_order_relaxed);
  return true;
}

void Bans::unban(const InvocationId& invocation) {
  const std::lock_guard guard(mutex_);
  for (auto& [target, ban] : bans_)
    if (ban.invocation == invocation) ban.end_ns = INT64_MIN;
}

// Listing and applying the bans.

std::vector<InvocationId> Bans::unbanned() const {
  std::vector<InvocationId> crashes;
  const std::lock_guard guard(mutex_);
  for (const auto& [target, ban] : bans_)
    if (ban.cause == Cause::crash && ban.end_ns == INT64_MIN) crashes.push_back(ban.invocation);
  return crashes;
}

std::vector<Bans::ActiveBan> Bans::active(std::int64_t now_ns) const {
  std::vector<ActiveBan> found;
  if (!has_bans(now_ns)) return found;

  const std::lock_guard guard(mutex_);
  for (auto& [target, ban] : bans_)
    if (ban.is_active(now_ns)) found.push_back({target, ban.cause, ban.invocation, ban.end_ns - now_ns});
  return found;
}

bool Bans::rejects(const Skip::Request& request, std::int64_t now_ns) const {
  const std::lock_guard guard(mutex_);
  if (is_banned(request, now_ns)) return true;
  return is_user(request.principal) && is_banned(UserRequests{request.actor_type, request.message_type}, now_ns);
}

std::vector<HandlerBan> Bans::enforce(bool leads, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  leads_.store(leads, std::memory_order_relaxed);
  if (!leads) std::erase_if(bans_, [](const auto& entry) { return entry.second.cause != Cause::crash; });

  std::vector<HandlerBan> found = handler_bans(now_ns);
  found.resize(std::min(found.size(), HandlerBan::max_per_record));  // A clock that goes back can revive bans.
  has_handler_bans_.store(!found.empty(), std::memory_order_relaxed);
  return found;
}

bool Bans::is_banned(const Target& target, std::int64_t now_ns) const {
  const auto found = bans_.find(target);
  return found != bans_.end() && found->second.is_active(now_ns);
}

std::vector<HandlerBan> Bans::handler_bans(std::int64_t now_ns) const {
  std::vector<HandlerBan> found;
  for (auto& [target, ban] : bans_) {
    const auto* const handler = std::get_if<HandlerBan>(&target);
    if (handler != nullptr && ban.is_active(now_ns)) found.push_back(*handler);
  }
  return found;
}

// Measurements.

bool Bans::add_leak(std::int64_t bytes) {
  const std::lock_guard guard(mutex_);
  // A measurement can be negative, because other threads use the heap too.
  leaked_bytes_ = std::max<std::int64_t>(0, leaked_bytes_ + bytes);
  return bytes > 0 && leaked_bytes_ > leak_limit_bytes;
}

bool Bans::add_rebuild(const HandlerBan& handler, std::uint64_t principal, std::int64_t cost_ns, std::int64_t now_ns) {
  constexpr std::int64_t time_per_cost = 10;
  const std::lock_guard guard(mutex_);
  Rebuilds& recent = rebuilds_[handler];
  if (recent.paid_at_ns <= now_ns) recent = {0, now_ns};
  recent.count += 1;
  recent.paid_at_ns += time_per_cost * cost_ns;
  const bool is_repeated = !recent.principals.insert(principal).second;
  return is_repeated && recent.count > free_rebuilds && recent.paid_at_ns - now_ns > time_per_cost * free_rebuild_ns;
}

}  // namespace lockstep
