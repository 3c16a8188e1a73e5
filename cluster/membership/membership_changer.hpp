// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipChanger carries out operator requests for membership changes and leadership transfers, one at a time. A
/// reply remains available until the next request is posted. The outcomes of a request:
///
///     waiting ──▶ done        the change is committed and applied locally, or leadership was transferred
///        ├──────▶ rejected    nothing changed; the message gives the reason
///        ├──────▶ not_leader  nothing changed; retry on the leader
///        └──────▶ unknown     leadership or the quorum was lost; the change may still commit
///
/// Transient failures (previous change not applied, lagging learner, no free buffer) are retried until a timeout.
/// On the leader, this class also starts learner catch-up.
///
/// post() and reply() are thread-safe. The replicator calls work() once per poll iteration.

#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>
#include <set>
#include <string>

#include "base/error.hpp"
#include "cluster/consensus/engine.hpp"
#include "cluster/context.hpp"
#include "journal/format/operator_name.hpp"

namespace lockstep::cluster {

/// LeadershipTransfer records requests to give up leadership and chooses the target. A request made on a follower takes
/// effect if that node later becomes leader. Only request() and is_requested() are thread-safe.
class LeadershipTransfer {
 public:
  explicit LeadershipTransfer(Context& context) : context_(context) {}

  void request() { requested_.store(true, std::memory_order_relaxed); }
  /// Clears the request. The caller must first publish a Raft status that shows the transfer in progress. Otherwise
  /// another thread could see neither a request nor a transfer, and conclude that the transfer has ended.
  void clear_request() { requested_.store(false, std::memory_order_release); }
  [[nodiscard]] bool is_requested() const { return requested_.load(std::memory_order_acquire); }

  /// Starts a transfer to `node`, or to the best candidate if `node` is 0. Adds engine actions to `update`.
  [[nodiscard]] Result<void> start(std::uint64_t now_ms, consensus::NodeId node, consensus::Update& update);

 private:
  [[nodiscard]] consensus::NodeId next_target();

  Context& context_;
  std::atomic<bool> requested_{false};  // Release in clear_request(), acquire in is_requested().
  std::set<consensus::NodeId> tried_;   ///< Targets already tried. Cleared once every candidate was tried.
};

struct MembershipRequest {
  enum class Kind : std::uint8_t { add, promote, remove, transfer };
  Kind kind = Kind::add;
  consensus::NodeId node = 0;  ///< The node to act on. In a transfer, 0 selects the most up-to-date voter.
  std::string address = {};    ///< Peer address of the node to add.
  bool below_three = false;    ///< Allows a removal that leaves only two voters.
  OperatorName ordered_by = {};
};

struct MembershipReply {
  enum class Outcome : std::uint8_t { waiting, done, rejected, not_leader, unknown };
  Outcome outcome = Outcome::waiting;
  std::string message;
  consensus::NodeId leader = 0;  ///< The leader to retry on after `not_leader`; 0 if unknown.
  consensus::Index index = 0;    ///< Index of the membership entry, if any.
};

/// Validates `request` and returns the resulting membership, which is unchanged if the request is already satisfied.
[[nodiscard]] Result<consensus::Membership> plan_change(const consensus::Membership& members,
                                                        const MembershipRequest& request);

/// The replicator operations that MembershipChanger needs.
class MembershipLog {
 public:
  virtual ~MembershipLog() = default;
  /// Appends a membership entry and returns its index, or nullopt if the caller must retry later.
  [[nodiscard]] virtual Result<std::optional<consensus::Index>> change_members(const consensus::Membership& members,
                                                                               const OperatorName& ordered_by) = 0;
  [[nodiscard]] virtual Result<void> transfer_leadership_to(consensus::NodeId node) = 0;
  [[nodiscard]] virtual Result<void> start_catch_up(consensus::NodeId learner) = 0;
};

class MembershipChanger {
 public:
  struct Options {
    /// How long transient failures are retried. Must exceed 5 s, because an attempt to catch up an unresponsive learner
    /// can block membership changes for that long.
    std::uint64_t retry_timeout_ms = 8'000;
    std::uint64_t commit_timeout_ms = 10'000;  ///< Time to wait for the commit before replying `unknown`.
    std::uint64_t catch_up_interval_ms = 200;
    int leadership_transfers = 5;  ///< Maximum attempts to transfer leadership per request. Each one stalls clients.
  };

  explicit MembershipChanger(consensus::NodeId self) : MembershipChanger(self, Options()) {}
  MembershipChanger(consensus::NodeId self, const Options& options) : self_(self), options_(options) {}

  /// Submits a request and returns its ID for reply(). Fails with `busy` while another request is in progress.
  [[nodiscard]] Result<std::uint64_t> post(MembershipRequest request);
  /// Returns the ID of the last request, or 0.
  [[nodiscard]] std::uint64_t last() const;
  /// Returns the request's outcome so far, or nullopt if a newer request has been posted.
  [[nodiscard]] std::optional<MembershipReply> reply(std::uint64_t request_id) const;

  void work(std::uint64_t now_ms, const consensus::Engine& engine, MembershipLog& log);

 private:
  enum class Stage : std::uint8_t { idle, trying, committing, transferring };

  void complete(MembershipReply::Outcome outcome, std::string message);
  void try_request(const consensus::Engine& engine, MembershipLog& log);
  void try_transfer(const consensus::Engine& engine, MembershipLog& log, consensus::NodeId to);
  void watch_commit(const consensus::Status& status);
  void watch_transfer(const consensus::Status& status);
  void catch_up_learners(const consensus::Engine& engine, MembershipLog& log);
  [[nodiscard]] bool has_waited(std::uint64_t limit_ms) const { return now_ms_ >= since_ms_ + limit_ms; }

  const consensus::NodeId self_;
  const Options options_;

  mutable std::mutex mutex_;  // Guards the next three members.
  std::uint64_t request_id_ = 0;
  std::optional<MembershipRequest> posted_;  ///< A request that work() has not started yet.
  MembershipReply reply_{MembershipReply::Outcome::unknown, "no request was posted", 0, 0};

  // Accessed only on the replicator's thread.
  Stage stage_ = Stage::idle;
  MembershipRequest request_;
  std::uint64_t now_ms_ = 0;
  std::uint64_t since_ms_ = 0;    ///< Start of the current stage.
  consensus::Term term_ = 0;      ///< Term in which the request was last attempted.
  consensus::Index index_ = 0;    ///< The change is done once this index is applied.
  bool is_no_op_ = false;         ///< The log already has the requested membership.
  int leadership_transfers_ = 0;  ///< Leadership transfers tried for the current request.
  std::uint64_t next_catch_up_ms_ = 0;
};

}  // namespace lockstep::cluster
