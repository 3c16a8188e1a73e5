// SPDX-License-Identifier: Apache-2.0
#include "replay/releases/release_replay.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <ranges>

#include "base/child_process.hpp"
#include "base/json_text.hpp"
#include "base/temporary_directory.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/release_executable.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replayer.hpp"
#include "replay/core/stored_manifest.hpp"
#include "replay/debugger/hosted_tracker.hpp"

namespace lockstep {
namespace {

/// Returns the path of the snapshot in `directory` that holds the release's first state, just after the upgrade.
/// Returns "" if there is no such file.
std::string activation_file(const std::string& directory, const Release& release) {
  const std::string path = directory + "/" + snapshot_name(release.first_batch());
  return release.start && std::filesystem::exists(path) ? path : "";
}

Result<Release> numbered_release(const DataDirectory& directory, std::uint32_t number) {
  for (const Release& release : directory.releases())
    if (release.genesis.release == number) return release;
  return fail(ErrorCode::usage, fmt::format("{} has no release {}", directory.path(), number));
}

/// Returns the executable in the directory `releases` for the release that was active at `position`. Returns nullopt if
/// there is none, or if it is the running build.
Result<std::optional<ReleaseExecutable>> other_executable_at(const std::string& releases,
                                                             const DataDirectory& directory, const Position& position) {
  auto found = ReleaseExecutable::find(releases, directory.release_at(position.batch).genesis.executable_number());
  if (found && *found && (*found)->build() == cluster::own_build()) found->reset();
  return found;
}

/// Merges the JSON result of the `next` release into `whole`, the result of the earlier releases. Arrays are
/// concatenated, and counters and durations are added. The "from*" fields keep their first value. All other fields take
/// the value in `next`.
void merge_release_result(nlohmann::json& whole, const nlohmann::json& next) {
  constexpr std::string_view counters[] = {"checkpoints", "compared", "not_recorded", "handlers",
                                           "traps",       "parts",    "invocations"};
  whole.erase("value_text");
  for (const auto& [key, value] : next.items()) {
    nlohmann::json& merged = whole[key];
    if (merged.is_array()) {
      merged.insert(merged.end(), value.begin(), value.end());
    } else if (merged.is_number_float()) {
      merged = merged.get<double>() + value.get<double>();
    } else if (merged.is_number() && std::ranges::count(counters, key) != 0) {
      merged = merged.get<std::uint64_t>() + value.get<std::uint64_t>();
    } else if (merged.is_null() || !key.starts_with("from")) {
      merged = value;
    }
  }
}

class ReleaseRunner {
 public:
  ReleaseRunner(const Application& application, const ReleaseOptions& options, const ReleaseReplay& replay,
                const ReleaseReport& report, const DataDirectory& directory)
      : application_(application), options_(options), replay_(replay), report_(report), directory_(directory) {}

  Result<ReleaseResult> run() {
    batches_ = LOCKSTEP_TRY(replay_.batches(directory_));
    batches_.first = std::min(batches_.first, batches_.last);
    const auto states = LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-releases"));
    states_ = states.path();
    const std::vector<Release> selected = LOCKSTEP_TRY(select_releases());
    for (const Release& release : selected) {
      if (code_ == ExitCode::success || code_ == ExitCode::incomplete)
        LOCKSTEP_TRY(run_release(release, replay_.repeats_migrations));
    }
    if (replay_.json_schema != nullptr) finish_json();
    return ReleaseResult{code_, json_};
  }

 private:
  Result<std::vector<Release>> select_releases() const {
    std::vector<Release> selected;
    Result<void> applies;
    std::vector<std::string> notes;
    for (const Release& release : directory_.releases()) {
      if (release.last_batch() < batches_.first || release.first_batch() > batches_.last) continue;
      if (replay_.applies_to) {
        Manifest manifest = LOCKSTEP_TRY(read_manifest(directory_.disk(), replay_.data, release.genesis));
        manifest.accept_names_of(directory_.manifest());
        applies = replay_.applies_to(manifest);
      }
      if (applies) selected.push_back(release);
      if (!applies)
        notes.push_back(fmt::format("omitting release {}: {}", release.genesis.release, applies.error().message));
    }
    if (selected.empty()) LOCKSTEP_TRY(applies);
    std::ranges::for_each(notes, report_.note);
    return selected;
  }

  Result<std::optional<ReleaseExecutable>> executable_of(const Release& release) const {
    auto installed = ReleaseExecutable::find(options_.releases, release.genesis.executable_number());
    if (!installed || *installed || !release.is_run_by(application_)) return installed;
    return std::optional(LOCKSTEP_TRY(ReleaseExecutable::own()));
  }

