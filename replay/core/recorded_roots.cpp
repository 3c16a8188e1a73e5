// SPDX-License-Identifier: Apache-2.0
#include "replay/core/recorded_roots.hpp"

#include <fmt/format.h>

#include "journal/format/hard_state.hpp"

namespace lockstep {

Result<RecordedRoots> RecordedRoots::open(Disk& disk, const std::string& directory, std::uint64_t window) {
  RecordedRoots roots(HashLogContent{});
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory))) return roots;
  auto content = read_hash_log(disk, directory, 0, window);
  if (!content && (content.error().code == ErrorCode::corrupt || content.error().code == ErrorCode::incomplete)) {
    roots.unreadable_ = content.error().message;
    return roots;
  }
  roots.content_ = LOCKSTEP_TRY(std::move(content));
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  LOCKSTEP_TRY(check_owner(roots.content_.header, directory + "/" + hash_log_name, state.cluster_id, state.replica_id));
  roots.disk_ = &disk;
  roots.directory_ = directory;
  roots.window_ = window;
  roots.unreadable_ = describe_torn(roots.content_, directory);
  return roots;
}

/// Moves to the next entry. The log is read in chunks of window_ entries. Consecutive chunks overlap by one entry, so
/// that the order of entries is also checked between chunks.
Result<void> RecordedRoots::advance() {
  if (++next_ != window_) return {};
  window_start_ += window_ - 1;
  const std::uint64_t overlap = content_.entries.back().index;
  content_ = LOCKSTEP_TRY(read_hash_log(*disk_, directory_, window_start_, window_));
  if (!content_.entries.empty() && content_.entries.front().index != overlap)
    return fail(ErrorCode::incomplete,
                fmt::format("{}: the node pruned its hash log during the replay; repeat the command", directory_));
  next_ = content_.entries.empty() ? 0 : 1;
  unreadable_ = describe_torn(content_, directory_);
  return {};
}

Result<void> RecordedRoots::begin_at(const Checkpoint& restored) {
  while (next_ < content_.entries.size() && content_.entries[next_].index < restored.batch) LOCKSTEP_TRY(advance());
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
  // The node restarted from a snapshot after this batch, so it may never have recorded a hash here.
  if (then.kind == HashKind::resumed) {
    ++not_recorded_;
    return {};
  }
  return fail(ErrorCode::diverged,
              fmt::format("replay diverged: batch {} is a checkpoint in this replay but not in the recorded run; {}",
                          now.batch, last_equal()));
}

Result<void> RecordedRoots::compare_end(const Checkpoint& now) {
  LOCKSTEP_TRY(pass(now.batch));
  if (next_ == content_.entries.size() || content_.entries[next_].index != now.batch) return {};
  return compare_entry(content_.entries[next_], now);
}

/// Advances to the first hash log entry at or after `batch`. Fails if a skipped entry is a checkpoint that the recorded
/// run took but this replay did not.
Result<void> RecordedRoots::pass(std::uint64_t batch) {
  while (next_ < content_.entries.size() && content_.entries[next_].index < batch) {
    const HashEntry& then = content_.entries[next_];
    if (then.kind == HashKind::checkpoint && then.index > last_equal_batch_)
      return fail(
          ErrorCode::diverged,
          fmt::format("replay diverged: batch {} is a checkpoint in the recorded run but not in this replay; {}",
                      then.index, last_equal()));
    LOCKSTEP_TRY(advance());
  }
  return {};
}

Result<void> RecordedRoots::compare_entry(const HashEntry& then, const Checkpoint& now) {
  // Count a batch once, even if it is both a checkpoint and the final state.
  if (now.batch != last_equal_batch_) ++compared_;
  if (then.state_root == now.root && then.effects == now.effects && then.chain == now.chain) {
    last_equal_batch_ = now.batch;
    return {};
  }
  std::string advice = explain_ ? explain_(now.batch) : "";
  if (advice.empty()) advice = "`verify --checked` detects untracked writes to actor memory";
  return fail(
      ErrorCode::diverged,
      fmt::format("batch {} (seq {}) differs: the recorded hashes are state {}, effects {}, chain {}, but the replay "
                  "computed state {}, effects {}, chain {}; {}; {}",
                  now.batch, now.seq, then.state_root.short_hex(), then.effects.short_hex(), then.chain.short_hex(),
                  now.root.short_hex(), now.effects.short_hex(), now.chain.short_hex(), last_equal(), advice));
}

std::string RecordedRoots::last_equal() const {
  return last_equal_batch_ == 0 ? std::string("no earlier checkpoint matched")
                                : fmt::format("the last equal checkpoint is batch {}", last_equal_batch_);
}

}  // namespace lockstep
