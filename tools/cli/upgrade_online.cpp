// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/upgrade_online.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <random>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "server/upgrade/upgrade_coordinator.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/stop_signals.hpp"

namespace lockstep {
namespace {

/// A node and its last /status page, which is empty if the node did not reply.
struct WatchedNode {
  AdminAddress admin;
  nlohmann::json page = nlohmann::json::object();
  std::string error = {};
  std::chrono::steady_clock::time_point replied_at = std::chrono::steady_clock::now();

  template <class T>
  [[nodiscard]] T get(const char* path, T fallback = {}) const {
    return page.value(nlohmann::json::json_pointer(path), fallback);
  }
  [[nodiscard]] std::uint32_t release() const { return get<std::uint32_t>("/release"); }
  [[nodiscard]] std::uint64_t term() const { return get<std::uint64_t>("/cluster/term"); }
  [[nodiscard]] bool leads() const { return page.contains("upgrade") && get("/cluster/accepts_requests", true); }
};

class OnlineUpgrade {
 public:
  OnlineUpgrade(const OnlineUpgradeOptions& options, bool is_dry_run, bool as_json)
      : options_(options), is_dry_run_(is_dry_run), as_json_(as_json) {}

  ExitCode run();

 private:
  static constexpr int reply_limit_ms = 2000;

  Result<void> upgrade();
  Result<void> find_leader();
  Result<void> start();
  Result<void> await_decision();
  void show_progress(const WatchedNode& leader);
  Result<void> await_members();
  Result<void> refresh();
  Result<void> abandoned(const std::string& reason, bool by_election);
  [[nodiscard]] bool is_lost(const WatchedNode& node) const;
  void say(const std::string& line) const;
  [[nodiscard]] std::chrono::steady_clock::duration elapsed() const {
    return std::chrono::steady_clock::now() - began_;
  }

