// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A record is one message in the log. Batches, the journal and actors all use the same bytes: a 64-byte header,
/// a body of `length` bytes, and zero padding to a multiple of 16. The padding aligns FlatBuffers and headers.
/// Layout, with byte offsets:
///      0        4      5       6           7      8            12             16    24        32        40
///     +--------+------+-------+-----------+------+------------+--------------+-----+---------+---------+
///     | length | kind | flags | key units | zero | actor type | message type | key |requester| request |
///     +--------+------+-------+-----------+------+------------+--------------+-----+---------+---------+
///     | ack distance |limit | seq | timestamp | RecordPrefix (optional) | string key (optional) | payload ...
///     +--------------+------+-----+-----------+-------------------------+-----------------------+
///      40             44     48    56          64
///
/// The digest of its batch protects a record. Integers are little-endian. All functions are pure.

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/requester.hpp"

namespace lockstep {

inline constexpr std::size_t record_alignment = 16;

enum class RecordKind : std::uint8_t {
  message = 1,        ///< A client message to an actor.
  genesis = 2,        ///< The initial configuration of the state machine; always record 1.
  session_open = 3,   ///< A client session starts.
  session_close = 4,  ///< A client session ends or expires.
  skip = 5,           ///< A decision not to run handlers that crash (payload: Skip).
  no_op = 6,          ///< A no-op that starts a leader's term, alone in its batch (payload: u64 term).
  membership = 7,     ///< The new cluster membership. Only record 1 (genesis) can share its batch.
  freeze = 8,         ///< An upgrade starts. See runtime/core/upgrade_record.hpp for this kind and the next two.
  activate = 9,       ///< An upgrade completes: the new release executes all later batches.
  abandon = 10,       ///< The upgrade is cancelled.
  checkpoint = 11,    ///< The state is hashed here. Alone in its batch (payload: none, or saving_checkpoint()).
  /// Asks for the reply to an earlier attempt of a request, and never runs it. Has a message's header. Its payload,
  /// if any, must equal that of the earlier attempt.
  lookup = 12,
  /// An operator's decision about a stuck handler of the actor in the header (payload: control.Resolve).
  resolve = 13,
  /// Limits its batch, whose first record it is. The payload lists the handlers that do not run (HandlerBans), and may
  /// be empty. In a batch without requests, it also carries RecordHeader::user_reply_kib.
  batch_limits = 14,
  unban = 15,          ///< An operator ends the bans that an invocation has started (payload: InvocationId).
  history_break = 16,  ///< An operator has confirmed that earlier results may have changed (payload: HistoryBreak).
  block = 17,  ///< An operator blocks a principal. See runtime/core/blocked_principals.hpp for this kind and the next.
  unblock = 18,  ///< An operator admits a principal again.
  compact = 19,  ///< An operator has the actor in the header compacted (payload: a u64 that identifies the command).
  dismiss = 20,  ///< An operator has seen the lost messages up to an invocation (payload: InvocationId).
  retry = 21,    ///< The members that wait after a crash may run its batch again. Alone in its batch (payload: none).
};

/// Set if the body starts with a RecordPrefix. The record's `length` then includes the prefix.
inline constexpr std::uint8_t record_flag_prefix = 1U << 0U;

/// Describes the client that sent a record. The prefix is not stored if both fields are 0. An operator's record has
/// an OperatorName in its place.
struct RecordPrefix {
  std::uint64_t principal = 0;    ///< The authenticated client, or 0 if the client is anonymous.
  RouteId route = RouteId::none;  ///< The client's connection, if the record's requester does not determine it.

  /// Returns the number of bytes that this prefix adds to a record.
  [[nodiscard]] std::size_t stored_bytes() const {
    return principal != 0 || route != RouteId::none ? sizeof(RecordPrefix) : 0;
  }
};
static_assert(sizeof(RecordPrefix) == record_alignment && offsetof(RecordPrefix, route) == 8);

struct RecordHeader {
  std::uint32_t length = 0;  ///< Size of the body; may be 0.
  RecordKind kind = RecordKind::message;
  std::uint8_t flags = 0;      ///< 0 or record_flag_prefix.
  std::uint8_t key_units = 0;  ///< Size of the stored StringKey of the actor, in 16-byte units.
  std::uint8_t zero = 0;

  std::uint32_t actor_type = 0;    ///< Hash of the actor type's name.
  std::uint32_t message_type = 0;  ///< Hash of the message's fully qualified name.
  std::uint64_t key = 0;           ///< As in Address.

  Requester requester = {};        ///< None if the node generated the record.
  std::uint64_t request = 0;       ///< Request number within the session.
  std::uint32_t ack_distance = 0;  ///< The client no longer needs replies to requests below request - ack_distance.

  /// In the first record of a batch, the limit on the stored replies of all users while the batch runs. 0 sets none.
  std::uint32_t user_reply_kib = 0;

  std::uint64_t seq = 0;          ///< Sequence number. The journal's records are numbered consecutively from 1.
  std::int64_t timestamp_ns = 0;  ///< Unix time assigned by the sequencer; never decreases.
};
static_assert(sizeof(RecordHeader) == 64 && alignof(RecordHeader) == 8);
static_assert(offsetof(RecordHeader, kind) == 4 && offsetof(RecordHeader, actor_type) == 8);
static_assert(offsetof(RecordHeader, message_type) == 12 && offsetof(RecordHeader, key) == 16);
static_assert(offsetof(RecordHeader, requester) == 24 && offsetof(RecordHeader, request) == 32);
static_assert(offsetof(RecordHeader, ack_distance) == 40 && offsetof(RecordHeader, user_reply_kib) == 44);
static_assert(offsetof(RecordHeader, seq) == 48 && offsetof(RecordHeader, timestamp_ns) == 56);

/// Returns the size of a record, including header and padding.
[[nodiscard]] constexpr std::size_t record_bytes(std::size_t payload_bytes) {
  return sizeof(RecordHeader) + ((payload_bytes + record_alignment - 1) & ~(record_alignment - 1));
}

/// Returns a record's prefix, or zeros if it has none. The record's payload must follow `header` in memory.
[[nodiscard]] inline RecordPrefix record_prefix(const RecordHeader& header) {
  if ((header.flags & record_flag_prefix) == 0) return {};
  return *reinterpret_cast<const RecordPrefix*>(&header + 1);
}

/// Returns the size of the prefix and string key that precede a record's payload.
[[nodiscard]] constexpr std::size_t payload_offset(const RecordHeader& header) {
  return ((header.flags & record_flag_prefix) + std::size_t{header.key_units}) * record_alignment;
}

}  // namespace lockstep
