// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The limits that affect execution. A node reads them from [genesis] in its configuration and stores them in a new
/// journal. A test sets them in TestKitOptions. docs/reference/limits.md gives each range and error.

#include <cstdint>

namespace lockstep {

/// A field that is left at 0 gets a value that is computed from message_bytes and handler_effects.
struct Limits {
  std::uint32_t shards = 64;                 ///< Number of actor partitions. Affects message order.
  std::uint32_t max_rounds = 64;             ///< Actor-to-actor hops per batch. Further hops run in a later batch.
  std::uint64_t checkpoint_interval = 1024;  ///< Number of journal records between state hashes.

  std::uint32_t message_bytes = 1U << 20U;  ///< Encoded size of one message of any kind.
  std::uint32_t handler_effects = 1024;     ///< Number of replies, sends and timers from one handler.
  std::uint32_t handler_effect_bytes = 0;   ///< Total size of one handler's replies and sends, including headers.
  std::uint32_t handler_write_bytes = 0;    ///< Size of one handler's undo log; a multiple of 16.
  std::uint64_t cascade_bytes = 0;          ///< Total size of the messages that one request or timer causes in a batch.

  std::uint64_t shard_send_bytes = 2U << 20U;       ///< Bytes a shard may send before it pauses to let receivers run.
  std::uint64_t shard_memory_bytes = 64ULL << 30U;  ///< Total size of the actors of one shard.

  std::uint32_t max_sessions = 65'536;       ///< Number of open client sessions.
  std::uint32_t reply_window = 1024;         ///< Number of unacknowledged requests per session.
  std::uint32_t session_reply_bytes = 0;     ///< Total size of the replies that a shard caches for one session.
  std::uint32_t session_expiry_ms = 60'000;  ///< Idle time after which a session expires.

  std::uint32_t idempotency_window_ms = 300'000;  ///< Time for which an idempotency key is remembered.
  /// Memory for the stored replies of all sessions and idempotency keys together.
  std::uint64_t reply_bytes = 384U << 20U;

  friend bool operator==(const Limits&, const Limits&) = default;
};

}  // namespace lockstep
