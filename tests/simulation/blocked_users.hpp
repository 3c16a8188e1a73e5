// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An operator who blocks and unblocks users, those users, and their oracle. Once a change is confirmed, each member
/// that has executed its batch must admit exactly the users that the operator expects, on old connections and on new
/// ones.

#include <algorithm>
#include <map>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/json_text.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::testing {

class BlockedUsers {
 public:
  static constexpr Principal count = 3;  ///< The principals start at 1. The token of a user is its principal.

  /// Returns the users' lines of a credentials file.
  static std::string credentials() {
    std::string text;
    for (Principal user = 1; user <= count; ++user)
      text += fmt::format("{} {}\n", user, token_id(std::to_string(user)));
    return text;
  }

  BlockedUsers(SimulatedMembers& members, std::uint64_t seed) : members_(members), random_(seed) {}

  void step() {
    std::erase_if(probes_, [&](const Probe& probe) {
      return !members_.is_up(probe.member) || members_.starts(probe.member) != probe.start;
    });
    for (Probe& probe : probes_) read(probe);
    std::erase_if(probes_, [](const Probe& probe) { return !probe.socket.is_open(); });
    const Principal user = 1 + random_() % count;
    if (random_() % 10 == 0) sign_in(any_member(), user);
    if (!is_confirmed(user) && random_() % 7 == 0) send_change(user);
  }

  /// Makes step() repeat a command at random members until one confirms it. The user's last one must be confirmed.
  void change(Principal user, bool blocks) { expected_[user] = {expected_[user].change + 1, blocks, UINT64_MAX}; }
  [[nodiscard]] bool is_confirmed(Principal user) { return expected_[user].batch != UINT64_MAX; }

  /// Issues each user's last command again, and forgets any failure. Call after a loss of acknowledged writes.
  void repeat_changes() {
    for (Principal user = 1; user <= count; ++user) change(user, expected_[user].is_blocked);
    failure_.clear();
  }

  void forget_answers() { checked_.clear(); }
  /// Returns true if each member has answered each user since forget_answers().
  [[nodiscard]] bool have_all_answered() const {
    for (std::uint32_t member = 0; member != members_.size(); ++member)
      for (Principal user = 1; user <= count; ++user)
        if (!members_.is_retired(member) && !checked_.contains({member, user})) return false;
    return true;
  }
  /// Call directly after step().
  void disconnect() {
    for (Probe& probe : std::exchange(probes_, {})) probe.socket.close();
  }

  /// Returns the first wrong answer, or an empty string.
  [[nodiscard]] const std::string& failure() const { return failure_; }

  /// Returns the reply of a member's admin port, or null if it has none.
  nlohmann::json ask(std::uint32_t member, const std::string& verb,
                     const std::map<std::string, std::string>& query = {}) {
    const ClusterHandler handler =
        members_.is_up(member) ? members_.at(member).node().admin_handlers().cluster : nullptr;
    return handler ? parse_json(handler(verb, query, admin_operator.name)) : nlohmann::json();
  }

  std::map<std::string, std::int64_t> totals;

 private:
  struct Expectation {
    std::uint64_t change = 1;  ///< Rises with each command for this user.
    bool is_blocked = false;
    std::uint64_t batch = 0;  ///< UINT64_MAX until the command is confirmed.
  };
  /// A connection that repeats its hello.
  struct Probe {
    std::uint32_t member = 0;
    std::uint64_t start = 0;
    Principal user = anonymous;
    SimulatedSocket socket;
    std::uint64_t opened_after = 0;  ///< The result of executed_change() at the first hello.
    std::uint64_t asked_after = 0;   ///< The same at the latest hello.
    bool awaits_answer = false;
  };

  std::uint32_t any_member() { return static_cast<std::uint32_t>(random_() % members_.size()); }

  /// Returns the user's latest change if the member has executed it, and otherwise 0.
  std::uint64_t executed_change(std::uint32_t member, Principal user) {
    nlohmann::json page = ask(member, "blocked");
    const Expectation& expected = expected_[user];
    if (page["batch"].get<std::uint64_t>() < expected.batch) return 0;
    const bool is_listed = page["principals"].get<std::set<std::string>>().contains(std::to_string(user));
    if (is_listed != expected.is_blocked) note_failure(member, is_listed ? "lists" : "does not list", user);
    return expected.change;
  }

  /// A forwarded hello gets its answer from whichever member the follower takes for the leader.
  bool have_all_executed(Principal user) {
    for (std::uint32_t member = 0; member != members_.size(); ++member) {
      if (members_.is_retired(member)) continue;
      if (ask(member, "blocked")["outcome"] != "done" || executed_change(member, user) == 0) return false;
    }
    return true;
  }

  void sign_in(std::uint32_t member, Principal user) {
    if (ask(member, "blocked")["outcome"] != "done") return;
    const bool is_forwarded = members_.at(member).config().forward;
    const std::uint64_t executed = is_forwarded && !have_all_executed(user) ? 0 : executed_change(member, user);
    auto probe =
        std::ranges::find_if(probes_, [&](const Probe& each) { return each.member == member && each.user == user; });
    if (probe == probes_.end()) {
      const SimulatedSocket socket(members_.at(member).network(user), /*uses_websocket=*/false);
      probe = probes_.insert(probe, Probe{member, members_.starts(member), user, socket, executed});
    }
    if (probe->awaits_answer) return;
    probe->awaits_answer = true;
    probe->asked_after = executed;
    probe->socket.send(hello_with(std::to_string(user), 0));
  }

  void read(Probe& probe) {
    const Expectation& expected = expected_[probe.user];
    for (const ReadFrame& answer : frames_of(probe.socket.read_frames())) {
      const bool is_admitted = answer.header.kind == wire::FrameKind::hello_ok;
      if (!is_admitted && !answer.payload.contains("blocked")) continue;
      if (!probe.awaits_answer) ++totals["disconnected_users"];
      probe.awaits_answer = false;
      // An earlier block may still close a connection that was open at the time.
      if ((is_admitted ? probe.asked_after : probe.opened_after) != expected.change) continue;
      if (is_admitted == expected.is_blocked)
        note_failure(probe.member, is_admitted ? "admits" : "rejects", probe.user);
      ++totals[is_admitted ? "admitted_users" : "rejected_users"];
      checked_.emplace(probe.member, probe.user);
    }
  }

  void send_change(Principal user) {
    Expectation& expected = expected_[user];
    nlohmann::json reply = ask(any_member(), expected.is_blocked ? "block" : "unblock",
                               {{"principal", std::to_string(user)}, {"attempt", std::to_string(expected.change)}});
    if (reply["outcome"] == "done") expected.batch = reply["batch"].get<std::uint64_t>();
  }

  void note_failure(std::uint32_t member, const char* verb, Principal user) {
    if (!failure_.empty()) return;
    failure_ = fmt::format("node {} {} user {}, contrary to batch {}", member + 1, verb, user, expected_[user].batch);
    members_.trace("{}", failure_);
  }

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  std::map<Principal, Expectation> expected_;
  std::vector<Probe> probes_;
  std::set<std::pair<std::uint32_t, Principal>> checked_;
  std::string failure_;
};

}  // namespace lockstep::testing
