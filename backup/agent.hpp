// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BackupAgent copies a cluster's history to a BackupStore. It keeps no state of its own: the listing of the backup
/// says where to continue, so the process may be killed at any time.
///
/// poll() never blocks. It advances three activities, each of which waits for at most one job on its own worker:
///
///     report   tells one member how far the backup is, and learns what that member offers
///     tail     waiting ─▶ fetching ─▶ storing_log      copies the newest batches, twice per second
///                     └─▶ storing_gap                  if the members have pruned the next batch
///     archive  opening ─▶ waiting ─▶ listing ─▶ removing
///                                 ├─▶ storing_merged_log
///                                 ├─▶ fetching_hole ─────────────────────────────────────┐
///                                 ├─▶ fetching_executable ─▶ storing_copy                │
///                                 └─▶ choosing_snapshot ─▶ fetching_snapshot ─▶ awaiting_logs ─▶ comparing ─▶
///                                 storing_copy
///
/// Invariant: a log or snapshot is stored only if its chain hash matches that of the objects next to it. A backup thus
/// never mixes two histories, even if the cluster was cut back. The marks of a log (marks_of()) are stored before it.
///
/// Every error is retried, except those that need an operator: the backup cannot be listed at the start, the members
/// keep rejecting the token, or their history is not the backup's. Single-threaded.

#include <functional>
#include <list>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "backup/backup.hpp"
#include "backup/source.hpp"
#include "base/clock.hpp"

namespace lockstep {

/// Runs one blocking job at a time. The destructor waits for it.
class BackupWorker {
 public:
  using Job = std::function<Result<void>()>;

  /// Returns a worker that runs its jobs on another thread.
  [[nodiscard]] static std::unique_ptr<BackupWorker> on_thread();

  virtual ~BackupWorker() = default;
  /// Requires that the result of the previous job has been taken.
  virtual void start(Job job) = 0;
  /// Returns the result once the job has ended. The caller then sees all that the job has written.
  [[nodiscard]] virtual std::optional<Result<void>> take_result() = 0;
};

struct BackupEnvironment {
  Clock& clock;
  BackupStore& store;
  std::vector<std::string> members;  ///< Their names in messages.
  /// Requests `path` from a member's BackupSource, and fails once the transfer has stalled for `timeout_ms`. Fails with
  /// ErrorCode::usage if access is denied. Jobs call it concurrently.
  std::function<Result<std::string>(std::size_t member, const std::string& path, int timeout_ms)> get;
  std::function<std::unique_ptr<BackupWorker>()> make_worker = BackupWorker::on_thread;
  std::string scratch;       ///< A directory for downloads, which the agent may replace.
  std::uint16_t writer = 0;  ///< See BackupObject::writer.
};

struct BackupPolicy {
  double keep_days = 0;  ///< 0 keeps everything.
  /// The tail's logs are merged once they have this size or number.
  std::uint64_t merged_log_bytes = 64U << 20U;
  std::size_t merged_logs = 512;
};

class BackupAgent {
 public:
  BackupAgent(BackupEnvironment environment, const BackupPolicy& policy);

  /// Returns true if it has made progress. Call it every few milliseconds, until outcome() is set.
  bool poll();
  /// Makes the agent copy the newest batches once more, and any missing executable, and then end. That
  /// takes at most five seconds.
  void stop();
  /// Is set once the agent has ended. Jobs may still be running then.
  [[nodiscard]] const std::optional<Result<void>>& outcome() const { return outcome_; }

 private:
  /// Delays the next attempt of a failing task. Logs the failure once per ten seconds, and logs the recovery.
  class Attempts {
   public:
    explicit Attempts(std::string task) : task_(std::move(task)) {}
    void note(const Result<void>& result, std::int64_t now_ns);
    [[nodiscard]] bool is_due(std::int64_t now_ns) const { return now_ns >= retry_at_ns_; }

   private:
    std::string task_;
    std::int64_t retry_at_ns_ = INT64_MIN;
    std::optional<std::int64_t> warn_at_ns_;
  };

  // While a job runs, only that job may use the fields of its activity that are marked as lent.

  struct Member {
    Attempts reports;
    int timeout_ms;                         ///< Grows with each failure, so that no link is too slow.
    std::optional<BackupOffer> offer = {};  ///< Unset after a failure.
    bool is_behind = false;                 ///< The offer lacks a batch that was stored before it was requested.
    bool is_compared = false;               ///< No offer has failed or been behind since compare_end() began.
    std::optional<Error> denial = {};
    bool is_asking = false;
    bool has_reported = false;
    std::uint64_t reported_batch = 0;
    std::int64_t due_ns = INT64_MIN;
    std::int64_t snapshot_request_due_ns = INT64_MIN;
    BackupOffer reply = {};  ///< Lent.
    std::unique_ptr<BackupWorker> worker = {};
  };

  struct Tail {
    enum class State { waiting, comparing, fetching, storing_log, storing_gap };
    State state = State::waiting;
    std::int64_t began_ns = INT64_MIN;  ///< When it last left the state `waiting`.
    std::int64_t due_ns = INT64_MIN;
    std::size_t member = 0;
    std::size_t failed_fetches = 0;
    std::optional<JournalPosition> fetched;  ///< The end of `log`, if it has batches.
    std::size_t merged_logs = 0;
    Position gap_end;
    std::optional<std::int64_t> blocked_since_ns;  ///< Since when no member has offered the next batch.
    Attempts fetches{"fetch batches"};
    Attempts uploads{"store batches"};
    // Lent.
    std::optional<ChunkHeader> chunk;
    std::optional<ObjectWriter> log;
    std::optional<ObjectWriter> merged_log;
    std::vector<BackupObject> marks;  ///< Those of `log` that are not stored yet.
    std::unique_ptr<BackupWorker> worker;
  };