  Result<ExitCode> run_child(const ReleaseExecutable& executable, const Release& release,
                             std::vector<std::string> arguments, const std::string& output_file = {}) const {
    arguments.insert(arguments.end(), {"--part", std::to_string(release.genesis.release), "--part-states", states_});
    return static_cast<ExitCode>(LOCKSTEP_TRY(executable.run(std::move(arguments), output_file)));
  }

  /// Runs a release's executable to save the "first" or "last" state of that release as a snapshot. Returns false if
  /// the executable is missing.
  Result<bool> save_boundary(const Release& release, const char* which) const {
    const auto executable = LOCKSTEP_TRY(executable_of(release));
    if (!executable) return false;
    const ExitCode code =
        LOCKSTEP_TRY(run_child(*executable, release, {"replay", "boundary", which, "--data", replay_.data}));
    if (code == ExitCode::success) return true;
    return fail(code == ExitCode::different ? ErrorCode::diverged : ErrorCode::incomplete,
                fmt::format("{} could not reproduce the {} state of release {}", executable->path(), which,
                            release.genesis.release));
  }

  /// Returns true if a state is available from which to replay `release` up to `batch`, so that the migration from the
  /// previous release need not be repeated. Without `verifies`, assumes that the snapshots are intact.
  [[nodiscard]] bool has_state(const Release& release, std::uint64_t batch, bool verifies = true) const {
    if (release.first_batch() <= directory_.first().batch || !activation_file(states_, release).empty()) return true;
    return std::ranges::any_of(directory_.snapshots(), [&](const Position& at) {
      return at.batch >= release.first_batch() && at.batch <= batch &&
             (!verifies || verify_snapshot(directory_.disk(), replay_.data + "/" + snapshot_name(at.batch)));
    });
  }

  /// Computes the first state of `release` by repeating the state migration of its upgrade. Returns false if a required
  /// executable or the earlier part of the journal is missing.
  Result<bool> migrate_to(const Release& release) const {
    if (release.first_batch() <= directory_.first().batch) return false;
    if (!find_frozen_state(directory_.disk(), replay_.data, *release.start)) {
      const Release& previous = directory_.release_at(release.first_batch() - 1);
      if (!has_state(previous, previous.last_batch()) && !LOCKSTEP_TRY(migrate_to(previous))) return false;
      if (!LOCKSTEP_TRY(save_boundary(previous, "last"))) return false;
    }
    return save_boundary(release, "first");
  }

  Result<void> run_release(const Release& release, bool verifies_start) {
    const std::uint32_t number = release.genesis.release;
    const std::uint64_t first = std::max(release.first_batch(), batches_.first);
    const std::uint64_t last = std::min(release.last_batch(), batches_.last);
    const auto executable = LOCKSTEP_TRY(executable_of(release));
    if (!executable)
      return note_not_run(release, last,
                          fmt::format("its executable is missing; pass --releases DIR, where DIR contains NAME-{}",
                                      release.genesis.executable_number()));
    const std::uint64_t start = first == release.first_batch() ? first : first - 1;
    const bool can_start = has_state(release, start, verifies_start);
    const bool wants_migration = !can_start || (replay_.repeats_migrations && first == release.first_batch());
    const bool is_migrated = wants_migration && LOCKSTEP_TRY(migrate_to(release));
    if (!can_start && !is_migrated) {
      const auto rest = directory_.only(release);
      const std::uint64_t gap_end = rest ? std::min(rest->first().batch, last) : last;
      LOCKSTEP_TRY(note_not_run(release, gap_end,
                                "its initial state needs the earlier releases' executables; pass --releases DIR"));
      if (gap_end == last) return {};
    }
    const bool is_json = replay_.json_schema != nullptr;
    if (!is_json)
      report_.heading(
          fmt::format("== release {} ({}){}{}", number, executable->path(),
                      release.start ? fmt::format(", activated at seq {}", release.start->position.seq) : "",
                      is_migrated ? "; the migrated state has the recorded hash" : ""));
    const std::string output_file = is_json ? states_ + "/result.json" : "";
    const std::vector<std::string> arguments = replay_.arguments.empty() ? own_arguments() : replay_.arguments;
    const ExitCode code = LOCKSTEP_TRY(run_child(*executable, release, arguments, output_file));
    const bool may_be_damage = code == ExitCode::corrupt || code == ExitCode::incomplete;
    if (may_be_damage && can_start && !verifies_start && !has_state(release, start)) {
      report_.note(fmt::format("release {} has no intact snapshot to start from; trying again without one", number));
      return run_release(release, true);
    }
    if (is_json) add_json(output_file, {{"release", number}, {"migration_verified", is_migrated}});
    if (code != ExitCode::success) code_ = code;
    return {};
  }

