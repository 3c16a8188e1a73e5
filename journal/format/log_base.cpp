// SPDX-License-Identifier: Apache-2.0
#include "journal/format/log_base.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/assert.hpp"

namespace lockstep {

void put_log_base(const LogBase& base, HardState& state) {
  LOCKSTEP_ASSERT(base.members.size() <= log_base_members_bytes, "membership must fit in the hard state");
  const LogBaseHead head{base.index, base.term};
  std::ranges::fill(state.config, std::uint8_t{0});
  state.config_index = base.members_index;
  state.config_bytes = static_cast<std::uint32_t>(sizeof head + base.members.size());
  std::memcpy(state.config, &head, sizeof head);
  if (!base.members.empty()) std::memcpy(state.config + sizeof head, base.members.data(), base.members.size());
}

Result<std::optional<LogBase>> log_base_of(const HardState& state) {
  if (state.config_bytes == 0) return std::nullopt;
  LogBaseHead head;
  if (state.config_bytes < sizeof head || state.config_bytes > sizeof state.config)
    return fail(ErrorCode::corrupt, "the log compaction point in the hard state has an invalid length");
  std::memcpy(&head, state.config, sizeof head);
  if (head.index == 0 || head.term == 0 || state.config_index == 0 || state.config_index > head.index)
    return fail(ErrorCode::corrupt, "the log compaction point in the hard state has an invalid index or term");
  const auto members = std::as_bytes(std::span(state.config)).subspan(sizeof head, state.config_bytes - sizeof head);
  return LogBase{head.index, head.term, state.config_index, {members.begin(), members.end()}};
}

}  // namespace lockstep
