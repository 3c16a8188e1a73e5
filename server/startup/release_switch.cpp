// SPDX-License-Identifier: Apache-2.0
#include "server/startup/release_switch.hpp"

#include <fmt/format.h>

#include <cerrno>
#include <ranges>
#include <utility>

#include "actors/src/state/upgrade_plan.hpp"
#include "base/log.hpp"
#include "journal/disk/directory_lock.hpp"
#include "replay/core/release_executable.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/stored_manifest.hpp"

namespace lockstep {
namespace {

Result<void> raise_activation_index(HardStateFile& hard_state, std::uint64_t index) {
  HardState next = hard_state.value();
  if (next.activation_index >= index) return {};
  next.activation_index = index;
  return hard_state.store(next);
}

/// Records in `state` that a new release starts at batch `index`, and that this executable is the first to run it.
void begin_release(HardState& state, std::uint64_t index) {
  state.activation_index = std::max(state.activation_index, index);
  if (state.last_build.start_index < index) state.last_build = {.id = own_build_bytes(), .start_index = index};
}

/// Returns advice on how to upgrade the data to this program. If the upgrade would be rejected, the text starts with
/// the first reason.
std::string checked_upgrade_advice(const NodeConfig& config, const Result<Manifest>& old,
                                   const Application& application, const ReleaseHistory& history) {
  const UpgradePlan plan = old ? plan_upgrade(*old, application, history) : UpgradePlan{};
  if (plan.is_compatible()) return upgrade_advice(config);
  const std::string rejection = "An upgrade would be rejected: " + plan.problems.front();
  return plan.to < plan.from ? rejection : fmt::format("{}. Correct that first. {}", rejection, upgrade_advice(config));
}

/// Tries the snapshot of batch `saved_index` first, unless that is 0.
Result<ReplayStart> find_stored_start(Disk& disk, const std::string& directory, const HardState& state,
                                      std::uint64_t saved_index, ActorReading reading) {
  if (saved_index != 0) {
    auto start = find_replay_start(disk, directory, saved_index, SnapshotUse::resumption, reading);
    if (start && (start->position.index == saved_index || start->position.index <= state.snapshot_index)) return start;
    if (!start) log(LogLevel::warning, "snapshot", "skipped: {}", start.error().message);
  }
  return find_replay_start(disk, directory, UINT64_MAX, SnapshotUse::startup, reading);
}

}  // namespace

Result<ReplayStart> ReleaseSwitch::choose_start(StateUse use, std::uint64_t saved_index) {
  if (handover_.state) return take_handover();
  const HardState state = LOCKSTEP_TRY(load_hard_state(disk_, config_.data));
  // A fenced member loads nothing, and an interrupted upgrade may load another snapshot.
  const bool is_fenced = use == StateUse::stay_fenced;
  ActorReading reading = use == StateUse::await_verdict ? ActorReading::defer : ActorReading::keep;
  if (is_fenced || state.activation_index > state.snapshot_index) reading = ActorReading::verify;

  ReplayStart start = LOCKSTEP_TRY(find_stored_start(disk_, config_.data, state, saved_index, reading));
  if (!start.genesis) return start;
  if (state.activation_index > start.position.index) {
    if (!is_fenced) return resume_upgrade(std::move(start));
    start.genesis = newest_genesis(disk_, config_.data).value_or(*start.genesis);
  }
  Release release{.genesis = *start.genesis};
  if (state.last_build.id != own_build_bytes() || state.last_build.start_index < state.activation_index)
    release.start = LOCKSTEP_TRY(find_activation(disk_, config_.data, release.genesis));
  LOCKSTEP_TRY(require(release));
  return start;
}

Result<ReplayStart> ReleaseSwitch::take_handover() {
  const SnapshotHeader header = handover_.state->header();
  const auto activation = LOCKSTEP_TRY(read_activation(disk_, config_.data, header.index));
  if (!activation || activation->position != position_of(header))
    return fail(ErrorCode::corrupt,
                fmt::format("{}: the migrated state does not match an upgrade record in batch {}; start the node again",
                            config_.data, header.index));
  LOCKSTEP_TRY(check_application(application_, activation->to, disk_, config_.data));
  LOCKSTEP_TRY(check_new_root(*activation, header.root));
  is_handed_over_ = true;
  return ReplayStart{activation->to, std::exchange(handover_.state, std::nullopt), activation->position};
}

/// Continues an interrupted upgrade. Looks for the newest upgrade after `stored` for which the old release saved its
/// final state, and migrates that state. Returns `stored` if there is no such upgrade.
Result<ReplayStart> ReleaseSwitch::resume_upgrade(ReplayStart stored) {
  const auto releases = LOCKSTEP_TRY(read_releases(disk_, config_.data));
  for (const Release& release : std::views::reverse(releases)) {
    if (release.first_batch() <= stored.position.index) {
      LOCKSTEP_TRY(require({*stored.genesis, release.start, release.end}));
      is_superseded_ = release.end.has_value();
      break;
    }
    if (auto frozen = find_frozen_state(disk_, config_.data, *release.start)) return migrate(release, *frozen);
  }
  return stored;
}

Result<ReplayStart> ReleaseSwitch::migrate(const Release& release, SnapshotReader& frozen) {
  LOCKSTEP_TRY(require(release));
  log(LogLevel::info, "upgrade", "migrating {} to release {}", frozen.path(), release.genesis.release);
  LOCKSTEP_TRY(write_activation_snapshot(disk_, config_.data, frozen, application_, *release.start));
  is_migrated_ = true;
  is_superseded_ = release.end.has_value();
  return start_from_snapshot(disk_, config_.data + "/" + snapshot_name(release.first_batch()));
}

Result<void> ReleaseSwitch::record_start(const ReplayStart& start, HardStateFile& hard_state) const {
  if (is_handed_over_) {
    HardState next = hard_state.value();
    begin_release(next, start.position.index);
    return hard_state.store(next);
  }
  if (!is_migrated_) return {};
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk_, config_.data, start.position.index));
  LOCKSTEP_TRY(reader.next());
  return record_activation_snapshot(hard_state, *start.snapshot, reader.term());
}

