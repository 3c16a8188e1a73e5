// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/state_source.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "replay/core/actor_names.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

class SnapshotState final : public StateSource {
 public:
  SnapshotState(SnapshotReader reader, Manifest stored, std::shared_ptr<const MessageDecoder> messages,
                std::vector<SnapshotActor> actors)
      : reader_(std::move(reader)),
        manifest_(std::move(stored)),
        decoder_(std::move(messages)),
        actors_(std::move(actors)) {}

  const Manifest& manifest() const override { return manifest_; }
  const MessageDecoder& decoder() const override { return *decoder_; }
  Position position() const override { return Position::after(position_of(reader_.header())); }
  Checkpoint hashes() const override { return checkpoint_of(reader_.header()); }

  std::vector<Address> actors() override {
    std::vector<Address> all(actors_.size());
    std::ranges::transform(actors_, all.begin(), &SnapshotActor::address);
    return all;
  }

  Result<std::span<const std::byte>> image(const Address& actor) override {
    const auto found = std::ranges::lower_bound(actors_, actor, {}, &SnapshotActor::address);
    if (found == actors_.end() || found->address != actor) return std::span<const std::byte>{};
    // Read the file directly. The actors are not stored in address order, so SnapshotReader's read-ahead would be
    // wasted.
    image_.resize(found->arena.image_bytes);
    LOCKSTEP_TRY(reader_.read_part(found->arena, 0, image_));
    if (arena_digest(image_) == found->arena.digest) return std::span<const std::byte>(image_);
    return fail(ErrorCode::corrupt, fmt::format("{}: the state of {} does not match its hash; use another snapshot",
                                                reader_.path(), actor_name(manifest_, actor)));
  }

  Result<StateOrigin> finish() override {
    return StateOrigin{
        .path = reader_.path(),
        .position = position(),
        .verification = {.verdict = Verification::Verdict::equal, .equal_up_to_batch = position().batch}};
  }

 private:
  SnapshotReader reader_;
  Manifest manifest_;
  std::shared_ptr<const MessageDecoder> decoder_;
  std::vector<SnapshotActor> actors_;
  std::vector<std::byte> image_;
};

/// Opens a snapshot file. Only its table of contents and one actor's memory image are loaded at a time. Each image is
/// checked against its hash when it is read. `disk` must outlive the result.
Result<std::unique_ptr<StateSource>> open_snapshot_state(Disk& disk, const std::string& path) {
  auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  auto manifest = Manifest::decode(reader.manifest());
  if (!manifest) return fail(ErrorCode::incompatible, fmt::format("{}: {}", path, manifest.error()));
  auto decoder = LOCKSTEP_TRY(attach_decoder(*manifest));
  auto actors = LOCKSTEP_TRY(read_snapshot_actors(reader, *manifest));
  return std::make_unique<SnapshotState>(std::move(reader), std::move(*manifest), std::move(decoder),
                                         std::move(actors));
}

}  // namespace

class ReplayedState final : public StateSource {
 public:
  explicit ReplayedState(DataDirectory directory) : directory_(std::move(directory)) {}

  /// Loads the newest snapshot that includes no batch after `batch`.
  Result<void> load(std::uint64_t batch, const StateAccess& access) {
    replayer_ = LOCKSTEP_TRY(Replayer::open(directory_, *access.application, batch,
                                            {.uses_cache = true, .on_progress = access.on_progress}));
    return {};
  }
  Replayer& replayer() { return *replayer_; }

  const Manifest& manifest() const override { return directory_.manifest(); }
  const MessageDecoder& decoder() const override { return directory_.decoder(); }
  Position position() const override { return replayer_->position(); }
  Checkpoint hashes() const override { return replayer_->hashes(); }
  std::vector<Address> actors() override { return replayer_->actors(); }
  Result<std::span<const std::byte>> image(const Address& actor) override { return replayer_->image(actor); }
  Result<StateOrigin> finish() override {
    StateOrigin origin{directory_.path(), position(), true, replayer_->pending_work()};
    origin.verification = LOCKSTEP_TRY(replayer_->verify());
    return origin;
  }

