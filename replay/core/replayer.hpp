// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Replayer executes the journal of a DataDirectory, and can pause at any Position. It only moves forward. Its memory
/// use does not depend on the length of the journal. It loads only the actors that it touches (lazy_snapshot.hpp), so
/// any call can find that the snapshot is damaged. Not thread-safe, and unusable after an error.
///
///     auto replayer = LOCKSTEP_TRY(Replayer::open(directory, application, position.completed_batch()));
///     LOCKSTEP_TRY(replayer->run_to(position));
///     const std::string text = LOCKSTEP_TRY(replayer->state(actor))->text();
///     const Verification verification = LOCKSTEP_TRY(replayer->verify());

#include <cstdint>
#include <functional>
#include <memory>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <vector>

#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"
#include "lockstep/state_view.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/history_file.hpp"
#include "replay/core/lazy_snapshot.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/apply/execution.hpp"

namespace lockstep {

/// States whether a replay reproduced what the node computed, according to the node's hash log.
struct Verification {
  enum class Verdict { equal, diverged, incomplete };
  Verdict verdict = Verdict::incomplete;
  std::uint64_t equal_up_to_batch = 0;
  std::uint64_t compared = 0;      ///< Number of recorded hashes that were compared.
  std::uint64_t not_recorded = 0;  ///< Number of checkpoints that have no recorded hash.
  std::string reason = {};         ///< Empty if the verdict is `equal`.
  // A History sets these two.
  std::vector<KnownBreak> breaks = {};  ///< Those in which the results lie.
  std::vector<LeftOut> left_out = {};   ///< The parts of the wanted range that have no results.
};

[[nodiscard]] const char* verdict_name(Verification::Verdict verdict);
void to_json(nlohmann::json& out, const Verification& verification);

struct ReplayerOptions {
  std::uint32_t executors = 1;
  bool own_threads = false;       ///< Starts threads for the executors. By default, handlers run on the calling thread.
  bool stop_at_mismatch = false;  ///< Fails with ErrorCode::diverged at the first hash that differs from the hash log.
  /// Always searches the journal for skip records. If false, the search may be omitted
  /// when the hard state says that there are none. A hard state restored from an older backup can be wrong about that.
  bool scan_for_skips = false;
  /// The application is the release after that of the directory. The initial state is migrated to it, and no hashes
  /// are compared. The directory must come from DataDirectory::with_manifest().
  bool migrates = false;
  InvocationId unskip = {};        ///< Runs this invocation even if an operator skipped it.
  std::string snapshot_file = {};  ///< Starts from this snapshot instead of one in the directory.
  /// Makes open() load and verify all actors, and skip a snapshot in which any is damaged. Queries over all actors
  /// need this. `own_threads` implies it. `migrates` also loads all actors, but fails at a damaged one.
  bool loads_all_actors = false;
  std::function<void(std::uint64_t seq)> on_progress = {};
  /// Called for each checkpoint, after the comparison with the hash log. An error ends the replay.
  std::function<Result<void>(const Checkpoint&)> on_checkpoint = {};
};

class Replayer {
 public:
  /// Loads the newest valid snapshot that includes no batch after `batch`, or else starts as early as possible. Fails
  /// if another application wrote the directory. `directory` and `application` must outlive the result.
  [[nodiscard]] static Result<std::unique_ptr<Replayer>> open(const DataDirectory& directory,
                                                              const Application& application, std::uint64_t batch,
                                                              ReplayerOptions options = {});

  /// Runs to `target`, which must not precede position(). A target that is an invocation requires one executor.
  [[nodiscard]] Result<void> run_to(const Position& target);
  /// Runs to the end of `batch`, or to directory().last() if that comes first. Stops early, at the end of a batch, once
  /// `is_done` returns true.
  [[nodiscard]] Result<void> run_through(std::uint64_t batch, const std::function<bool()>& is_done = {});
  /// Runs to the end of `batch` as the start of a node does: continues from the hosted objects that the node has kept
  /// (runtime/storage/kept_objects.hpp), and rebuilds the others. Returns true if a kept one has replaced a rebuilt
  /// one.
  [[nodiscard]] Result<bool> recover_through(std::uint64_t batch);
  /// Checks whether the node computed the same results up to position(). This advances the replay to the next recorded
  /// hash, so read any state that you need before the call.
  [[nodiscard]] Result<Verification> verify();
  /// Like verify(), but runs no further batch. The position must be the end of a batch.
  [[nodiscard]] Result<Verification> verify_here();
  /// Call after directory() has been replaced by a later view of the same journal and release. The position must be the
  /// end of a batch. Fails if the skipped invocations have changed.
  [[nodiscard]] Result<void> reopen_journal();

  [[nodiscard]] const Position& start() const { return start_; }
  [[nodiscard]] const Position& position() const { return position_; }
  /// If position() is inside a batch, returns a sentence that tells the user what has not run yet, such as undelivered
  /// actor messages. Returns an empty string at the end of a batch.
  [[nodiscard]] std::string pending_work() const;
  /// Returns the hashes at the end of the last complete batch.
  [[nodiscard]] const Checkpoint& hashes() const { return hashes_; }
  [[nodiscard]] const RecordedRoots& recorded() const { return recorded_; }
  [[nodiscard]] const std::vector<Skip>& skips() const { return skips_; }
  [[nodiscard]] bool has_diverged() const { return !mismatch_.empty(); }
  [[nodiscard]] std::uint64_t traps() const { return traps_; }

