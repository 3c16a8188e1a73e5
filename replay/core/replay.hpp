// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Rebuilds actor state by executing a journal from its first batch or from a snapshot. The result does not depend on
/// the number of threads.
///
/// The calling thread reads the journal. Other threads must not use the Execution until replay_journal() returns.

#include <cstdint>
#include <functional>
#include <optional>

#include "base/clock.hpp"
#include "base/error.hpp"
#include "journal/read/reader.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/upgrade_record.hpp"

namespace lockstep {

struct ReplaySettings {
  bool own_threads = true;                ///< If false, the executors run on the caller's thread.
  JournalPosition from;                   ///< Start position; zero means before batch 1.
  std::uint64_t last_index = UINT64_MAX;  ///< Stop after this batch, usually the commit index.
  std::uint32_t perimeters = 0;           ///< Number of client I/O threads. Replay discards the replies sent to them.
  /// Optional. Called for each checkpoint in order. An error aborts the replay.
  std::function<Result<void>(const Checkpoint&)> on_checkpoint;
  /// Optional. Called periodically with the current seq. Returning false aborts with ErrorCode::incomplete.
  std::function<bool(std::uint64_t)> on_progress;
  /// Optional. Called before each batch. If it returns true, the replay reads no more batches and ends once those
  /// already read have run.
  std::function<bool()> is_done;
};

struct ReplayResult {
  JournalPosition end;  ///< Position after the last replayed batch, or zero if there were no batches.
  BatchHeader last;
  Checkpoint final_state;          ///< Hashes after the last batch.
  std::uint64_t record_bytes = 0;  ///< Size of the replayed records.
  std::uint64_t checkpoints = 0;
  std::uint64_t handlers = 0;
  std::uint64_t traps = 0;
  std::optional<Activation> activation;  ///< Set if the replay stopped because the next batch starts another release.
};

/// Returns the genesis record, or nullopt for an empty journal.
[[nodiscard]] Result<std::optional<Genesis>> read_genesis(Disk& disk, const std::string& directory);

/// Executes the batches from `reader` on `execution`. Both must start at the position `options.from`.
[[nodiscard]] Result<ReplayResult> replay_journal(JournalReader& reader, Execution& execution, Clock& clock,
                                                  const ReplaySettings& options);

}  // namespace lockstep
