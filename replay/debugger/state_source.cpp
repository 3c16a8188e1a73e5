// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/state_source.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>

#include "actors/src/state/arena_check.hpp"
#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/breaks.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

/// Computes the state of a damaged snapshot in another way, or returns the error.
using StateFallback = std::function<Result<std::unique_ptr<StateSource>>(const Error& damage)>;

class SnapshotState final : public StateSource {
 public:
  /// Reads only the table of contents. The disk and the application must outlive this object.
  Result<void> open(const StateAccess& access, const std::string& path, StateFallback fallback) {
    auto reader = LOCKSTEP_TRY(SnapshotReader::open(access.disk, path));
    if (access.application != nullptr && access.application->digest() == xxh3_64(reader.manifest()))
      application_ = access.application;
    auto decoded = Manifest::decode(reader.manifest());
    if (!decoded) return fail(ErrorCode::incompatible, fmt::format("{}: {}", path, decoded.error()));
    decoder_ = LOCKSTEP_TRY(attach_decoder(manifest_.emplace(std::move(*decoded))));
    path_ = path;
    header_ = reader.header();
    actors_.emplace(LOCKSTEP_TRY(StoredActors::open(std::move(reader))));
    fallback_ = std::move(fallback);
    return {};
  }

  const Manifest& manifest() const override { return *manifest_; }
  const MessageDecoder& decoder() const override { return *decoder_; }
  Position position() const override { return Position::after(position_of(header_)); }
  bool is_snapshot() const override { return true; }
  Checkpoint hashes() const override { return checkpoint_of(header_); }
  void for_each_actor(const ActorVisitor& visit) override { actors_->for_each(visit); }

  Result<std::span<const std::byte>> image(const Address& actor) override {
    if (!replacement_) {
      auto stored = actors_->read(actor);
      if (stored || !fallback_) return stored;
      auto replayed = LOCKSTEP_TRY(fallback_(stored.error()));
      if (replayed->hashes().root != header_.root) return stored;
      replacement_ = std::move(replayed);
    }
    return replacement_->image(actor);
  }

  Result<StateOrigin> finish() override {
    if (replacement_) return replacement_->finish();
    return StateOrigin{
        .path = path_,
        .position = position(),
        .verification = {.verdict = Verification::Verdict::equal, .equal_up_to_batch = position().batch}};
  }

 private:
  std::optional<Result<AsideSaver::Image>> save_objects(AsideSaver& saver, const Address& actor,
                                                        AsideSaver::Image image) override {
    if (application_ == nullptr) return std::nullopt;
    const ActorType& type = *application_->actor(actor.type);
    if (const std::string defect = detail::find_arena_defect(image, type.describe()); !defect.empty())
      throw StateError(defect);
    return saver.save(type, image);
  }

  const Application* application_ = nullptr;  // Null unless it has written the snapshot.
  std::string path_;
  SnapshotHeader header_;
  std::optional<Manifest> manifest_;
  std::shared_ptr<const MessageDecoder> decoder_;
  std::optional<StoredActors> actors_;
  StateFallback fallback_;
  std::unique_ptr<StateSource> replacement_;  // The result of fallback_.
};

Result<std::unique_ptr<StateSource>> open_snapshot_state(const StateAccess& access, const std::string& path,
                                                         StateFallback fallback = {}) {
  auto state = std::make_unique<SnapshotState>();
  LOCKSTEP_TRY(state->open(access, path, std::move(fallback)));
  return std::unique_ptr<StateSource>(std::move(state));
}

}  // namespace

class ReplayedState final : public StateSource {
 public:
  explicit ReplayedState(DataDirectory directory) : directory_(std::move(directory)) {}

  /// Opens the newest snapshot that includes no batch after `batch`.
  Result<void> load(std::uint64_t batch, const StateAccess& access) {
    replayer_ =
        LOCKSTEP_TRY(Replayer::open(directory_, *access.application, batch, {.on_progress = access.on_progress}));
    return {};
  }
  Replayer& replayer() { return *replayer_; }

  Result<void> run_to(const Position& target) {
    return avoiding_damage<void>([&] { return replayer_->run_to(target); });
  }
  Result<void> run_through(std::uint64_t batch) {
    return avoiding_damage<void>([&] { return replayer_->run_through(batch); });
  }
  /// Lets the replay continue to the end of `later`, a newer view of the same directory and release.
  Result<void> extend(DataDirectory later) {
    directory_ = std::move(later);
    return replayer_->reopen_journal();
  }

