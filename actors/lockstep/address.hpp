// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An Address identifies an actor by type and key. It is the same on every replica and in every run.

#include <compare>
#include <cstdint>
#include <string_view>

namespace lockstep {

/// Returns the stable id of an actor or message type: the FNV-1a hash of its name. Colliding names cause a compile
/// error. See http://www.isthe.com/chongo/tech/comp/fnv/.
[[nodiscard]] constexpr std::uint32_t name_id(std::string_view name) {
  std::uint32_t hash = 2166136261U;
  for (const char c : name) hash = (hash ^ static_cast<std::uint8_t>(c)) * 16777619U;
  return hash;
}

/// Identifies an authenticated client. The node's credentials file assigns the numbers.
using Principal = std::uint64_t;
/// The principal of a client that presented no token or certificate, and of a timer.
inline constexpr Principal anonymous = 0;

struct Address {
  std::uint32_t type = 0;  ///< name_id() of the actor type, or 0 for no actor (a client).
  std::uint32_t zero = 0;
  std::uint64_t key = 0;

  friend constexpr bool operator==(const Address&, const Address&) = default;
  friend constexpr auto operator<=>(const Address&, const Address&) = default;
};
static_assert(sizeof(Address) == 16);

/// The address of an actor of type `Actor`. Sending it a message that it does not handle is a compile error.
template <class Actor>
struct Ref {
  std::uint64_t key = 0;
  [[nodiscard]] constexpr Address address() const { return {name_id(Actor::name), 0, key}; }
};

template <class Actor>
[[nodiscard]] constexpr Ref<Actor> ref(std::uint64_t key) {
  return {key};
}

}  // namespace lockstep
