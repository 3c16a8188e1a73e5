// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/backup_agent.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <list>
#include <mutex>
#include <random>
#include <ranges>
#include <set>
#include <thread>

#include "backup/backup.hpp"
#include "backup/source.hpp"
#include "base/log.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "server/admin/admin_client.hpp"
#include "server/host/signals.hpp"

namespace lockstep {
namespace {

using namespace std::chrono_literals;
using BackupClock = std::chrono::steady_clock;
using StoredKind = BackupObject::Kind;

constexpr auto upload_period = 500ms;
constexpr auto report_period = 1s;
constexpr auto listing_period = 1min;
constexpr auto upload_patience = 10min;  // An upload that has not grown for this long was abandoned.
constexpr auto member_patience = 10s;    // How long a silent or lagging member is awaited before a gap begins.
constexpr int member_timeout_ms = 2500;
constexpr std::uint64_t full_log_bytes = 64U << 20U;
constexpr std::size_t max_merged_logs = 512;

/// Logs a failing activity once per ten seconds, and logs its recovery.
class FailureLog {
 public:
  explicit FailureLog(std::string activity) : activity_(std::move(activity)) {}

  void note(const Result<void>& result) {
    if (result && std::exchange(next_at_, std::nullopt)) log(LogLevel::info, "backup", "can {} again", activity_);
    if (result || BackupClock::now() < next_at_) return;
    log(LogLevel::warning, "backup", "cannot {}: {}; retrying", activity_, result.error().message);
    next_at_ = BackupClock::now() + 10s;
  }

 private:
  std::string activity_;
  std::optional<BackupClock::time_point> next_at_;
};

class BackupAgent {
 public:
  BackupAgent(const BackupSettings& settings, BackupStore& store, Backup backup)
      : settings_(settings), store_(store), backup_(std::move(backup)) {
    shared_.members.resize(settings.members.size());
  }

  Result<void> run() {
    LOCKSTEP_TRY(resume());
    const StopSignals signals;
    {
      std::vector<std::jthread> threads;
      for (std::size_t i = 0; i != settings_.members.size(); ++i) threads.emplace_back([this, i] { report_to(i); });
      threads.emplace_back([this] { maintain(); });
      threads.emplace_back([this] { copy(); });
      while (!signals.wait(100) && !shared().is_stopping) continue;
      std::unique_lock lock(mutex_);
      shared_.is_stopping = true;
      changed_.notify_all();
      changed_.wait_for(lock, 5s, [this] { return has_copied_last_; });
      lock.unlock();
      store_.cancel();
    }
    if (shared_.fatal) return std::unexpected(*shared_.fatal);
    if (shared_.stored)
      log(LogLevel::info, "backup", "stopped; {} ends at {}", store_.location(), shared_.stored->text());
    return {};
  }

 private:
  struct Shared {
    std::vector<std::optional<Result<BackupOffer>>> members;  // The latest reply of each.
    std::optional<std::uint64_t> history;
    std::optional<Position> stored;  // The end of the stored logs. Unset until the start of a new backup is chosen.
    bool is_restorable = false;      // The backup can restore `stored`.
    std::uint64_t log_bytes = 0;     // Stored since the newest snapshot.
    std::uint64_t starts = 0;        // How often start_anew() has moved `stored`.
    bool is_stopping = false;
    std::optional<Error> fatal;

    [[nodiscard]] const BackupOffer* offer(std::size_t member) const {
      return members[member] && *members[member] ? &**members[member] : nullptr;
    }
    [[nodiscard]] std::uint64_t last_batch() const {
      std::uint64_t last = 0;
      for (const auto& each : members) last = std::max(last, each && *each ? (*each)->last_batch : 0);
      return last;
    }
  };

  [[nodiscard]] Shared shared() {
    const std::lock_guard lock(mutex_);
    return shared_;
  }
  void update(const std::function<void(Shared&)>& change) {
    const std::lock_guard lock(mutex_);
    change(shared_);
    if (shared_.fatal) shared_.is_stopping = true;
    if (shared_.is_stopping) changed_.notify_all();
  }
  /// Returns false if the process is stopping.
  bool sleep_until(BackupClock::time_point time) {
    std::unique_lock lock(mutex_);
    return !changed_.wait_until(lock, time, [this] { return shared_.is_stopping; });
  }
  [[nodiscard]] Error other_history(const AdminAddress& member) const {
    return {ErrorCode::incompatible,
            fmt::format("{} has another history than the backup in {}; a new or restored cluster needs a new location",
                        member.text(), store_.location())};
  }
  Result<ObjectWriter> create(StoredKind kind, std::uint64_t first_batch) {
    return ObjectWriter::create(
        {.kind = kind, .first_batch = first_batch, .history = *shared().history, .writer = writer_});
  }

