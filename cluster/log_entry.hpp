// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Maps journal batches to Raft entries. Entry N is batch N. Leader no-ops and membership changes are single-record
/// batches that no actor sees. The journal is therefore the Raft log, and each entry can be rebuilt from its batch on a
/// follower or at restart.
///
/// Pure functions; thread-safe.

#include <cstddef>
#include <span>
#include <vector>

#include "base/error.hpp"
#include "cluster/consensus/entry.hpp"
#include "journal/format/batch.hpp"

namespace lockstep::cluster {

/// Returns the batch's metadata, which the Raft engine stores in place of the payload.
[[nodiscard]] consensus::Descriptor descriptor_of(const BatchHeader& batch);

/// Returns the Raft entry for `batch`, or `corrupt` if its membership is invalid. The payload must be 8-byte aligned.
[[nodiscard]] Result<consensus::Entry> entry_of(consensus::Term term, const BatchView& batch);

/// Encodes the payload of a membership record deterministically.
[[nodiscard]] std::vector<std::byte> encode(const consensus::Membership& membership);
[[nodiscard]] Result<consensus::Membership> decode_membership(std::span<const std::byte> payload);

/// Returns true for a new leader's no-op entry: one `no_op` record alone in its batch.
[[nodiscard]] bool is_no_op(const BatchView& batch);

}  // namespace lockstep::cluster
