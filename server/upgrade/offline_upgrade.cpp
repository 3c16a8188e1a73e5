// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/offline_upgrade.hpp"

#include <fmt/format.h>

#include <bit>
#include <ranges>

#include "base/text.hpp"
#include "cluster/transport/build_id.hpp"
#include "journal/format/directory.hpp"
#include "journal/write/append_record.hpp"
#include "replay/core/release_executable.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replay.hpp"
#include "replay/core/stored_manifest.hpp"
#include "replay/debugger/migration_difference.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/startup/local_replica.hpp"
#include "server/startup/release_switch.hpp"

namespace lockstep {
namespace {

class OfflineUpgrader {
 public:
  OfflineUpgrader(Disk& disk, const NodeConfig& config, const Application& application,
                  const OfflineUpgradeOptions& options)
      : disk_(disk), config_(config), data_(config.data), application_(application), options_(options) {}

  Result<OfflineUpgrade> run() {
    LOCKSTEP_TRY(require_journal(disk_, data_));
    auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk_, data_));
    LOCKSTEP_TRY(inspect());
    if (!result_.is_needed) return result_;
    LOCKSTEP_TRY(plan());
    SnapshotReader frozen = LOCKSTEP_TRY(open_last_state());
    if (needs_trial_ && options_.run_trial) {
      const TrialReport trial = LOCKSTEP_TRY(options_.run_trial(frozen.path(), record_.to));
      trial_root_ = trial.root;
      result_.warnings.append_range(trial.warnings);
    }
    if (options_.dry_run) {
      LOCKSTEP_TRY(migrate(frozen, nullptr));
      return result_;
    }
    lock = {};  // Recovery takes the lock itself.
    Recovered journal = LOCKSTEP_TRY(recover(disk_, {.directory = data_, .create = false}));
    lock = std::move(journal.lock);
    if (journal.position != end_)
      return fail(ErrorCode::busy, data_ + ": the journal changed during the upgrade; run the command again");
    LOCKSTEP_TRY(activate(frozen, std::move(journal)));
    LOCKSTEP_TRY(record_snapshot());
    return result_;
  }

 private:
  static constexpr RecordHeader activate_header{.kind = RecordKind::activate};

  [[nodiscard]] std::string snapshot_path(std::uint64_t index) const { return data_ + "/" + snapshot_name(index); }

  /// Finds the current release and decides whether this program differs from it.
  Result<void> inspect() {
    auto reader = LOCKSTEP_TRY(JournalReader::open(disk_, data_, UINT64_MAX));
    LOCKSTEP_TRY(reader.next());
    end_ = reader.position();

    const HardState& state = reader.hard_state();
    if (state.is_member())
      return fail(ErrorCode::usage,
                  fmt::format("{}: belongs to member {} of a cluster, and all members must upgrade together; start the "
                              "members with their current release and run `upgrade --admin ADDRESS`",
                              data_, state.node_id()));

    const std::optional<Genesis> current = newest_genesis(disk_, data_);
    if (!current) {
      if (const auto first = read_genesis(disk_, data_); !first && first.error().code == ErrorCode::incompatible)
        return std::unexpected(first.error());
      return fail(ErrorCode::incomplete, data_ + ": the journal is empty or unreadable; run `verify --files`");
    }
    if (config_.seed != 0 && config_.seed != current->cluster_seed)
      return fail(ErrorCode::incompatible, "an upgrade cannot change [genesis] seed; remove the key");

    const auto last = LOCKSTEP_TRY(read_activation(disk_, data_, end_.index));
    is_halted_ = state.last_build.halted != 0;
    record_.from = *current;
    record_.to = LOCKSTEP_TRY(next_release(*current, limits_for_upgrade(config_, *current), application_.digest(),
                                           application_.release(), end_.index));
    record_.old_build = last ? last->new_build : state.last_build.id;
    record_.new_build = own_build_bytes();

    result_.is_needed = record_.old_build != record_.new_build || current->application != application_.digest() ||
                        static_cast<const Limits&>(record_.to) != static_cast<const Limits&>(*current);
    if (!result_.is_needed) record_.to = *current;
    return {};
  }

  Result<void> plan() {
    const Manifest old = LOCKSTEP_TRY(read_manifest(disk_, data_, record_.from));
    const UpgradePlan planned = plan_upgrade(old, record_.from, application_, record_.to, record_.from.history);
    record_.to.history = planned.history;
    record_.to.executable = find_earlier_executable();
    result_.changes = planned.changes;
    result_.warnings = planned.warnings;
    result_.wider_access = planned.wider_access;
    result_.idle_hooks = planned.idle_hooks;
    needs_trial_ = needs_trial(application_, planned);
    if (!planned.is_compatible())
      return fail(ErrorCode::incompatible,
                  fmt::format("{}: cannot upgrade to this program:\n  {}", data_, join(planned.problems, "\n  ")));

    if (planned.wider_access.empty() || options_.is_confirmed || options_.dry_run) return {};
    return fail(ErrorCode::usage,
                fmt::format("{}: this program widens access; to accept that, repeat the command with --confirm:\n  {}",
                            data_, join(planned.wider_access, "\n  ")));
  }