  Result<void> store_gap(std::uint64_t first_batch, const Position& last) {
    auto gap = LOCKSTEP_TRY(create(StoredKind::gap, first_batch));
    LOCKSTEP_TRY(gap.append("", last));
    return gap.store_in(store_);
  }

  /// Finds the position from which to continue. Goes back to a damaged or missing log that the end depends on.
  Result<void> resume() {
    if (backup_.objects().empty()) return {};
    shared_.history = backup_.objects().front().history;
    for (bool is_damaged = true; is_damaged;) {
      std::optional<Position> end;
      std::uint64_t last_gap = 0;
      for (const BackupObject& each : backup_.objects()) {
        if (each.kind == StoredKind::gap) last_gap = std::max(last_gap, each.last.batch);
        if (each.kind != StoredKind::snapshot && each.damage.empty() && (!end || each.last.batch > end->batch))
          end = each.last;
      }
      for (const Backup::Range& range : backup_.ranges())
        if (!end || (range.first.batch <= end->batch && range.last.batch >= last_gap)) shared_.stored = range.last;
      if (!shared_.stored) shared_.stored = end;
      const auto last = std::ranges::find_if(backup_.objects(), [&](const BackupObject& each) {
        return each.is_intact(StoredKind::log) && each.last == shared_.stored;
      });
      if (last == backup_.objects().end()) break;
      chain_ = LOCKSTEP_TRY(backup_.check({*last}));
      is_damaged = !chain_;
      if (is_damaged) shared_.stored.reset();
    }
    for (const BackupObject& each : backup_.objects()) {
      if (!each.damage.empty())
        log(LogLevel::warning, "backup", "cannot use {}, because {}", store_.path_of(each.name()), each.damage);
      shared_.log_bytes = each.kind == StoredKind::snapshot ? 0 : shared_.log_bytes + each.bytes;
    }
    if (!shared_.stored) return {};
    shared_.is_restorable = backup_.can_restore(*shared_.stored);
    resumed_ = fetched_ = shared_.stored->batch;
    stored_chain_ = chain_;
    log(LogLevel::info, "backup", "continuing {} after {}", store_.location(), shared_.stored->text());
    return {};
  }

  // The thread of one member.

  void report_to(std::size_t member) {
    FailureLog failures("read from " + settings_.members[member].text());
    for (bool has_reported = false;;) {
      const Shared before = shared();
      // A member of another cluster must not keep batches for this backup.
      const bool reports = before.stored && before.offer(member) != nullptr;
      const std::string query = reports
                                    ? fmt::format("?client={}&stored={}&time={}&restorable={:d}", client_,
                                                  before.stored->batch, before.stored->time_ns, before.is_restorable)
                                    : "";
      const auto reply = admin_get(settings_.members[member], "/backup" + query, member_timeout_ms);
      const auto offer = reply ? BackupOffer::decode(*reply) : std::unexpected(reply.error());
      bool is_fatal = false;
      update([&](Shared& now) {
        if (offer && now.history.value_or(offer->history) != offer->history)
          now.fatal = other_history(settings_.members[member]);
        now.members[member] = now.fatal ? std::unexpected(*now.fatal) : offer;
        if (offer && !now.fatal) now.history = offer->history;
        const auto is_denied = [](const auto& each) {
          return each && !*each && each->error().code == ErrorCode::usage;
        };
        if (!now.fatal && std::ranges::all_of(now.members, is_denied)) now.fatal = offer.error();
        is_fatal = now.fatal.has_value();
      });
      if (!is_fatal) failures.note(offer ? Result<void>() : std::unexpected(offer.error()));
      has_reported = has_reported || reports;
      if (!sleep_until(BackupClock::now() + (offer && !has_reported ? 100ms : report_period))) return;
    }
  }

  // The thread that copies batches.

