// SPDX-License-Identifier: Apache-2.0
#include "backup/agent.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <condition_variable>
#include <future>
#include <mutex>
#include <ranges>
#include <set>
#include <thread>

#include "base/log.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

using StoredKind = BackupObject::Kind;

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t minute_ns = 60 * second_ns;
constexpr std::int64_t day_ns = 86'400 * second_ns;
constexpr std::int64_t upload_period_ns = second_ns / 2;
constexpr std::int64_t retry_pause_ns = 2 * second_ns;
constexpr int min_timeout_ms = 2500;
constexpr int max_timeout_ms = 40'000;

class ThreadWorker final : public BackupWorker {
 public:
  void start(Job job) override {
    const std::lock_guard lock(mutex_);
    task_ = Task(std::move(job));
    result_ = task_.get_future();
    has_task_.notify_one();
  }
  std::optional<Result<void>> take_result() override {
    if (result_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return std::nullopt;
    return result_.get();
  }

 private:
  using Task = std::packaged_task<Result<void>()>;

  void run(const std::stop_token& stop) {
    while (true) {
      std::unique_lock lock(mutex_);
      if (!has_task_.wait(lock, stop, [this] { return task_.valid(); })) return;
      Task task = std::move(task_);
      lock.unlock();
      task();
    }
  }

  std::future<Result<void>> result_;
  std::mutex mutex_;  // Guards task_.
  std::condition_variable_any has_task_;
  Task task_;
  std::jthread thread_{std::bind_front(&ThreadWorker::run, this)};
};

/// Returns true if `condition` has held for `duration_ns`. `since_ns` remembers when it began.
bool has_lasted(bool condition, std::optional<std::int64_t>& since_ns, std::int64_t duration_ns, std::int64_t now_ns) {
  if (!condition) since_ns.reset();
  if (condition && !since_ns) since_ns = now_ns;
  return condition && now_ns - *since_ns >= duration_ns;
}

// The functions up to the next section run in jobs.

Result<void> store_empty(BackupStore& store, BackupObject object, const Position& last) {
  auto writer = LOCKSTEP_TRY(ObjectWriter::create(std::move(object)));
  LOCKSTEP_TRY(writer.append("", last));
  return writer.store_in(store);
}

/// Appends a chunk to `log`, which is created from `object` if it is unset. After an error, `log` is unset.
Result<void> append_chunk(std::optional<ObjectWriter>& log, const BackupObject& object, std::string_view chunk,
                          const ChunkHeader& header) {
  if (!log) log.emplace(LOCKSTEP_TRY(ObjectWriter::create(object)));
  auto appended = log->append(chunk, Position::after(header.after));
  if (!appended) log.reset();
  return appended;
}

/// Decodes a member's reply to a request for the batches from `log.first_batch` on.
Result<Chunk> check_chunk(const std::string& bytes, const BackupObject& log) {
  Chunk chunk = LOCKSTEP_TRY(Chunk::decode(std::as_bytes(std::span(bytes))));
  if (chunk.header.history == log.history && chunk.header.before.index + 1 == log.first_batch) return chunk;
  return fail(ErrorCode::incomplete, "the member has sent other batches than were requested");
}

/// Returns the names of the attachments that describe nothing from batch `first_batch` on.
std::vector<std::string> attachments_before(const Backup& backup, std::uint64_t first_batch) {
  const auto is_of_release = [](const BackupObject& each) {
    return each.kind == StoredKind::release || each.kind == StoredKind::executable;
  };
  std::uint64_t oldest_release = 0;
  for (const BackupObject& each : backup.attachments())
    if (is_of_release(each) && each.first_batch <= first_batch)
      oldest_release = std::max(oldest_release, each.label_number());

  std::vector<std::string> names;
  for (const BackupObject& each : backup.attachments())
    if (is_of_release(each) ? each.label_number() < oldest_release : each.last.batch < first_batch)
      names.push_back(each.name());
  return names;
}

/// Moves the end of the last gap to `snapshot` if the members have replaced the snapshot at which it ends.
Result<void> extend_gap(const Backup& backup, BackupStore& store, const BackupObject& snapshot) {
  BackupObject gap;
  for (const BackupObject& each : backup.objects())
    if (each.kind == StoredKind::gap && each.last.batch > gap.last.batch) gap = each;
  if (gap.last.batch >= snapshot.last.batch || backup.can_restore(gap.last)) return {};
  return store_empty(
      store, {.kind = gap.kind, .first_batch = gap.first_batch, .history = gap.history, .writer = snapshot.writer},
      snapshot.last);
}

/// Removes all that precedes the newest snapshot for which `is_expired` is true, after reading that snapshot. `start`
/// is the gap that will mark the new start of the backup.
Result<void> remove_expired(Backup& backup, BackupStore& store, const BackupObject& start,
                            const std::function<bool(const BackupObject&)>& is_expired) {
  const auto newest_first = std::views::reverse(backup.objects());
  const auto found = std::ranges::find_if(
      newest_first, [&](const BackupObject& each) { return each.is_intact(StoredKind::snapshot) && is_expired(each); });
  if (found == newest_first.end()) return {};
  // check() may replace the objects. NOLINTNEXTLINE(performance-unnecessary-copy-initialization)
  const BackupObject kept = *found;
  std::vector<std::string> snapshots;
  std::vector<std::string> logs;
  for (const BackupObject& each : backup.objects()) {
    std::vector<std::string>& names = each.kind == StoredKind::snapshot ? snapshots : logs;
    if (each.last.batch < kept.last.batch) names.push_back(each.name());
  }
  if (snapshots.empty() && logs.empty()) return {};
  LOCKSTEP_TRY(backup.check({kept}));
  const auto checked = std::ranges::find(backup.objects(), kept.name(), &BackupObject::name);
  if (checked == backup.objects().end()) return {};
  if (!checked->damage.empty())
    return fail(ErrorCode::corrupt,
                fmt::format("{}: {}; nothing before it is removed until a later snapshot is old enough",
                            store.path_of(kept.name()), checked->damage));
  LOCKSTEP_TRY(store_empty(store, start, kept.last));
  LOCKSTEP_TRY(store.remove(snapshots));
  LOCKSTEP_TRY(store.remove(logs));
  LOCKSTEP_TRY(store.remove(attachments_before(backup, kept.last.batch)));
  log(LogLevel::info, "backup", "removed {} before {}", pluralize(snapshots.size() + logs.size(), "object"),
      kept.last.text());
  return backup.refresh();
}

/// Returns the intact logs that together hold all batches of `log`, or nothing if some batch is missing.
std::vector<BackupObject> replacements_of(const Backup& backup, const BackupObject& log) {
  std::vector<BackupObject> logs = backup.logs_after(log.first_batch - 1);
  const auto last =
      std::ranges::find_if(logs, [&](const BackupObject& each) { return each.last.batch >= log.last.batch; });
  logs.erase(last == logs.end() ? logs.begin() : last + 1, logs.end());
  return logs;
}

/// Returns each log that an earlier one in the listing contains, and each damaged log that has been replaced. It first
/// reads the logs that stay. All processes see the same order, so two of them cannot remove each other's copy.
Result<std::vector<std::string>> find_redundant(Backup& backup) {
  for (std::set<std::string> read;;) {
    std::vector<std::string> names;
    std::vector<BackupObject> unread;
    const BackupObject* covering = nullptr;
    for (const BackupObject& each : backup.objects()) {
      if (each.kind != StoredKind::log) continue;
      std::vector<BackupObject> kept;
      if (!each.damage.empty()) {
        kept = replacements_of(backup, each);
      } else if (covering != nullptr && each.last.batch <= covering->last.batch) {
        kept = {*covering};
      } else {
        covering = &each;
      }
      if (!kept.empty()) names.push_back(each.name());
      for (const BackupObject& other : kept)
        if (read.insert(other.name()).second) unread.push_back(other);
    }
    if (unread.empty()) return names;
    LOCKSTEP_TRY(backup.check(std::move(unread)));
  }
}

}  // namespace

