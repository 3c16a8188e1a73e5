// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/rate_limiter.hpp"

#include <algorithm>

#include "runtime/perimeter/connection.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t rate_burst_ns = 1'000'000'000;

std::int64_t cost_ns(std::uint32_t per_second) {
  return rate_burst_ns / per_second;
}

}  // namespace

std::shared_ptr<RateUsage> RateTable::find(Principal principal, std::uint64_t source, std::int64_t now_ns) {
  const std::lock_guard lock(mutex_);
  forget_idle(now_ns);
  std::shared_ptr<RateUsage>& usage = usage_[{principal, principal == anonymous ? source : 0}];
  if (usage != nullptr) return usage;
  const bool is_exempt = exempt_.contains(principal);
  usage = std::make_shared<RateUsage>(principal, is_exempt,
                                      is_exempt ? UINT32_MAX : std::max(per_second_, min_subscriptions));
  return usage;
}

std::size_t RateTable::size() const {
  const std::lock_guard lock(mutex_);
  return usage_.size();
}

/// Examines more entries than find() adds, and removes those without a connection that have their whole burst again.
void RateTable::forget_idle(std::int64_t now_ns) {
  constexpr int examined_per_call = 4;
  auto entry = usage_.lower_bound(next_examined_);
  for (int i = 0; i != examined_per_call && entry != usage_.end(); ++i) {
    const RateUsage& usage = *entry->second;
    const bool is_idle = entry->second.use_count() == 1 &&
                         usage.messages_ns.load(std::memory_order_relaxed) <= now_ns &&
                         usage.hellos_ns.load(std::memory_order_relaxed) <= now_ns;
    entry = is_idle ? usage_.erase(entry) : std::next(entry);
  }
  next_examined_ = entry != usage_.end() ? entry->first : Key();
}

[[gnu::noinline]] std::uint32_t RateLimiter::count(Connection& connection, Field field, std::uint32_t per_second) {
  if (connection.rate.usage_ == nullptr || connection.rate.usage_->principal != connection.identity.principal())
    connection.rate.usage_ =
        table_->find(connection.identity.principal(), connection.identity.origin().source, now_.steady_ns);
  if (connection.rate.usage_->is_exempt) return 0;
  std::atomic<std::int64_t>& refilled_ns = (*connection.rate.usage_).*field;
  for (std::int64_t before_ns = refilled_ns.load(std::memory_order_relaxed);;) {
    const std::int64_t after_ns = std::max(before_ns, now_.steady_ns) + cost_ns(per_second);
    // Another thread may have read the clock later than this one, so the excess needs an upper bound.
    const std::int64_t excess_ns = std::min(after_ns - now_.steady_ns - rate_burst_ns, rate_burst_ns);
    if (excess_ns > 0) {
      count_error(connection);
      return static_cast<std::uint32_t>((excess_ns + 999'999) / 1'000'000);
    }
    if (refilled_ns.compare_exchange_weak(before_ns, after_ns, std::memory_order_relaxed)) return 0;
  }
}

/// Two threads can count one error between them, which only shortens a pause.
void RateLimiter::count_error(Connection& connection) const {
  constexpr std::int64_t error_ns = 1'000'000;
  constexpr std::int64_t burst_ns = 100 * error_ns;
  constexpr std::int64_t max_pause_ns = 1'000'000'000;
  std::atomic<std::int64_t>& refilled_ns = connection.rate.usage_->errors_ns;
  const std::int64_t owed_ns = std::max<std::int64_t>(refilled_ns.load(std::memory_order_relaxed) - now_.steady_ns, 0);
  const std::int64_t pause_ns = std::min(owed_ns + error_ns - burst_ns, max_pause_ns);
  refilled_ns.store(now_.steady_ns + burst_ns + pause_ns, std::memory_order_relaxed);
  if (pause_ns > 0) connection.rate.wait_until_ns_ = now_.steady_ns + pause_ns;
}

std::uint32_t RateLimiter::hellos_per_second() const {
  return std::max(table_->per_second(), min_hellos_per_second);
}

std::uint32_t RateLimiter::count_hello(Connection& connection) {
  return table_ != nullptr ? count(connection, &RateUsage::hellos_ns, hellos_per_second()) : 0;
}

[[gnu::noinline]] void RateLimiter::refund_message(Connection& connection) {
  if (table_ != nullptr)
    connection.rate.usage_->messages_ns.fetch_sub(cost_ns(table_->per_second()), std::memory_order_relaxed);
}

void RateLimiter::refund_hello(Connection& connection) {
  if (table_ != nullptr)
    connection.rate.usage_->hellos_ns.fetch_sub(cost_ns(hellos_per_second()), std::memory_order_relaxed);
}

}  // namespace lockstep