  const Manifest& manifest() const override { return directory_.manifest(); }
  const MessageDecoder& decoder() const override { return directory_.decoder(); }
  Position position() const override { return replayer_->position(); }
  bool is_snapshot() const override { return false; }
  Checkpoint hashes() const override { return replayer_->hashes(); }
  void for_each_actor(const ActorVisitor& visit) override { replayer_->for_each_actor(visit); }
  Result<std::span<const std::byte>> image(const Address& actor) override {
    return avoiding_damage<std::span<const std::byte>>([&] { return replayer_->image(actor); });
  }
  Result<StateOrigin> finish() override {
    StateOrigin origin{directory_.path(), position(), true, replayer_->pending_work()};
    origin.verification = LOCKSTEP_TRY(avoiding_damage<Verification>([&] { return replayer_->verify(); }));
    return origin;
  }

 private:
  std::optional<Result<AsideSaver::Image>> save_objects(AsideSaver& saver, const Address&,
                                                        AsideSaver::Image image) override {
    return save_aside(*replayer_, saver, image);
  }

  /// Calls `step`. While that fails at a damaged actor, returns to the same position from an earlier snapshot, and
  /// calls it again.
  template <class T>
  Result<T> avoiding_damage(const std::function<Result<T>()>& step) {
    const Position before = position();
    Result<T> result = step();
    while (!result) {
      replayer_ = LOCKSTEP_TRY(replayer_->open_before_damage(result.error()));
      const Result<void> returned = replayer_->run_to(before);
      result = returned ? step() : std::unexpected(returned.error());
    }
    return result;
  }

  DataDirectory directory_;
  std::unique_ptr<Replayer> replayer_;
};

namespace {

bool is_in_break(const DataDirectory& directory, const Position& position) {
  const auto breaks = find_breaks(directory, position.batch, position.batch);
  return !breaks || !breaks->empty();
}

std::string available_snapshots(const DataDirectory& directory) {
  const std::string seqs = join(directory.snapshots(), ", ", &Position::seq);
  return directory.path() + (seqs.empty() ? " has no snapshot" : " has snapshots only at seq " + seqs);
}

std::unexpected<Error> needs_actor_code(const std::string& available) {
  return fail(ErrorCode::incomplete,
              available + "; to replay to another position, run this command with your application's executable");
}

Result<Position> newest_common_snapshot(const DataDirectory& left, const DataDirectory& right) {
  for (const Position& position : std::views::reverse(left.snapshots()))
    if (has_snapshot_at(right, position)) return position;
  return needs_actor_code(available_snapshots(left) + ", and " + available_snapshots(right));
}

Result<Position> resolve_in_both(const DataDirectory& left, const DataDirectory& right, const std::string& at) {
  const std::uint64_t first = std::max(left.first().batch, right.first().batch);
  const std::uint64_t last = std::min(left.last().batch, right.last().batch);
  if (first > last)
    return fail(
        ErrorCode::incomplete,
        fmt::format("no position is in both journals: {} covers seq {} to {}, and {} covers seq {} to {}", left.path(),
                    left.first().seq, left.last().seq, right.path(), right.first().seq, right.last().seq));
  if (at.empty())
    return left.after_batch(std::clamp(std::min(left.last_hashed_batch(), right.last_hashed_batch()), first, last));
  if (at == "start") return left.after_batch(first);
  const Position on_left = LOCKSTEP_TRY(left.resolve(at));
  const Position on_right = LOCKSTEP_TRY(right.resolve(at));
  return on_left.batch <= on_right.batch ? on_left : on_right;
}

}  // namespace

bool has_snapshot_at(const DataDirectory& directory, const Position& position) {
  return position.ends_batch && std::ranges::count(directory.snapshots(), position.batch, &Position::batch) != 0;
}

Result<std::unique_ptr<StateSource>> replay_state(const StateAccess& access, const DataDirectory& directory,
                                                  const Position& start, const Position& position) {
  auto state = std::make_unique<ReplayedState>(LOCKSTEP_TRY(directory.replayable_at(start)));
  LOCKSTEP_TRY(state->load(start.completed_batch(), access));
  LOCKSTEP_TRY(state->run_to(position));
  return std::unique_ptr<StateSource>(std::move(state));
}

