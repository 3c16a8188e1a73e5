// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Value types for the Raft log. An entry holds only a fixed-size summary (Descriptor) of a batch, not its payload.

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "lockstep/detail/digest.hpp"

namespace lockstep::consensus {

using NodeId = std::uint64_t;  ///< Identifies a cluster member. 0 means no node.
using Term = std::uint64_t;    ///< Raft term, starting at 1.
using Index = std::uint64_t;   ///< Log index, contiguous from 1.

enum class MemberRole : std::uint8_t {
  learner = 0,  ///< Receives the log but does not count toward a quorum.
  voter = 1,
  spare = 2,  ///< Neither receives the log nor votes.
};

struct Member {
  NodeId id = 0;
  std::string address;  ///< Network address. The Raft engine does not interpret it.
  MemberRole role = MemberRole::voter;

  friend bool operator==(const Member&, const Member&) = default;
};

using Membership = std::vector<Member>;

[[nodiscard]] const Member* find_member(const Membership& membership, NodeId id);
[[nodiscard]] bool is_voter(const Membership& membership, NodeId id);
[[nodiscard]] std::size_t voter_count(const Membership& membership);
/// Returns why `membership` is invalid, or an empty string if it is valid.
[[nodiscard]] std::string_view fault_of(const Membership& membership);

/// Summary of a batch, stored in the Raft log in place of its payload. Little-endian, unpadded, identical on all nodes.
/// Layout, with byte offsets:
///      0       8           16            24           32       48              52        56      64
///     +-------+-----------+-------------+------------+--------+---------------+---------+-------+
///     | batch | first seq | first stamp | last stamp | digest | payload bytes | records | flags |
///     +-------+-----------+-------------+------------+--------+---------------+---------+-------+
struct Descriptor {
  std::uint64_t batch = 0;  ///< Batch number.
  std::uint64_t first_seq = 0;
  std::int64_t first_stamp_ns = 0;
  std::int64_t last_stamp_ns = 0;
  Digest digest;  ///< Payload hash.
  std::uint32_t payload_bytes = 0;
  std::uint32_t records = 0;
  std::uint64_t flags = 0;  ///< Batch flags. The Raft engine does not interpret them.

  friend bool operator==(const Descriptor&, const Descriptor&) = default;
};
static_assert(sizeof(Descriptor) == 64 && alignof(Descriptor) == 8);
static_assert(std::is_trivially_copyable_v<Descriptor> && std::has_unique_object_representations_v<Descriptor>);
static_assert(offsetof(Descriptor, batch) == 0 && offsetof(Descriptor, first_seq) == 8);
static_assert(offsetof(Descriptor, first_stamp_ns) == 16 && offsetof(Descriptor, last_stamp_ns) == 24);
static_assert(offsetof(Descriptor, digest) == 32 && offsetof(Descriptor, payload_bytes) == 48);
static_assert(offsetof(Descriptor, records) == 52 && offsetof(Descriptor, flags) == 56);

enum class EntryKind : std::uint8_t {
  batch = 1,
  no_op = 2,       ///< No-op entry that starts a leader's term.
  membership = 3,  ///< Membership change. Takes effect when appended, before it commits.
};

struct Entry {
  Term term = 0;
  EntryKind kind = EntryKind::no_op;
  Descriptor descriptor;  ///< Summary of the batch. All zero for other entry kinds.
  Membership membership;  ///< New member list of a membership entry. Empty for other entry kinds.

  friend bool operator==(const Entry&, const Entry&) = default;
};

[[nodiscard]] inline Entry batch_entry(Term term, const Descriptor& batch) {
  return {term, EntryKind::batch, batch, {}};
}
[[nodiscard]] inline Entry no_op_entry(Term term) {
  return {term, EntryKind::no_op, {}, {}};
}
[[nodiscard]] inline Entry membership_entry(Term term, Membership membership) {
  return {term, EntryKind::membership, {}, std::move(membership)};
}

}  // namespace lockstep::consensus
