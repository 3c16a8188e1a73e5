// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs one attempt at an online upgrade, on the leader:
///
///     rehearsing ──▶ migrating ──▶ activating        The log holds: freeze, activate.
///         │              └───────▶ abandoned         The log holds: freeze, abandon.
///         └──▶ rehearsed (a dry run) or abandoned    The log holds only checkpoints.
///
/// The rehearsal is a trial migration on one member after the other, so that it can harm at most one. All members
/// then catch up together with the actors that have changed meanwhile, once or twice. The freeze record pauses writes
/// for the last changes. The activate record commits the upgrade, and the abandon record lets the old release resume.
///
/// An attempt is not stored and ends with the leader's term. The next leader needs no recovery step. If its log has the
/// activate record, it commits that record and switches to the new release before it accepts a request. Otherwise that
/// record can never commit, and the old release continues.
///
/// Runs on the sequencer's thread.

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <string_view>

#include "runtime/sequencer/sequencer.hpp"
#include "runtime/upgrade/upgrade_group.hpp"

namespace lockstep {

struct UpgradeRequest {
  std::uint64_t attempt = 0;  ///< Identifies this upgrade attempt. The caller chooses a random nonzero value.
  std::uint32_t release = 0;  ///< The N of the file NAME-N that is to run the next release.
  bool is_dry_run = false;
  bool is_confirmed = false;  ///< The release may widen access.
  /// Longest time for which the upgrade may pause writes. The limit applies both to the pause estimated in advance and
  /// to the actual pause, measured until the leader decides to activate the new release.
  std::uint32_t max_pause_ms = 5000;
  std::uint32_t timeout_ms = 600'000;  ///< Time limit for the rehearsal (the trial migration).
  /// Members that the upgrade does not wait for. They migrate when they reach the activate record.
  std::set<std::uint64_t> without = {};
  /// After the rehearsal, the upgrade waits this long for proceed(). The plan is lost when the next release starts, so
  /// the caller must read it first.
  std::uint32_t plan_wait_ms = 0;
  OperatorName ordered_by = {};
};

/// Returns the --max-pause value to suggest to the operator, in seconds: the expected pause plus at least 50%.
[[nodiscard]] constexpr std::uint64_t suggested_max_pause_s(std::uint64_t expected_pause_ms) {
  return expected_pause_ms * 3 / 2000 + 1;
}

/// The UpgradeProgress::reason of an attempt that lacks UpgradeRequest::is_confirmed.
inline constexpr std::string_view unconfirmed_access_reason =
    "the release widens access; read the plan's warnings, and to accept them, repeat the command with --confirm";
inline constexpr std::string_view changed_leader_reason = "the leader changed; run the command again";

enum class UpgradePhase { idle, rehearsing, rehearsed, migrating, activating, abandoned };

struct UpgradeProgress {
  std::uint64_t attempt = 0;
  UpgradePhase phase = UpgradePhase::idle;
  std::uint64_t term = 0;
  std::string plan = {};
  std::uint32_t expected_pause_ms = 0;
  std::uint64_t frozen_batch = 0;
  std::int64_t frozen_at_ns = 0;  ///< Monotonic time.
  std::string reason = {};        ///< Why the attempt was abandoned.
};

class UpgradeCoordinator {
 public:
  /// Starts one upgrade attempt. This node must be the leader of `group`.
  UpgradeCoordinator(UpgradeGroup& group, Sequencer& sequencer, UpgradeRequest request, std::int64_t now_ns);

  void on_report(std::uint64_t sender, const UpgradeMessage& report);
  /// Advances the attempt. Returns true if it sent a message or changed the log.
  bool poll(std::int64_t now_ns);
  /// Abandons the upgrade, unless the record that activates the new release is already in the log.
  void abandon(std::string reason);
  /// Ends the wait of UpgradeRequest::plan_wait_ms.
  void proceed() { proceed_at_ns_ = 0; }

  [[nodiscard]] const UpgradeProgress& progress() const { return progress_; }
  [[nodiscard]] bool has_ended() const { return has_ended_; }

 private:
  void check_exclusions();
  void require_confirmation(const UpgradeMessage& report);
  /// Returns true once all participants have reported. Abandons the attempt if one is unreachable or late.
  bool has_all_reports();
  [[nodiscard]] bool needs_catch_up() const;
  void compare_reports();
  void check_plan();
  [[nodiscard]] std::uint32_t longest_pause_ms() const;
  bool freeze();
  bool activate();
  bool end_abandoned();
  bool end(UpgradePhase phase);
  void send_order(UpgradeStep step);
  [[nodiscard]] std::uint64_t rehearsing_member() const;
  [[nodiscard]] bool migrates(std::uint64_t member) const {
    return !request_.without.contains(member) && !fenced_.contains(member);
  }
  [[nodiscard]] bool is_frozen() const { return progress_.frozen_batch != 0; }

  UpgradeGroup& group_;
  Sequencer& sequencer_;
  UpgradeRequest request_;
  UpgradeProgress progress_;
  UpgradeStep order_ = UpgradeStep::rehearse;
  std::uint8_t round_ = 0;
  std::uint64_t first_batch_;                        // The end of the log when the attempt began.
  std::map<std::uint64_t, UpgradeMessage> reports_;  // The reports for order_, by sender.
  std::set<std::uint64_t> fenced_;                   // The members that only switch their executable.
  UpgradeRecord freeze_;
  std::int64_t now_ns_;
  std::int64_t deadline_ns_;       // End of the time allowed for the current phase.
  std::int64_t all_connected_ns_;  // When all participants were last connected. Starts the reconnect timeout.
  std::int64_t next_order_ns_ = 0;
  std::int64_t proceed_at_ns_ = INT64_MAX;
  bool has_ended_ = false;
};

}  // namespace lockstep