  Result<void> note_not_run(const Release& release, std::uint64_t last_batch, const std::string& reason) {
    const std::uint64_t before = std::max({release.first_batch(), batches_.first, directory_.first().batch + 1}) - 1;
    const std::uint64_t last_seq = LOCKSTEP_TRY(directory_.after_batch(last_batch)).seq;
    const std::uint64_t first_seq = std::min(LOCKSTEP_TRY(directory_.after_batch(before)).seq + 1, last_seq);
    const std::string text = fmt::format("seq {} to {} of release {} did not run, because {}", first_seq, last_seq,
                                         release.genesis.release, reason);
    if (replay_.json_schema == nullptr) report_.heading("INCOMPLETE: " + text);
    json_["not_run"].push_back(
        {{"release", release.genesis.release}, {"first_seq", first_seq}, {"last_seq", last_seq}});
    if (first_gap_.is_null()) first_gap_ = {{"verdict", "incomplete"}, {"equal_up_to_batch", before}, {"reason", text}};
    code_ = ExitCode::incomplete;
    return {};
  }

  /// Returns the JSON object that holds the verdict. For `verify`, this is the top-level
  /// object. For other commands, it is the "verification" member.
  nlohmann::json& verdict() { return replay_.repeats_migrations ? json_ : json_["verification"]; }

  void add_json(const std::string& file, nlohmann::json release) {
    json_["releases"].push_back(std::move(release));
    const auto result = parse_json_file(file);
    if (result.is_object()) merge_release_result(json_, result);
    if (!result.is_object() || (result.contains("error") && !result.contains("verdict")))
      verdict()["verdict"] = "failed";
    if (!first_gap_.is_null() || !verdict().contains("reason")) return;
    for (const char* key : {"verdict", "equal_up_to_batch", "reason"}) first_gap_[key] = verdict()[key];
  }

  void finish_json() {
    json_["schema"] = replay_.json_schema;
    if (!first_gap_.is_null() && (code_ == ExitCode::success || code_ == ExitCode::incomplete))
      verdict().update(first_gap_);
  }

  const Application& application_;
  const ReleaseOptions& options_;
  const ReleaseReplay& replay_;
  const ReleaseReport& report_;
  const DataDirectory& directory_;
  ReleaseReplay::Batches batches_;
  std::string states_;
  ExitCode code_ = ExitCode::success;
  nlohmann::json json_{{"releases", nlohmann::json::array()}, {"not_run", nlohmann::json::array()}};
  // The verdict for the first part of the journal that could not be verified. It becomes the overall verdict, even if
  // later releases replay with equal hashes.
  nlohmann::json first_gap_;
};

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

}  // namespace

Result<DataDirectory> ReleaseOptions::open(Disk& disk, const std::string& data) const {
  auto directory = DataDirectory::open(disk, data);
  if (!directory || part == 0) return directory;
  const Release release = LOCKSTEP_TRY(numbered_release(*directory, part));
  return directory->part(release, activation_file(states, release));
}

Result<std::optional<ReleaseResult>> run_releases(const Application& application, const ReleaseOptions& options,
                                                  const ReleaseReplay& replay, const ReleaseReport& report) {
  PosixDisk disk;
  const std::optional<Genesis> newest = options.part == 0 ? newest_genesis(disk, replay.data) : std::nullopt;
  if (!newest) return std::nullopt;
  if (newest->frozen_batch == 0 && (options.releases.empty() || Release{*newest}.is_run_by(application)))
    return std::nullopt;
  const auto directory = DataDirectory::open(disk, replay.data);
  if (!directory || (directory->releases().size() == 1 && options.releases.empty())) return std::nullopt;
  return LOCKSTEP_TRY(ReleaseRunner(application, options, replay, report, *directory).run());
}

Result<void> exec_release_at(const std::string& releases, const std::string& data, const std::string& at) {
  PosixDisk disk;
  if (releases.empty() || !disk.list(data)) return {};
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, data));
  const Position position = LOCKSTEP_TRY(directory.resolve(at.empty() ? "end" : at));
  const auto executable = LOCKSTEP_TRY(other_executable_at(releases, directory, position));
  if (!executable) return {};
  return std::unexpected(executable->exec(own_arguments()));
}

