// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads and stores skips (journal/format/skip.hpp). A skip record follows the batches that it affects, so a replay
/// must scan for skip records before it executes anything. A hard state flag avoids this scan if the journal has none.
///
/// A member also keeps a copy of each committed skip in a file, such as `skip-812.5.1-9f3c01ab5d2e7740`, whose name
/// ends with a hash of its content. A slice or a lagging member may lack the record. A standalone node stores the file
/// first.
///
/// All functions are stateless and blocking.

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/batch.hpp"
#include "journal/format/skip.hpp"

namespace lockstep {

struct Skips {
  std::vector<Skip> all = {};         ///< Ordered by invocation.
  std::vector<Skip> unrecorded = {};  ///< Skips stored as a `skip-*` file but not yet in the journal.
  std::uint64_t first_batch = 1;      ///< Oldest batch in the journal. `skip-*` files for older batches are ignored.
  std::vector<InvocationId> unbanned = {};  ///< From the unban records.
};

/// A skip record or a retry record.
struct CommittedVerdict {
  std::uint64_t batch = 0;
  std::optional<Skip> skip = {};
};

/// Returns the verdicts that the journal still has after batch `after`, up to the committed batch `last`.
[[nodiscard]] Result<std::vector<CommittedVerdict>> read_verdicts(Disk& disk, const std::string& directory,
                                                                  std::uint64_t after, std::uint64_t last);

/// Returns the end of the journal, which is read from batch `from_index` on.
[[nodiscard]] Result<std::uint64_t> find_last_batch(Disk& disk, const std::string& directory, std::uint64_t from_index);

/// Returns the break that covers the batches from `first` to `last`. Fails if the journal lacks batch `first`.
[[nodiscard]] Result<HistoryBreak> break_over(Disk& disk, const std::string& directory, std::uint64_t first,
                                              std::uint64_t last);

/// Returns the breaks in the `skip-*` files, oldest first.
[[nodiscard]] Result<std::vector<HistoryBreak>> read_skip_breaks(Disk& disk, const std::string& directory);

/// Returns a hash of the names of the `skip-*` files, which is 0 if there are none.
[[nodiscard]] Result<std::uint64_t> hash_skip_files(Disk& disk, const std::string& directory);

/// Returns nullopt unless the record is a valid unban record.
[[nodiscard]] std::optional<InvocationId> unbanned_by(const RecordView& record);

/// Returns the committed skips of a data directory. `force_scan` scans the journal even if the hard state records no
/// skips. Set `force_scan` if recover() has not run, because a hard state restored from a backup may predate the skips.
/// The scan starts at batch `from_index`, which must not follow first_skipped_batch().
[[nodiscard]] Result<Skips> read_skips(Disk& disk, const std::string& directory, bool force_scan = false,
                                       std::uint64_t from_index = 0);

/// Returns the first batch that has the file of a skip whose record a start must look for, or UINT64_MAX. Most skips
/// that StartHints::recorded_skips covers need no search.
[[nodiscard]] Result<std::uint64_t> first_skipped_batch(Disk& disk, const std::string& directory);

/// Creates the file of a skip, atomically and durably.
[[nodiscard]] Result<void> store_skip(Disk& disk, const std::string& directory, const Skip& skip);

/// Deletes the files of skips whose batch the journal does not have. Call when no peer can supply that batch any more,
/// because its index will be used again. Ignores the batches before `from_index`.
[[nodiscard]] Result<void> remove_foreign_skips(Disk& disk, const std::string& directory, std::uint64_t from_index = 0);

/// What a node knows about the crash that has halted it (runtime/crash/crash_record.hpp).
struct CrashEvidence {
  std::optional<InvocationId> halted_at = {};
  std::uint64_t first_unseen = UINT64_MAX;  ///< The node has released no result of this batch or a later one.
  Skip proposal = {};                       ///< The skip that removes the cause of the crash, if that is known.
};

/// Stores an operator's skip in the directory of a stopped node, and returns it. The node should be standalone, have
/// halted at `id`, and have released nothing of its batch. Otherwise the skip has a break, which `on_break` receives
/// first. Such a skip needs `is_confirmed`, and covers only the invocation. A member stores nothing, because its
/// cluster must commit the skip first (CrashFile::order_skip()).
[[nodiscard]] Result<Skip> skip_offline(Disk& disk, const std::string& directory, const InvocationId& id,
                                        const CrashEvidence& evidence, bool is_confirmed = false,
                                        const std::function<void(const HistoryBreak&)>& on_break = {});

/// Returns the error for a skip that needs the operator's confirmation. `reason` says who may have seen the batch.
[[nodiscard]] std::unexpected<Error> needs_confirmation(const InvocationId& id, const std::string& reason);

}  // namespace lockstep
