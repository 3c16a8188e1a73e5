// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LogBase: behind which batch the log of a cluster's member begins, once what is before it may have been pruned: that
/// batch's term, and the members as of it, which the journal does not tell any more. It lies in the hard state's
/// `config`, so it changes in the one store that names the snapshots and the oldest segment, and fits them after a
/// crash at any point. The journal carries the members unread; `config_index` says which batch made them.
///
///     config:   0        8       16                 config_bytes
///              +--------+-------+----------------------+
///              | index  | term  | members ...          |
///              +--------+-------+----------------------+
///
/// Values and pure functions; any thread.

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
  std::uint64_t index = 0;  ///< the log begins behind this batch; 0: with the first one
  std::uint64_t term = 0;   ///< of that batch
  std::uint64_t members_index = 0;
  std::vector<std::byte> members;  ///< the newest at or below `index`, as batch `members_index` has them

  friend bool operator==(const LogBase&, const LogBase&) = default;
};

/// What members may take.
inline constexpr std::size_t log_base_members_bytes = sizeof(HardState::config) - sizeof(LogBaseHead);

/// `base.members` is no longer than that.
void put_log_base(const LogBase& base, HardState& state);
/// Nothing where the log begins with its first batch. An Error (corrupt) when it makes no sense.
[[nodiscard]] Result<std::optional<LogBase>> log_base_of(const HardState& state);

}  // namespace lockstep