// The agent as a whole.

std::unique_ptr<BackupWorker> BackupWorker::on_thread() {
  return std::make_unique<ThreadWorker>();
}

void BackupAgent::Attempts::note(const Result<void>& result, std::int64_t now_ns) {
  if (result) {
    if (warn_at_ns_) log(LogLevel::info, "backup", "can {} again", task_);
    warn_at_ns_.reset();
    return;
  }
  retry_at_ns_ = now_ns + retry_pause_ns;
  if (now_ns < warn_at_ns_) return;
  log(LogLevel::warning, "backup", "cannot {}: {}; retrying", task_, result.error().message);
  warn_at_ns_ = now_ns + 10 * second_ns;
}

BackupAgent::BackupAgent(BackupEnvironment environment, const BackupPolicy& policy)
    : env_(std::move(environment)),
      policy_(policy),
      archive_{.backup = Backup(env_.store, env_.scratch), .worker = env_.make_worker()} {
  for (const std::string& name : env_.members)
    members_.push_back(
        {.reports = Attempts("read from " + name), .timeout_ms = min_timeout_ms, .worker = env_.make_worker()});
  tail_.worker = env_.make_worker();
  run(Archive::State::opening, [&archive = archive_]() -> Result<void> {
    LOCKSTEP_TRY(archive.backup.refresh());
    // Reading the last object may show that it is damaged, which moves the end back.
    while (archive.listed != archive.backup.intact_end()) {
      archive.listed = archive.backup.intact_end();
      archive.listed_chain = LOCKSTEP_TRY(archive.backup.read_position(archive.listed.batch));
    }
    return {};
  });
}

bool BackupAgent::poll() {
  if (outcome_) return false;
  now_ns_ = env_.clock.steady_ns();
  const bool is_complete = has_last_round_ && !find_missing_executable();
  if (stopped_at_ns_ && (!stored_ || is_complete || now_ns_ >= *stopped_at_ns_ + 5 * second_ns)) {
    finish({});
    return true;
  }
  bool has_moved = poll_archive();
  if (archive_.state == Archive::State::opening) return has_moved;
  for (std::size_t member = 0; member != members_.size() && !outcome_; ++member) has_moved |= poll_report(member);
  if (!outcome_ && !has_last_round_) has_moved |= poll_tail();
  return has_moved;
}

void BackupAgent::stop() {
  if (!stopped_at_ns_) stopped_at_ns_ = env_.clock.steady_ns();
}

void BackupAgent::finish(const Result<void>& outcome) {
  outcome_ = outcome;
  if (outcome && stored_)
    log(LogLevel::info, "backup", "stopped; {} ends at {}", env_.store.location(), stored_->text());
}

BackupObject BackupAgent::new_object(StoredKind kind, std::uint64_t first_batch) const {
  return {.kind = kind, .first_batch = first_batch, .history = *history_, .writer = env_.writer};
}

/// Returns a function with which a job makes the request.
std::function<Result<std::string>()> BackupAgent::request(std::size_t member, std::string path) const {
  return std::bind_front(env_.get, member, std::move(path), members_[member].timeout_ms);
}

void BackupAgent::note_reply(std::size_t member, const Result<void>& result) {
  int& timeout_ms = members_[member].timeout_ms;
  timeout_ms = std::clamp(result ? timeout_ms / 8 * 7 : timeout_ms * 2, min_timeout_ms, max_timeout_ms);
}

// Reports.

/// Returns the journal time after which the backup needs another snapshot.
std::int64_t BackupAgent::snapshot_period_ns() const {
  if (policy_.keep_days == 0 || policy_.keep_days >= 1) return day_ns;
  return static_cast<std::int64_t>(policy_.keep_days * static_cast<double>(day_ns));
}

