// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Adds a batch of one record to a journal that no process serves: an operator's order, which a node executes or obeys
/// when it comes to it. The history goes on behind it as behind any batch. Blocking; one thread.

#include <cstdint>
#include <span>

#include "journal/format/record.hpp"
#include "journal/write/writer.hpp"

namespace lockstep {

/// `record` has kind, key and whatever else is its own; the rest is filled in. It is stamped `now_ns`, or with the last
/// stamp if that is later. `schema` is what the last batch was written by, `term` consensus' own. The batch's header;
/// it is durable when this returns.
[[nodiscard]] Result<BatchHeader> append_record(Disk& disk, Recovered&& recovered, RecordHeader record,
                                                std::span<const std::byte> payload, std::int64_t now_ns,
                                                std::span<const std::byte> schema, const JournalOptions& options,
                                                std::uint64_t term = 0);

}  // namespace lockstep
