// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/messages/cascade_limiter.hpp"

#include <algorithm>

namespace lockstep {

void CascadeLimiter::count(std::uint32_t shard, const CascadeId& cascade, std::uint64_t bytes, PassReport& report) {
  if (runaways_.contains(cascade)) return;

  // A low limit must not end a short chain of large messages.
  bytes = std::min(bytes, limit_bytes_ / always_allowed_messages);

  std::uint64_t& sent = pass_bytes_[{cascade, shard}];
  sent += bytes;
  report.largest = std::max(report.largest, CascadeSize{sent, cascade});
  if (cascade == measured_) report.measured_bytes += bytes;
}

void CascadeLimiter::measure(const PassReport& all, PassReport& next) {
  is_measuring_ = true;
  if (all.measured_bytes > limit_bytes_) runaways_.insert(measured_);

  for (const auto& [sender, bytes] : pass_bytes_) earlier_bytes_[sender.first] += bytes;
  pass_bytes_.clear();

  measured_ = all.largest.cascade;
  next.measured_bytes = earlier_bytes_[measured_];
}

void CascadeLimiter::forget() {
  *this = CascadeLimiter(limit_bytes_);
}

bool CascadeLimiter::has_run_away(const CascadeId& cascade) const {
  return runaways_.contains(cascade);
}

std::uint32_t CascadeLimiter::choose_report(const Envelope& message, std::uint32_t next_ordinal) {
  return report_ordinals_.try_emplace({cascade_of(message), message.shard}, next_ordinal).first->second;
}

}  // namespace lockstep
