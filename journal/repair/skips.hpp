// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A skip record (RecordKind::skip) lets an operator exclude a message that crashes the program. Its key is the
/// sequence number of that message. The record comes after the message, so every replay must collect the skips first. A
/// hard state flag avoids this extra scan for journals without skips.
///
/// All functions are stateless and blocking.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/read/tail_classification.hpp"
#include "journal/write/writer.hpp"

namespace lockstep {

/// Returns the sequence numbers of skipped messages, ascending. `force_scan` scans even if hard_state_has_skips is
/// unset. Use it if recover() has not run, because a hard state restored from a backup may lack that flag.
[[nodiscard]] Result<std::vector<std::uint64_t>> read_skips(Disk& disk, const std::string& directory,
                                                            bool force_scan = false);

/// Marks message `seq` as skipped by durably appending a record to a stopped node's journal. Returns that record's
/// sequence number. Its timestamp is the later of `now_ns` and the last timestamp.
///
/// `seq` must equal `poison_seq`, the message that repeatedly crashed the node (runtime/executor/crash_markers.hpp).
/// Skipping any other message could change results that clients have seen. Also rejects a message that is not in the
/// journal, or that a state hash or snapshot shows was executed. A rejection changes nothing. Otherwise normal recovery
/// runs first and reports to `findings`.
[[nodiscard]] Result<std::uint64_t> append_skip(Disk& disk, const std::string& directory, std::uint64_t seq,
                                                std::optional<std::uint64_t> poison_seq, std::int64_t now_ns,
                                                const JournalOptions& options = {},
                                                std::vector<Finding>* findings = nullptr);

}  // namespace lockstep