bool BackupAgent::poll_report(std::size_t index) {
  Member& member = members_[index];
  if (member.is_asking) {
    const auto result = member.worker->take_result();
    if (result) take_offer(index, *result);
    return result.has_value();
  }
  if (now_ns_ < member.due_ns) return false;
  std::string path = "/backup";
  // A member of another cluster must not keep batches for this backup, so it must have made an offer first.
  if (stored_ && member.offer) {
    const bool fills_hole = archive_.copy && archive_.copy->kind == StoredKind::log;
    const Position& complete = fills_hole ? archive_.copy->after : *stored_;
    const std::uint64_t client = xxh3_64(std::as_bytes(std::span(env_.store.location()))) | 1U;
    path += fmt::format("?client={}&stored={}&time={}&restorable={:d}", client, complete.batch, complete.time_ns,
                        is_restorable_);
    member.has_reported = true;
    // Objects expire only up to a snapshot, and a member with little traffic may take none for years.
    const bool is_snapshot_old = stored_->time_ns - member.offer->snapshot_time_ns > snapshot_period_ns();
    if (policy_.keep_days != 0 && is_snapshot_old && now_ns_ >= member.snapshot_request_due_ns) {
      path += "&take_snapshot=1";
      member.snapshot_request_due_ns = now_ns_ + std::clamp(snapshot_period_ns(), 10 * second_ns, 60 * minute_ns);
    }
  }
  member.reported_batch = stored_ ? stored_->batch : 0;
  member.is_asking = true;
  member.worker->start([get = request(index, path), &reply = member.reply]() -> Result<void> {
    const auto body = LOCKSTEP_TRY(get());
    reply = LOCKSTEP_TRY(BackupOffer::decode(body));
    return {};
  });
  return true;
}

void BackupAgent::take_offer(std::size_t index, const Result<void>& result) {
  Member& member = members_[index];
  member.is_asking = false;
  member.due_ns = now_ns_ + (result && !member.has_reported ? second_ns / 10 : second_ns);
  member.offer.reset();
  member.denial.reset();
  note_reply(index, result);
  if (result && history_.value_or(member.reply.history) != member.reply.history)
    return finish(
        fail(ErrorCode::incompatible,
             fmt::format("{} has another history than the backup in {}; a new or restored cluster needs a new location",
                         env_.members[index], env_.store.location())));
  if (result) {
    history_ = member.reply.history;
    was_admitted_ = true;
    member.offer = member.reply;
    member.is_behind = member.reply.last_batch < member.reported_batch;
  } else if (result.error().code == ErrorCode::usage) {
    member.denial = result.error();
  }
  if (!result || member.is_behind) member.is_compared = false;
  if (const Result<void> usable = check_members(); !usable) return finish(usable);
  member.reports.note(result, now_ns_);
}

/// Fails if all members have been unusable for too long, for a reason that only an operator can remove.
Result<void> BackupAgent::check_members() {
  // A new token reaches the members and this process at different times.
  const bool all_deny = std::ranges::all_of(members_, [](const Member& each) { return each.denial.has_value(); });
  if (has_lasted(all_deny, denied_since_ns_, was_admitted_ ? 10 * minute_ns : 0, now_ns_))
    return std::unexpected(*members_.front().denial);

  // Members that replay their journals or lack a leader are behind for a while.
  std::uint64_t last_batch = 0;
  std::size_t behind = 0;
  for (const Member& member : members_) {
    if (!member.offer) continue;
    last_batch = std::max(last_batch, member.offer->last_batch);
    behind += member.is_behind ? 1 : 0;
  }
  const bool has_ended = has_lasted(behind == members_.size(), behind_since_ns_, 10 * minute_ns, now_ns_);
  if (behind == 0 || std::ranges::any_of(members_, [](const Member& each) { return each.offer && !each.is_behind; }))
    return {};
  const Result<void> rolled_back =
      fail(ErrorCode::incomplete,
           fmt::format("the members end at batch {}, but the backup has batch {}; if the cluster was rolled back, "
                       "it needs a new location",
                       last_batch, stored_->batch));
  if (has_ended) return rolled_back;
  tail_.fetches.note(rolled_back, now_ns_);
  return {};
}

// The tail.

bool BackupAgent::poll_tail() {
  using enum Tail::State;
  if (tail_.state == waiting) {
    if (now_ns_ < tail_.due_ns && !stopped_at_ns_) return false;
    begin_round();
    return true;
  }
  const auto result = tail_.worker->take_result();
  if (!result) return false;
  switch (tail_.state) {
    case comparing:
      take_compared_end(*result);
      break;
    case fetching:
      take_chunk(*result);
      break;
    case storing_log:
      take_stored_log(*result);
      break;
    case storing_gap:
      take_stored_gap(*result);
      break;
    case waiting:
      break;
  }
  return true;
}

void BackupAgent::begin_round() {
  tail_.began_ns = now_ns_;
  tail_.due_ns = now_ns_ + (stored_ ? upload_period_ns : second_ns / 20);
  tail_.failed_fetches = 0;
  if (tail_.log) return store_log();  // The last attempt has failed.
  if (stored_chain_ && choose_member(stored_chain_->index) && needs_comparison()) return compare_end();
  if (stored_) return fetch_chunk();
  if (!choose_member(0)) return begin_gap();
  log(LogLevel::info, "backup", "starting {} from the first batch", env_.store.location());
  stored_ = Position{};
  is_restorable_ = true;
  fetch_chunk();
}

void BackupAgent::end_round() {
  tail_.state = Tail::State::waiting;
  has_last_round_ = stopped_at_ns_ && tail_.began_ns >= *stopped_at_ns_;
}

std::uint64_t BackupAgent::fetched_batch() const {
  if (tail_.fetched) return tail_.fetched->index;
  return stored_ ? stored_->batch : 0;
}

/// Selects the current or else the next member that has not pruned the next batch, and has at least `last_batch`.
bool BackupAgent::choose_member(std::uint64_t last_batch) {
  for (std::size_t i = 0; i != members_.size(); ++i) {
    const std::size_t member = (tail_.member + i) % members_.size();
    const std::optional<BackupOffer>& offer = members_[member].offer;
    if (!offer || offer->first_batch > fetched_batch() + 1 || offer->last_batch < last_batch) continue;
    tail_.member = member;
    return true;
  }
  return false;
}

