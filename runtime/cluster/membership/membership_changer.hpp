// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipChanger: where operators' wishes to change the members meet the replicator. One wish at a time: it is
/// posted by any thread, worked on by the replicator once a turn, and its answer stays until the next wish.
///
///     waiting ──▶ done        the entry of the change is committed and executed here, or the other node leads
///        ├──────▶ refused     nothing has changed, and the message says why and what to do
///        ├──────▶ not_leader  nothing has changed; only the leader can do it
///        └──────▶ unknown     it may or may not come to be: leadership was lost, or a majority does not answer
///
/// What cannot be done this moment (the change before is not executed yet, a learner has not caught up, every slab is
/// in use) is tried again for a while before it is refused. Besides, the desk sees to it that learners are brought up
/// to date, whoever leads.
///
/// post() and answer() are for any thread; work() is the replicator's.

#include <cstdint>
#include <mutex>
#include <optional>
#include <string>

#include "base/error.hpp"
#include "consensus/engine.hpp"

namespace lockstep::cluster {

struct MembershipRequest {
  enum class Kind : std::uint8_t { add, promote, remove, transfer };
  Kind kind = Kind::add;
  consensus::NodeId node = 0;  ///< transfer: 0 for whoever is furthest
  std::string address = {};    ///< add: where peers connect
  bool below_three = false;    ///< remove: although fewer than three voters remain
};

struct MembershipReply {
  enum class Outcome : std::uint8_t { waiting, done, rejected, not_leader, unknown };
  Outcome outcome = Outcome::waiting;
  std::string message;
  consensus::NodeId leader = 0;  ///< not_leader: who leads, as far as this node knows
  consensus::Index index = 0;    ///< of the entry, if there is one
};

/// The members after the change: the same as before if it is so already. Refuses what can be told beforehand not to be
/// allowed.
[[nodiscard]] Result<consensus::Membership> plan_change(const consensus::Membership& members,
                                                        const MembershipRequest& request);

/// What a replicator does for the desk.
class MembershipLog {
 public:
  virtual ~MembershipLog() = default;
  /// Makes them the members by an entry of the log, whose index it returns; nothing: not in this turn.
  [[nodiscard]] virtual Result<std::optional<consensus::Index>> change_members(
      const consensus::Membership& members) = 0;
  [[nodiscard]] virtual Result<void> transfer_leadership_to(consensus::NodeId node) = 0;
  [[nodiscard]] virtual Result<void> bring_up(consensus::NodeId learner) = 0;
};

class MembershipChanger {
 public:
  struct Options {
    /// Before what cannot be done this moment is refused. While a learner is brought up to date, no change is made;
    /// that is given up after 5 s in which it does not answer.
    std::uint64_t try_for_ms = 8'000;
    std::uint64_t commit_for_ms = 10'000;  ///< before what is not committed is called unknown
    std::uint64_t bring_up_every_ms = 200;
    int leadership_transfers = 5;  ///< before nobody is found to take over; clients wait through each
  };

  explicit MembershipChanger(consensus::NodeId self) : MembershipChanger(self, Options()) {}
  MembershipChanger(consensus::NodeId self, const Options& options) : self_(self), options_(options) {}

  /// Returns what answer() is to be asked with. Refused (busy) while another wish is worked on.
  [[nodiscard]] Result<std::uint64_t> post(MembershipRequest request);
  /// The last wish; 0: none yet.
  [[nodiscard]] std::uint64_t last() const;
  /// Nothing when a later wish has taken its place.
  [[nodiscard]] std::optional<MembershipReply> reply(std::uint64_t wish) const;

  void work(std::uint64_t now_ms, const consensus::Engine& engine, MembershipLog& log);

 private:
  enum class Stage : std::uint8_t { idle, trying, committing, handing_over };

  void settle(MembershipReply::Outcome outcome, std::string message);
  void begin(const consensus::Status& status);
  void try_it(const consensus::Engine& engine, MembershipLog& log);
  void try_transfer(const consensus::Engine& engine, MembershipLog& log, consensus::NodeId to);
  void watch_commit(const consensus::Status& status);
  void watch_transfer(const consensus::Status& status);
  void bring_up_learners(const consensus::Engine& engine, MembershipLog& log);
  [[nodiscard]] bool has_waited(std::uint64_t limit_ms) const { return now_ms_ >= since_ms_ + limit_ms; }

  const consensus::NodeId self_;
  const Options options_;

  mutable std::mutex mutex_;  // a wish, its answer and its number; taken once a turn, and by operators
  std::uint64_t wish_ = 0;
  std::optional<MembershipRequest> posted_;  ///< not taken yet
  MembershipReply reply_{MembershipReply::Outcome::unknown, "nothing was asked", 0, 0};

  // The replicator's.
  Stage stage_ = Stage::idle;
  MembershipRequest request_;
  std::uint64_t now_ms_ = 0;
  std::uint64_t since_ms_ = 0;    ///< when the stage began
  consensus::Term term_ = 0;      ///< in which it was tried
  consensus::Index index_ = 0;    ///< of the entry, or of a later one
  bool is_so_already_ = false;    ///< as the log has it
  int leadership_transfers_ = 0;  ///< tried for this wish
  std::uint64_t bring_up_ms_ = 0;
};

}  // namespace lockstep::cluster