Result<std::unique_ptr<StateSource>> open_release_state(const StateAccess& access, const std::string& releases,
                                                        const std::string& data, const std::string& at) {
  if (releases.empty()) return open_state(access, data, at);
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(access.disk, data));
  const Position position = LOCKSTEP_TRY(directory.resolve(at));
  const auto executable = LOCKSTEP_TRY(other_executable_at(releases, directory, position));
  if (!executable) return open_state(access, data, at);
  const Position batch_end = LOCKSTEP_TRY(directory.after_batch(std::max<std::uint64_t>(position.batch, 1)));
  if (!position.ends_batch || position.batch == 0)
    return fail(
        ErrorCode::usage,
        fmt::format("in a comparison across releases, the first position must end a batch; use {} instead of {}",
                    batch_end.seq, at));
  const std::string release = std::to_string(directory.release_at(position.batch).genesis.release);
  const auto states = LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-releases"));
  const auto status = executable->run(
      {"replay", "boundary", "last", "--to", at, "--data", data, "--part", release, "--part-states", states.path()});
  if (!status) return std::unexpected(status.error());
  if (*status != 0)
    return fail(ErrorCode::incomplete, fmt::format("{} could not reproduce the state at {}", executable->path(), at));
  auto state = open_state(access, states.path() + "/" + snapshot_name(position.batch), "");
  if (state) read_current_images(states.path(), **state);
  return state;
}

std::optional<TimerOrigin> find_earlier_timer_origin(const DataDirectory& directory, const std::string& releases,
                                                     const TimerName& timer) {
  const auto scratch = TemporaryDirectory::create("lockstep-releases");
  if (!scratch) return std::nullopt;
  const std::string output = scratch->path() + "/origin.json";

  for (const Release& release : std::views::reverse(directory.releases())) {
    if (release.genesis.release >= directory.release().genesis.release) continue;
    const auto executable = ReleaseExecutable::find(releases, release.genesis.executable_number());
    if (!executable || !*executable) return std::nullopt;

    std::vector<std::string> arguments{"replay",         "timer-origin", "--data",
                                       directory.path(), "--part",       std::to_string(release.genesis.release),
                                       "--part-states",  scratch->path()};
    for (const std::uint64_t number : {std::uint64_t{timer.actor.type}, timer.actor.key, std::to_underlying(timer.id)})
      arguments.push_back(std::to_string(number));
    if (!timer.actor.string_key.empty())
      arguments.push_back(fmt::format("--string-key={}", timer.actor.string_key.view()));
    if ((*executable)->run(std::move(arguments), output).value_or(1) != 0) return std::nullopt;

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

Result<nlohmann::json> report_timer_origin(const Application& application, const ReleaseOptions& options,
                                           const std::string& data, const TimerName& timer) {
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(options.open(disk, data));
  const auto origin = LOCKSTEP_TRY(find_timer_origin(directory, application, timer, directory.last(), {}));

  nlohmann::json report = nlohmann::json::object();
  if (origin) report["invocation"] = origin->invocation.text();
  if (origin && origin->seq) report["seq"] = *origin->seq;
  if (!origin && starts_at_upgrade(directory)) report["is_earlier"] = true;
  return report;
}

Result<void> save_first_state(const Application& application, const ReleaseOptions& options, const std::string& data) {
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, data));
  const Release release = LOCKSTEP_TRY(numbered_release(directory, options.part));
  LOCKSTEP_TRY(check_application(application, release.genesis, disk, data));
  for (const std::string& place : {options.states, data}) {
    if (auto frozen = release.start ? find_frozen_state(disk, place, *release.start) : std::nullopt)
      return write_activation_snapshot(disk, options.states, *frozen, application, *release.start);
  }
  return fail(ErrorCode::incomplete,
              fmt::format("{}: the state before release {} is not available", data, options.part));
}

Result<void> save_last_state(const Application& application, const ReleaseOptions& options, const std::string& data) {
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(options.open(disk, data));
  const auto replayer = LOCKSTEP_TRY(
      Replayer::open(directory, application, UINT64_MAX, {.stop_at_mismatch = true, .loads_all_actors = true}));
  LOCKSTEP_TRY(replayer->run_to(directory.last()));
  LOCKSTEP_TRY(replayer->verify_here());
  return save_snapshot(*replayer, options.states);
}

Result<void> save_state_at(const Application& application, const ReleaseOptions& options, const std::string& data,
                           const std::string& at) {
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(options.open(disk, data));
  const Position position = LOCKSTEP_TRY(directory.resolve(at));
  const auto replayer =
      LOCKSTEP_TRY(Replayer::open(directory, application, position.batch, {.loads_all_actors = true}));
  LOCKSTEP_TRY(replayer->run_to(position));
  LOCKSTEP_TRY(save_snapshot(*replayer, options.states));
  LOCKSTEP_TRY(write_current_images(*replayer, options.states));
  const Verification verification = LOCKSTEP_TRY(replayer->verify());
  if (verification.verdict == Verification::Verdict::equal) return {};
  return fail(ErrorCode::incomplete, verification.reason);
}

}  // namespace lockstep