/// Each chunk shows whether the member has the history of the backup. A member that was rolled back may send none,
/// because it may have written exactly as many batches as it has lost.
bool BackupAgent::needs_comparison() const {
  const Member& member = members_[tail_.member];
  const std::uint64_t end = stored_chain_->index;
  return !member.is_compared && member.offer->first_batch <= end && member.offer->last_batch == end;
}

/// Fetches the last batch of the backup again.
void BackupAgent::compare_end() {
  members_[tail_.member].is_compared = true;
  tail_.state = Tail::State::comparing;
  tail_.chunk.reset();

  const std::uint64_t end = stored_chain_->index;
  const auto get = request(tail_.member, fmt::format("/backup/log?from={0}&to={0}", end));
  tail_.worker->start([get, object = new_object(StoredKind::log, end), &tail = tail_]() -> Result<void> {
    const std::string bytes = LOCKSTEP_TRY(get());
    if (!bytes.empty()) tail.chunk = LOCKSTEP_TRY(check_chunk(bytes, object)).header;
    return {};
  });
}

void BackupAgent::take_compared_end(const Result<void>& result) {
  if (tail_.chunk && tail_.chunk->after != *stored_chain_) return finish(differs_at(stored_chain_->index));

  note_reply(tail_.member, result);
  if (!tail_.chunk) members_[tail_.member].is_compared = false;
  fetch_chunk();
}

std::unexpected<Error> BackupAgent::differs_at(std::uint64_t batch) const {
  return fail(
      ErrorCode::incompatible,
      fmt::format(
          "{} has another batch {} than the backup in {}, so the cluster was rolled back; it needs a new location",
          env_.members[tail_.member], batch, env_.store.location()));
}

void BackupAgent::fetch_chunk() {
  const std::uint64_t next = fetched_batch() + 1;
  const bool is_offered =
      std::ranges::any_of(members_, [&](const Member& each) { return each.offer && each.offer->last_batch >= next; });
  if (!choose_member(is_offered ? next : 0)) return tail_.log ? store_log() : begin_gap();
  tail_.blocked_since_ns.reset();
  tail_.state = Tail::State::fetching;
  tail_.chunk.reset();
  const auto get = request(tail_.member, fmt::format("/backup/log?from={}", next));
  tail_.worker->start([get, object = new_object(StoredKind::log, next), &tail = tail_]() -> Result<void> {
    const std::string bytes = LOCKSTEP_TRY(get());
    if (bytes.empty()) return {};
    const Chunk chunk = LOCKSTEP_TRY(check_chunk(bytes, object));
    for (BackupObject& mark : marks_of(chunk)) {
      mark.history = object.history;
      mark.writer = object.writer;
      tail.marks.push_back(std::move(mark));
    }

    static_cast<void>(append_chunk(tail.merged_log, object, bytes, chunk.header));  // Without it, the small logs stay.
    tail.chunk = chunk.header;
    return append_chunk(tail.log, object, bytes, chunk.header);
  });
}

void BackupAgent::take_chunk(const Result<void>& result) {
  const std::optional<ChunkHeader>& chunk = tail_.chunk;
  const std::optional<JournalPosition>& expected = tail_.fetched ? tail_.fetched : stored_chain_;
  if (chunk && expected && chunk->before != *expected) return finish(differs_at(expected->index));
  if (!result && result.error().code == ErrorCode::incompatible) return finish(result);
  note_reply(tail_.member, result);
  bool fetches_more = false;
  if (result) {
    if (chunk) tail_.fetched = chunk->after;
    if (!members_[tail_.member].is_behind) tail_.fetches.note({}, now_ns_);
    fetches_more = chunk && chunk->bytes >= full_chunk_bytes && tail_.log->object().bytes < policy_.merged_log_bytes;
    if (fetches_more) tail_.due_ns = now_ns_;
  } else {
    if (chunk) discard_fetched();
    tail_.member = (tail_.member + 1) % members_.size();
    tail_.failed_fetches += 1;
    fetches_more = tail_.failed_fetches < members_.size();
    if (!fetches_more || now_ns_ >= tail_.began_ns + retry_pause_ns) tail_.fetches.note(result, now_ns_);
  }
  if (fetches_more && now_ns_ < tail_.began_ns + retry_pause_ns) return fetch_chunk();
  if (tail_.log) return store_log();
  end_round();
}

void BackupAgent::discard_fetched() {
  tail_.log.reset();
  tail_.marks.clear();
  tail_.merged_log.reset();
  tail_.merged_logs = 0;
  tail_.fetched.reset();
}

void BackupAgent::store_log() {
  LOCKSTEP_ASSERT(tail_.log->object().first_batch == stored_->batch + 1, "a log must continue the end of the backup");
  tail_.state = Tail::State::storing_log;
  tail_.worker->start([&tail = tail_, &store = env_.store]() -> Result<void> {
    for (; !tail.marks.empty(); tail.marks.pop_back())
      LOCKSTEP_TRY(store_empty(store, tail.marks.back(), tail.marks.back().last));
    return tail.log->store_in(store);
  });
}

void BackupAgent::take_stored_log(const Result<void>& result) {
  constexpr std::size_t max_queued_logs = 16;
  tail_.uploads.note(result, now_ns_);
  if (!result) {
    if (tail_.log->has_failed()) discard_fetched();
    tail_.due_ns = now_ns_ + upload_period_ns;
    return end_round();
  }
  stored_ = tail_.log->object().last;
  stored_chain_ = tail_.fetched;
  LOCKSTEP_ASSERT(*stored_ == Position::after(*stored_chain_), "a log must end with the last fetched batch");
  log_bytes_ += tail_.log->object().bytes;
  tail_.log.reset();
  tail_.fetched.reset();
  tail_.merged_logs += 1;
  if (!tail_.merged_log) {
    discard_fetched();
  } else if (tail_.merged_logs >= policy_.merged_logs || tail_.merged_log->object().bytes >= policy_.merged_log_bytes) {
    if (tail_.merged_logs > 1 && archive_.merged_logs.size() < max_queued_logs)
      archive_.merged_logs.push_back(std::move(*tail_.merged_log));
    discard_fetched();
  }
  end_round();
}

