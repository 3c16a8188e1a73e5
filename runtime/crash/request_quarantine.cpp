// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/request_quarantine.hpp"

#include <algorithm>

namespace lockstep {

const RequestQuarantine& RequestQuarantine::none() {
  static const RequestQuarantine empty;
  return empty;
}

bool RequestQuarantine::ban(const Skip::Request& request, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  Ban& ban = bans_[request];
  if (now_ns < ban.end_ns) return false;
  ban.period_ns = std::clamp(2 * ban.period_ns, first_period_ns, longest_period_ns);
  ban.end_ns = now_ns + ban.period_ns;
  last_end_ns_.store(std::max(ban.end_ns, last_end_ns_.load(std::memory_order_relaxed)), std::memory_order_relaxed);
  return true;
}

bool RequestQuarantine::add_leak(std::int64_t bytes) {
  const std::lock_guard guard(mutex_);
  // A measurement can be negative, because other threads use the heap too.
  leaked_bytes_ = std::max<std::int64_t>(0, leaked_bytes_ + bytes);
  return bytes > 0 && leaked_bytes_ > leak_limit_bytes;
}

bool RequestQuarantine::rejects(const Skip::Request& request, std::int64_t now_ns) const {
  const std::lock_guard guard(mutex_);
  const auto found = bans_.find(request);
  if (found == bans_.end()) return false;
  Ban& ban = found->second;
  ban.end_ns = std::min(ban.end_ns, now_ns + ban.period_ns);  // The ban may have been started by a clock that is ahead.
  return now_ns < ban.end_ns;
}

}  // namespace lockstep
