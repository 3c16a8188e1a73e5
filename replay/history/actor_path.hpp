// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "lockstep/manifest.hpp"

namespace lockstep {

/// An actor and a value in its state, as in `bank.Branch/3.accounts[19]`.
struct ActorPath {
  Address actor;
  std::string field;  ///< A path for StateView. Empty for the whole actor.
};

/// Parses TYPE/KEY[.FIELD]. Checks the field against the type, without any state. An error lists the valid names.
[[nodiscard]] Result<ActorPath> parse_actor_path(const Manifest& manifest, std::string_view text);

/// Selects a map entry by the stored bytes of its key, or any other field or element by index.
struct PathStep {
  std::uint64_t index = 0;
  std::string key = {};
};

/// Splits a path such as "accounts[19]" into one step for each field name or subscript. If the path continues into
/// the value of an Optional, the result has an extra step with index 0 for that value.
[[nodiscard]] Result<std::vector<PathStep>> parse_field_path(const StateDescriptor& descriptor, std::string_view field);

}  // namespace lockstep