/// Skips to the members' newest snapshot, because none of them offers the next batch.
void BackupAgent::begin_gap() {
  const std::uint64_t next = fetched_batch() + 1;
  const BackupOffer* newest = nullptr;
  bool have_all_pruned = true;
  for (const Member& member : members_) {
    have_all_pruned = have_all_pruned && member.offer && member.offer->first_batch > next;
    if (member.offer && (newest == nullptr || member.offer->snapshot_batch > newest->snapshot_batch))
      newest = &*member.offer;
  }
  // A silent or lagging member may still have the batch.
  const bool has_waited = has_lasted(newest != nullptr, tail_.blocked_since_ns, 10 * second_ns, now_ns_);
  if (newest == nullptr) return end_round();
  if (newest->snapshot_batch < next) {
    tail_.fetches.note(
        fail(ErrorCode::incomplete,
             fmt::format("no member has batch {} or a later snapshot; run `lockstep cluster snapshot`", next)),
        now_ns_);
    return end_round();
  }
  if (stored_ && !have_all_pruned && !has_waited) return end_round();
  tail_.state = Tail::State::storing_gap;
  tail_.gap_end = {newest->snapshot_batch, newest->snapshot_seq, newest->snapshot_time_ns};
  tail_.worker->start(
      std::bind_front(store_empty, std::ref(env_.store), new_object(StoredKind::gap, next), tail_.gap_end));
}

void BackupAgent::take_stored_gap(const Result<void>& result) {
  tail_.uploads.note(result, now_ns_);
  if (!result) return end_round();
  if (stored_)
    log(LogLevel::warning, "backup",
        "the members have pruned batches that were not copied, so the backup has a gap from {} to {}; continuing "
        "from a new snapshot; raise [backup] keep_bytes to survive a longer outage",
        stored_->text(), tail_.gap_end.text());
  else
    log(LogLevel::info, "backup", "starting {} from {}", env_.store.location(), tail_.gap_end.text());
  stored_ = tail_.gap_end;
  stored_chain_.reset();
  is_restorable_ = false;
  gaps_ += 1;
  discard_fetched();
  end_round();
}

// The archive.

bool BackupAgent::poll_archive() {
  if (!archive_.has_job) return archive_.copy ? continue_copy() : begin_task();
  const auto result = archive_.worker->take_result();
  if (!result) return false;
  archive_.has_job = false;
  take_archive_result(*result);
  return true;
}

void BackupAgent::run(Archive::State state, BackupWorker::Job job) {
  LOCKSTEP_ASSERT(!archive_.has_job, "the archive must run one job at a time");
  archive_.state = state;
  archive_.has_job = true;
  archive_.worker->start(std::move(job));
}

void BackupAgent::take_archive_result(const Result<void>& result) {
  using enum Archive::State;
  switch (archive_.state) {
    case opening:
      return take_opened(result);
    case listing:
      return take_listing(result);
    case removing:
      archive_.state = waiting;
      return archive_.removals.note(result, now_ns_);
    case storing_merged_log:
      archive_.state = waiting;
      if (result) archive_.listing_due_ns = now_ns_;
      if (result || archive_.merged_logs.front().has_failed()) archive_.merged_logs.pop_front();
      return archive_.merges.note(result, now_ns_);
    case fetching_hole:
    case fetching_executable:
    case choosing_snapshot:
    case fetching_snapshot:
    case comparing:
    case storing_copy:
      return take_copy_step(result);
    case waiting:
    case awaiting_logs:
      LOCKSTEP_ASSERT(false, "a state that waits must have no job");
  }
}

void BackupAgent::take_opened(const Result<void>& result) {
  if (!result) return finish(result);
  archive_.state = Archive::State::waiting;
  note_listed_executables();
  const Backup& backup = archive_.backup;
  for (const BackupObject& each : backup.objects()) {
    history_ = each.history;
    log_bytes_ = each.kind == StoredKind::snapshot ? 0 : log_bytes_ + each.bytes;
    if (!each.damage.empty())
      log(LogLevel::warning, "backup", "cannot use {}, because {}", env_.store.path_of(each.name()), each.damage);
  }
  if (archive_.listed.batch == 0) return;
  stored_ = archive_.listed;
  stored_chain_ = archive_.listed_chain;
  is_restorable_ = backup.can_restore(*stored_);
  log(LogLevel::info, "backup", "continuing {} after {}", env_.store.location(), stored_->text());
}

/// Starts the most urgent task. Returns false if there is none.
bool BackupAgent::begin_task() {
  using enum Archive::State;
  if (!stored_) return false;
  if (stopped_at_ns_) return begin_executable();
  if (now_ns_ >= archive_.listing_due_ns || archive_.listed_gaps != gaps_) {
    if (!archive_.listings.is_due(now_ns_)) return false;
    archive_.listed = *stored_;
    archive_.listed_chain = stored_chain_;
    archive_.listed_gaps = gaps_;
    run(listing, [&backup = archive_.backup] { return backup.refresh(); });
    return true;
  }
  if (!archive_.merged_logs.empty() && archive_.merges.is_due(now_ns_)) {
    run(storing_merged_log, [&log = archive_.merged_logs.front(), &store = env_.store] { return log.store_in(store); });
    return true;
  }
  // The search reads the whole listing.
  if (now_ns_ < archive_.search_due_ns) return false;
  archive_.search_due_ns = now_ns_ + second_ns / 10;
  for (std::size_t i = 0; i != members_.size(); ++i) {
    const std::size_t index = (archive_.next_member + i) % members_.size();
    const Member& member = members_[index];
    if (!member.offer || member.is_behind) continue;
    if (const auto hole = archive_.holes.is_due(now_ns_) ? find_hole(*member.offer) : std::nullopt) {
      archive_.copy = {.kind = StoredKind::log, .member = index, .after = hole->after, .last_batch = hole->last_batch};
      archive_.state = fetching_hole;
      return true;
    }
    if (archive_.snapshots.is_due(now_ns_) && is_snapshot_due(*member.offer)) {
      archive_.copy = {.kind = StoredKind::snapshot, .member = index};
      archive_.state = choosing_snapshot;
      return true;
    }
  }
  return begin_executable();
}

