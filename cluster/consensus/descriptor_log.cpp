// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/descriptor_log.hpp"

#include <algorithm>

#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus {

void DescriptorLog::replace_from(Index index, std::span<const Entry> entries) {
  LOCKSTEP_ASSERT(index >= first_ && index <= last_index() + 1, "appended entries must be contiguous with the log");
  if (index <= last_) entries_.resize(index - first_);
  for (const Entry& entry : entries) entries_.push_back(entry);
  last_ = index + entries.size() - 1;
}

void DescriptorLog::drop_through(Index index) {
  if (index < first_) return;
  const auto dropped = std::min<std::uint64_t>(index - first_ + 1, entries_.size());
  entries_.erase(entries_.begin(), entries_.begin() + static_cast<std::ptrdiff_t>(dropped));
  first_ = index + 1;
  last_ = std::max(last_, index);
}

void DescriptorLog::reset(Index first) {
  entries_.clear();
  first_ = first;
  last_ = first - 1;
}

}  // namespace lockstep::consensus