  void copy() {
    FailureLog fetches("fetch batches"), uploads("store batches");
    for (bool is_last = false; !is_last;) {
      const auto started = BackupClock::now();
      is_last = shared().is_stopping;
      if (!is_uploading_) fetches.note(fetch());
      const bool is_behind = small_ && small_->object().bytes >= full_log_bytes;
      const Result<void> stored = upload();
      uploads.note(stored);
      if (!is_behind || !stored) sleep_until(started + (shared().stored ? upload_period : 50ms));
    }
    update([this](Shared&) { has_copied_last_ = true; });
  }

  /// Appends the available batches to the next log.
  Result<void> fetch() {
    const auto deadline = BackupClock::now() + 2s;
    for (std::size_t failures = 0;
         !small_ || (small_->object().bytes < full_log_bytes && BackupClock::now() < deadline);) {
      const Shared now = shared();
      if (now.fatal) return {};
      LOCKSTEP_TRY(require_no_rollback(now));
      const bool is_behind = now.last_batch() > fetched_;
      if (!now.stored || !choose_member(now, is_behind ? fetched_ + 1 : 0))
        return small_ ? Result<void>() : start_anew(now);
      lost_at_.reset();
      const auto chunk =
          admin_get(settings_.members[member_], fmt::format("/backup/log?from={}", fetched_ + 1), member_timeout_ms);
      const Result<void> added = chunk ? append(*chunk) : std::unexpected(chunk.error());
      if (!added) {
        member_ = (member_ + 1) % now.members.size();
        if (++failures == now.members.size()) return added;
      } else if (chunk->size() < full_chunk_bytes) {
        break;
      }
    }
    return {};
  }

  /// Fails while no member has reached the end of an earlier run. Members that still replay will get there.
  Result<void> require_no_rollback(const Shared& now) const {
    if (now.last_batch() == 0 || now.last_batch() >= resumed_) return {};
    return fail(ErrorCode::incomplete,
                fmt::format("the members end at batch {}, but the backup has batch {}; if the cluster was rolled back, "
                            "it needs a new location",
                            now.last_batch(), resumed_));
  }

  /// Selects the current or else the next member that has not pruned the next batch, and has at least `last_batch`.
  bool choose_member(const Shared& now, std::uint64_t last_batch) {
    for (std::size_t i = 0; i != now.members.size(); ++i) {
      const std::size_t member = (member_ + i) % now.members.size();
      const BackupOffer* const offer = now.offer(member);
      if (offer == nullptr || offer->first_batch > fetched_ + 1 || offer->last_batch < last_batch) continue;
      member_ = member;
      return true;
    }
    return false;
  }

  Result<void> append(const std::string& bytes) {
    if (bytes.empty()) return {};
    const ChunkHeader header = LOCKSTEP_TRY(Chunk::decode(std::as_bytes(std::span(bytes)))).header;
    if (header.history != shared().history || header.before.index != fetched_ ||
        header.before != chain_.value_or(header.before)) {
      update([this](Shared& now) { now.fatal = other_history(settings_.members[member_]); });
      return {};
    }
    const auto append_to = [&](std::optional<ObjectWriter>& writer) -> Result<void> {
      if (!writer) writer.emplace(LOCKSTEP_TRY(create(StoredKind::log, fetched_ + 1)));
      return writer->append(bytes, Position::after(header.after));
    };
    if (!append_to(large_)) large_.reset();
    if (auto appended = append_to(small_); !appended) {
      discard_unstored();
      return appended;
    }
    chain_ = header.after;
    fetched_ = header.after.index;
    return {};
  }

  void discard_unstored() {
    small_.reset();
    large_.reset();
    is_uploading_ = false;
    chain_ = stored_chain_;
    fetched_ = shared().stored->batch;
  }

  Result<void> upload() {
    constexpr std::size_t max_queued_logs = 16;
    if (!small_) return {};
    is_uploading_ = true;
    if (auto stored = small_->store_in(store_); !stored) {
      if (small_->has_failed()) discard_unstored();
      return stored;
    }
    const BackupObject object = small_->object();
    const bool is_full = ++merged_logs_ >= max_merged_logs || (large_ && large_->object().bytes >= full_log_bytes);
    update([&](Shared& now) {
      now.stored = object.last;
      now.log_bytes += object.bytes;
      if (is_full && large_ && merged_logs_ > 1 && queued_.size() < max_queued_logs)
        queued_.push_back(std::move(*large_));
    });
    if (is_full) large_.reset();
    if (!large_) merged_logs_ = 0;
    small_.reset();
    is_uploading_ = false;
    stored_chain_ = chain_;
    return {};
  }

