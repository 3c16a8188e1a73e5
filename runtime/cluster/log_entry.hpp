// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LogEntry: what a batch is to consensus. Every entry of a cluster's log is a batch of the history, and entry N is
/// batch N: a leader's barrier and a change of members are batches too, of one record each that no actor sees. So there
/// is one numbering, the journal needs no second log beside it, and what the engine was told of a batch can be derived
/// from the batch again: on a peer that receives it, and at a restart.
///
/// Pure functions; any thread.

#include <cstddef>
#include <span>
#include <vector>

#include "base/error.hpp"
#include "consensus/entry.hpp"
#include "journal/format/batch.hpp"

namespace lockstep::cluster {

/// What the engine replicates in place of the batch.
[[nodiscard]] consensus::Descriptor descriptor_of(const BatchHeader& batch);

/// The entry that this batch is. An Error (corrupt) when its membership cannot be read. The payload starts on a
/// multiple of 8.
[[nodiscard]] Result<consensus::Entry> entry_of(consensus::Term term, const BatchView& batch);

/// The payload of a membership record, the same bytes for equal values.
[[nodiscard]] std::vector<std::byte> encode(const consensus::Membership& membership);
[[nodiscard]] Result<consensus::Membership> decode_membership(std::span<const std::byte> payload);

}  // namespace lockstep::cluster
