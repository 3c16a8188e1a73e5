// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CheckpointAgreement: holds what the members' states come to at each checkpoint against each other. Every member
/// tells every other what it came to, and each judges for itself, by a majority of all voters:
///
///     a majority is equal, this member in it       agreed; a member that differs is named
///     a majority is equal, this member not in it   this member is wrong: it must execute nothing more
///     there can be no majority any more            nobody knows who is right: nobody goes on
///     else                                         pending, which is not a difference
///
/// Pure logic: no clock, no I/O. One thread.

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "consensus/entry.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep::cluster {

enum class Agreement : std::uint8_t {
  pending,
  agreed,
  other_differs,  ///< `node` came to another state than the majority
  self_differs,
  nobody_knows,
};

struct AgreementVerdict {
  Agreement kind = Agreement::pending;
  std::uint64_t batch = 0;
  consensus::NodeId node = 0;  ///< who differs from the majority, if it is not this member
  /// Of self_differs: what the majority came to.
  std::optional<Checkpoint> majority = std::nullopt;
};

class CheckpointAgreement {
 public:
  /// Batches whose checkpoints are remembered: how far apart members may be and still be compared.
  static constexpr std::size_t kept = 256;

  CheckpointAgreement(consensus::NodeId self, std::vector<consensus::NodeId> voters)
      : self_(self), voters_(std::move(voters)) {}

  [[nodiscard]] consensus::NodeId self() const { return self_; }
  /// Whose word counts from now on, of what is remembered too.
  void set_voters(std::vector<consensus::NodeId> voters) { voters_ = std::move(voters); }
  /// Whether a member only stores, as it says itself: it comes to nothing more, and is waited for by nobody.
  void note_log_only(consensus::NodeId node, bool is_log_only);
  /// What a member came to, for the first time. Only voters make a majority; but a learner may find that it differs
  /// from theirs, and so may they. Returns what follows from it, if it is more than
  /// `pending`: the verdict on a batch is given once, and each member that differs is named once a batch.
  [[nodiscard]] AgreementVerdict note(consensus::NodeId node, const Checkpoint& checkpoint);

  /// The last batch on which a majority agreed, this member in it; 0 before.
  [[nodiscard]] std::uint64_t agreed_batch() const { return agreed_batch_; }
  /// Other members whose last checkpoint that could be judged was not the majority's, and of which batch that was.
  [[nodiscard]] const std::map<consensus::NodeId, std::uint64_t>& differing() const { return differing_; }
  /// What is known of a batch, a line for each member that has said anything, for an operator's evidence.
  [[nodiscard]] std::string describe(std::uint64_t batch) const;

 private:
  struct Batch {
    std::map<consensus::NodeId, Checkpoint> by_node;
    bool judged = false;
  };

  [[nodiscard]] bool is_voter(consensus::NodeId node) const;
  /// Voters of that state.
  [[nodiscard]] std::size_t count_equal(const Batch& batch, const Checkpoint& checkpoint) const;
  [[nodiscard]] bool is_majority(std::size_t count) const { return 2 * count > voters_.size(); }
  [[nodiscard]] AgreementVerdict judge(std::uint64_t number, Batch& batch, consensus::NodeId newest);
  void follow_differing(std::uint64_t number, const Batch& batch, const Checkpoint& majority);

  consensus::NodeId self_;
  std::vector<consensus::NodeId> voters_;
  std::map<std::uint64_t, Batch> batches_;
  std::map<consensus::NodeId, std::uint64_t> differing_;
  std::set<consensus::NodeId> storing_;
  std::uint64_t agreed_batch_ = 0;
};

}  // namespace lockstep::cluster