 private:
  DataDirectory directory_;
  std::unique_ptr<Replayer> replayer_;
};

namespace {

bool is_directory_on(Disk& disk, const std::string& path) {
  return disk.list(path).has_value();
}

bool has_snapshot_at(const DataDirectory& directory, const Position& position) {
  return position.ends_batch && std::ranges::count(directory.snapshots(), position.batch, &Position::batch) != 0;
}

std::string available_snapshots(const DataDirectory& directory) {
  const std::string seqs = join(directory.snapshots(), ", ", &Position::seq);
  return directory.path() + (seqs.empty() ? " has no snapshot" : " has snapshots only at seq " + seqs);
}

std::unexpected<Error> needs_actor_code(const std::string& available) {
  return fail(ErrorCode::incomplete,
              available + "; to replay to another position, run this command with your application's executable");
}

Result<std::unique_ptr<StateSource>> open_state_at(const StateAccess& access, DataDirectory directory,
                                                   Position position) {
  const std::string snapshot = directory.path() + "/" + snapshot_name(position.batch);
  if (has_snapshot_at(directory, position) && (access.application == nullptr || verify_snapshot(access.disk, snapshot)))
    return open_snapshot_state(access.disk, snapshot);
  if (access.application == nullptr) return needs_actor_code(available_snapshots(directory));
  directory = LOCKSTEP_TRY(directory.only(directory.release_at(position.batch)));
  auto state = std::make_unique<ReplayedState>(std::move(directory));
  LOCKSTEP_TRY(state->load(position.completed_batch(), access));
  LOCKSTEP_TRY(state->replayer().run_to(position));
  return std::unique_ptr<StateSource>(std::move(state));
}

Result<std::unique_ptr<StateSource>> open_state_after(const StateAccess& access, const std::string& path,
                                                      std::uint64_t batch) {
  auto directory = LOCKSTEP_TRY(DataDirectory::open(access.disk, path));
  const Position position = LOCKSTEP_TRY(directory.after_batch(batch));
  return open_state_at(access, std::move(directory), position);
}

Result<Position> newest_common_snapshot(const DataDirectory& left, const DataDirectory& right) {
  for (const Position& position : std::views::reverse(left.snapshots()))
    if (has_snapshot_at(right, position)) return position;
  return needs_actor_code(available_snapshots(left) + ", and " + available_snapshots(right));
}

Result<Position> common_position(const DataDirectory& left, const DataDirectory& right, const std::string& at) {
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

Result<StatePair> open_directories(const StateAccess& access, const std::string& left_path,
                                   const std::string& right_path, const std::string& at) {
  auto left = LOCKSTEP_TRY(DataDirectory::open(access.disk, left_path));
  auto right = LOCKSTEP_TRY(DataDirectory::open(access.disk, right_path));
  for (const DataDirectory* each : {&left, &right}) {
    if (!at.empty()) break;
    if (each->corruption()) return std::unexpected(*each->corruption());
    if (access.application != nullptr && each->last_hashed_batch() <= each->first().batch &&
        each->last() != each->first())
      return fail(
          ErrorCode::incomplete,
          fmt::format("{} has no recorded hashes, so the state that its node held is unknown; take a snapshot of "
                      "the node, or use --at to compare replays",
                      each->path()));
  }
  const Position position =
      LOCKSTEP_TRY(access.application == nullptr && at.empty() ? newest_common_snapshot(left, right)
                                                               : common_position(left, right, at));
  StatePair pair;
  pair.left = LOCKSTEP_TRY(open_state_at(access, std::move(left), position));
  pair.right = LOCKSTEP_TRY(open_state_at(access, std::move(right), position));
  return pair;
}

}  // namespace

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
  if (!is_directory_on(access.disk, path)) {
    auto state = LOCKSTEP_TRY(open_snapshot_state(access.disk, path));
    if (at.empty() || at == std::to_string(state->position().seq)) return state;
    return fail(ErrorCode::usage, fmt::format("{} holds only the state at {}; use a data directory for other positions",
                                              path, state->position().text()));
  }
  auto directory = LOCKSTEP_TRY(DataDirectory::open(access.disk, path));
  const bool use_snapshot = at.empty() && access.application == nullptr && !directory.snapshots().empty();
  const Position position = LOCKSTEP_TRY(use_snapshot ? Result<Position>(directory.snapshots().back())
                                                      : directory.resolve(at.empty() ? "end" : at));
  return open_state_at(access, std::move(directory), position);
}

