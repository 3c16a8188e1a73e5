// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "replay/state/state_value.hpp"

namespace lockstep {

/// The differences between two states. A long list of differences is returned one page at a time.
struct StateDiff {
  enum class Verdict {
    equal,
    different,
    incomplete,  ///< A replayed state could not be confirmed against the hashes that its node recorded.
  };
  struct Entry {
    std::string path;                ///< A field, an actor, or a description such as `bank.Branch/3 timer 7`.
    std::optional<StateValue> left;  ///< Empty if the entry exists only on the other side.
    std::optional<StateValue> right;
  };

  StateOrigin left = {};
  StateOrigin right = {};
  Verdict verdict = Verdict::incomplete;
  std::uint64_t offset = 0;
  bool has_more = false;
  std::vector<Entry> entries = {};

  [[nodiscard]] std::string json() const;
};

/// Compares the fields, timers and calls that `path` selects (see StateSelection). If both states are at the same
/// position of the same journal, also reports differences in raw memory and in hashes. Calls finish() on both sources.
[[nodiscard]] Result<StateDiff> diff_states(StateSource& left, StateSource& right, const std::string& path,
                                            const Paging& paging = {});

}  // namespace lockstep
