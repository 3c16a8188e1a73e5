// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What a cluster's members say of themselves and of each other, put together: a row for each, and whether a majority
/// of voters answers, somebody leads, and all came to the same state. What is not known is said to be unknown, never
/// taken for good. Pure functions but for the two that ask; any thread.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "replay/hash_compare.hpp"
#include "tools/cli/exit_code.hpp"

namespace lockstep {

/// A member as another one knows it.
struct KnownMember {
  std::uint64_t node = 0;
  std::string address;                         ///< where peers connect
  std::string role;                            ///< voter, learner, spare
  std::optional<std::uint64_t> durable_batch;  ///< as the leader knows it
  std::string catch_up;                        ///< of a learner, as the leader knows it; empty: unknown
  std::uint64_t differs_at = 0;                ///< where its state was not the majority's; 0: not known to
};

/// What one admin address answered.
struct ClusterRow {
  std::string admin;           ///< empty: a member that was not asked
  std::optional<Error> error;  ///< why there is no answer; then all below but node, address and role is empty
  std::uint64_t node = 0;      ///< 0: not known
  std::string address;
  std::string role;   ///< leader, follower, candidate, learner, repairing; "no member" of one that waits to be added
  std::string build;  ///< of the program that it runs, in short
  std::uint64_t term = 0;
  std::uint64_t leader = 0;  ///< as it knows it
  std::uint64_t last_batch = 0;
  std::uint64_t durable_batch = 0;
  std::uint64_t committed_batch = 0;
  std::uint64_t applied_batch = 0;
  bool is_mended = false;  ///< it is new, or its journal was damaged, and the others bring it up to date
  bool has_lost = false;   ///< it has less on its disk than it has told the leader: that was cleared
  std::optional<std::uint64_t> fenced_at;  ///< the batch at which its state was not the majority's
  std::optional<std::uint64_t> lag;        ///< batches that it has not durable yet, as the leader knows it
  std::optional<Checkpoint> checkpoint;    ///< its last
  std::vector<std::string> notes;          ///< what an operator should know
  std::vector<KnownMember> members;        ///< the membership, as it knows it
};

struct ClusterPicture {
  std::vector<ClusterRow> rows;  ///< by node
  std::uint64_t leader = 0;      ///< 0: nobody that answers leads
  std::size_t voters = 0;
  std::size_t replying = 0;  ///< of the voters
  HashVerdict roots;         ///< of those that answer
  ExitCode verdict = ExitCode::incomplete;
  std::string reason;  ///< of a verdict that is not `equal`
};

/// Reads a /status page. An Error where it is no page of a cluster's member.
[[nodiscard]] Result<ClusterRow> read_cluster_row(const std::string& admin, const std::string& body);

/// Puts rows together, one for each admin address; `sides` are the roots of those that answer and have any.
[[nodiscard]] ClusterPicture make_picture(std::vector<ClusterRow> rows, const std::vector<HashSide>& sides);

/// Asks all of them.
[[nodiscard]] ClusterPicture look_at_cluster(const std::vector<std::string>& admins, int timeout_ms);

}  // namespace lockstep
