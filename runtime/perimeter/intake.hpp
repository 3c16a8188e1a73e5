// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Intake: the gate behind the codecs. It takes a framed message, copies it once to where the sequencer wants it,
/// checks it there against what the application receives, and lets it in: as a record for the sequencer (directly when
/// both share a thread, over a ring when not), or as a query for the executor that owns the actor. What it refuses
/// leaves no trace.
///
/// A cluster's member keeps queries here until it is sure that it leads and has executed all that was ever answered:
/// see ReadRounds. Those that may be answered from older state, and all of a node that stands alone, go on at once.
///
/// Belongs to one perimeter and its thread.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/ring/byte_ring.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep {

/// A message as a codec framed it; `payload` may lie anywhere.
struct InboundMessage {
  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  std::uint64_t key = 0;
  std::uint64_t session = 0;
  std::uint64_t request = 0;
  std::uint32_t ack_distance = 0;
  std::span<const std::byte> payload;
};

enum class Admission {
  accepted,
  no_capacity,  ///< back-pressure: the same message again in a later turn
  halted,       ///< the node stores nothing more; see Routes::halted
  not_leader,
  unknown_type,
  too_large,
  verification_failed,
};

class Intake {
 public:
  struct Routes {
    /// The sequencer of the same thread, or null.
    Sequencer* sequencer = nullptr;
    /// Else the ring to it.
    ByteRing* records = nullptr;
    /// One per executor; empty when the node takes no queries.
    std::vector<ByteRing*> queries;
    /// Which of them owns an actor's shard; `context` is handed through.
    std::uint32_t (*executor_of)(const void* context, const Address& actor) = nullptr;
    const void* context = nullptr;
    /// Nothing is let in but queries: the node has halted before a message that crashes it.
    bool halted = false;
    /// Of a cluster's member: nothing but stale queries is let in while it does not lead. Null: a node that stands
    /// alone.
    Leadership* leadership = nullptr;
  };

  /// `application` outlives it. `max_payload_bytes` must fit the batches and, with rings, half of a ring.
  Intake(const Application& application, Routes routes, std::size_t max_payload_bytes);

  [[nodiscard]] Admission submit(const InboundMessage& message, std::int64_t arrival_ns);
  /// `stale`: any member answers, from what it has executed.
  [[nodiscard]] Admission query(const InboundMessage& message, bool stale = false);
  /// Sends on the queries whose round has passed; returns how many. Once a loop turn.
  int release_queries();
  /// Forgets those that wait: their clients ask elsewhere.
  void forget_queries();
  /// A session's record: `kind` is session_open or session_close, `payload` what it carries. Accepted, no_capacity,
  /// halted or not_leader.
  [[nodiscard]] Admission submit_session(RecordKind kind, std::uint64_t session, std::uint64_t route,
                                         std::span<const std::byte> payload, std::int64_t arrival_ns);

  /// Makes what was let in visible to the other threads; once a loop turn.
  void flush();

  [[nodiscard]] std::size_t max_payload_bytes() const { return max_payload_bytes_; }
  [[nodiscard]] bool is_halted() const { return routes_.halted; }
  /// Whether requests are let in, as far as leadership goes.
  [[nodiscard]] bool may_stamp() const {
    return routes_.leadership == nullptr || routes_.leadership->stamping.load(std::memory_order_relaxed);
  }
  /// Who leads instead; 0 when that is not known.
  [[nodiscard]] std::uint64_t leader() const {
    return routes_.leadership == nullptr ? 0 : routes_.leadership->leader.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool takes_queries() const { return !routes_.queries.empty(); }

 private:
  struct alignas(16) Unit {
    std::byte bytes[16];
  };

  [[nodiscard]] Admission submit_to_ring(const RecordHeader& header, std::span<const std::byte> payload,
                                         const Handler& handler);
  [[nodiscard]] ByteRing& ring_to(std::uint32_t actor_type, std::uint64_t key) const {
    return *routes_.queries[routes_.executor_of(routes_.context, {actor_type, 0, key})];
  }

  const Application& application_;
  Routes routes_;
  std::size_t max_payload_bytes_;
  std::unique_ptr<Unit[]> scratch_;    ///< where a query is aligned for its check
  std::unique_ptr<ByteRing> waiting_;  ///< of a member: QueryFrames, by round; both ends are this thread's
};

}  // namespace lockstep
