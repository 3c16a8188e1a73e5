// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends an operator command to a stopped node's journal as an ordinary single-record batch. Single-threaded and
/// blocking.

#include <cstdint>
#include <span>

#include "journal/format/record.hpp"
#include "journal/write/writer.hpp"

namespace lockstep {

/// Returns the batch header once the batch is durable. Fills in the record's length, sequence number, checksum and
/// timestamp (the later of `now_ns` and the last timestamp). `schema` is the schema of the last batch, and `term` is
/// the Raft term.
[[nodiscard]] Result<BatchHeader> append_record(Disk& disk, Recovered&& recovered, RecordHeader record,
                                                std::span<const std::byte> payload, std::int64_t now_ns,
                                                std::span<const std::byte> schema, const JournalOptions& options,
                                                std::uint64_t term = 0);

}  // namespace lockstep
