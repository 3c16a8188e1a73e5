// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Who may do what. A *user* is a client with a signed token. A user can trade and query through one account, whose key
/// is the user's principal, and can read the market data. Every other client is an *operator*, which may also deposit,
/// use any account, and send requests directly to a book. A node without signed tokens therefore restricts nobody.
///
/// The state of a user is bounded. A user cannot introduce a symbol, and has a limited number of open orders.

#include <lockstep/address.hpp>

#include <cstdint>

namespace matching {

/// A timer, such as the one that cancels an order on disconnect, counts as an operator.
[[nodiscard]] inline bool is_operator(lockstep::Principal principal) {
  return !lockstep::is_user(principal);
}

[[nodiscard]] inline bool may_use(std::uint64_t account, lockstep::Principal principal) {
  return is_operator(principal) || account == principal;
}

}  // namespace matching
