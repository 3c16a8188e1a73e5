// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/upgrade_command.hpp"

#include <fmt/format.h>

#include <cstdlib>
#include <memory>
#include <nlohmann/json.hpp>

#include "journal/disk/posix_disk.hpp"
#include "replay/stored_manifest.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "server/host/environment.hpp"
#include "server/offline_upgrade.hpp"
#include "server/upgrade/release_process.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/upgrade_check.hpp"
#include "tools/cli/upgrade_online.hpp"

namespace lockstep {
namespace {

struct UpgradeCommand {
  const Application* application;
  std::string data = {};
  std::string config_file = {};
  std::optional<std::string> check = {};
  bool dry_run = false;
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
    const auto done = run_trial_process(*application, *config);
    return done ? ExitCode::success : report(done.error());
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
    return upgrade_offline(disk, config, *application, {dry_run, show, ReleaseProcess::run_trial});
  }

  void print_text(const OfflineUpgrade& upgrade) const {
    const Activation& record = upgrade.activation;
    if (!upgrade.is_needed)
      return fmt::print("{} needs no upgrade: it already matches this program (release {})\n", data, record.to.release);
    fmt::print("{}: release {} to release {}\n", data, record.from.release, record.to.release);
    for (const std::string& change : upgrade.changes) fmt::print("  {}\n", change);
    if (upgrade.changes.empty()) fmt::print("  only the code changed\n");
    if (application->release() != record.to.release)
      fmt::print(
          "note: this program declares release {0}, so the next migrate() hook needs From<{0}> and `.release = {1}`\n",
          application->release(), application->release() + 1);
    if (dry_run) return fmt::print("dry run: the migration succeeded, and nothing was written\n");
    fmt::print("upgraded at seq {}; the state root was {} and is now {}\n", record.position.seq,
               record.old_root.short_hex(), record.new_root.short_hex());
    fmt::print("next: {}\n",
               next_command(config_file.empty() ? "serve" : "serve --config " + shell_word(config_file), data));
  }

  [[nodiscard]] nlohmann::json json_of(const OfflineUpgrade& upgrade) const {
    const Activation& record = upgrade.activation;
    nlohmann::json out{{"outcome", "unchanged"},
                       {"from", record.from.release},
                       {"to", record.to.release},
                       {"changes", upgrade.changes}};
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
      if (data.empty() && !check) return upgrade_online(online, dry_run, json);
      return report({ErrorCode::usage, "RELEASE, --admin and --without cannot be combined with --data or --check"});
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
  command.json_flag(&own->json);
}

}  // namespace lockstep