void BackupAgent::note_listed_executables() {
  const Backup& backup = archive_.backup;
  archive_.stored_executables.clear();
  for (const BackupObject& each : backup.attachments())
    if (each.is_intact(StoredKind::executable)) archive_.stored_executables.insert(each.label);

  archive_.first_batch = 0;
  for (const BackupObject& each : backup.objects())
    if (each.kind == StoredKind::gap && each.first_batch == 1)
      archive_.first_batch = std::max(archive_.first_batch, each.last.batch);
}

/// Prefers the newest release, because a restore needs its executable.
std::optional<BackupAgent::Copy> BackupAgent::find_missing_executable() const {
  for (std::size_t i = 0; i != members_.size(); ++i) {
    const std::size_t index = (archive_.next_member + i) % members_.size();
    if (!members_[index].offer) continue;

    for (const OfferedExecutable& each : std::views::reverse(members_[index].offer->executables))
      if (each.last_batch >= archive_.first_batch && !archive_.stored_executables.contains(each.label()))
        return Copy{.kind = StoredKind::executable, .member = index, .executable = each};
  }
  return std::nullopt;
}

bool BackupAgent::begin_executable() {
  if (!archive_.executables.is_due(now_ns_)) return false;
  archive_.copy = find_missing_executable();
  if (archive_.copy) archive_.state = Archive::State::fetching_executable;
  return archive_.copy.has_value();
}

void BackupAgent::take_listing(const Result<void>& result) {
  archive_.state = Archive::State::waiting;
  archive_.listing_due_ns = now_ns_;
  archive_.listings.note(result, now_ns_);
  if (!result) return;
  note_listed_executables();
  if (archive_.listed_gaps == gaps_) {
    const bool is_restorable = archive_.backup.can_restore(archive_.listed);
    if (is_restorable_ && !is_restorable)
      log(LogLevel::warning, "backup",
          "{} has lost objects, and can restore {}; copying again what the members still have", env_.store.location(),
          archive_.backup.ranges_text());
    is_restorable_ = is_restorable;
  }
  archive_.listing_due_ns = now_ns_ + (is_restorable_ ? minute_ns : 5 * second_ns);
  begin_removal();
}

void BackupAgent::begin_removal() {
  // An upload that has not grown for ten minutes was abandoned.
  std::vector<std::string> abandoned;
  if (!archive_.unfinished_at_ns || now_ns_ >= *archive_.unfinished_at_ns + 10 * minute_ns) {
    for (const BackupStore::File& file : archive_.backup.unfinished())
      if (std::ranges::count(archive_.unfinished, file) != 0) abandoned.push_back(file.name);
    archive_.unfinished = archive_.backup.unfinished();
    archive_.unfinished_at_ns = now_ns_;
  }
  // A snapshot must be old by two independent measures, so that no single wrong clock can remove recent history. The
  // journal's timestamps also keep the backup of a cluster that is down.
  const double keep_ns = policy_.keep_days * static_cast<double>(day_ns);
  const auto is_expired = [keep_ns, end_ns = archive_.listed.time_ns,
                           now_ns = env_.clock.real_ns()](const BackupObject& snapshot) {
    const double journal_age_ns = static_cast<double>(end_ns) - static_cast<double>(snapshot.last.time_ns);
    const double file_age_ns = static_cast<double>(now_ns) - static_cast<double>(snapshot.stored_ns);
    return keep_ns != 0 && std::min(journal_age_ns, file_age_ns) >= keep_ns;
  };
  run(Archive::State::removing,
      [=, start = new_object(StoredKind::gap, 1), &backup = archive_.backup, &store = env_.store]() -> Result<void> {
        const Result<void> expired = remove_expired(backup, store, start, is_expired);
        const auto redundant = LOCKSTEP_TRY(find_redundant(backup));
        LOCKSTEP_TRY(store.remove(redundant));
        LOCKSTEP_TRY(store.remove(abandoned));
        return expired;
      });
}

/// Returns batches that the backup lacks and the member has. The backup knows the chain hash of the last one.
std::optional<Backup::Hole> BackupAgent::find_hole(const BackupOffer& offer) const {
  const Backup& backup = archive_.backup;
  std::vector<Position> starts;
  for (const Backup::Hole& hole : backup.holes())
    if (hole.kind == StoredKind::log) starts.push_back(hole.after);
  starts.push_back(backup.intact_end());
  // The member's snapshot can replace all earlier objects, if the logs after it are complete.
  if (!is_restorable_) starts.push_back({offer.snapshot_batch, offer.snapshot_seq, offer.snapshot_time_ns});
  for (Position after : starts) {
    if (const auto logs = backup.logs_after(after.batch); !logs.empty()) after = logs.back().last;
    const auto next = std::ranges::find_if(backup.objects(), [&](const BackupObject& each) {
      return each.is_intact(StoredKind::log) && each.first_batch > after.batch;
    });
    const std::uint64_t listed_batch = archive_.listed_chain ? archive_.listed_chain->index : 0;
    const std::uint64_t last_batch = next != backup.objects().end() ? next->first_batch - 1 : listed_batch;
    if (offer.first_batch <= after.batch + 1 && after.batch < last_batch && last_batch <= offer.last_batch)
      return Backup::Hole{StoredKind::log, after, last_batch};
  }
  return std::nullopt;
}

