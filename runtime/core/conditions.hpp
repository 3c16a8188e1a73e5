// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The table of all that can be wrong with a node. A component only reports its evidence, as a Symptom. The table says
/// what follows: the probes, `cluster status`, the alerts, `recover`, the console and the errors for clients all read
/// it. A lasting fault that has no row here is invisible to an operator.
///
/// Tests compare the table with docs/reference/faults.md and deploy/prometheus/alerts.yml, and raise each row on real
/// nodes. All functions are pure.

#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace lockstep {

/// The most serious comes first.
enum class Condition : std::uint8_t {
  unreachable,  ///< Only a command can tell.
  files_gone,
  failed,
  hung,
  fenced,
  halted,
  disk_full,
  memory_full,
  stalled,
  not_a_member,
  lost_writes,
  corrupt_journal,
  wrong_clock,
  hash_log_failed,
  log_failed,
  snapshot_failed,
  stale_credentials,
  suspended_query,

  corrupt_memory,
  stopping,
  awaiting_verdict,
  replaying,
  repairing,
  recovering,
  fetching_snapshot,
  no_leader,
  behind,

  untracked_write,
  stopped_link,
  stuck,
  lost_messages,
  wide_ban,
  skipped,
  banned,
  memory_fault,
  replay_differs,
  save_failed,
  disconnected,
  learner,
};

enum class MemberState : std::uint8_t { needs_operator, catching_up, serving };

/// The checks that a condition can fail. The values are bits.
enum Check : std::uint8_t {
  live_check = 1,      ///< /livez
  ready_check = 2,     ///< /readyz
  quorum_check = 4,    ///< /quorumz
  strict_check = 8,    ///< `cluster status --strict`
  recover_check = 16,  ///< `recover` lists the condition as a fault. It lists any other as a note.
};

/// What the remedy of a condition needs from the cluster. `recover` names whatever stands in its way.
enum class Prerequisite : std::uint8_t { nothing, leader, all_members };

struct ConditionRow {
  Condition condition;
  std::string_view name;
  std::string_view raised_by;
  std::string_view cleared_by;
  MemberState state = MemberState::needs_operator;
  std::uint8_t failed_checks = 0;
  std::string_view alert = {};         ///< The Prometheus alert, if any.
  std::string_view client_error = {};  ///< Why the node turns a client away, if this condition can be the reason.
  /// Sentences for `recover`. "$ " starts the arguments of a command, which end the sentence. {node}, {data}, {admin}
  /// and {rescue} stand for the member's ID, data directory, admin address and rescue directory.
  std::array<std::string_view, 4> remedies = {};
  std::string_view risk = "nothing";  ///< What the condition or a remedy may lose.
  Prerequisite prerequisite = Prerequisite::nothing;
  bool is_replicated = false;  ///< It follows from the journal, so all members that execute have it.

  [[nodiscard]] constexpr bool fails(Check check) const { return (failed_checks & check) != 0; }
};

/// Returns one row for each Condition, in their order.
[[nodiscard]] std::span<const ConditionRow> condition_table();
[[nodiscard]] const ConditionRow& row_of(Condition condition);
[[nodiscard]] std::optional<Condition> find_condition(std::string_view name);
/// Returns the name of the enumerator.
[[nodiscard]] std::string_view state_name(MemberState state);

/// A condition that holds on one node.
struct Symptom {
  Condition condition = Condition::unreachable;
  std::string detail = {};  ///< The evidence, as a clause. It names no key or principal, because probes need no token.
};

/// The conditions of one node, the most serious first. A node without any is healthy.
class Symptoms {
 public:
  Symptoms() = default;
  Symptoms(Condition condition, std::string detail) { add(condition, std::move(detail)); }

  /// Does nothing if the condition is already present.
  void add(Condition condition, std::string detail);
  void remove(Condition condition);

  [[nodiscard]] const Symptom* find(Condition condition) const;
  [[nodiscard]] bool has(Condition condition) const { return find(condition) != nullptr; }
  /// Returns the most serious symptom that fails `check`, or null.
  [[nodiscard]] const Symptom* first_failing(Check check) const;
  /// Returns the detail of that symptom, or an empty string if the check passes.
  [[nodiscard]] std::string why_failing(Check check) const;
  [[nodiscard]] MemberState state() const;

  [[nodiscard]] auto begin() const { return symptoms_.begin(); }
  [[nodiscard]] auto end() const { return symptoms_.end(); }

 private:
  std::vector<Symptom> symptoms_;
};

/// What the conditions of a node mean for its clients. It fits in one atomic word.
struct alignas(8) Outage {
  Condition cause = Condition::no_leader;  ///< Gives the client_error while no other leader is known.
  bool is_lasting = false;                 ///< The node has had no leader for longer than an election takes.
  bool is_closed = false;                  ///< The node takes no request, even if it is standalone.
  bool is_disk_full = false;               ///< A full disk has blocked the journal for seconds.
  bool is_behind = false;                  ///< This member may lack committed batches, so it serves no subscriptions.
  bool rejects_queries = false;            ///< The node takes no stale query either.
  std::uint8_t padding[2] = {};

  friend bool operator==(const Outage&, const Outage&) = default;
};

}  // namespace lockstep