Result<std::unique_ptr<StateSource>> open_state(const StateAccess& access, const DataDirectory& directory,
                                                const Position& position) {
  if (!has_snapshot_at(directory, position)) {
    if (access.application == nullptr) return needs_actor_code(available_snapshots(directory));
    return replay_state(access, directory, position, position);
  }

  const StateFallback fallback = [=](const Error& damage) -> Result<std::unique_ptr<StateSource>> {
    const std::uint64_t first_batch =
        std::max(directory.release_at(position.batch).first_batch(), directory.first().batch);
    if (access.application == nullptr || position.batch <= first_batch) return std::unexpected(damage);
    log(LogLevel::warning, "snapshot", "skipped: {}", damage.message);
    return replay_state(access, directory, LOCKSTEP_TRY(directory.after_batch(position.batch - 1)), position);
  };
  auto state = open_snapshot_state(access, directory.path() + "/" + snapshot_name(position.batch), fallback);
  if (!state) return fallback(state.error());
  return state;
}

Result<Position> common_position(const DataDirectory& left, const DataDirectory& right, const std::string& at,
                                 bool can_replay) {
  if (!at.empty()) return resolve_in_both(left, right, at);

  for (const DataDirectory* each : {&left, &right}) {
    if (each->corruption()) return std::unexpected(*each->corruption());
    if (can_replay && each->last_hashed_batch() <= each->first().batch && each->last() != each->first())
      return fail(
          ErrorCode::incomplete,
          fmt::format("{} has no recorded hashes, so the state that its node held is unknown; take a snapshot of "
                      "the node, or use --at to compare replays",
                      each->path()));
  }
  return can_replay ? resolve_in_both(left, right, at) : newest_common_snapshot(left, right);
}

Result<AsideSaver::Image> StateSource::with_current_objects(const Address& actor, AsideSaver::Image image,
                                                            const std::string& field) {
  if (image.empty() || plain_types_.contains(actor.type)) return image;
  const StateDescriptor& descriptor = actor_descriptor(manifest(), actor);
  const std::vector<std::string> objects = hosted_paths(descriptor, field);
  if (objects.empty() && field.empty()) plain_types_.insert(actor.type);
  if (objects.empty()) return image;
  if (const auto given = current_images_.find(actor); given != current_images_.end())
    return AsideSaver::Image(given->second);
  if (auto saved = save_objects(saver_, actor, image)) return std::move(*saved);
  for (const std::string& object : objects) {
    const auto count = StateView(descriptor, image)[object][StateType::change_log_field]["count"].as<std::uint64_t>();
    if (count == 0) continue;
    return fail(ErrorCode::incomplete,
                fmt::format("the hosted object {}.{} has {} since its last save; to see it, run this command with the "
                            "executable of release {} of your application",
                            actor_name(manifest(), actor), object, pluralize(count, "change"), manifest().release()));
  }
  return image;
}

void StateSource::add_current_image(std::vector<std::byte> image) {
  const Address actor = address_in(image);
  current_images_[actor] = std::move(image);
}

std::string StateOrigin::text() const {
  return fmt::format("{}, {} {}", position.text(), is_replayed ? "replayed from" : "read from", path);
}

void to_json(nlohmann::json& out, const StateOrigin& origin) {
  out = {{"path", origin.path},
         {"position", origin.position},
         {"replayed", origin.is_replayed},
         {"pending_work", origin.pending_work},
         {"verification", origin.verification}};
}

Result<std::unique_ptr<StateSource>> open_state(const StateAccess& access, const std::string& path,
                                                const std::string& at) {
  auto state = LOCKSTEP_TRY(open_snapshot_state(access, path));
  if (at.empty() || at == std::to_string(state->position().seq)) return state;
  return fail(ErrorCode::usage, fmt::format("{} holds only the state at {}; use a data directory for other positions",
                                            path, state->position().text()));
}

PausedReplay::PausedReplay(StateAccess access, std::string path) : access_(std::move(access)), path_(std::move(path)) {}

PausedReplay::~PausedReplay() = default;

/// Returns the last batch that the snapshot of a replay to target_ may include.
std::uint64_t PausedReplay::latest_start(const DataDirectory& current) const {
  std::uint64_t batch = target_.completed_batch();
  for (const Position& snapshot : std::views::reverse(current.snapshots())) {
    if (snapshot.batch > batch) continue;
    if (!damaged_snapshots_.contains(snapshot.batch)) break;
    batch = snapshot.batch - 1;
  }
  return batch;
}