  /// A snapshot, an executable, or a log that fills a hole, on its way from a member to the store.
  struct Copy {
    BackupObject::Kind kind;
    std::size_t member;
    Position after = {};  ///< For a log, the position before the hole.
    std::uint64_t last_batch = 0;
    OfferedExecutable executable = {};
    int failures = 0;  ///< Of the current step.
    std::int64_t resume_at_ns = INT64_MIN;
    std::int64_t give_up_at_ns = 0;
    std::uint64_t awaited_batch = 0;  ///< The end of the backup when `give_up_at_ns` was set.
    // Lent.
    std::optional<ObjectWriter> writer = {};
    BackupOffer offer = {};
    Descriptor file = {};  ///< The uncompressed snapshot.
    std::uint64_t bytes = 0;
    std::optional<JournalPosition> end = {};  ///< Of what has been fetched. For a snapshot, set once it is complete.
    std::optional<JournalPosition> stored_end = {};  ///< The same position according to the backup.
  };

  struct Archive {
    enum class State {
      opening,
      waiting,
      listing,
      removing,
      storing_merged_log,
      fetching_hole,
      fetching_executable,
      choosing_snapshot,
      fetching_snapshot,
      awaiting_logs,
      comparing,
      storing_copy
    };
    Backup backup;  ///< Lent.
    State state = State::opening;
    bool has_job = false;
    std::int64_t listing_due_ns = INT64_MIN;
    std::int64_t search_due_ns = INT64_MIN;
    /// The end of the backup when the latest listing began, and its chain hash if that was known.
    Position listed = {};
    std::optional<JournalPosition> listed_chain = {};
    std::uint64_t listed_gaps = 0;
    std::size_t next_member = 0;
    std::list<ObjectWriter> merged_logs = {};  ///< The first is lent.
    std::optional<Copy> copy = {};
    std::vector<BackupStore::File> unfinished = {};
    std::optional<std::int64_t> unfinished_at_ns = {};
    Attempts listings{"list the backup"};
    Attempts removals{"remove old objects"};
    Attempts merges{"store a merged log"};
    Attempts holes{"replace a lost log"};
    Attempts snapshots{"store a snapshot"};
    Attempts executables{"store an executable"};
    std::set<std::string> stored_executables = {};  ///< Their labels.
    std::uint64_t first_batch = 0;                  ///< Where the backup begins. Earlier releases need no executable.
    std::unique_ptr<BackupWorker> worker = {};
  };

  void finish(const Result<void>& outcome);
  [[nodiscard]] BackupObject new_object(BackupObject::Kind kind, std::uint64_t first_batch) const;
  [[nodiscard]] std::function<Result<std::string>()> request(std::size_t member, std::string path) const;
  void note_reply(std::size_t member, const Result<void>& result);

  [[nodiscard]] std::int64_t snapshot_period_ns() const;
  bool poll_report(std::size_t member);
  void take_offer(std::size_t member, const Result<void>& result);
  [[nodiscard]] Result<void> check_members();

  bool poll_tail();
  void begin_round();
  [[nodiscard]] std::uint64_t fetched_batch() const;
  [[nodiscard]] bool choose_member(std::uint64_t last_batch);
  [[nodiscard]] bool needs_comparison() const;
  void compare_end();
  void take_compared_end(const Result<void>& result);
  [[nodiscard]] std::unexpected<Error> differs_at(std::uint64_t batch) const;
  void fetch_chunk();
  void take_chunk(const Result<void>& result);
  void store_log();
  void take_stored_log(const Result<void>& result);
  void discard_fetched();
  void begin_gap();
  void take_stored_gap(const Result<void>& result);
  void end_round();

  bool poll_archive();
  void run(Archive::State state, BackupWorker::Job job);
  void take_archive_result(const Result<void>& result);
  void take_opened(const Result<void>& result);
  bool begin_task();
  void note_listed_executables();
  void take_listing(const Result<void>& result);
  void begin_removal();
  [[nodiscard]] std::optional<Backup::Hole> find_hole(const BackupOffer& offer) const;
  [[nodiscard]] bool is_snapshot_due(const BackupOffer& offer) const;
  [[nodiscard]] std::optional<Copy> find_missing_executable() const;
  bool begin_executable();
  bool continue_copy();
  void fetch_executable();
  void fetch_hole();
  void choose_snapshot();
  void fetch_snapshot();
  bool await_logs();
  void compare_copy();
  void take_comparison();
  void store_copy();
  void take_copy_step(const Result<void>& result);
  void end_copy(const Result<void>& result);

  const BackupEnvironment env_;
  const BackupPolicy policy_;
  std::int64_t now_ns_ = 0;
  std::optional<std::int64_t> stopped_at_ns_;
  bool has_last_round_ = false;  // The tail has ended a round that began after stop().
  std::optional<Result<void>> outcome_;

  std::optional<std::uint64_t> history_;
  std::optional<Position> stored_;  // The end of the backup. Unset until the start of a new backup is chosen.
  std::optional<JournalPosition> stored_chain_;  // The same position with its chain hash. Unknown after a gap.
  bool is_restorable_ = false;                   // The backup can restore `stored_`.
  std::uint64_t log_bytes_ = 0;                  // Stored since the newest snapshot.
  std::uint64_t gaps_ = 0;
  bool was_admitted_ = false;  // A member has accepted the token.
  std::optional<std::int64_t> denied_since_ns_;
  std::optional<std::int64_t> behind_since_ns_;

  // Each ends with its worker, whose destructor waits for the job.
  std::vector<Member> members_;
  Tail tail_;
  Archive archive_;
};

}  // namespace lockstep
