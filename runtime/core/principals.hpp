// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The range of a principal tells the operator's services from users with signed tokens. Execution depends on it.

#include "lockstep/address.hpp"

namespace lockstep {

/// Returns true for the principals that only the credentials file can give. They have a reserve of sessions and of
/// stored replies.
[[nodiscard]] constexpr bool has_reserve(Principal principal) {
  return principal != anonymous && principal < first_user;
}

}  // namespace lockstep