  /// Starts a new backup, or continues one whose next batch the members no longer have.
  Result<void> start_anew(const Shared& now) {
    const BackupOffer* newest = nullptr;
    bool have_all_pruned = true;
    for (std::size_t i = 0; i != now.members.size(); ++i) {
      const BackupOffer* const offer = now.offer(i);
      have_all_pruned = have_all_pruned && offer != nullptr && offer->first_batch > fetched_ + 1;
      if (offer != nullptr && (newest == nullptr || offer->snapshot_batch > newest->snapshot_batch)) newest = offer;
    }
    if (newest == nullptr) return {};
    const bool has_first_batch = !now.stored && choose_member(now, 0);
    const Position start =
        has_first_batch ? Position{} : Position{newest->snapshot_batch, newest->snapshot_seq, newest->snapshot_time_ns};
    if (!has_first_batch && start.batch <= fetched_)
      return fail(
          ErrorCode::incomplete,
          fmt::format("no member has batch {} or a later snapshot; run `lockstep snapshot take`", fetched_ + 1));
    if (now.stored) {
      if (!lost_at_) lost_at_ = BackupClock::now();
      if (!have_all_pruned && BackupClock::now() < *lost_at_ + member_patience) return {};
      LOCKSTEP_TRY(store_gap(fetched_ + 1, start));
      log(LogLevel::warning, "backup",
          "the members have pruned batches that were not copied, so the backup has a gap from {} to {}; continuing "
          "from a new snapshot; raise [backup] keep_bytes to survive a longer outage",
          now.stored->text(), start.text());
    } else {
      if (!has_first_batch) LOCKSTEP_TRY(store_gap(1, start));
      log(LogLevel::info, "backup", "starting {} from {}", store_.location(),
          has_first_batch ? "the first batch" : start.text());
    }
    update([&](Shared& next) {
      next.starts += 1;
      next.stored = start;
      next.is_restorable = has_first_batch;
    });
    stored_chain_.reset();
    discard_unstored();
    return {};
  }

  // The thread that stores snapshots and large logs, and removes objects. Only it uses backup_.

  void maintain() {
    FailureLog snapshots("store a snapshot"), listings("merge and remove old objects");
    for (auto pause = 100ms; sleep_until(BackupClock::now() + pause);) {
      const Result<void> stored = store_snapshot(), tidied = tidy();
      if (shared().is_stopping) return;
      snapshots.note(stored);
      listings.note(tidied);
      pause = stored && tidied ? 100ms : 2000ms;
    }
  }

  /// A restore should not replay much longer than it takes to load the state, nor need an earlier release.
  [[nodiscard]] bool is_snapshot_due(const Shared& now, const BackupOffer& offer) const {
    constexpr std::uint64_t max_batches = 2'000'000;
    constexpr std::int64_t max_age_ns = std::chrono::nanoseconds(24h).count();
    if (offer.snapshot_batch <= snapshot_.last.batch) return false;
    const bool is_upgraded = offer.frozen_batch >= snapshot_.last.batch && offer.snapshot_batch > offer.frozen_batch;
    return !now.is_restorable || is_upgraded || now.log_bytes >= snapshot_.bytes ||
           offer.snapshot_batch - snapshot_.last.batch >= max_batches ||
           offer.snapshot_time_ns - snapshot_.last.time_ns >= max_age_ns;
  }

  Result<void> store_snapshot() {
    const Shared now = shared();
    Result<void> stored;
    for (std::size_t i = 0; i != now.members.size() && now.stored && has_listed_; ++i) {
      if (now.offer(i) == nullptr || !is_snapshot_due(now, *now.offer(i))) continue;
      stored = copy_snapshot(settings_.members[i]);
      if (stored) break;
    }
    return stored;
  }

