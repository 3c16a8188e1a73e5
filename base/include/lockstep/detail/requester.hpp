// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <compare>
#include <cstdint>
#include <utility>

namespace lockstep {

/// Identifies the client connection that receives a reply. It is unique across members and restarts. Its highest bit
/// is set.
enum class RouteId : std::uint64_t { none = 0 };

/// Who sent a request, and so how its retries are recognised. It is stored in 64 bits, of which the two highest select
/// the alternative:
///
/// | Bits | Alternative | The rest                                  | Retries                                     |
/// | 00   | none        | 0: the node itself, or a timer            |                                             |
/// | 00   | session     | The seq of the record that opened it      | Recognised by the request number            |
/// | 01   | key         | A part of the hash of an idempotency key  | The request number holds more of that hash  |
/// | 1x   | connection  | The RouteId                               | Not recognised                              |
///
/// A session survives reconnects and restarts. Queries, and requests of protocols without sessions, have a connection.
class Requester {
 public:
  constexpr Requester() = default;
  /// Returns none if `number` is 0.
  [[nodiscard]] static constexpr Requester of_session(std::uint64_t number) { return Requester(number); }
  /// Keeps the highest 62 bits of `hash`.
  [[nodiscard]] static constexpr Requester of_key(std::uint64_t hash) { return Requester(key_bit | hash >> 2U); }
  [[nodiscard]] static constexpr Requester of_connection(RouteId route) { return Requester(std::to_underlying(route)); }

  [[nodiscard]] constexpr bool is_none() const { return bits_ == 0; }
  [[nodiscard]] constexpr bool is_session() const { return bits_ != 0 && bits_ < key_bit; }
  [[nodiscard]] constexpr bool is_key() const { return signed_bits() >= static_cast<std::int64_t>(key_bit); }
  [[nodiscard]] constexpr bool is_connection() const { return signed_bits() < 0; }
  /// Returns true for a session or a key.
  [[nodiscard]] constexpr bool is_deduplicated() const { return signed_bits() > 0; }

  /// Returns the number of the session. For any other alternative, no session has the result as its number.
  [[nodiscard]] constexpr std::uint64_t session() const { return bits_; }
  /// Requires is_connection().
  [[nodiscard]] constexpr RouteId connection() const { return RouteId{bits_}; }
  /// Returns the stored form, for hashing and printing.
  [[nodiscard]] constexpr std::uint64_t bits() const { return bits_; }

  friend constexpr auto operator<=>(Requester, Requester) = default;

 private:
  static constexpr std::uint64_t key_bit = std::uint64_t{1} << 62U;

  constexpr explicit Requester(std::uint64_t bits) : bits_(bits) {}
  [[nodiscard]] constexpr std::int64_t signed_bits() const { return static_cast<std::int64_t>(bits_); }

  std::uint64_t bits_ = 0;
};
static_assert(sizeof(Requester) == 8);

}  // namespace lockstep
