// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Shadow runs the batches of a HistoryFeed in two builds, and reports the results that differ (`replay diff
/// --follow`). The baseline is the build that the cluster runs, and must reproduce the cluster's hashes.
///
///     stopped ─▶ copying ─▶ loading ─▶ waiting ─▶ fetching ─▶ comparing
///        ▲                                ▲          │  │        │  │
///        │                                └──────────┴──│────────┘  │
///        └──────────────────────────────────────────────┴───────────┘
///
/// Both replays start again from the newest snapshot if the feed has lost the next batch, if a replay fails, or if the
/// cluster has skipped an invocation.
///
/// Invariant: each batch after the first snapshot, up to ShadowStatus::last, is either compared once or counted in
/// ShadowStatus::uncompared_batches. The shadow holds one chunk and the results of one batch at a time.
///
/// poll() never blocks. Single-threaded.

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "backup/agent.hpp"
#include "backup/feed.hpp"
#include "replay/checks/comparison.hpp"

namespace lockstep {

/// An endless replay in one build. The functions are those of ReplayProcess.
class ShadowReplay {
 public:
  enum class Build { baseline, other };

  virtual ~ShadowReplay() = default;
  virtual void send(const BatchView& batch) = 0;
  [[nodiscard]] virtual Result<std::optional<StreamedBatch>> poll() = 0;
};

/// Receives the findings of a Shadow.
class ShadowListener {
 public:
  virtual ~ShadowListener() = default;
  virtual void on_invocation(const InvocationDifference& difference) = 0;
  /// Reports a difference that has no results to list. `kind` is "crash" or "hashes".
  virtual void on_batch(const char* kind, std::uint64_t batch, const std::string& reason) = 0;
  /// Reports how many differing invocations ShadowPolicy::limit has omitted since the last call.
  virtual void on_omitted(std::uint64_t invocations) = 0;
};

struct ShadowEnvironment {
  Clock& clock;
  HistoryFeed& feed;
  ShadowListener& listener;
  /// Starts a replay from the state after `batch` in the directory `data`.
  std::function<Result<std::unique_ptr<ShadowReplay>>(ShadowReplay::Build, std::uint64_t batch)> start_replay;
  std::string data;  ///< A directory for the initial state, which the shadow may replace.
  std::function<std::unique_ptr<BackupWorker>()> make_worker = BackupWorker::on_thread;  ///< For the calls of `feed`.
};

struct ShadowPolicy {
  /// The number of invocations to list per minute. See DifferenceSelector.
  std::uint64_t limit = 20;
  bool only_replies = false;             ///< Ignores all results except replies and traps.
  std::int64_t period_ns = 500'000'000;  ///< Between two reads at the end of the feed.
  std::int64_t stop_timeout_ns = 5'000'000'000;
};

struct ShadowStatus {
  std::optional<Position> first = {};  ///< The position of the first snapshot, once it is loaded.
  Position last = {};                  ///< All batches up to here were compared or counted as uncompared.
  std::uint64_t invocations = 0;       ///< Of the baseline, in the compared batches.
  std::uint64_t differences = 0;       ///< Differing invocations, and calls of ShadowListener::on_batch().
  std::map<std::string, std::uint64_t> results = {};  ///< The number of differing results of each kind.
  std::uint64_t uncompared_batches = 0;
  std::uint64_t verified_batch = 0;  ///< The last batch at which the baseline had the cluster's hashes.
  /// Why the shadow cannot compare now. Empty if it can.
  std::string problem = "the initial state has not been loaded";
  /// The steady time at which the feed had nothing after `last`. Initially the start of the shadow.
  std::int64_t current_at_ns = 0;
  /// Set if the shadow has ended at an upgrade. It is the release that the cluster runs now.
  std::optional<std::uint32_t> next_release = {};
};

class Shadow {
 public:
  Shadow(ShadowEnvironment environment, const ShadowPolicy& policy);

  /// Returns true if it has made progress. Call it every few milliseconds, until outcome() is set.
  bool poll();
  /// Makes the shadow compare the batches that the feed has now, and then end.
  void stop();

  [[nodiscard]] const ShadowStatus& status() const { return status_; }
  /// Is set once the shadow has ended. A job may still be running then. It is an error unless every batch up to the
  /// stop or the upgrade was compared, and at least one handler ran. status() says whether the builds differ.
  [[nodiscard]] const std::optional<Result<void>>& outcome() const { return outcome_; }

 private:
  enum class State { stopped, copying, loading, waiting, fetching, comparing };

  struct Side {
    std::unique_ptr<ShadowReplay> replay = {};
    Result<std::optional<StreamedBatch>> results = {};  ///< Of the last poll.

    [[nodiscard]] StreamedBatch take() { return *std::exchange(*results, std::nullopt); }
  };
  /// The end of the feed at some time.
  struct Target {
    std::uint64_t batch;
    std::int64_t at_ns;
  };

  bool advance();
  void run(State state, BackupWorker::Job job);
  void finish(const Result<void>& outcome);
  void retry(State state, const Error& error);
  void note_problem(const std::string& problem);
  void note_recovery();

  void copy_start();
  void take_start(const Result<void>& result);
  void restart(std::uint64_t min_batch, const std::string& reason);
  bool poll_loading();

  void fetch();
  void take_read(const Result<void>& result);
  void begin_chunk();
  void end_round();

  [[nodiscard]] Result<bool> poll_sides();
  bool poll_comparison();
  void fail_batch(std::uint64_t index, const Error& error);
  [[nodiscard]] Result<void> verify_baseline(const StreamedBatch& ours);
  [[nodiscard]] Result<void> compare(const StreamedBatch& ours, const StreamedBatch& theirs);
  void report(InvocationDifference&& difference);
  void end_period();

  const ShadowEnvironment env_;
  const ShadowPolicy policy_;
  ShadowStatus status_;
  std::optional<Result<void>> outcome_;
  State state_ = State::stopped;
  std::int64_t now_ns_;
  std::int64_t due_ns_;        // Of the next job.
  std::int64_t began_ns_ = 0;  // Of the last job.
  std::int64_t asked_ns_ = 0;  // When the source was last asked for its end.
  std::optional<std::int64_t> stopped_at_ns_;
  std::optional<std::int64_t> warn_at_ns_;  // Set while a logged problem lasts.
  std::optional<Target> target_;

  std::optional<std::uint32_t> release_;
  std::uint64_t min_start_batch_ = 0;
  std::vector<Skip> skips_;  // Those that the replays apply. Lent to the job that copies.

  Side baseline_;
  Side other_;
  JournalPosition position_;                       // Of both replays.
  bool has_diverged_ = false;                      // The replays have differed since they started.
  std::int64_t awaited_since_ns_ = 0;              // When the wait for the current results began.
  std::optional<std::int64_t> other_deadline_ns_;  // Set while only the other build's results are missing.
  std::span<const Chunk::Batch> unfinished_;       // The part of read_ that the replays are running.

  DifferenceSelector selector_{policy_.limit};
  std::int64_t period_end_ns_ = INT64_MIN;
  std::uint64_t listed_ = 0;  // In the current period, like the next field.
  std::uint64_t omitted_ = 0;

  // While a job runs, only that job may use these fields.
  JournalPosition start_;
  std::uint32_t start_release_ = 0;
  FeedRead read_;

  std::unique_ptr<BackupWorker> worker_;  // The last field, because its destructor waits for the job.
};

}  // namespace lockstep