  /// Returns true if the replay has failed because it could not load an actor from its snapshot.
  [[nodiscard]] bool has_damaged_actor() const { return !load_status(); }
  /// If has_damaged_actor(), logs `failure` and opens a replay that starts before this one's snapshot. Returns
  /// `failure` if it had another cause, or if no earlier state is available.
  [[nodiscard]] Result<std::unique_ptr<Replayer>> open_before_damage(const Error& failure) const;
  /// Loads the actors that the replay has not touched yet.
  [[nodiscard]] Result<void> load_all_actors();

  /// Visits the actors that exist, in no particular order, and reads none from the snapshot. Call between handlers.
  /// The visitor may call the next two functions.
  void for_each_actor(const std::function<void(const ActorSummary&)>& visit);
  /// The results of these two functions are empty if the actor does not exist. They are valid until the next call or
  /// handler, because an actor that no handler has touched is not kept in memory.
  [[nodiscard]] Result<std::span<const std::byte>> image(const Address& actor);
  [[nodiscard]] Result<std::optional<StateView>> state(const Address& actor);

  [[nodiscard]] const DataDirectory& directory() const { return directory_; }
  [[nodiscard]] const Application& application() const { return application_; }
  [[nodiscard]] const Genesis& genesis() const { return genesis_; }
  [[nodiscard]] Execution& execution() { return *execution_; }

 private:
  Replayer(const DataDirectory& directory, const Application& application, ReplayerOptions options)
      : directory_(directory), application_(application), options_(std::move(options)) {}

  [[nodiscard]] Result<void> load(std::uint64_t batch);
  [[nodiscard]] Result<ReplayStart> choose_start(std::uint64_t batch) const;
  [[nodiscard]] Result<void> migrate(ReplayStart& start) const;
  [[nodiscard]] ActorReading actor_reading() const;
  [[nodiscard]] Result<void> restore(ReplayStart& start, const Execution::Options& options);
  [[nodiscard]] Result<void> load_status() const { return lazy_ ? lazy_->status() : restored_; }
  [[nodiscard]] Result<void> open_hash_log();
  [[nodiscard]] Result<void> run_batches(std::uint64_t batch, const std::function<bool()>& is_done);
  [[nodiscard]] Result<void> run_inside_batch(const Position& target);
  [[nodiscard]] Result<void> note_comparison(Result<void> compared);
  [[nodiscard]] Verification verification_of(std::uint64_t batch) const;

  const DataDirectory& directory_;
  const Application& application_;
  ReplayerOptions options_;
  Genesis genesis_;
  std::optional<JournalReader> reader_;
  std::vector<Skip> skips_;
  std::unique_ptr<Execution> execution_;
  std::unique_ptr<LazySnapshot> lazy_;  // Null if open() has loaded all actors.
  Result<void> restored_;               // The damage that restore() has found in the chosen snapshot.
  RecordedRoots recorded_{HashLogContent{}};
  std::string mismatch_;  // Describes the first hash that differed from the hash log.
  JournalPosition read_;  // The end of the last batch that was passed to the executors.
  Position start_;
  Position position_;
  Checkpoint hashes_;
  std::uint64_t traps_ = 0;
};

/// Returns the Result of `attempt(*replayer)`. While that fails at a damaged actor, replaces `replayer` by one that
/// starts before the damaged snapshot, and tries again.
template <class Attempt>
[[nodiscard]] auto retry_before_damage(std::unique_ptr<Replayer>& replayer, const Attempt& attempt)
    -> decltype(attempt(*replayer)) {
  for (;;) {
    auto result = attempt(*replayer);
    if (result) return result;
    replayer = LOCKSTEP_TRY(replayer->open_before_damage(result.error()));
  }
}

/// Writes all shards of an idle node, in order, as a snapshot in the existing directory `to`. Adds the executors' last
/// break to `header`, unless it has one. `suffix` follows the usual name of the file.
[[nodiscard]] Result<void> save_shards(Disk& disk, const std::string& to,
                                       std::span<const std::unique_ptr<Executor>> executors, SnapshotHeader header,
                                       const Application& application, std::string_view suffix = {});

/// Writes the state of `replayer`, which must be at the end of a batch, as a snapshot in the existing directory `to`.
[[nodiscard]] Result<void> save_snapshot(Replayer& replayer, const std::string& to);

/// Replays `from` up to, but not including, the batch that contains `seq`, and saves that state as a snapshot in `to`.
/// Returns the snapshot's batch index. Fails if the hashes that the node recorded do not confirm the state. The caller
/// must then remove the snapshot file.
[[nodiscard]] Result<std::uint64_t> save_snapshot_before(const DataDirectory& from, const Application& application,
                                                         std::uint64_t seq, const std::string& to,
                                                         ReplayerOptions options = {});

}  // namespace lockstep
