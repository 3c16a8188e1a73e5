// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <memory>
#include <nlohmann/json.hpp>
#include <random>
#include <string>
#include <vector>

#include "base/exit_code.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/application.hpp"
#include "replay/core/history_file.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/stored_manifest.hpp"
#include "replay/debugger/migration_difference.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/admin/admin_client.hpp"
#include "server/config/config.hpp"
#include "server/host/signals.hpp"
#include "server/upgrade/offline_upgrade.hpp"
#include "server/upgrade/release_process.hpp"
#include "server/upgrade/upgrade_coordinator.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/parser.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct CheckedUpgrade {
  UpgradePlan plan;
  bool has_tried_migration = false;
};

/// Migrates the snapshot without saving the result. If that runs the application's code, a second process repeats it,
/// and adds its warnings to `plan`. Both must produce the same state hash, which checks that the hooks are
/// deterministic.
Result<void> try_migration(SnapshotReader& snapshot, const Application& application, UpgradePlan& plan) {
  const Genesis old = LOCKSTEP_TRY(decode_genesis(snapshot.genesis()));
  const Genesis genesis =
      LOCKSTEP_TRY(next_release(old, old, application.digest(), application.release(), snapshot.header().index));
  std::optional<Digest> trial_root;
  if (needs_trial(application, plan)) {
    const TrialReport trial = LOCKSTEP_TRY(ReleaseProcess::run_trial(snapshot.path(), genesis));
    trial_root = trial.root;
    plan.warnings.append_range(trial.warnings);
  }
  const Digest root = LOCKSTEP_TRY(migrate_snapshot(snapshot, application, genesis, nullptr)).root;
  const auto find_difference = [&] { return ReleaseProcess::find_difference(snapshot, application, genesis); };
  return require_same_migration(trial_root.value_or(root), root, find_difference);
}

Result<CheckedUpgrade> check_upgrade_from(const Application* application, const std::string& path) {
  if (application == nullptr)
    return fail(ErrorCode::usage, "'upgrade --check' needs actor code; run it with the executable of the new release");
  LOCKSTEP_TRY(require_schemas(*application));
  PosixDisk disk;
  const Manifest old = LOCKSTEP_TRY(read_manifest(disk, path));
  auto snapshot = SnapshotReader::open(disk, path);
  Genesis genesis = newest_genesis(disk, path).value_or(Genesis());
  if (snapshot) genesis = LOCKSTEP_TRY(decode_genesis(snapshot->genesis()));
  CheckedUpgrade checked{plan_upgrade(old, *application, genesis.history)};
  checked.has_tried_migration = snapshot && checked.plan.is_compatible();
  if (!checked.has_tried_migration) return checked;

  const auto migrated = try_migration(*snapshot, *application, checked.plan);
  if (migrated) return checked;
  if (migrated.error().code != ErrorCode::incompatible) return std::unexpected(migrated.error());
  checked.plan.problems.push_back(migrated.error().message);
  return checked;
}

void print_checked_upgrade(const CheckedUpgrade& checked) {
  const UpgradePlan& plan = checked.plan;
  fmt::print("{}", plan.text());
  if (!plan.is_compatible()) return fmt::print("INCOMPATIBLE: correct the problems listed above\n");
  if (plan.from == plan.to && !plan.changes.empty())
    fmt::print("to upgrade running nodes, pass {{.release = {}}} to lockstep::run()\n", plan.from + 1);
  fmt::print("compatible: {}\n", checked.has_tried_migration ? "the trial migration of the snapshot succeeded"
                                                             : "pass a snapshot file to also check the stored values");
}