  [[nodiscard]] bool is_installed_as(std::uint32_t number) const {
    const auto installed = ReleaseExecutable::find(config_.releases, number).value_or(std::nullopt);
    return installed && installed->build() == cluster::own_build();
  }

  /// Returns the value of Genesis::executable, so that an old executable need not be installed a second time.
  [[nodiscard]] std::uint32_t find_earlier_executable() const {
    if (is_installed_as(record_.to.release)) return 0;
    if (record_.old_build == record_.new_build) return record_.from.executable;
    const auto releases = read_releases(disk_, data_).value_or(std::vector<Release>());
    for (const Release& release : std::views::reverse(releases))
      if (release.end && release.end->old_build == record_.new_build) return release.genesis.executable_number();
    const std::uint32_t declared = application_.release();
    return declared != record_.from.executable_number() && is_installed_as(declared) ? declared : 0;
  }

  /// Opens the state at the end of the journal.
  Result<SnapshotReader> open_last_state() const {
    std::string reason = "the node did not shut down cleanly or has [snapshots] on_shutdown = false";
    auto state = SnapshotReader::open(disk_, snapshot_path(end_.index));
    if (state && position_of(state->header()) == end_) return state;
    if (!state && state.error().code != ErrorCode::io)
      reason = fmt::format("a file is unusable ({})", state.error().message);
    if (is_halted_)
      return fail(
          ErrorCode::incomplete,
          data_ +
              ": cannot upgrade, because the node has halted at a handler that keeps crashing; either run "
              "`lockstep recover skip` and start the node, or start it with a build that fixes only the crash; then "
              "stop the node and run this command again");
    return fail(ErrorCode::incomplete,
                fmt::format("{}: the state after batch {} was not saved, because {}. Only release {} can compute that "
                            "state. Run `serve` on the directory with build {} or with a new build of the same source, "
                            "stop the node with SIGTERM, and run this command again. If `serve` reports that its "
                            "replay differs, run `recover unfence --data` with that build instead",
                            data_, end_.index, reason, record_.from.release,
                            std::bit_cast<cluster::BuildId>(record_.old_build).text()));
  }

  Result<SnapshotHeader> migrate(SnapshotReader& frozen, SnapshotWriter* writer) {
    const SnapshotHeader migrated =
        LOCKSTEP_TRY(migrate_snapshot(frozen, application_, record_.to, writer, options_.on_progress));
    const auto find_difference = [&] { return options_.find_difference(frozen, application_, record_.to); };
    if (trial_root_) LOCKSTEP_TRY(require_same_migration(*trial_root_, migrated.root, find_difference));
    record_.old_root = frozen.header().root;
    record_.new_root = migrated.root;
    record_.position =
        position_after_record(end_, activate_header, encode(record_), end_.time_ns, application_.schema());
    return migrated;
  }

  Result<void> activate(SnapshotReader& frozen, Recovered journal) {
    auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk_, data_, end_.index + 1));
    const SnapshotHeader migrated = LOCKSTEP_TRY(migrate(frozen, &writer));
    LOCKSTEP_TRY(seal_activation_snapshot(writer, migrated, record_.position, application_));
    // Prepare for a crash after the activate record is appended. Startup then repeats the migration, for which it needs
    // the batch index of that record.
    HardState next = journal.hard_state.value();
    next.activation_index = record_.position.index;
    LOCKSTEP_TRY(journal.hard_state.store(next));

    LOCKSTEP_TRY(append_record(disk_, std::move(journal), activate_header, encode(record_), end_.time_ns,
                               application_.schema(), small_segment_for(application_.schema()),
                               std::max<std::uint64_t>(next.term, 1)));
    return writer.publish();
  }

  Result<void> record_snapshot() {
    const std::uint64_t index = record_.position.index;
    const auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk_, snapshot_path(index)));
    auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk_, data_));
    LOCKSTEP_TRY(record_activation_snapshot(hard_state, snapshot, 0));
    auto hashes =
        LOCKSTEP_TRY(HashLog::open(disk_, data_, snapshot.header().cluster_id, hard_state.value().replica_id, index));
    LOCKSTEP_TRY(hashes.append(hash_entry(checkpoint_of(snapshot.header()), HashKind::resumed, true)));
    LOCKSTEP_TRY(hashes.sync());
    HistoryLimits limits = history_settings(config_).limits_for(snapshot.header().total_bytes);
    limits.previous_index = hard_state.value().previous_snapshot_index;
    return remove_unneeded_snapshots(disk_, data_, limits);
  }

  Disk& disk_;
  const NodeConfig& config_;
  const std::string& data_;
  const Application& application_;
  const OfflineUpgradeOptions& options_;
  OfflineUpgrade result_;
  Activation& record_ = result_.activation;
  JournalPosition end_;
  bool is_halted_ = false;
  bool needs_trial_ = false;
  std::optional<Digest> trial_root_;
};

}  // namespace

Result<OfflineUpgrade> upgrade_offline(Disk& disk, const NodeConfig& config, const Application& application,
                                       const OfflineUpgradeOptions& options) {
  return OfflineUpgrader(disk, config, application, options).run();
}

}  // namespace lockstep