  const OnlineUpgradeOptions& options_;
  const bool is_dry_run_;
  const bool as_json_;
  const StopSignals signals_;
  std::uint32_t attempt_ = std::random_device()() | 1U;
  std::chrono::steady_clock::time_point began_ = std::chrono::steady_clock::now();
  std::vector<WatchedNode> nodes_;
  WatchedNode* leader_ = nullptr;
  std::uint32_t from_ = 0;
  std::uint64_t term_ = 0;
  bool was_interrupted_ = false;
  bool lost_leadership_ = false;
  nlohmann::json result_{{"schema", "lockstep.upgrade-online/1"}, {"outcome", "rejected"}};
};

ExitCode OnlineUpgrade::run() {
  Result<void> done = upgrade();
  // Retry if the leader changed during the rehearsal (the trial migration). Writes are not yet paused at that stage, so
  // a retry does not affect clients.
  for (int retries = 3; retries > 0 && std::exchange(lost_leadership_, false); --retries) {
    say("the leader changed during the trial migration; starting again");
    nodes_.clear();
    attempt_ += 2;
    began_ = std::chrono::steady_clock::now();
    done = upgrade();
  }
  result_["from"] = from_;
  result_["to"] = options_.release;
  if (!done) result_["error"] = done.error().message;
  if (as_json_) print_json_line(result_);
  return done ? ExitCode::success : report(done.error());
}

Result<void> OnlineUpgrade::upgrade() {
  if (options_.release == 0 || options_.admins.empty())
    return fail(ErrorCode::usage, "to upgrade running nodes, use: upgrade RELEASE --admin HOST:PORT,...");
  for (const std::string& admin : options_.admins) nodes_.push_back({LOCKSTEP_TRY(parse_admin_address(admin))});
  LOCKSTEP_TRY(find_leader());
  LOCKSTEP_TRY(start());
  if (from_ == options_.release) {
    result_["outcome"] = "unchanged";
    say(fmt::format("release {} is already running; the next release is {}", from_, from_ + 1));
    return {};
  }
  say(fmt::format("running a trial migration from release {} to {} on a new snapshot", from_, options_.release));
  LOCKSTEP_TRY(await_decision());
  result_["outcome"] = is_dry_run_ ? "rehearsed" : "upgraded";
  if (!is_dry_run_) return await_members();
  say(fmt::format("dry run: release {} is still running", from_));
  return {};
}

/// Waits until one of the nodes is the leader. Then removes from nodes_ those that are unreachable or in --without.
Result<void> OnlineUpgrade::find_leader() {
  while (std::ranges::none_of(nodes_, &WatchedNode::leads)) {
    LOCKSTEP_TRY(refresh());
    if (std::ranges::all_of(nodes_, [](const WatchedNode& node) { return node.page.empty(); }))
      return fail(ErrorCode::incomplete, nodes_.front().error);
    if (elapsed() > std::chrono::seconds(20))
      return fail(ErrorCode::incomplete,
                  "none of the given nodes is the leader; pass the admin addresses of all members, or check `lockstep "
                  "cluster status`");
  }
  std::erase_if(nodes_, [&](const WatchedNode& node) {
    const std::string id = std::to_string(node.get<std::uint64_t>("/cluster/node"));
    return node.page.empty() || (!node.leads() && std::ranges::count(options_.without, id) != 0);
  });
  leader_ = &*std::ranges::find_if(nodes_, &WatchedNode::leads);
  from_ = leader_->release();
  term_ = leader_->term();
  return {};
}

Result<void> OnlineUpgrade::start() {
  std::string path =
      fmt::format("/upgrade?attempt={}&release={}&dry_run={:d}&max_pause_ms={}&timeout_ms={}&without=", attempt_,
                  options_.release, is_dry_run_, options_.max_pause_s * 1000, options_.timeout_ms);
  for (const std::string& id : options_.without) {
    if (!parse_decimal<std::uint32_t>(id))
      return fail(ErrorCode::usage, fmt::format("--without takes member IDs, but got '{}'", id));
    path += id + ",";
  }
  result_["outcome"] = "unknown";
  const nlohmann::json reply = parse_json(LOCKSTEP_TRY(admin_post(leader_->admin, path, reply_limit_ms)));
  if (const std::string error = reply.value("error", ""); !error.empty()) {
    result_["outcome"] = "rejected";
    return fail(ErrorCode::usage, error);
  }
  return {};
}

Result<void> OnlineUpgrade::await_decision() {
  for (;;) {
    LOCKSTEP_TRY(refresh());
    const bool is_known = leader_->get<std::uint32_t>("/upgrade/attempt") == attempt_;
    if (is_known) {
      show_progress(*leader_);
      term_ = std::max(term_, leader_->get<std::uint64_t>("/upgrade/term"));
      const auto phase = leader_->get<std::string>("/upgrade/phase");
      if (phase == "rehearsed") return {};
      const auto reason = leader_->get<std::string>("/upgrade/reason");
      if (phase == "abandoned") return abandoned(reason, reason.starts_with("the leader changed"));
    }
    for (const WatchedNode& node : nodes_) {
      if (node.release() == options_.release) return {};
      // The upgrade has been abandoned if a new or restarted leader accepts requests while it runs the old release. It
      // would not accept them if its log held the record that activates the new release.
      if (node.leads() && (node.term() > term_ || (&node == leader_ && !is_known)))
        return abandoned("the leader changed or restarted; run the command again", is_known);
    }
  }
}

void OnlineUpgrade::show_progress(const WatchedNode& leader) {
  const auto plan = leader.get<std::string>("/upgrade/plan");
  if (plan.empty() || result_.contains("plan")) return;
  const auto pause_ms = leader.get<std::uint32_t>("/upgrade/expected_pause_ms");
  result_["plan"] = plan;
  result_["expected_pause_ms"] = pause_ms;
  say(fmt::format("{}expected pause: {} ms{}", plan, pause_ms,
                  pause_ms > options_.max_pause_s * 1000
                      ? fmt::format(", which needs --max-pause {}", suggested_max_pause_s(pause_ms))
                      : ""));
  if (pause_ms > 5000) say("warning: the clients' request timeout (10 s by default) must be longer than the pause");
  if (!is_dry_run_ && leader.get<std::string>("/upgrade/phase") != "abandoned")
    say("pausing writes and migrating the state");
}

/// Waits until each node can restart without the old executable.
Result<void> OnlineUpgrade::await_members() {
  say(fmt::format("activated release {}; waiting until each node has saved a snapshot of it", options_.release));
  const auto is_done = [&](const WatchedNode& node) {
    return node.release() >= options_.release && node.get("/upgrade/has_snapshot", false);
  };
  began_ = std::chrono::steady_clock::now();
  for (auto late = nodes_.begin(); late != nodes_.end(); late = std::ranges::find_if_not(nodes_, is_done))
    if (!refresh() || is_lost(*late))
      return fail(ErrorCode::incomplete,
                  fmt::format("release {} is active, but the node at {} has not finished upgrading; check its log, "
                              "and keep the executable of release {} installed",
                              options_.release, late->admin.text(), from_));
  const auto pause_ms = leader_->get<std::uint64_t>("/upgrade/pause_ms");
  if (pause_ms != 0) result_["pause_ms"] = pause_ms;
  say(fmt::format("done: release {} is running{}", options_.release,
                  pause_ms == 0 ? "" : fmt::format("; writes were paused for {} ms", pause_ms)));
  return {};
}

/// Waits briefly and reads all status pages. The first interrupt asks the leader to abandon the upgrade.
Result<void> OnlineUpgrade::refresh() {
  if (signals_.wait(50)) {
    if (std::exchange(was_interrupted_, true) || result_["outcome"] != "unknown")
      return fail(ErrorCode::incomplete, "interrupted; run the command again to see which release is running");
    LOCKSTEP_TRY(admin_post(leader_->admin, "/upgrade?cancel=1", reply_limit_ms));
  }
  if (elapsed() > std::chrono::milliseconds(options_.timeout_ms) + std::chrono::seconds(options_.max_pause_s + 5) ||
      std::ranges::all_of(nodes_, [this](const WatchedNode& node) { return is_lost(node); }))
    return fail(ErrorCode::incomplete, "the outcome of the upgrade is unknown; check `lockstep cluster status`");
  for (WatchedNode& node : nodes_) {
    const auto body = admin_get(node.admin, "/status", reply_limit_ms);
    if (body) node.replied_at = std::chrono::steady_clock::now();
    node.page = parse_json(body.value_or(""));
    node.error = body ? node.admin.text() + " is not the admin address of a lockstep node" : body.error().message;
    if (!node.page.is_object()) node.page = nlohmann::json::object();
  }
  return {};
}

Result<void> OnlineUpgrade::abandoned(const std::string& reason, bool by_election) {
  lost_leadership_ = by_election && !result_.contains("plan") && !was_interrupted_;
  result_["outcome"] = "abandoned";
  return fail(ErrorCode::incomplete,
              fmt::format("the upgrade was abandoned, and release {} is still running: {}", from_, reason));
}

/// Returns true if the node has not replied for much longer than it takes to switch to the new executable.
bool OnlineUpgrade::is_lost(const WatchedNode& node) const {
  return std::chrono::steady_clock::now() - node.replied_at > std::chrono::seconds(20 + 2 * options_.max_pause_s);
}

void OnlineUpgrade::say(const std::string& line) const {
  fmt::print(as_json_ ? stderr : stdout, "{}\n", line);
  std::fflush(stdout);
}

}  // namespace

void add_online_upgrade_options(cli::Command command, OnlineUpgradeOptions& options) {
  command.integer("RELEASE", &options.release,
                  "With --admin: new release number; its executable must be in the [node] releases directory", 1,
                  UINT32_MAX);
  command.list("--admin", &options.admins, "Upgrade running nodes: the admin addresses (HOST:PORT) of all members")
      .comma_separated();
  command.integer("--max-pause", &options.max_pause_s,
                  "With --admin: abandon a migration that pauses writes for more than this many seconds", 1, 86'400);
  command.list("--without", &options.without, "With --admin: IDs of members not to wait for; they migrate later")
      .comma_separated();
  command.integer("--timeout-ms", &options.timeout_ms,
                  "With --admin: time limit for the trial migration, and again for the final snapshots", 1, 86'400'000);
  add_admin_options(command);
}

ExitCode upgrade_online(const OnlineUpgradeOptions& options, bool is_dry_run, bool as_json) {
  return OnlineUpgrade(options, is_dry_run, as_json).run();
}

}  // namespace lockstep