/// Returns true if the paused replay can reach target_, and no snapshot in `current` is nearer to it. Gives the replay
/// the batches and hashes that a running node has written since, if target_ needs them.
bool PausedReplay::prepare_to_continue(const DataDirectory& current) {
  if (!state_) return false;
  const DataDirectory& known = replayer().directory();
  const Position last = known.last();
  const std::uint64_t paused = state_->position().batch;
  if (target_.completed_batch() < paused) return false;
  // Start again if a new leader has replaced the journal's last batches since the replay started.
  if (current.last() != last && current.after_batch(last.batch).value_or(Position{}) != last) return false;
  const auto is_nearer = [&](const Position& snapshot) {
    return snapshot.batch > paused && snapshot.batch <= latest_start(current);
  };
  if (std::ranges::any_of(current.snapshots(), is_nearer)) return false;
  const bool has_grown = current.last() != last || current.last_hashed_batch() != known.last_hashed_batch();
  if (!has_grown || target_.batch <= std::min(last.batch, known.last_hashed_batch())) return true;
  auto later = current.only(current.release_at(target_.batch));
  if (!later || later->release().genesis != known.release().genesis) return false;
  return state_->extend(std::move(*later)).has_value();
}

Result<void> PausedReplay::approach(const std::string& at) {
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(access_.disk, path_));
  target_ = LOCKSTEP_TRY(directory.resolve(at));
  if (is_in_break(directory, target_)) return fail(ErrorCode::incomplete, at + " is in a break");
  if (!directory.has_state(directory.release_at(target_.batch), target_.completed_batch()))
    return fail(ErrorCode::incomplete, at + " precedes the first snapshot of its release");

  const bool continues = prepare_to_continue(directory);
  // Take the replay out of state_ and put it back only on success, because it is unusable after an error.
  std::unique_ptr<ReplayedState> state = std::move(state_);
  if (!continues) {
    state.reset();
    state = std::make_unique<ReplayedState>(LOCKSTEP_TRY(directory.only(directory.release_at(target_.batch))));
    LOCKSTEP_TRY(state->load(latest_start(directory), access_));
  }
  if (target_.seq > state->position().seq + 2 * margin_records) {
    const Position pause = LOCKSTEP_TRY(directory.at_seq(target_.seq - margin_records));
    LOCKSTEP_TRY(state->run_through(pause.completed_batch()));
  }
  paused_seq_ = state->position().seq;
  start_batch_ = state->replayer().start().batch;
  state_ = std::move(state);
  return {};
}

bool PausedReplay::retarget(const std::string& at) {
  const auto directory = DataDirectory::open(access_.disk, path_);
  if (!directory) return false;
  const auto target = directory->resolve(at);
  if (!target || target->seq > paused_seq_ + 2 * margin_records || is_in_break(*directory, *target)) return false;
  target_ = *target;
  return prepare_to_continue(*directory);
}

Result<void> PausedReplay::catch_up(bool stops_before_batch) {
  if (!stops_before_batch) return state_->run_through(target_.completed_batch());
  if (state_->position().batch < target_.batch) return state_->run_through(target_.batch - 1);
  return fail(ErrorCode::incomplete, fmt::format("the paused replay has already run batch {}", target_.batch));
}

Replayer& PausedReplay::replayer() {
  return state_->replayer();
}

Result<StateSource*> PausedReplay::run_to_target() {
  LOCKSTEP_TRY(state_->run_to(target_));
  return state_.get();
}

bool PausedReplay::has_met_damage() {
  return replayer().has_damaged_actor() || replayer().start().batch != start_batch_;
}

void PausedReplay::avoid_snapshot() {
  damaged_snapshots_.insert(start_batch_);
  state_.reset();
}

Result<void> require_replicas(const StatePair& pair, const std::string& left, const std::string& right) {
  if (pair.left->hashes().chain == pair.right->hashes().chain) return {};
  return fail(
      ErrorCode::incompatible,
      fmt::format("{} and {} are not replicas: their journals differ at or before batch {}; to compare unrelated "
                  "states, give two snapshot files",
                  left, right, pair.left->hashes().batch));
}

}  // namespace lockstep