PausedReplay::PausedReplay(StateAccess access, std::string path) : access_(std::move(access)), path_(std::move(path)) {}

PausedReplay::~PausedReplay() = default;

/// Returns true if the paused replay can reach target_, and no snapshot in `current` is nearer to it.
bool PausedReplay::can_continue(const DataDirectory& current) {
  if (!state_) return false;
  const Position& last = state_->replayer().directory().last();
  const std::uint64_t paused = state_->position().batch;
  if (target_.completed_batch() < paused || target_.batch > last.batch) return false;
  // Start again if a new leader has replaced the journal's last batches since the replay started.
  if (current.last() != last && current.after_batch(last.batch).value_or(Position{}) != last) return false;
  return std::ranges::none_of(current.snapshots(), [&](const Position& snapshot) {
    return snapshot.batch > paused && snapshot.batch <= target_.completed_batch();
  });
}

Result<void> PausedReplay::approach(const std::string& at) {
  constexpr std::uint64_t margin_records = 20'000;
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(access_.disk, path_));
  target_ = LOCKSTEP_TRY(directory.resolve(at));
  const bool continues = can_continue(directory);
  // Take the replay out of state_ and put it back only on success, because it is unusable after an error.
  std::unique_ptr<ReplayedState> state = std::move(state_);
  if (!continues) {
    state.reset();
    state = std::make_unique<ReplayedState>(LOCKSTEP_TRY(directory.only(directory.release_at(target_.batch))));
    LOCKSTEP_TRY(state->load(target_.completed_batch(), access_));
  }
  if (Replayer& replayer = state->replayer(); target_.seq > replayer.position().seq + 2 * margin_records) {
    const Position pause = LOCKSTEP_TRY(replayer.directory().at_seq(target_.seq - margin_records));
    LOCKSTEP_TRY(replayer.run_through(pause.completed_batch()));
  }
  state_ = std::move(state);
  return {};
}

Replayer* PausedReplay::replayer_before_target() {
  return state_->position().batch < target_.batch ? &state_->replayer() : nullptr;
}

Result<std::unique_ptr<StateSource>> PausedReplay::take() {
  LOCKSTEP_TRY(state_->replayer().run_to(target_));
  return std::unique_ptr<StateSource>(std::move(state_));
}

Result<StatePair> open_replicas(const StateAccess& access, const std::string& left, const std::string& right,
                                const std::string& at) {
  StatePair pair;
  if (!is_directory_on(access.disk, left)) pair.left = LOCKSTEP_TRY(open_state(access, left, at));
  if (!is_directory_on(access.disk, right)) pair.right = LOCKSTEP_TRY(open_state(access, right, at));
  if (pair.left && pair.right) return pair;
  if (!pair.left && !pair.right) pair = LOCKSTEP_TRY(open_directories(access, left, right, at));
  if (!pair.left) pair.left = LOCKSTEP_TRY(open_state_after(access, left, pair.right->position().batch));
  if (!pair.right) pair.right = LOCKSTEP_TRY(open_state_after(access, right, pair.left->position().batch));
  if (pair.left->hashes().chain == pair.right->hashes().chain) return pair;
  return fail(
      ErrorCode::incompatible,
      fmt::format("{} and {} are not replicas: their journals differ at or before batch {}; to compare unrelated "
                  "states, give two snapshot files",
                  left, right, pair.left->hashes().batch));
}

}  // namespace lockstep
