// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "replay/state/state_value.hpp"

namespace lockstep {

/// One page of a list of actors, or of the parts of one value. The parts of an actor are its fields, followed by its
/// pending timers and open calls.
struct StatePage {
  struct Entry {
    std::string name;  ///< Such as `bank.Branch/3`, `accounts`, `[19]` or `timer 7`.
    std::string path;  ///< Selects the entry in show_state(). Empty for a timer or call.
    StateValue value;
  };

  StateOrigin origin = {};
  std::string path = {};
  std::optional<StateValue> value = {};                    ///< Unset if the page lists actors instead of a value.
  std::map<std::string, std::uint64_t> actor_counts = {};  ///< By type name. Set only for a list of actors.
  std::uint64_t offset = 0;
  std::uint64_t total = 0;  ///< Number of entries on all pages.
  std::vector<Entry> entries = {};

  [[nodiscard]] std::string json() const;
};

/// Returns one page of the part of the state that `path` names (see StateSelection). Calls source.finish().
[[nodiscard]] Result<StatePage> show_state(StateSource& source, const std::string& path, const Paging& paging = {});

}  // namespace lockstep
