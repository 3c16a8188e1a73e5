// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A HistoryFeed reads the committed history of a running cluster, from its members or from its backup. It only reads:
/// the members keep no batches for it, so a slow reader can lose some. Blocking; not thread-safe.
///
/// A call fails with ErrorCode::incompatible if the source can never be used. Any other failure may be temporary.

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "backup/chunk.hpp"
#include "backup/store.hpp"
#include "base/clock.hpp"

namespace lockstep {

struct FeedRead {
  std::uint64_t last_batch = 0;  ///< The end of the source when the last call that asked it began, or later.
  bool has_asked_source = true;  ///< False if the call has only returned what an earlier call had fetched.
  /// Has the next batch, and may have earlier ones. Unset if that batch is not available. Valid until the next call.
  std::optional<Chunk> chunk = {};
  bool has_more = false;  ///< Another call would probably return a further chunk at once.
  bool is_lost = false;   ///< The source has later batches, but not the next one.
};

class HistoryFeed {
 public:
  /// Requests `path` from the BackupSource of a member.
  using Get = std::function<Result<std::string>(std::size_t member, const std::string& path)>;

  /// `names` identify the members in errors. `clock` must outlive the feed.
  [[nodiscard]] static std::unique_ptr<HistoryFeed> of_members(Clock& clock, std::vector<std::string> names, Get get);
  /// Downloads go to the directory `scratch`. `store` must outlive the feed.
  [[nodiscard]] static std::unique_ptr<HistoryFeed> of_backup(BackupStore& store, std::string scratch);

  virtual ~HistoryFeed() = default;

  /// Creates the data directory `directory` with the newest snapshot, or with batch 1 if there is no snapshot yet.
  /// Fails if that state does not include `min_batch`.
  [[nodiscard]] virtual Result<void> copy_start(std::uint64_t min_batch, const std::string& directory) = 0;
  /// Reads some of the batches after `batch`.
  [[nodiscard]] virtual Result<FeedRead> read_after(std::uint64_t batch) = 0;
};

}  // namespace lockstep