/// Implements `upgrade --check`. `path` is an exported manifest, a data directory or a snapshot file. A snapshot is
/// also migrated, without saving the result. `application` is null in the standalone `lockstep` tool.
ExitCode check_upgrade(const Application* application, const std::string& path, bool json) {
  constexpr const char* json_schema = "lockstep.upgrade-check/1";
  const auto checked = check_upgrade_from(application, path);
  if (!checked && json) print_json_line({{"schema", json_schema}, {"error", checked.error().message}});
  if (!checked) return report(checked.error());
  const UpgradePlan& plan = checked->plan;
  if (json) {
    print_json_line({{"schema", json_schema},
                     {"compatible", plan.is_compatible()},
                     {"from", plan.from},
                     {"to", plan.to},
                     {"changes", plan.changes},
                     {"problems", plan.problems},
                     {"warnings", plan.warnings},
                     {"wider_access", plan.wider_access},
                     {"idle_hooks", plan.idle_hooks},
                     {"migrated_actors", plan.migrated_actors},
                     {"tried_migration", checked->has_tried_migration}});
  } else {
    print_checked_upgrade(*checked);
  }
  return plan.is_compatible() ? ExitCode::success : ExitCode::incompatible;
}

// Implements `upgrade RELEASE --admin ...`, which upgrades a running cluster or standalone node. The leader performs
// the upgrade. This command only requests the upgrade and reports its progress.

struct OnlineUpgradeOptions {
  std::uint32_t release = 0;
  std::vector<std::string> admins;
  std::vector<std::string> without;
  std::uint32_t max_pause_s = 5;
  std::uint32_t timeout_ms = 600'000;
};

struct WatchedNode {
  AdminAddress admin;
  NodeStatus status = {};  ///< Empty if `error` is set.
  std::string error = {};  ///< Why the last request for the status failed.
  std::chrono::steady_clock::time_point replied_at = std::chrono::steady_clock::now();

  [[nodiscard]] NodeStatus::Upgrade upgrade() const { return status.upgrade.value_or(NodeStatus::Upgrade{}); }
  [[nodiscard]] std::uint32_t release() const { return status.release; }
  [[nodiscard]] std::uint64_t term() const { return status.cluster.term; }
  [[nodiscard]] bool leads() const { return status.cluster.accepts_requests; }
};

class OnlineUpgrade {
 public:
  OnlineUpgrade(const OnlineUpgradeOptions& options, bool is_dry_run, bool is_confirmed, bool as_json)
      : options_(options), is_dry_run_(is_dry_run), is_confirmed_(is_confirmed), as_json_(as_json) {}

  ExitCode run();

 private:
  Result<void> upgrade();
  Result<void> find_leader();
  Result<void> start();
  Result<void> await_decision();
  void show_progress(const WatchedNode& leader);
  void predict_saves();
  void report_saves();
  Result<void> await_members();
  Result<void> refresh();
  Result<void> abandoned(const std::string& reason, bool by_election);
  [[nodiscard]] bool is_lost(const WatchedNode& node) const;
  void say(const std::string& line) const;
  [[nodiscard]] std::string executable_note() const {
    return to_ == options_.release ? "" : fmt::format(" with the executable of release {}", options_.release);
  }
  [[nodiscard]] std::chrono::steady_clock::duration elapsed() const {
    return std::chrono::steady_clock::now() - began_;
  }

  const OnlineUpgradeOptions& options_;
  const bool is_dry_run_;
  const bool is_confirmed_;
  const bool as_json_;
  const int reply_timeout_ms_ = default_timeout_ms(2000);
  const StopSignals signals_;
  std::uint32_t attempt_ = std::random_device()() | 1U;
  std::chrono::steady_clock::time_point began_ = std::chrono::steady_clock::now();
  std::vector<WatchedNode> nodes_;
  WatchedNode* leader_ = nullptr;
  std::uint32_t from_ = 0;
  std::uint32_t to_ = options_.release;  // The data's next number. In a rollback, it differs from that of the file.
  std::uint64_t term_ = 0;
  std::vector<std::uint64_t> save_ms_;  // Of the saves of hosted objects in the trial.
  bool was_interrupted_ = false;
  bool lost_leadership_ = false;
  nlohmann::json result_{{"schema", "lockstep.upgrade-online/1"}, {"outcome", "rejected"}};
};

ExitCode OnlineUpgrade::run() {
  Result<void> done = upgrade();
  // Retry if the leader changed during the rehearsal (the trial migration). Writes are not yet paused at that stage, so
  // a retry does not affect clients.
  for (int retries = 3; retries > 0 && lost_leadership_; --retries) {
    lost_leadership_ = false;
    say("the leader changed during the trial migration; starting again");
    nodes_.clear();
    attempt_ += 2;
    began_ = std::chrono::steady_clock::now();
    done = upgrade();
  }
  result_["from"] = from_;
  result_["to"] = to_;
  if (!done) result_["error"] = done.error().message;
  if (as_json_) print_json_line(result_);
  return done ? ExitCode::success : report(done.error());
}

