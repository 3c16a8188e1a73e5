// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Genesis holds the settings that affect actor state and output. It is the first record of every journal, so all
/// replicas, replays and restarts use the same settings. Only an upgrade replaces them. Thread-safe.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "actors/src/state/release_history.hpp"
#include "base/error.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/siphash.hpp"
#include "lockstep/limits.hpp"

namespace lockstep {

/// The largest value to which Limits::message_bytes, the maximum message size, may be set.
inline constexpr std::uint32_t message_bytes_limit = 32U << 20U;

struct Genesis : Limits {
  Genesis() : Genesis(Limits{}, 0) {}
  /// Copies `limits`. Each size limit that is 0 gets a default computed from the other limits.
  Genesis(const Limits& limits, std::uint64_t application_digest, std::uint64_t seed = 1);

  std::uint64_t application = 0;   ///< Identifies the application; see Application::digest().
  std::uint64_t cluster_seed = 1;  ///< Seed for the actors' random numbers, or 0 to derive them from the hash secret.
  std::uint32_t release = 1;       ///< Version number of the stored state. Each upgrade increases it.
  /// The batch after which the state was migrated to this release, or 0 if there has been no upgrade.
  std::uint64_t frozen_batch = 0;
  /// Key of every hash table whose keys a client can choose. A node generates it with a new journal, and it never
  /// changes. Never log or print it.
  HashSecret hash_secret = test_hash_secret;
  /// N if this release runs the file NAME-N of an earlier release, as after a rollback; otherwise 0.
  std::uint32_t executable = 0;
  ReleaseHistory history;

  /// Returns the N of the file NAME-N that runs this release.
  [[nodiscard]] std::uint32_t executable_number() const { return executable != 0 ? executable : release; }

  friend bool operator==(const Genesis&, const Genesis&) = default;
};

/// Describes one field of Limits, for validation and for the configuration file.
struct LimitField {
  const char* name;
  std::uint64_t lowest;
  std::uint64_t highest;
  const char* help;
  std::uint64_t (*get)(const Limits&);
  void (*set)(Limits&, std::uint64_t);
};
[[nodiscard]] std::span<const LimitField> limit_fields();

/// Checks all fields. The error names the invalid field and its allowed values.
[[nodiscard]] Result<void> validate(const Genesis& genesis);

/// Encodes the record payload as a lockstep.control.Genesis FlatBuffer. Equal values produce equal bytes.
[[nodiscard]] std::vector<std::byte> encode(const Genesis& genesis);
/// Reads and validates a genesis record's payload.
[[nodiscard]] Result<Genesis> decode_genesis(std::span<const std::byte> payload);

/// Returns the XXH3-128 of encode(). Every checkpoint's state hash includes it.
[[nodiscard]] Digest genesis_digest(const Genesis& genesis);
/// Returns a digest of all fields except the hash secret. Use it wherever a digest is shown or sent, because XXH3 does
/// not hide its input.
[[nodiscard]] Digest settings_digest(Genesis genesis);

/// Returns a number from getrandom(2). Thread-safe.
[[nodiscard]] std::uint64_t secure_random();
/// Returns a new secret from getrandom(2).
[[nodiscard]] HashSecret generate_hash_secret();

/// Returns how long a request with an idempotency key may wait in a node and still run. Clients retry only in the first
/// half of the window, so a retry that has waited no longer than this finds the key of the first attempt.
[[nodiscard]] constexpr std::int64_t max_key_wait_ns(const Limits& limits) {
  return std::max<std::int64_t>(limits.idempotency_window_ms / 4, 1000) * 1'000'000;
}

}  // namespace lockstep