/// A restore should not replay much longer than it takes to load the state, nor need an earlier release.
bool BackupAgent::is_snapshot_due(const BackupOffer& offer) const {
  constexpr std::uint64_t max_batches = 2'000'000;
  if (offer.snapshot_batch == 0) return false;
  if (!is_restorable_) {
    const std::vector<BackupObject> logs = archive_.backup.logs_after(offer.snapshot_batch);
    return (logs.empty() ? offer.snapshot_batch : logs.back().last.batch) >= archive_.listed.batch;
  }
  BackupObject newest;
  for (const BackupObject& each : archive_.backup.objects())
    if (each.is_intact(StoredKind::snapshot)) newest = each;
  if (offer.snapshot_batch <= newest.last.batch) return false;
  const bool is_upgraded = offer.frozen_batch >= newest.last.batch && offer.snapshot_batch > offer.frozen_batch;
  const bool is_needed = newest.last.batch < offer.needed_snapshot && offer.needed_snapshot <= offer.snapshot_batch;
  return is_upgraded || is_needed || log_bytes_ >= newest.bytes ||
         offer.snapshot_batch - newest.last.batch >= max_batches ||
         offer.snapshot_time_ns - newest.last.time_ns >= snapshot_period_ns();
}

/// Starts the job of the current step of a copy. Returns false if it has to wait.
bool BackupAgent::continue_copy() {
  using enum Archive::State;
  if (now_ns_ < archive_.copy->resume_at_ns) return false;
  switch (archive_.state) {
    case fetching_hole:
      fetch_hole();
      break;
    case fetching_executable:
      fetch_executable();
      break;
    case choosing_snapshot:
      choose_snapshot();
      break;
    case fetching_snapshot:
      fetch_snapshot();
      break;
    case awaiting_logs:
      return await_logs();
    case comparing:
      compare_copy();
      break;
    case storing_copy:
      store_copy();
      break;
    default:
      LOCKSTEP_ASSERT(false, "only the states of a copy may have one");
  }
  return true;
}

void BackupAgent::fetch_hole() {
  Copy& copy = *archive_.copy;
  const std::uint64_t next = (copy.end ? copy.end->index : copy.after.batch) + 1;
  const auto get = request(copy.member, fmt::format("/backup/log?from={}&to={}", next, copy.last_batch));
  run(Archive::State::fetching_hole, [get, object = new_object(StoredKind::log, next), &copy]() -> Result<void> {
    const std::string bytes = LOCKSTEP_TRY(get());
    if (bytes.empty())
      return fail(ErrorCode::incomplete, fmt::format("the member does not have batch {}", object.first_batch));
    const ChunkHeader header = LOCKSTEP_TRY(check_chunk(bytes, object)).header;
    if (header.before != copy.end.value_or(header.before) || header.after.index > copy.last_batch)
      return fail(ErrorCode::corrupt, "the member has sent other batches than were requested");
    copy.end.reset();
    LOCKSTEP_TRY(append_chunk(copy.writer, object, bytes, header));
    copy.end = header.after;
    return {};
  });
}

void BackupAgent::fetch_executable() {
  Copy& copy = *archive_.copy;
  BackupObject object = new_object(StoredKind::executable, std::max<std::uint64_t>(copy.executable.first_batch, 1));
  object.label = copy.executable.label();
  const auto get = request(copy.member, fmt::format("/backup/executable?release={}&build={}&offset={}",
                                                    copy.executable.release, copy.executable.build, copy.bytes));

  run(Archive::State::fetching_executable, [get, object, &copy]() -> Result<void> {
    const std::string part = LOCKSTEP_TRY(get());
    if (part.empty() || copy.bytes + part.size() > copy.executable.bytes)
      return fail(ErrorCode::corrupt, "the member's executable does not have the offered size");

    if (!copy.writer) copy.writer.emplace(LOCKSTEP_TRY(ObjectWriter::create(object)));
    LOCKSTEP_TRY(copy.writer->append(part, {.batch = object.first_batch}));
    copy.bytes += part.size();
    return {};
  });
}

void BackupAgent::choose_snapshot() {
  Copy& copy = *archive_.copy;
  run(Archive::State::choosing_snapshot,
      [get = request(copy.member, "/backup?keep_snapshot=1"), object = new_object(StoredKind::snapshot, 0),
       &copy]() mutable -> Result<void> {
        const auto body = LOCKSTEP_TRY(get());
        copy.offer = LOCKSTEP_TRY(BackupOffer::decode(body));
        if (copy.offer.history != object.history || copy.offer.snapshot_bytes == 0)
          return fail(ErrorCode::corrupt, "the member has no snapshot of this history");
        object.first_batch = copy.offer.snapshot_batch;
        copy.writer.emplace(LOCKSTEP_TRY(ObjectWriter::create(object)));
        copy.file = LOCKSTEP_TRY(make_anonymous_file());
        return {};
      });
}

void BackupAgent::fetch_snapshot() {
  Copy& copy = *archive_.copy;
  const auto get =
      request(copy.member, fmt::format("/backup/snapshot?batch={}&offset={}", copy.last_batch, copy.bytes));
  run(Archive::State::fetching_snapshot, [get, &copy]() -> Result<void> {
    const BackupOffer& offer = copy.offer;
    const Position position{offer.snapshot_batch, offer.snapshot_seq, offer.snapshot_time_ns};
    const std::string part = LOCKSTEP_TRY(get());
    if (part.empty()) return fail(ErrorCode::corrupt, "the member's snapshot is truncated");
    errno = ENOSPC;  // A short write does not set errno.
    if (::write(copy.file.get(), part.data(), part.size()) != std::ssize(part))
      return system_failure("write", "a temporary file in " + large_temporary_root(), errno);
    LOCKSTEP_TRY(copy.writer->append(part, position));
    copy.bytes += part.size();
    if (copy.bytes < offer.snapshot_bytes) return {};

    PosixDisk disk;
    const std::string path = fmt::format("/proc/self/fd/{}", copy.file.get());
    if (const auto intact = verify_snapshot(disk, path); !intact)
      return fail(ErrorCode::corrupt, "the member's snapshot is corrupt: " + intact.error().message);
    copy.end = position_of(LOCKSTEP_TRY(read_snapshot_summary(disk, path)).header);
    copy.file.reset();
    if (Position::after(*copy.end) != position) return fail(ErrorCode::corrupt, "the member has sent another snapshot");
    return {};
  });
}

