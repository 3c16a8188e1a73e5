// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A StateSource holds the state of all actors at one position. It reads a snapshot, which needs no actor code, or
/// replays a journal. It reads and verifies an actor only when that is needed. If the actor is damaged, a source with
/// an application logs a warning, and replays from an earlier snapshot if there is one. Blocking and not thread-safe.

#include <functional>
#include <map>
#include <memory>
#include <nlohmann/json_fwd.hpp>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/core/actor_list.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/replayer.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/executor/hosted/aside_saver.hpp"

namespace lockstep {

class ReplayedState;
class Replayer;

/// Describes where a state came from.
struct StateOrigin {
  std::string path;  ///< The snapshot file, or the data directory that was replayed.
  Position position;
  bool is_replayed = false;
  std::string pending_work = {};   ///< See Replayer::pending_work().
  Verification verification = {};  ///< Always `equal` for a snapshot, because the node wrote it.

  [[nodiscard]] bool is_confirmed() const { return verification.verdict == Verification::Verdict::equal; }
  [[nodiscard]] bool has_diverged() const { return verification.verdict == Verification::Verdict::diverged; }
  [[nodiscard]] std::string text() const;
};
void to_json(nlohmann::json& out, const StateOrigin& origin);

class StateSource {
 public:
  virtual ~StateSource() = default;

  [[nodiscard]] virtual const Manifest& manifest() const = 0;
  [[nodiscard]] virtual const MessageDecoder& decoder() const = 0;
  [[nodiscard]] virtual Position position() const = 0;
  /// Returns true if the state is read from a snapshot, and false if it is replayed.
  [[nodiscard]] virtual bool is_snapshot() const = 0;
  /// Returns the hashes after the last complete batch.
  [[nodiscard]] virtual Checkpoint hashes() const = 0;
  /// Visits the actors in no particular order, without reading their images. `visit` may call image() only if
  /// is_snapshot().
  virtual void for_each_actor(const ActorVisitor& visit) = 0;
  /// Returns an actor's image, which is valid until the next call. It is empty if the actor does not exist.
  [[nodiscard]] virtual Result<std::span<const std::byte>> image(const Address& actor) = 0;
  /// Checks the state against the node's recorded hashes. The state cannot be read afterwards.
  [[nodiscard]] virtual Result<StateOrigin> finish() = 0;

  /// Takes a result of image(), and returns an image in which the value at `field` shows the current hosted objects.
  /// It is valid until the next call of either function. Fails if that needs code which this program lacks.
  [[nodiscard]] Result<AsideSaver::Image> with_current_objects(const Address& actor, AsideSaver::Image image,
                                                               const std::string& field = {});
  /// Supplies a result of with_current_objects() that the executable of another release has computed.
  void add_current_image(std::vector<std::byte> image);

 private:
  /// Returns nullopt if this program did not write the state.
  [[nodiscard]] virtual std::optional<Result<AsideSaver::Image>> save_objects(AsideSaver& saver, const Address& actor,
                                                                              AsideSaver::Image image) = 0;

  AsideSaver saver_;
  std::set<std::uint32_t> plain_types_;  // Actor types that are known to have no hosted object.
  std::map<Address, std::vector<std::byte>> current_images_;
};

struct StateAccess {
  Disk& disk;
  const Application* application = nullptr;  ///< If null, only snapshots can be read.
  std::function<void(std::uint64_t seq)> on_progress = {};
};

/// Opens the snapshot file `path`. Fails unless `at` is empty or the snapshot's sequence number.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_state(const StateAccess& access, const std::string& path,
                                                              const std::string& at);
/// Opens the state at a position of `directory`, which must cover all releases.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_state(const StateAccess& access, const DataDirectory& directory,
                                                              const Position& position);
/// Replays to `position` from a snapshot that includes no batch after `start`, even if a later one exists.
[[nodiscard]] Result<std::unique_ptr<StateSource>> replay_state(const StateAccess& access,
                                                                const DataDirectory& directory, const Position& start,
                                                                const Position& position);
[[nodiscard]] bool has_snapshot_at(const DataDirectory& directory, const Position& position);

/// Speeds up repeated lookups of nearby journal positions. Keeps a replay paused shortly before the last requested
/// position, so that a forked process can continue from there instead of replaying from a snapshot.
class PausedReplay {
 public:
  /// Prepares to replay the data directory `path`. Replaying runs actor code, so `access` must include the application.
  PausedReplay(StateAccess access, std::string path);
  ~PausedReplay();

  /// Advances the replay and pauses it shortly before the journal position `at`. A replay cannot go backwards, so it
  /// restarts from a snapshot if it is already past `at`. Fails in a break, which only a History can explain.
  [[nodiscard]] Result<void> approach(const std::string& at);
  /// Makes `at` the target, and returns true, if approach() would have left the replay where it paused it, and the
  /// replay has not passed `at` since. Requires a successful approach().
  [[nodiscard]] bool retarget(const std::string& at);
  /// Runs all whole batches up to the target, or only those before the target's batch. Fails if the replay has passed
  /// that point. Call this in a forked process.
  [[nodiscard]] Result<void> catch_up(bool stops_before_batch);
  /// Replays the rest up to the target, and returns the state there. Call this in a
  /// forked process, so that the parent's replay stays paused. The last approach() must have succeeded.
  [[nodiscard]] Result<StateSource*> run_to_target();
  /// Returns true if this process has met a damaged actor since approach().
  [[nodiscard]] bool has_met_damage();
  /// Ends the replay, and makes later ones start before its snapshot. Call this if a forked process has_met_damage().
  void avoid_snapshot();
  /// Returns the paused replay. Requires a successful approach().
  [[nodiscard]] Replayer& replayer();

 private:
  static constexpr std::uint64_t margin_records = 20'000;

  [[nodiscard]] bool prepare_to_continue(const DataDirectory& current);
  [[nodiscard]] std::uint64_t latest_start(const DataDirectory& current) const;

  StateAccess access_;
  std::string path_;
  std::unique_ptr<ReplayedState> state_;
  Position target_;
  std::uint64_t paused_seq_ = 0;   // Where approach() left the replay.
  std::uint64_t start_batch_ = 0;  // Where that replay had started.
  std::set<std::uint64_t> damaged_snapshots_;
};

struct StatePair {
  std::unique_ptr<StateSource> left;
  std::unique_ptr<StateSource> right;
};

/// Returns the position `at` of two replicas, or by default the last one that both nodes have hashed. Without
/// `can_replay`, the default is their newest common snapshot.
[[nodiscard]] Result<Position> common_position(const DataDirectory& left, const DataDirectory& right,
                                               const std::string& at, bool can_replay);

/// Fails unless two states come from the same journal.
[[nodiscard]] Result<void> require_replicas(const StatePair& pair, const std::string& left, const std::string& right);

}  // namespace lockstep
