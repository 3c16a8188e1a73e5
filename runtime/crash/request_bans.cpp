// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/request_bans.hpp"

#include <algorithm>

#include "lockstep/actor.hpp"

namespace lockstep {

const RequestBans& RequestBans::none() {
  static const RequestBans empty;
  return empty;
}

bool RequestBans::ban(const Target& target, const InvocationId& cause, std::int64_t now_ns) {
  if (is_banned(target, now_ns)) return false;
  renew(target, cause, now_ns);
  return true;
}

void RequestBans::ban_after(std::span<const Skip> skips, std::int64_t delay_ns) {
  struct History {
    std::set<Skip::Request> requests;
    std::set<std::uint64_t> banned_keys;
  };
  std::map<HandlerBan, History> histories;
  for (const Skip& skip : skips) {
    if (skip.is_of_saves()) continue;
    const HandlerBan of_type{skip.actor_type, skip.message_type};
    History& history = histories[of_type];
    history.requests.insert(skip.request);
    // A relay speaks for all clients of all other groups.
    const bool has_client = skip.request.actor_type != 0 && skip.request.actor_type != detail::link_type;
    Target target = skip.request;
    if (!has_client || history.requests.size() > 1) {
      history.banned_keys.insert(skip.key);
      const HandlerBan of_actor{skip.actor_type, skip.message_type, skip.key, skip.key};
      target = history.banned_keys.size() < actors_before_type_ban ? of_actor : of_type;
    }
    renew(target, skip.invocation, skip.time_ns + delay_ns);
  }
}

void RequestBans::unban(const InvocationId& cause) {
  const std::lock_guard guard(mutex_);
  for (auto& [target, ban] : bans_)
    if (ban.cause == cause) ban.end_ns = INT64_MIN;
}

std::vector<InvocationId> RequestBans::unbanned() const {
  std::vector<InvocationId> causes;
  const std::lock_guard guard(mutex_);
  for (const auto& [target, ban] : bans_)
    if (ban.end_ns == INT64_MIN) causes.push_back(ban.cause);
  return causes;
}

std::vector<RequestBans::ActiveBan> RequestBans::active(std::int64_t now_ns) const {
  std::vector<ActiveBan> found;
  if (!has_bans(now_ns)) return found;
  const std::lock_guard guard(mutex_);
  for (auto& [target, ban] : bans_)
    if (ban.is_active(now_ns)) found.push_back({target, ban.cause, ban.end_ns - now_ns});
  return found;
}

std::vector<HandlerBan> RequestBans::handler_bans(std::int64_t now_ns) const {
  std::vector<HandlerBan> found;
  for (const ActiveBan& each : active(now_ns))
    if (const auto* const ban = std::get_if<HandlerBan>(&each.target);
        ban != nullptr && found.size() < HandlerBan::max_per_record)
      found.push_back(*ban);
  return found;
}

void RequestBans::renew(const Target& target, const InvocationId& cause, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  Ban& ban = bans_[target];
  ban.cause = cause;
  ban.period_ns = std::clamp(2 * ban.period_ns, first_period_ns, longest_period_ns);
  ban.end_ns = now_ns + ban.period_ns;
  last_end_ns_.store(std::max(ban.end_ns, last_end_ns_.load(std::memory_order_relaxed)), std::memory_order_relaxed);
}

bool RequestBans::add_leak(std::int64_t bytes) {
  const std::lock_guard guard(mutex_);
  // A measurement can be negative, because other threads use the heap too.
  leaked_bytes_ = std::max<std::int64_t>(0, leaked_bytes_ + bytes);
  return bytes > 0 && leaked_bytes_ > leak_limit_bytes;
}

bool RequestBans::add_rebuild(const HandlerBan& handler, std::uint64_t principal, std::int64_t cost_ns,
                              std::int64_t now_ns) {
  constexpr std::int64_t time_per_cost = 10;
  const std::lock_guard guard(mutex_);
  Rebuilds& recent = rebuilds_[handler];
  if (recent.paid_at_ns <= now_ns) recent = {0, now_ns};
  recent.count += 1;
  recent.paid_at_ns += time_per_cost * cost_ns;
  const bool is_repeated = !recent.principals.insert(principal).second;
  return is_repeated && recent.count > free_rebuilds && recent.paid_at_ns - now_ns > time_per_cost * free_rebuild_ns;
}

bool RequestBans::is_banned(const Target& target, std::int64_t now_ns) const {
  const std::lock_guard guard(mutex_);
  const auto found = bans_.find(target);
  return found != bans_.end() && found->second.is_active(now_ns);
}

}  // namespace lockstep
