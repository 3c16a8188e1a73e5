// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends an operator command to a stopped node's journal as a single-record batch. Single-threaded and blocking.

#include <cstdint>
#include <span>

#include "journal/format/record.hpp"
#include "journal/write/writer.hpp"

namespace lockstep {

/// Durably appends `record` and returns its batch header. Fills in the record's length, sequence number and
/// timestamp (`now_ns`, or the journal's last timestamp if later). `schema` is the schema of the journal's last batch.
[[nodiscard]] Result<BatchHeader> append_record(Disk& disk, Recovered&& recovered, RecordHeader record,
                                                std::span<const std::byte> payload, std::int64_t now_ns,
                                                std::span<const std::byte> schema, const JournalOptions& options,
                                                std::uint64_t term = 0);

/// Returns options for append_record() whose segments hold only `schema` and one record of at most that size.
[[nodiscard]] JournalOptions small_segment_for(std::span<const std::byte> schema);

/// Returns the journal position that would result from calling append_record() with these arguments on a journal that
/// ends at `after`. Writes nothing.
[[nodiscard]] JournalPosition position_after_record(const JournalPosition& after, RecordHeader record,
                                                    std::span<const std::byte> payload, std::int64_t now_ns,
                                                    std::span<const std::byte> schema);

}  // namespace lockstep
