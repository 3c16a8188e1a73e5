// SPDX-License-Identifier: Apache-2.0
#include "history/boundary_states.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <ranges>

#include "base/json_text.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/core/stored_manifest.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "replay/debugger/state_report.hpp"

namespace lockstep {
namespace {

/// A temporary file beside a snapshot. It holds one image after another, for StateSource::add_current_image().
constexpr const char* current_images_name = "/current-images";

Result<void> write_current_images(Replayer& replayer, const std::string& directory) {
  std::vector<Address> actors;
  replayer.for_each_actor([&](const ActorSummary& actor) {
    if (!replayer.application().actor(actor.address.type)->hosted.empty()) actors.push_back(actor.address);
  });
  AsideSaver saver;
  std::ofstream file(directory + current_images_name, std::ios::binary);
  for (const Address& actor : actors) {
    const auto stored = LOCKSTEP_TRY(replayer.image(actor));
    // The reader reports a missing image if it needs that actor.
    if (const auto image = save_aside(replayer, saver, stored))
      file.write(reinterpret_cast<const char*>(image->data()), std::ssize(*image));
  }
  if (!file.flush()) return system_failure("write", directory + current_images_name, errno);
  return {};
}

void read_current_images(const std::string& directory, StateSource& source) {
  std::ifstream file(directory + current_images_name, std::ios::binary);
  for (ArenaHeader header{}; file.read(reinterpret_cast<char*>(&header), sizeof header);) {
    std::vector<std::byte> image(std::max(header.high_water_bytes, sizeof header));
    file.seekg(-std::streamoff{sizeof header}, std::ios::cur);
    if (file.read(reinterpret_cast<char*>(image.data()), std::ssize(image))) source.add_current_image(std::move(image));
  }
}

/// Hashes name no value. So this migrates `frozen` once more, and compares the result with the node's snapshot.
Result<std::string> differing_migrated_values(const DataDirectory& whole, const Release& release,
                                              const Application& application, const std::string& frozen_place) {
  constexpr std::uint64_t max_listed = 5;
  Disk& disk = whole.disk();
  const StateAccess access{disk, &application};
  const std::string name = "/" + snapshot_name(release.first_batch());
  const auto recorded = LOCKSTEP_TRY(open_state(access, whole.path() + name, ""));

  const auto folder = LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-migration"));
  auto frozen = LOCKSTEP_TRY(SnapshotReader::open(disk, frozen_place + "/" + snapshot_name(release.first_batch() - 1)));
  LOCKSTEP_TRY(
      write_activation_snapshot(disk, folder.path(), frozen, application, *release.start, /*checks_root=*/false));
  const auto repeated = LOCKSTEP_TRY(open_state(access, folder.path() + name, ""));

  std::string lines;
  const StateDiff diff = LOCKSTEP_TRY(diff_states(*recorded, *repeated, "", {.limit = max_listed}));
  for (const auto& [path, left, right] : diff.entries)
    lines += fmt::format("\n  {} is {} in the node's snapshot, but {} in this migration", path,
                         left ? abbreviated(left->text) : "missing", right ? abbreviated(right->text) : "missing");
  return lines;
}

}  // namespace

Result<void> save_first_state(const DataDirectory& whole, const Release& release, const Application& application,
                              const std::string& shared, StateProof proof) {
  Disk& disk = whole.disk();
  LOCKSTEP_TRY(check_application(application, release.genesis, disk, whole.path()));
  const auto missing =
      fail(ErrorCode::incomplete, fmt::format("the state before release {} is not available", release.genesis.release));
  if (!release.start) return missing;

  for (const std::string& place : {shared, whole.path()}) {
    auto frozen = find_frozen_state(disk, place, *release.start);
    if (!frozen) continue;

    const bool checks_root = !is_within_break(disk, whole.path(), *release.start);
    auto written = write_activation_snapshot(disk, shared, *frozen, application, *release.start, checks_root);
    if (!written && written.error().code == ErrorCode::diverged)
      written.error().message += differing_migrated_values(whole, release, application, place)
                                     .value_or("; this copy has no snapshot of the node's result to compare with");
    return written;
  }
  if (proof == StateProof::required) return missing;

  auto replayed = LOCKSTEP_TRY(SnapshotReader::open(disk, shared + "/" + snapshot_name(release.first_batch() - 1)));
  return write_activation_snapshot(disk, shared, replayed, application, *release.start, /*checks_root=*/false);
}

Result<void> save_last_state(const DataDirectory& whole, const Release& release, const Application& application,
                             const std::string& shared, StateProof proof) {
  const std::string computed = shared + "/" + snapshot_name(release.first_batch());
  const auto part =
      LOCKSTEP_TRY(whole.only(release, release.start && std::filesystem::exists(computed) ? computed : ""));

  const ReplayerOptions options{.stop_at_mismatch = proof == StateProof::required, .loads_all_actors = true};
  const auto replayer = LOCKSTEP_TRY(Replayer::open(part, application, UINT64_MAX, options));
  LOCKSTEP_TRY(replayer->run_to(part.last()));
  LOCKSTEP_TRY(replayer->verify_here());
  return save_snapshot(*replayer, shared);
}

Result<void> save_state_at(const DataDirectory& whole, const Position& position, const Application& application,
                           const std::string& shared) {
  const auto part = LOCKSTEP_TRY(whole.replayable_at(position));
  const auto replayer = LOCKSTEP_TRY(Replayer::open(part, application, position.batch, {.loads_all_actors = true}));
  LOCKSTEP_TRY(replayer->run_to(position));
  LOCKSTEP_TRY(save_snapshot(*replayer, shared));
  LOCKSTEP_TRY(write_current_images(*replayer, shared));

  const Verification verification = LOCKSTEP_TRY(replayer->verify());
  if (verification.verdict == Verification::Verdict::equal) return {};
  return fail(ErrorCode::incomplete, verification.reason);
}

Result<std::unique_ptr<StateSource>> open_state_of_any_release(History& history, const StateAccess& access,
                                                               const Position& position) {
  const DataDirectory& whole = history.directory();
  const Result<bool> runs_here = history.runs_here(position);
  if (runs_here.value_or(has_snapshot_at(whole, position))) return open_state(access, whole, position);
  LOCKSTEP_TRY(runs_here);

  const Position batch_end = LOCKSTEP_TRY(whole.after_batch(std::max<std::uint64_t>(position.batch, 1)));
  if (!position.ends_batch && position.batch != 0)
    return fail(
        ErrorCode::usage,
        fmt::format("in a comparison across releases, one of the positions must end a batch; use {} instead of {}",
                    batch_end.seq, position.seq));

  // A sequence number does not select a batch that only fires timers.
  const bool has_records = LOCKSTEP_TRY(whole.at_seq(batch_end.seq)) == batch_end;
  const std::string at = has_records ? std::to_string(batch_end.seq) : time_text(batch_end.time_ns);
  const Release& release = whole.release_at(position.batch);
  std::vector<std::string> arguments{"replay", "boundary", "last", "--to", at, "--data", whole.path()};
  arguments.append_range(LOCKSTEP_TRY(history.part_flags(release)));
  if (LOCKSTEP_TRY(history.delegate(release, std::move(arguments))) != ExitCode::success)
    return fail(ErrorCode::incomplete, fmt::format("release {} could not reproduce the state at {}",
                                                   release.genesis.release, position.text()));

  const std::string shared = LOCKSTEP_TRY(history.scratch());
  auto state = open_state(access, shared + "/" + snapshot_name(batch_end.batch), "");
  if (state) read_current_images(shared, **state);
  return state;
}

std::optional<TimerOrigin> find_earlier_timer_origin(History& history, const Release& later, const TimerName& timer) {
  const auto shared = history.scratch();
  if (!shared) return std::nullopt;
  const std::string output = *shared + "/origin.json";

  for (const Release& release : std::views::reverse(history.directory().releases())) {
    if (release.genesis.release >= later.genesis.release) continue;
    if (!history.directory().has_state(release, release.first_batch())) static_cast<void>(history.first_state(release));

    std::vector<std::string> arguments{"replay", "timer-origin", "--data", history.directory().path()};
    arguments.append_range(history.part_flags(release).value());
    for (const std::uint64_t number : {std::uint64_t{timer.actor.type}, timer.actor.key, std::to_underlying(timer.id)})
      arguments.push_back(std::to_string(number));
    if (!timer.actor.string_key.empty())
      arguments.push_back(fmt::format("--string-key={}", timer.actor.string_key.view()));
    if (history.delegate(release, std::move(arguments), output) != ExitCode::success) return std::nullopt;

    const nlohmann::json found = parse_json_file(output);
    if (!found.is_object()) return std::nullopt;
    if (found.contains("is_earlier")) continue;
    const auto invocation = InvocationId::parse(found.value("invocation", ""));
    if (!invocation) return std::nullopt;
    return TimerOrigin{*invocation,
                       found.contains("seq") ? std::optional(found["seq"].get<std::uint64_t>()) : std::nullopt};
  }
  return std::nullopt;
}

Result<nlohmann::json> report_timer_origin(History& history, const TimerName& timer) {
  const auto directory = LOCKSTEP_TRY(history.own_part());
  const auto origin = LOCKSTEP_TRY(find_timer_origin(directory, *history.application(), timer, directory.last(), {}));

  nlohmann::json report = nlohmann::json::object();
  if (origin) report["invocation"] = origin->invocation.text();
  if (origin && origin->seq) report["seq"] = *origin->seq;
  if (!origin && starts_at_upgrade(directory)) report["is_earlier"] = true;
  return report;
}

}  // namespace lockstep
