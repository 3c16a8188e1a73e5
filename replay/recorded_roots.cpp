// SPDX-License-Identifier: Apache-2.0
#include "replay/recorded_roots.hpp"

#include <fmt/format.h>

namespace lockstep {

Result<void> RecordedRoots::begin_at(const Checkpoint& restored) {
  while (next_ < content_.entries.size() && content_.entries[next_].index < restored.batch) ++next_;
  return compare_end(restored);
}

Result<void> RecordedRoots::compare(const Checkpoint& now) {
  LOCKSTEP_TRY(pass(now.batch));
  if (next_ == content_.entries.size()) {
    ++not_recorded_;
    return {};
  }
  const HashEntry& then = content_.entries[next_];
  if (then.index == now.batch) return compare_entry(then, now);
  if (then.kind == HashKind::resumed) {  // The original run started from a later snapshot.
    ++not_recorded_;
    return {};
  }
  return fail(ErrorCode::diverged,
              fmt::format("replay diverged: batch {} is a checkpoint now but was not in the recorded run; {}",
                          now.batch, last_equal()));
}

Result<void> RecordedRoots::compare_end(const Checkpoint& now) {
  LOCKSTEP_TRY(pass(now.batch));
  if (next_ == content_.entries.size() || content_.entries[next_].index != now.batch) return {};
  return compare_entry(content_.entries[next_], now);
}

/// Advances to the first hash log entry at or after `batch`. Fails if it passes a checkpoint that the replay lacks.
Result<void> RecordedRoots::pass(std::uint64_t batch) {
  for (; next_ < content_.entries.size() && content_.entries[next_].index < batch; ++next_) {
    const HashEntry& then = content_.entries[next_];
    if (then.kind == HashKind::checkpoint && then.index > last_equal_batch_)
      return fail(ErrorCode::diverged,
                  fmt::format("replay diverged: batch {} was a checkpoint in the recorded run but is not now; {}",
                              then.index, last_equal()));
  }
  return {};
}

Result<void> RecordedRoots::compare_entry(const HashEntry& then, const Checkpoint& now) {
  ++compared_;
  if (then.state_root == now.root && then.effects == now.effects && then.chain == now.chain) {
    last_equal_batch_ = now.batch;
    return {};
  }
  return fail(
      ErrorCode::diverged,
      fmt::format("batch {} (seq {}) differs: recorded root {} effects {} chain {}, now root {} effects {} chain "
                  "{}; {}; `replay verify --checked` detects writes that bypass the write barrier",
                  now.batch, now.seq, then.state_root.short_hex(), then.effects.short_hex(), then.chain.short_hex(),
                  now.root.short_hex(), now.effects.short_hex(), now.chain.short_hex(), last_equal()));
}

std::string RecordedRoots::last_equal() const {
  return last_equal_batch_ == 0 ? std::string("no earlier checkpoint matched")
                                : fmt::format("the last equal checkpoint is batch {}", last_equal_batch_);
}

}  // namespace lockstep