Result<void> OnlineUpgrade::upgrade() {
  if (options_.release == 0)
    return fail(ErrorCode::usage, "to upgrade running nodes, use: upgrade RELEASE --admin HOST:PORT");
  const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(options_.admins));
  for (const AdminAddress& admin : members) nodes_.push_back({admin});
  LOCKSTEP_TRY(find_leader());
  LOCKSTEP_TRY(start());
  if (from_ == to_) {
    result_["outcome"] = "unchanged";
    say(fmt::format("release {} is already running{}; the next release is {}", from_, executable_note(), from_ + 1));
    return {};
  }
  say(fmt::format("running a trial migration from release {} to {}{} on a new snapshot", from_, to_,
                  executable_note()));
  predict_saves();
  const Result<void> decided = await_decision();
  report_saves();
  LOCKSTEP_TRY(decided);
  result_["outcome"] = is_dry_run_ ? "rehearsed" : "upgraded";
  if (!is_dry_run_) return await_members();
  say(fmt::format("dry run: release {} is still running", from_));
  return {};
}

/// Waits until one of the nodes is the leader. Then removes from nodes_ those that are unreachable or in
/// --without-members.
Result<void> OnlineUpgrade::find_leader() {
  while (std::ranges::none_of(nodes_, &WatchedNode::leads)) {
    LOCKSTEP_TRY(refresh());
    if (std::ranges::all_of(nodes_, [](const WatchedNode& node) { return !node.error.empty(); }))
      return fail(ErrorCode::incomplete, nodes_.front().error);
    if (std::ranges::all_of(nodes_, [](const WatchedNode& node) { return !node.error.empty() || node.status.fenced; }))
      return fail(ErrorCode::incomplete,
                  "all reachable members are fenced, and an upgrade needs one that serves; first run: " +
                      unfence_command(options_.admins));
    if (elapsed() > std::chrono::milliseconds(default_timeout_ms(20'000)))
      return fail(ErrorCode::incomplete, "none of the reachable nodes is the leader; check `lockstep cluster status`");
  }
  std::erase_if(nodes_, [&](const WatchedNode& node) {
    const std::string id = std::to_string(node.status.cluster.node);
    return !node.error.empty() || (!node.leads() && std::ranges::count(options_.without, id) != 0);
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
      return fail(ErrorCode::usage, fmt::format("--without-members takes member IDs, but got '{}'", id));
    path += id + ",";
  }
  result_["outcome"] = "unknown";
  nlohmann::json reply = parse_json(
      LOCKSTEP_TRY(admin_post(leader_->admin, is_confirmed_ ? path + "&confirm=1" : path, reply_timeout_ms_)));

  // Version 0.6.0 rejects the parameter, and asks for no confirmation.
  if (is_confirmed_ && reply.value("error", "").starts_with("/upgrade needs the numeric parameters"))
    reply = parse_json(LOCKSTEP_TRY(admin_post(leader_->admin, path, reply_timeout_ms_)));
  if (const std::string error = reply.value("error", ""); !error.empty()) {
    result_["outcome"] = "rejected";
    return fail(ErrorCode::usage, error);
  }
  to_ = reply.value("release", options_.release);
  return {};
}

Result<void> OnlineUpgrade::await_decision() {
  for (;;) {
    LOCKSTEP_TRY(refresh());
    const bool is_known = leader_->upgrade().attempt == attempt_;
    if (is_known) {
      save_ms_ = leader_->upgrade().save_ms;
      show_progress(*leader_);
      term_ = std::max(term_, leader_->upgrade().term);
      const auto phase = leader_->upgrade().phase;
      if (phase == "rehearsed") return {};
      const auto reason = leader_->upgrade().reason;
      if (phase == "abandoned") return abandoned(reason, reason == changed_leader_reason);
    }
    for (const WatchedNode& node : nodes_) {
      if (node.release() == to_) return {};
      // The upgrade has been abandoned if a new or restarted leader accepts requests while it runs the old release. It
      // would not accept them if its log held the record that activates the new release.
      if (node.leads() && (node.term() > term_ || (&node == leader_ && !is_known)))
        return abandoned("the leader changed or restarted; run the command again", is_known);
    }
  }
}

void OnlineUpgrade::predict_saves() {
  const auto expected_ms = leader_->upgrade().expected_save_ms;
  if (!expected_ms) return;
  result_["expected_save_ms"] = *expected_ms;
  say(fmt::format("each snapshot of the trial first saves the hosted objects, which stalls requests; {}",
                  *expected_ms == 0 ? "the leader has not measured a slow save yet"
                                    : fmt::format("expected stall: {} ms", *expected_ms)));
}

void OnlineUpgrade::report_saves() {
  if (save_ms_.empty()) return;
  result_["save_ms"] = save_ms_;
  say(fmt::format("the trial has stalled requests for {} of the hosted objects: {}", pluralize(save_ms_.size(), "save"),
                  join(save_ms_, ", ", [](std::uint64_t ms) { return fmt::format("{} ms", ms); })));
}

void OnlineUpgrade::show_progress(const WatchedNode& leader) {
  const auto plan = leader.upgrade().plan;
  if (plan.empty() || result_.contains("plan")) return;
  const auto pause_ms = leader.upgrade().expected_pause_ms;
  result_["plan"] = plan;
  result_["expected_pause_ms"] = pause_ms;
  say(fmt::format("{}expected pause: {} ms{}", plan, pause_ms,
                  pause_ms > options_.max_pause_s * 1000
                      ? fmt::format(", which needs --max-pause {}", suggested_max_pause_s(pause_ms))
                      : ""));
  if (pause_ms > 5000) say("warning: the clients' request timeout (10 s by default) must be longer than the pause");
  if (is_dry_run_ || leader.upgrade().phase == "abandoned") return;
  say("pausing writes and migrating the state");
  // If this request fails, the leader proceeds after a timeout.
  static_cast<void>(admin_post(leader.admin, "/upgrade?proceed=1", reply_timeout_ms_));
}

/// Waits until each node can restart without the old executable.
Result<void> OnlineUpgrade::await_members() {
  say(fmt::format("activated release {}; waiting until each node has saved a snapshot of it", to_));
  const auto is_done = [&](const WatchedNode& node) {
    return node.release() >= to_ && (node.upgrade().has_snapshot || node.status.fenced);
  };
  began_ = std::chrono::steady_clock::now();
  for (auto late = nodes_.begin(); late != nodes_.end(); late = std::ranges::find_if_not(nodes_, is_done))
    if (!refresh() || is_lost(*late))
      return fail(ErrorCode::incomplete,
                  fmt::format("release {} is active, but the node at {} has not finished upgrading; check its log, "
                              "and keep the executable of release {} installed",
                              to_, late->admin.text(), from_));
  const auto pause_ms = leader_->upgrade().pause_ms.value_or(0);
  if (pause_ms != 0) result_["pause_ms"] = pause_ms;
  say(fmt::format("done: release {} is running{}{}", to_, executable_note(),
                  pause_ms == 0 ? "" : fmt::format("; writes were paused for {} ms", pause_ms)));
  if (std::ranges::any_of(nodes_, [](const WatchedNode& node) { return node.status.fenced.has_value(); }))
    say("next, bring back the fenced members: " + unfence_command(options_.admins));
  return {};
}

/// Waits briefly and reads all status pages. The first interrupt asks the leader to abandon the upgrade.
Result<void> OnlineUpgrade::refresh() {
  if (signals_.wait(50)) {
    const bool is_repeated = std::exchange(was_interrupted_, true);
    if (is_repeated || result_["outcome"] != "unknown")
      return fail(ErrorCode::incomplete, "interrupted; run the command again to see which release is running");
    LOCKSTEP_TRY(admin_post(leader_->admin, "/upgrade?cancel=1", reply_timeout_ms_));
  }
  if (elapsed() > std::chrono::milliseconds(options_.timeout_ms) + std::chrono::seconds(options_.max_pause_s + 5) ||
      std::ranges::all_of(nodes_, [this](const WatchedNode& node) { return is_lost(node); }))
    return fail(ErrorCode::incomplete, "the outcome of the upgrade is unknown; check `lockstep cluster status`");
  for (WatchedNode& node : nodes_) {
    const auto status = get_status(node.admin, reply_timeout_ms_);
    if (status) node.replied_at = std::chrono::steady_clock::now();
    node.status = status.value_or(NodeStatus{});
    node.error = status ? "" : status.error().message;
  }
  return {};
}

Result<void> OnlineUpgrade::abandoned(const std::string& reason, bool by_election) {
  lost_leadership_ = by_election && !result_.contains("plan") && !was_interrupted_;
  result_["outcome"] = "abandoned";
  return fail(reason == unconfirmed_access_reason ? ErrorCode::usage : ErrorCode::incomplete,
              fmt::format("the upgrade was abandoned, and release {} is still running: {}", from_, reason));
}

/// Returns true if the node has not replied for much longer than it takes to switch to the new executable.
bool OnlineUpgrade::is_lost(const WatchedNode& node) const {
  if (node.error.empty()) return false;  // It replied to the last poll, however long the other nodes took.
  return std::chrono::steady_clock::now() - node.replied_at > std::chrono::seconds(20 + 2 * options_.max_pause_s);
}

void OnlineUpgrade::say(const std::string& line) const {
  fmt::print(as_json_ ? stderr : stdout, "{}\n", line);
  std::fflush(stdout);
}

void add_online_upgrade_options(cli::Command command, OnlineUpgradeOptions& options) {
  command.integer(
      "RELEASE", &options.release,
      "Upgrade running nodes: N of the executable NAME-N in the [node] releases directory; an earlier one rolls back",
      1, UINT32_MAX);
  add_admin_list(command, &options.admins);
  command.integer("--max-pause", &options.max_pause_s,
                  "With RELEASE: abandon a migration that pauses writes for more than this many seconds", 1, 86'400);
  command
      .list("--without-members", &options.without, "With RELEASE: IDs of members not to wait for; they migrate later")
      .comma_separated();
  command.integer("--timeout-ms", &options.timeout_ms,
                  "With RELEASE: time limit for the trial migration, and again for the final snapshots", 1, 86'400'000);
  add_admin_options(command);
}

struct UpgradeCommand {
  const Application* application;
  std::string data = {};
  std::string config_file = {};
  std::optional<std::string> check = {};
  bool dry_run = false;
  bool is_confirmed = false;
  bool json = false;
  OnlineUpgradeOptions online = {};

  Result<NodeConfig> read_config() const {
    NodeConfig config;
    if (!config_file.empty()) LOCKSTEP_TRY(load_config(config_file, config));
    LOCKSTEP_TRY(apply_environment(config));
    return config;
  }

  [[nodiscard]] ExitCode run_as_trial() const {
    const auto config = read_config();
    if (!config) return report(config.error());
    return conclude(run_trial_process(*application, *config));
  }

  Result<OfflineUpgrade> upgrade_directory() {
    NodeConfig config = LOCKSTEP_TRY(read_config());
    if (data.empty()) data = config.data;
    config.data = data;
    if (data.empty()) return fail(ErrorCode::usage, "nothing to upgrade; specify --data DIR, or see `upgrade --help`");
    if (application == nullptr)
      return fail(ErrorCode::usage, "'upgrade --data' needs actor code; run it with the executable of the new release");
    LOCKSTEP_TRY(require_schemas(*application));
    std::optional<Progress> progress;
    const auto show = [&](std::uint64_t bytes, std::uint64_t total_bytes) {
      if (!progress) progress.emplace("migrating", "bytes", total_bytes);
      progress->update(bytes);
    };
    PosixDisk disk;
    auto upgraded =
        upgrade_offline(disk, config, *application,
                        {dry_run, is_confirmed, show, ReleaseProcess::run_trial, ReleaseProcess::find_difference});
    if (upgraded && upgraded->is_needed && !dry_run)
      record_own_executable(data, application->digest(), config.releases);
    return upgraded;
  }

  void print_text(const OfflineUpgrade& upgrade) const {
    const Activation& record = upgrade.activation;
    if (!upgrade.is_needed)
      return fmt::print("{} needs no upgrade: it already matches this program (release {})\n", data, record.to.release);
    fmt::print("{}: release {} to release {}\n", data, record.from.release, record.to.release);
    for (const std::string& change : upgrade.changes) fmt::print("  {}\n", change);
    if (upgrade.changes.empty()) fmt::print("  only the code changed\n");
    for (const std::string& hook : upgrade.idle_hooks) fmt::print("  {}\n", hook);
    for (const std::string& warning : upgrade.warnings) fmt::print("  warning: {}\n", warning);
    if (application->release() != record.to.release)
      fmt::print(
          "note: this program declares release {0}, so the next migrate() hook needs From<{0}> and `.release = {1}`\n",
          application->release(), std::max(application->release(), record.to.history.rolled_back_release) + 1);
    if (dry_run && !upgrade.wider_access.empty()) fmt::print("  access widens, so the upgrade needs --confirm\n");
    if (dry_run) return fmt::print("dry run: the migration succeeded, and nothing was written\n");
    fmt::print("upgraded at seq {}; the state root was {} and is now {}\n", record.position.seq,
               record.old_root.short_hex(), record.new_root.short_hex());
    fmt::print("next: {}\n",
               next_command(config_file.empty() ? "serve" : "serve --config " + shell_word(config_file), data));
  }

  [[nodiscard]] nlohmann::json json_of(const OfflineUpgrade& upgrade) const {
    const Activation& record = upgrade.activation;
    nlohmann::json out{{"outcome", "unchanged"},          {"from", record.from.release},
                       {"to", record.to.release},         {"changes", upgrade.changes},
                       {"warnings", upgrade.warnings},    {"wider_access", upgrade.wider_access},
                       {"idle_hooks", upgrade.idle_hooks}};
    if (upgrade.is_needed)
      out.update({{"outcome", dry_run ? "rehearsed" : "upgraded"},
                  {"batch", record.position.index},
                  {"seq", record.position.seq},
                  {"old_root", record.old_root.hex()},
                  {"new_root", record.new_root.hex()}});
    return out;
  }

  ExitCode run() {
    if (online.release != 0 || !online.admins.empty() || !online.without.empty()) {
      if (data.empty() && !check) return OnlineUpgrade(online, dry_run, is_confirmed, json).run();
      return report(
          {ErrorCode::usage, "RELEASE, --admin and --without-members cannot be combined with --data or --check"});
    }
    if (check && !data.empty()) return report({ErrorCode::usage, "--check cannot be combined with --data"});
    if (application != nullptr && is_migration_process()) return run_as_trial();
    install_crash_handler();
    if (check) return check_upgrade(application, *check, json);
    const auto upgrade = upgrade_directory();
    if (json) {
      auto out =
          upgrade ? json_of(*upgrade) : nlohmann::json{{"outcome", "failed"}, {"error", upgrade.error().message}};
      out.update({{"schema", "lockstep.upgrade-data/1"}, {"data", data}});
      print_json_line(out);
    }
    if (upgrade && !json) print_text(*upgrade);
    return upgrade ? ExitCode::success : report(upgrade.error());
  }
};

}  // namespace

void add_upgrade(cli::Command parent, const Application* application) {
  auto own = std::make_shared<UpgradeCommand>(application);
  cli::Command command = parent.add("upgrade", "Move the data to a new release", [own] { return own->run(); });
  if (const char* const path = std::getenv("LOCKSTEP_CONFIG")) own->config_file = path;
  command.text("--data", &own->data, "Data directory of a stopped standalone node, to upgrade to this program");
  command.text("--config", &own->config_file, "The node's TOML file; its [genesis] keys become the new limits");
  command.text(
      "--check", [own](const std::string& path) { own->check = path; },
      "Only check this program against an old manifest, snapshot or data directory; exit with 4 if incompatible");
  add_online_upgrade_options(command, own->online);
  command.flag("--dry-run", &own->dry_run, "Print the plan and try the migration, but change nothing");
  command.flag("--confirm", &own->is_confirmed, "Accept a release that widens access, as the plan's warnings list");
  command.json_flag(&own->json);
}

}  // namespace lockstep