/// Waits until the tail has reached the snapshot, because only its logs can show that both are of the same history.
bool BackupAgent::await_logs() {
  Copy& copy = *archive_.copy;
  const std::uint64_t reached = std::min(stored_->batch, copy.last_batch);
  if (reached != copy.awaited_batch) copy.give_up_at_ns = now_ns_ + minute_ns;
  copy.awaited_batch = reached;
  if (now_ns_ >= copy.give_up_at_ns) {
    end_copy(fail(ErrorCode::incomplete, fmt::format("no stored log has reached batch {}", copy.last_batch)));
    return true;
  }
  if (reached != copy.last_batch) return false;
  compare_copy();
  return true;
}

void BackupAgent::compare_copy() {
  Copy& copy = *archive_.copy;
  copy.stored_end.reset();
  for (const auto& known : {archive_.listed_chain, stored_chain_})
    if (known && known->index == copy.last_batch) copy.stored_end = known;
  run(Archive::State::comparing, [&backup = archive_.backup, &copy]() -> Result<void> {
    LOCKSTEP_TRY(backup.refresh());
    if (!copy.stored_end) copy.stored_end = LOCKSTEP_TRY(backup.read_position(copy.last_batch));
    return {};
  });
}

void BackupAgent::take_comparison() {
  Copy& copy = *archive_.copy;
  // Nothing follows a new gap yet. The snapshot then decides which batches may follow.
  if (!copy.stored_end && !stored_chain_ && fetched_batch() == copy.last_batch) {
    stored_chain_ = copy.end;
    copy.stored_end = copy.end;
  }
  if (copy.stored_end == copy.end) {
    archive_.state = Archive::State::storing_copy;
  } else if (copy.stored_end) {
    end_copy(fail(ErrorCode::incompatible,
                  fmt::format("{} has another batch {} than the backup", env_.members[copy.member], copy.last_batch)));
  } else if (copy.kind == StoredKind::snapshot && !is_restorable_) {
    archive_.state = Archive::State::awaiting_logs;
    copy.resume_at_ns = now_ns_ + retry_pause_ns;
  } else {
    end_copy(
        fail(ErrorCode::incomplete, fmt::format("the backup has no intact log next to batch {}", copy.last_batch)));
  }
}

void BackupAgent::store_copy() {
  Copy& copy = *archive_.copy;
  LOCKSTEP_ASSERT(copy.kind == StoredKind::executable || (copy.end && copy.end == copy.stored_end),
                  "a copy must have the chain hash of the backup");
  const bool ends_gap = copy.kind == StoredKind::snapshot && !is_restorable_;
  run(Archive::State::storing_copy,
      [ends_gap, &writer = *copy.writer, &backup = archive_.backup, &store = env_.store]() -> Result<void> {
        if (ends_gap) LOCKSTEP_TRY(extend_gap(backup, store, writer.object()));
        return writer.store_in(store);
      });
}

void BackupAgent::take_copy_step(const Result<void>& result) {
  using enum Archive::State;
  constexpr int max_failures = 5;
  Copy& copy = *archive_.copy;
  const bool is_fetching = archive_.state != comparing && archive_.state != storing_copy;
  if (is_fetching) note_reply(copy.member, result);
  if (!result) {
    // A large copy must survive a broken connection. Other errors of a fetch leave the temporary files unusable.
    const bool can_repeat =
        is_fetching ? copy.writer && result.error().code == ErrorCode::incomplete : !copy.writer->has_failed();
    copy.failures += 1;
    copy.resume_at_ns = now_ns_ + retry_pause_ns;
    if (!can_repeat || copy.failures == max_failures) end_copy(result);
    return;
  }
  copy.failures = 0;
  switch (archive_.state) {
    case fetching_hole:
      if (copy.end->index == copy.last_batch) archive_.state = comparing;
      return;
    case fetching_executable:
      if (copy.bytes == copy.executable.bytes) archive_.state = storing_copy;
      return;
    case choosing_snapshot:
      copy.last_batch = copy.offer.snapshot_batch;
      archive_.state = fetching_snapshot;
      return;
    case fetching_snapshot:
      copy.give_up_at_ns = now_ns_ + minute_ns;
      if (copy.end) archive_.state = awaiting_logs;
      return;
    case comparing:
      return take_comparison();
    default:
      return end_copy({});
  }
}

void BackupAgent::end_copy(const Result<void>& result) {
  const Copy& copy = *archive_.copy;
  if (result) {
    const BackupObject& object = copy.writer->object();
    archive_.backup.note_replaced(object);
    archive_.listing_due_ns = now_ns_;
    if (copy.kind == StoredKind::snapshot) {
      log(LogLevel::info, "backup", "stored the snapshot at {}", object.last.text());
      log_bytes_ = 0;
    } else if (copy.kind == StoredKind::executable) {
      log(LogLevel::info, "backup", "stored the executable of release {}", copy.executable.release);
      archive_.stored_executables.insert(object.label);
    } else {
      log(LogLevel::info, "backup", "stored the missing batches {} to {}", object.first_batch, object.last.batch);
    }
  } else {
    archive_.next_member = copy.member + 1;
  }
  Attempts& attempts = copy.kind == StoredKind::snapshot ? archive_.snapshots
                       : copy.kind == StoredKind::log    ? archive_.holes
                                                         : archive_.executables;
  attempts.note(result, now_ns_);
  archive_.copy.reset();
  archive_.state = Archive::State::waiting;
}

}  // namespace lockstep
