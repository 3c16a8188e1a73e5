// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The log base is the Raft log's compaction point: the index, term and membership as of the last discarded batch. It
/// is stored in HardState::config, so it changes atomically with the snapshot and oldest-segment fields. The journal
/// treats the membership as opaque bytes. `config_index` is the index of the batch that set the membership.
/// Layout, with byte offsets:
///     config:   0        8       16                 config_bytes
///              +--------+-------+----------------------+
///              | index  | term  | members ...          |
///              +--------+-------+----------------------+

#include <cstddef>
#include <optional>
#include <vector>

#include "journal/format/hard_state.hpp"

namespace lockstep {

struct LogBaseHead {
  std::uint64_t index = 0;
  std::uint64_t term = 0;
};
static_assert(sizeof(LogBaseHead) == 16 && offsetof(LogBaseHead, term) == 8);

struct LogBase {
  std::uint64_t index = 0;  ///< Last batch discarded by log compaction; 0 if none.
  std::uint64_t term = 0;   ///< Term of batch `index`.
  std::uint64_t members_index = 0;
  std::vector<std::byte> members;  ///< Membership in effect at `index`, set by batch `members_index`.

  friend bool operator==(const LogBase&, const LogBase&) = default;
};

/// Maximum size of the encoded membership.
inline constexpr std::size_t log_base_members_bytes = sizeof(HardState::config) - sizeof(LogBaseHead);

/// Encodes `base` into `state`. `base.members` must not exceed log_base_members_bytes.
void put_log_base(const LogBase& base, HardState& state);
/// Decodes the Raft log's compaction point. Returns nullopt if there is none, and ErrorCode::corrupt if it is invalid.
[[nodiscard]] Result<std::optional<LogBase>> log_base_of(const HardState& state);

}  // namespace lockstep
