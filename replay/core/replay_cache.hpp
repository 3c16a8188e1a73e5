// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps states that debugging commands have computed, so that a later command can start nearer to its position. They
/// are ordinary snapshot files, in one directory for each cluster. Only a state that has the node's recorded hash is
/// stored, so for the node's build the cache never changes an answer. It can be deleted at any time. Processes can
/// share it.
///
/// Every failure is silent, because a replay without the cache is merely slower. Blocking; not thread-safe.

#include <optional>
#include <string>

#include "replay/core/data_directory.hpp"
#include "replay/core/replay_start.hpp"

namespace lockstep {

class ReplayCache {
 public:
  /// Turns the cache on for this process. It is in $LOCKSTEP_CACHE, or else in $XDG_CACHE_HOME/lockstep or
  /// ~/.cache/lockstep. An empty $LOCKSTEP_CACHE leaves it off.
  static void enable();
  /// Returns the part of the cache for the cluster of `data`, or nullopt if the cache is off.
  [[nodiscard]] static std::optional<ReplayCache> of(const DataDirectory& data);

  /// Returns the newest intact state from batch `first` to batch `last` that the journal continues from.
  [[nodiscard]] std::optional<ReplayStart> find(std::uint64_t first, std::uint64_t last) const;
  /// Calls `save` with a directory, in which it must create the snapshot of `batch`. `bytes` is about its size. The
  /// states that were used longest ago make room for it.
  void add(std::uint64_t batch, std::uint64_t bytes, const std::function<Result<void>(const std::string&)>& save) const;

 private:
  ReplayCache(const DataDirectory& data, std::string path) : data_(data), path_(std::move(path)) {}

  const DataDirectory& data_;
  std::string path_;
};

}  // namespace lockstep
