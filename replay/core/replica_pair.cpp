// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replica_pair.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <functional>

#include "journal/format/hard_state.hpp"
#include "replay/core/bundle.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

/// Reads a hash log in order, with bounded memory.
class HashLogCursor {
 public:
  explicit HashLogCursor(const DataDirectory& directory) : directory_(directory) {}

  /// Moves to the first entry at or after `batch` and returns it. Returns nullopt at the end of the log.
  Result<std::optional<Checkpoint>> operator()(std::uint64_t batch) {
    for (;; ++next_) {
      if (next_ == window_.entries.size()) LOCKSTEP_TRY(read_window());
      if (window_.entries.empty()) return std::nullopt;
      if (window_.entries[next_].index >= batch) return checkpoint_of(window_.entries[next_]);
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

/// Returns the first checkpoint of one replica at or after `batch`. Successive calls must not decrease `batch`.
using CheckpointSeek = std::function<Result<std::optional<Checkpoint>>(std::uint64_t batch)>;

Result<void> find_first_unequal(ReplicaPair& pair, const CheckpointSeek& one, const CheckpointSeek& other) {
  for (std::uint64_t batch = 1;;) {
    const auto left = LOCKSTEP_TRY(one(batch));
    const auto right = LOCKSTEP_TRY(other(batch));
    if (!left || !right) return {};
    batch = std::max(left->batch, right->batch);
    if (left->batch != right->batch) continue;
    if (*left != *right) {
      pair.first_unequal = {*left, *right};
      return {};
    }
    pair.last_equal = *left;
    ++batch;
  }
}

/// Called when no common checkpoint differs. That alone does not prove agreement, because different journals can have
/// their checkpoints at different batches. Fails unless the journals also agree at the last batch that both hashed.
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

Result<ReplicaPair> open_replica_pair(std::vector<DataDirectory> directories, std::optional<RemoteBundle> remote,
                                      const std::string& remote_name) {
  Disk& disk = directories[0].disk();
  const std::array paths{directories[0].path(), remote ? remote_name : directories[1].path()};
  if (std::error_code ignored; std::filesystem::equivalent(paths[0], paths[1], ignored))
    return fail(ErrorCode::usage, fmt::format("{} is listed twice; specify the directories of two nodes", paths[0]));

  ReplicaPair pair{std::move(directories)};
  const ClusterId cluster_id = LOCKSTEP_TRY(load_hard_state(disk, paths[0])).cluster_id;
  if (cluster_id != (remote ? remote->hashes.origin.cluster : LOCKSTEP_TRY(load_hard_state(disk, paths[1])).cluster_id))
    return fail(ErrorCode::incompatible, fmt::format("{} and {} belong to different clusters", paths[0], paths[1]));

  const CheckpointSeek seek_remote = [&](std::uint64_t batch) -> std::optional<Checkpoint> {
    const auto found = std::ranges::lower_bound(remote->hashes.checkpoints, batch, {}, &Checkpoint::batch);
    return found == remote->hashes.checkpoints.end() ? std::nullopt : std::optional(*found);
  };
  LOCKSTEP_TRY(find_first_unequal(pair, HashLogCursor(pair.directories[0]),
                                  remote ? seek_remote : HashLogCursor(pair.directories[1])));

  if (pair.batches().last == 0 && pair.last_equal.batch == 0 && remote)
    return fail(ErrorCode::incomplete, fmt::format("cannot compare {} with the newest divergence bundle of {}: they "
                                                   "have no checkpoint in common",
                                                   paths[0], paths[1]));
  if (pair.batches().last == 0 && remote)
    return fail(ErrorCode::incomplete,
                fmt::format("no checkpoint differs between {} and the divergence diagnostics that {} saved last; "
                            "compare with another member",
                            paths[0], paths[1]));
  if (pair.batches().last == 0) {
    LOCKSTEP_TRY(require_comparable(pair));
    return pair;
  }

  pair.evidence[0] = LOCKSTEP_TRY(read_bundle_evidence(paths[0], pair.batches().last));
  pair.evidence[1] =
      remote ? std::move(remote->evidence) : LOCKSTEP_TRY(read_bundle_evidence(paths[1], pair.batches().last));
  return pair;
}

}  // namespace lockstep
