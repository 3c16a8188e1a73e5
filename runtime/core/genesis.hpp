// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Genesis holds the settings that affect actor state and output. It is the first record of every journal, so all
/// replicas, replays and restarts use the same settings. All functions are pure.

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/error.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

struct Genesis {
  std::uint64_t application = 0;   ///< Identifies the application; see Application::digest().
  std::uint64_t cluster_seed = 1;  ///< Seed for the actors' random numbers.

  std::uint32_t shards = 64;                 ///< Number of actor partitions, 1 to 4096. Affects message order.
  std::uint32_t max_rounds = 64;             ///< Maximum actor-to-actor hops per batch; the rest run in later batches.
  std::uint64_t checkpoint_interval = 1024;  ///< Sequence numbers between checkpoints.

  std::uint32_t handler_effects = 1024;             ///< Maximum replies, sends and timers per handler call.
  std::uint32_t handler_effect_bytes = 1U << 20U;   ///< Maximum bytes a handler call may emit, including headers.
  std::uint32_t message_bytes = 256U << 10U;        ///< Maximum size of a payload built by an actor.
  std::uint32_t handler_write_bytes = 32U << 20U;   ///< Undo log size per handler call.
  std::uint64_t shard_effects = 1U << 18U;          ///< Maximum effects (e.g. replies) a shard may emit per batch.
  std::uint64_t shard_effect_bytes = 64U << 20U;    ///< Maximum bytes a shard may emit per batch, including headers.
  std::uint64_t shard_memory_bytes = 64ULL << 30U;  ///< Maximum bytes that a shard's actors use in total.
  std::uint64_t shard_deferred_bytes = 64U << 20U;  ///< Maximum message bytes a shard defers to the next batch.

  std::uint32_t reply_window = 1024;                ///< Number of recent requests that a client may retry.
  std::int64_t session_expiry_ns = 60'000'000'000;  ///< Session idle timeout, measured by record timestamps.
  std::uint64_t shard_session_bytes = 64U << 20U;   ///< Memory per shard for sessions (1 KiB each) and cached replies.

  friend bool operator==(const Genesis&, const Genesis&) = default;
};

/// Checks all fields. The error names the invalid field and its allowed values.
[[nodiscard]] Result<void> validate(const Genesis& genesis);

/// Encodes the record payload as a lockstep.control.Genesis FlatBuffer. Equal values produce equal bytes.
[[nodiscard]] std::vector<std::byte> encode(const Genesis& genesis);
/// Reads and validates a genesis record's payload.
[[nodiscard]] Result<Genesis> decode_genesis(std::span<const std::byte> payload);

/// Returns the XXH3-128 of encode(). Nodes compare this digest, and every checkpoint's state hash includes it.
[[nodiscard]] Digest genesis_digest(const Genesis& genesis);

}  // namespace lockstep
