// SPDX-License-Identifier: Apache-2.0
#include "replay/divergence/replica_pair.hpp"

#include <fmt/format.h>

#include <filesystem>

#include "journal/format/hard_state.hpp"
#include "replay/divergence/bundle.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

/// Reads a hash log in order, with bounded memory.
class HashLogCursor {
 public:
  explicit HashLogCursor(const DataDirectory& directory) : directory_(directory) {}

  /// Moves to the first entry at or after `batch` and returns it. Returns null at the end of the log.
  Result<const HashEntry*> seek(std::uint64_t batch) {
    for (;; ++next_) {
      if (next_ == window_.entries.size()) LOCKSTEP_TRY(read_window());
      if (window_.entries.empty()) return nullptr;
      if (window_.entries[next_].index >= batch) return &window_.entries[next_];
    }
  }

 private:
  Result<void> read_window() {
    skipped_ += std::exchange(next_, 0);
    window_ = LOCKSTEP_TRY(read_hash_log(directory_.disk(), directory_.path(), skipped_, 4096));
    if (!window_.entries.empty() || window_.torn_bytes == 0) return {};
    return fail(ErrorCode::incomplete, describe_torn(window_, directory_.path()));
  }

  const DataDirectory& directory_;
  HashLogContent window_;
  std::uint64_t skipped_ = 0;
  std::size_t next_ = 0;
};

Result<void> find_first_unequal(ReplicaPair& pair) {
  HashLogCursor one(pair.directories[0]);
  HashLogCursor other(pair.directories[1]);
  for (std::uint64_t batch = 1;;) {
    const HashEntry* const left = LOCKSTEP_TRY(one.seek(batch));
    const HashEntry* const right = LOCKSTEP_TRY(other.seek(batch));
    if (left == nullptr || right == nullptr) return {};
    batch = std::max(left->index, right->index);
    if (left->index != right->index) continue;
    if (checkpoint_of(*left) != checkpoint_of(*right)) {
      pair.first_unequal = {checkpoint_of(*left), checkpoint_of(*right)};
      return {};
    }
    pair.last_equal = checkpoint_of(*left);
    ++batch;
  }
}

/// Called when no common checkpoint differs. Fails if that does not prove agreement, because different journals can
/// have their checkpoints at different batches.
Result<void> require_comparable(const ReplicaPair& pair) {
  const DataDirectory& one = pair.directories[0];
  const DataDirectory& other = pair.directories[1];
  if (const std::uint64_t last = std::min(one.last_hashed_batch(), other.last_hashed_batch());
      pair.last_equal.batch != 0) {
    const auto end = one.after_batch(last);
    const auto other_end = other.after_batch(last);
    if (last == pair.last_equal.batch || (end && other_end && *end == *other_end)) return {};
  }
  return fail(ErrorCode::incomplete, fmt::format("cannot compare {} (batches {} to {}) with {} (batches {} to {}): "
                                                 "they have no checkpoint in common after batch {}",
                                                 one.path(), one.first().batch, one.last().batch, other.path(),
                                                 other.first().batch, other.last().batch, pair.last_equal.batch));
}

}  // namespace

Result<ReplicaPair> open_replica_pair(Disk& disk, const std::array<std::string, 2>& paths) {
  if (std::error_code ignored; std::filesystem::equivalent(paths[0], paths[1], ignored))
    return fail(ErrorCode::usage, fmt::format("{} is listed twice; specify the directories of two nodes", paths[0]));
  ReplicaPair pair;
  for (const std::string& path : paths) pair.directories.push_back(LOCKSTEP_TRY(DataDirectory::open(disk, path)));
  const ClusterId cluster_id = LOCKSTEP_TRY(load_hard_state(disk, paths[0])).cluster_id;
  if (LOCKSTEP_TRY(load_hard_state(disk, paths[1])).cluster_id != cluster_id)
    return fail(ErrorCode::incompatible, fmt::format("{} and {} belong to different clusters", paths[0], paths[1]));
  LOCKSTEP_TRY(find_first_unequal(pair));
  if (pair.batches().last == 0) {
    LOCKSTEP_TRY(require_comparable(pair));
    return pair;
  }
  for (std::size_t side = 0; side < 2; ++side)
    pair.evidence[side] = LOCKSTEP_TRY(read_bundle_evidence(paths[side], pair.batches().last));
  return pair;
}

}  // namespace lockstep