  Result<void> copy_snapshot(const AdminAddress& member) {
    const std::uint64_t stored_batch = shared().is_restorable ? shared().stored->batch : 0;
    // The member may have replaced its snapshot since its last report.
    const std::string reply = LOCKSTEP_TRY(admin_get(member, "/backup", member_timeout_ms));
    const BackupOffer offer = LOCKSTEP_TRY(BackupOffer::decode(reply));
    if (offer.history != shared().history) return std::unexpected(other_history(member));
    if (offer.last_batch < stored_batch) return fail(ErrorCode::incomplete, member.text() + " is behind the backup");
    const Position position{offer.snapshot_batch, offer.snapshot_seq, offer.snapshot_time_ns};
    auto object = LOCKSTEP_TRY(create(StoredKind::snapshot, position.batch));
    {
      const Descriptor file = LOCKSTEP_TRY(make_anonymous_file());
      for (std::uint64_t offset = 0; offset < offer.snapshot_bytes;) {
        const std::string part = LOCKSTEP_TRY(admin_get(
            member, fmt::format("/backup/snapshot?batch={}&offset={}", position.batch, offset), member_timeout_ms));
        if (part.empty() || shared().is_stopping)
          return fail(ErrorCode::incomplete, member.text() + ": the snapshot is incomplete");
        errno = ENOSPC;  // A short write does not set errno.
        if (::write(file.get(), part.data(), part.size()) != std::ssize(part))
          return system_failure("write", "a temporary file in " + large_temporary_root(), errno);
        LOCKSTEP_TRY(object.append(part, position));
        offset += part.size();
      }
      PosixDisk disk;
      if (const auto intact = verify_snapshot(disk, fmt::format("/proc/self/fd/{}", file.get())); !intact)
        return fail(ErrorCode::corrupt,
                    fmt::format("the snapshot of {} is corrupt: {}", member.text(), intact.error().message));
    }
    // Wait for the logs. They prove that the member continues the stored history.
    for (Shared now = shared(); now.is_restorable && now.stored->batch < offer.last_batch; now = shared())
      if (!sleep_until(BackupClock::now() + 50ms)) return {};
    if (!shared().is_restorable) LOCKSTEP_TRY(extend_gap(position));
    LOCKSTEP_TRY(object.store_in(store_));
    log(LogLevel::info, "backup", "stored the snapshot at {}", position.text());
    snapshot_ = object.object();
    update([](Shared& now) { now.log_bytes = 0; });
    next_listing_ = {};
    return {};
  }

  /// Moves the end of the last gap to `snapshot` if the members replaced the snapshot at which it ends.
  Result<void> extend_gap(const Position& snapshot) {
    LOCKSTEP_TRY(backup_.refresh());
    BackupObject gap;
    for (const BackupObject& each : backup_.objects())
      if (each.kind == StoredKind::gap && each.last.batch > gap.last.batch) gap = each;
    if (gap.last.batch >= snapshot.batch || backup_.can_restore(gap.last)) return {};
    return store_gap(gap.first_batch, snapshot);
  }

  Result<void> tidy() {
    for (std::unique_lock lock(mutex_); !queued_.empty(); queued_.pop_front()) {
      ObjectWriter& large = queued_.front();
      lock.unlock();
      if (auto stored = large.store_in(store_); !stored && !large.has_failed()) return stored;
      next_listing_ = {};
      lock.lock();
    }
    const Shared before = shared();
    if (!before.stored) return {};
    // The logs have reached a snapshot that was stored ahead of them.
    const bool has_caught_up = listed_batch_ < snapshot_.last.batch && before.stored->batch >= snapshot_.last.batch;
    if (BackupClock::now() < next_listing_ && !has_caught_up) return {};
    LOCKSTEP_TRY(backup_.refresh());
    has_listed_ = true;
    listed_batch_ = before.stored->batch;
    snapshot_ = {};
    for (const BackupObject& each : backup_.objects())
      if (each.is_intact(StoredKind::snapshot)) snapshot_ = each;
    const bool is_restorable = backup_.can_restore(*before.stored);
    if (before.is_restorable && !is_restorable)
      log(LogLevel::warning, "backup",
          "{} has lost objects; it can restore {} until the members take their next snapshot", store_.location(),
          backup_.ranges_text());
    update([&](Shared& now) { now.is_restorable = now.starts == before.starts ? is_restorable : now.is_restorable; });
    LOCKSTEP_TRY(remove_expired(*before.stored));
    LOCKSTEP_TRY(remove_redundant());
    next_listing_ = BackupClock::now() + (is_restorable ? listing_period : 5s);
    return {};
  }