Result<void> ReleaseSwitch::require(const Release& release) {
  const std::uint32_t number = release.genesis.executable_number();
  const auto installed = LOCKSTEP_TRY(ReleaseExecutable::find(config_.releases, number));
  if (installed && installed->build() != cluster::own_build())
    return std::unexpected(ask_for(number, "this build differs from " + installed->path()));
  auto same = check_application(application_, release.genesis, disk_, config_.data);
  if (same && (installed || release.is_run_by(application_))) return {};
  if (release.end)
    return std::unexpected(ask_for(
        number, fmt::format("no usable snapshot follows the upgrade in batch {}", release.end->position.index)));
  handover_.needed_release = number;
  const std::string reason =
      !same ? same.error().message
            : fmt::format("{0}: release {1} has replaced this build. Use the executable of release {1}", config_.data,
                          number);
  const std::string advice = installed
                                 ? fmt::format("{} is installed under the wrong number; the next release is {}",
                                               installed->path(), release.genesis.release + 1)
                                 : checked_upgrade_advice(config_, read_manifest(disk_, config_.data, release.genesis),
                                                          application_, release.genesis.history);
  return fail(ErrorCode::incompatible, fmt::format("{}. {}", reason, advice));
}

Error ReleaseSwitch::leave(const Activation& activation, HardStateFile& hard_state) {
  if (const auto noted = raise_activation_index(hard_state, activation.position.index); !noted) return noted.error();
  handover_.is_same_program = Release{activation.to, activation}.is_run_by(application_);
  return ask_for(activation.to.executable_number(),
                 fmt::format("batch {} ends release {}", activation.position.index, activation.from.release));
}

Error ReleaseSwitch::ask_for(std::uint32_t release, const std::string& reason) {
  handover_.needed_release = release;
  return {ErrorCode::incompatible,
          fmt::format("{0}: needs release {1}, because {2}; run its executable, or install it as NAME-{1} in {3}",
                      config_.data, release, reason,
                      config_.releases.empty() ? "a directory and set [node] releases" : config_.releases)};
}

Result<void> note_activation(Disk& disk, const std::string& directory, std::uint64_t index) {
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk, directory));
  return raise_activation_index(hard_state, index);
}

Result<void> record_activation_snapshot(HardStateFile& hard_state, const SnapshotReader& snapshot, std::uint64_t term) {
  const SnapshotHeader& header = snapshot.header();
  HardState next = hard_state.value();
  begin_release(next, header.index);
  if (next.snapshot_index < header.index) {
    next.previous_snapshot_index = std::exchange(next.snapshot_index, header.index);
    next.snapshot_term = term;
    next.snapshot_chain = header.chain;
    next.snapshot_digest = snapshot.digest();
  }
  return hard_state.store(next);
}

std::string upgrade_advice(const NodeConfig& config) {
  if (config.cluster_node != 0)
    return "To move the cluster to this program, run `upgrade RELEASE --admin ADDRESS` while the current release "
           "is still running";
  return fmt::format("To move the data to this program, run: {} upgrade --data {}", program_invocation_name,
                     config.data);
}

}  // namespace lockstep