  /// Ages count from the end of the backup, so that it is not removed while the cluster is down.
  Result<void> remove_expired(const Position& end) {
    if (settings_.keep_days == 0) return {};
    const double limit_ns = static_cast<double>(end.time_ns) - settings_.keep_days * 86'400e9;
    const auto newest_first = std::views::reverse(backup_.objects());
    const auto found = std::ranges::find_if(newest_first, [&](const BackupObject& each) {
      return each.is_intact(StoredKind::snapshot) && static_cast<double>(each.last.time_ns) <= limit_ns;
    });
    if (found == newest_first.end()) return {};
    const BackupObject kept = *found;
    std::vector<std::string> snapshots, logs;
    for (const BackupObject& each : backup_.objects())
      if (each.last.batch < kept.last.batch)
        (each.kind == StoredKind::snapshot ? snapshots : logs).push_back(each.name());
    if (snapshots.empty() && logs.empty()) return {};
    LOCKSTEP_TRY(backup_.check({kept}));
    const auto checked = std::ranges::find(backup_.objects(), kept.name(), &BackupObject::name);
    if (checked == backup_.objects().end()) return {};
    if (!checked->damage.empty())
      return fail(ErrorCode::corrupt,
                  fmt::format("{}: {}; nothing before it is removed until a later snapshot is old enough",
                              store_.path_of(kept.name()), checked->damage));
    LOCKSTEP_TRY(store_gap(1, kept.last));
    LOCKSTEP_TRY(store_.remove(snapshots));
    LOCKSTEP_TRY(store_.remove(logs));
    log(LogLevel::info, "backup", "removed {} before {}", pluralize(snapshots.size() + logs.size(), "object"),
        kept.last.text());
    return {};
  }

  /// Removes each log that an earlier one in the listing contains, after reading that one. All processes see the same
  /// order, so two of them cannot remove each other's copy. Also removes uploads that were abandoned.
  Result<void> remove_redundant() {
    std::vector<std::string> names;
    for (std::set<std::string> read;;) {
      names.clear();
      std::vector<BackupObject> unread;
      const BackupObject* covering = nullptr;
      for (const BackupObject& each : backup_.objects()) {
        if (each.kind != StoredKind::log) continue;
        if (covering != nullptr && each.last.batch <= covering->last.batch) {
          names.push_back(each.name());
          if (read.insert(covering->name()).second) unread.push_back(*covering);
        } else if (each.damage.empty()) {
          covering = &each;
        }
      }
      if (unread.empty()) break;
      LOCKSTEP_TRY(backup_.check(std::move(unread)));
    }
    if (BackupClock::now() >= unfinished_at_ + upload_patience) {
      for (const BackupStore::File& file : backup_.unfinished())
        if (std::ranges::count(unfinished_, file) != 0) names.push_back(file.name);
      unfinished_ = backup_.unfinished();
      unfinished_at_ = BackupClock::now();
    }
    return store_.remove(names);
  }

  const BackupSettings& settings_;
  BackupStore& store_;
  const std::uint64_t client_ = xxh3_64(std::as_bytes(std::span(settings_.location))) | 1U;
  const std::uint16_t writer_ = static_cast<std::uint16_t>(std::random_device()());

  std::mutex mutex_;  // Guards the next three fields.
  Shared shared_;
  std::list<ObjectWriter> queued_;  // Large logs that wait to be stored.
  bool has_copied_last_ = false;
  std::condition_variable changed_;

  // Used by copy().
  std::size_t member_ = 0;
  std::uint64_t resumed_ = 0;  // The last batch that an earlier run stored.
  std::uint64_t fetched_ = 0;
  std::optional<JournalPosition> chain_, stored_chain_;  // After the fetched and the stored batches, if known.
  std::optional<ObjectWriter> small_, large_;
  std::size_t merged_logs_ = 0;
  bool is_uploading_ = false;  // small_ is complete, and has to be stored before more is fetched.
  std::optional<BackupClock::time_point> lost_at_;

  // Used by maintain().
  Backup backup_;
  BackupObject snapshot_;  // The newest.
  bool has_listed_ = false;
  std::uint64_t listed_batch_ = 0;
  BackupClock::time_point next_listing_;
  std::vector<BackupStore::File> unfinished_;
  BackupClock::time_point unfinished_at_ = BackupClock::now() - upload_patience;
};

}  // namespace

Result<void> run_backup(const BackupSettings& settings) {
  const auto scratch = LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-backup"));
  BackupStore store(settings.location);
  return BackupAgent(settings, store, LOCKSTEP_TRY(Backup::open(store, scratch.path() + "/objects"))).run();
}

}  // namespace lockstep
