// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_record.hpp"

#include <algorithm>
#include <cstring>
#include <thread>
#include <tuple>
#include <utility>

#include "base/log.hpp"

namespace lockstep {
namespace {

std::uint64_t checksum_of(const CrashRecord& record) {
  return xxh3_64(object_bytes(record).subspan(sizeof record.checksum));
}

Result<bool> has_crash_file(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  return std::ranges::count(names, CrashFile::file_name) != 0;
}

/// Returns what a skip covers in each of its batches. Members may have crashed in different invocations of it.
std::tuple<SkipScope, InvocationId, Skip::Request, HandlerBan> subject_of(const Skip& skip) {
  const SkipScope scope = skip.scope();
  if (scope == SkipScope::invocation) return {scope, skip.invocation, {}, {}};
  if (scope == SkipScope::requests) return {scope, {}, skip.request, {}};
  if (scope == SkipScope::user_requests) return {scope, {}, {skip.request.actor_type, skip.request.message_type}, {}};
  return {scope, {}, {}, scope == SkipScope::saves ? HandlerBan{skip.actor_type} : skip.handler()};
}

/// Reads a record of lockstep 0.6, whose Crash and Skip lack their last fields.
std::optional<CrashRecord> decode_version_1(std::span<const std::byte> stored) {
  constexpr std::size_t crash_end = offsetof(CrashRecord, crash) + offsetof(Crash, delivery);
  constexpr std::size_t proposal_end = offsetof(SkipVote, proposal) + offsetof(Skip, delivery);
  constexpr std::size_t flag_bytes = sizeof(SkipVote) - offsetof(SkipVote, is_cast);
  stored = stored.first(crash_end + proposal_end + flag_bytes);

  CrashRecord record;
  auto* const vote = reinterpret_cast<std::byte*>(&record.vote);
  std::memcpy(static_cast<void*>(&record), stored.data(), crash_end);
  std::memcpy(vote, &stored[crash_end], proposal_end);
  std::memcpy(vote + offsetof(SkipVote, is_cast), &stored[crash_end + proposal_end], flag_bytes);
  if (record.version != 1 || record.checksum != xxh3_64(stored.subspan(sizeof record.checksum))) return std::nullopt;

  record.version = CrashRecord{}.version;
  return record;
}

}  // namespace

std::vector<Skip> decide_skips(std::span<const SkipVote> votes) {
  std::uint64_t first_unseen = 0;
  std::uint64_t last_index = 0;
  for (const SkipVote& vote : votes) {
    // A member that was removed after a batch may have released it.
    first_unseen = std::max({first_unseen, vote.first_unseen, vote.membership_index + 1});
    last_index = std::max(last_index, vote.last_index);
  }

  std::vector<Skip> skips;
  for (const SkipVote& vote : votes)
    if (vote.proposal.is_valid() && vote.proposal.invocation.batch >= first_unseen) skips.push_back(vote.proposal);

  // An operator's skip may have only its ID, which another skip would renumber.
  const bool needs_operator =
      std::ranges::any_of(skips, &Skip::is_by_operator) || !std::ranges::all_of(votes, &SkipVote::is_automatic);
  if (needs_operator) std::erase_if(skips, [](const Skip& skip) { return !skip.is_by_operator(); });

  std::ranges::sort(
      skips, {}, [](const Skip& skip) { return std::tuple(subject_of(skip), skip.invocation, xxh3_64(skip.bytes())); });
  skips.erase(std::ranges::unique(skips, {}, subject_of).begin(), skips.end());
  for (Skip& skip : skips) skip.extend_to(last_index);
  return skips;
}

class CrashFile::Lock {
 public:
  explicit Lock(const CrashFile& file) : flag_(file.is_locked_) {
    while (flag_.test_and_set(std::memory_order_acquire)) std::this_thread::yield();  // Pairs with clear().
  }
  ~Lock() { flag_.clear(std::memory_order_release); }
  Lock(const Lock&) = delete;
  Lock& operator=(const Lock&) = delete;

 private:
  std::atomic_flag& flag_;
};

Result<CrashRecord> CrashFile::read(Disk& disk, const std::string& directory) {
  if (!LOCKSTEP_TRY(has_crash_file(disk, directory))) return CrashRecord{};
  const std::string path = directory + "/" + file_name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  CrashRecord record;
  LOCKSTEP_TRY(disk.read(file.id(), 0, std::as_writable_bytes(std::span(&record, 1))));
  const CrashRecord empty;
  if (record.checksum == checksum_of(record) && record.magic == empty.magic && record.version == empty.version)
    return record;
  if (const auto converted = decode_version_1(object_bytes(record))) return *converted;
  if (record.checksum != 0) log(LogLevel::warning, "node", "{} is corrupt; ignoring the crash that it records", path);
  return empty;
}

Result<void> CrashFile::remove(Disk& disk, const std::string& directory) {
  if (!LOCKSTEP_TRY(has_crash_file(disk, directory))) return {};
  LOCKSTEP_TRY(disk.remove(directory + "/" + file_name));
  return disk.sync_directory(directory);
}

Result<void> CrashFile::forget_crash(Disk& disk, const std::string& directory) {
  const auto file = LOCKSTEP_TRY(open(disk, directory, {}));
  file->record_.crash = {};
  return file->store();
}

Result<std::unique_ptr<CrashFile>> CrashFile::open(Disk& disk, const std::string& directory, const Start& start) {
  CrashRecord record = LOCKSTEP_TRY(read(disk, directory));
  if (start.journal_end) record.vote = {};
  // A member that has voted must stay halted, because it has gone on committing batches that it may not execute.
  const bool is_outdated = record.conditions != start.conditions && record.vote.is_cast == 0;
  if (is_outdated || record.crash.invocation.id.batch > start.journal_end.value_or(UINT64_MAX)) record.crash = {};
  if (record.crash.count == 0) record.conditions = start.conditions;
  const OpenMode mode =
      LOCKSTEP_TRY(has_crash_file(disk, directory)) ? OpenMode::write_direct : OpenMode::create_direct;
  auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + file_name, mode));
  LOCKSTEP_TRY(disk.sync_directory(directory));
  std::unique_ptr<CrashFile> opened(new CrashFile(disk, std::move(file), record, start));
  return opened;
}

CrashFile::CrashFile(Disk& disk, OwnedFile file, const CrashRecord& record, const Start& start)
    : disk_(disk),
      file_(std::move(file)),
      conditions_(start.conditions),
      awaits_journal_(start.awaits_journal),
      build_(start.build),
      record_(record),
      unseen_by_file_(record.first_unseen) {}

Result<void> CrashFile::begin_serving(bool executes) {
  const Lock lock(*this);
  is_serving_ = true;
  const std::uint64_t replayed = gate_->finished();
  if (record_.crash.invocation.id.batch <= replayed) record_.crash = {};
  seen_ = std::max(seen_, replayed);
  record_.first_unseen = executes ? no_unseen_batch : unseen_after(replayed);
  // Store the record even if it is unchanged. The previous process may have written it without a sync.
  return store();
}

Result<void> CrashFile::end_serving() {
  const Lock lock(*this);
  record_.first_unseen = unseen_after(std::max(gate_->close(), gate_->finished()));
  return store();
}

void CrashFile::store_crash(const Crash& crash) {
  const std::uint64_t released = gate_->close();
  const Lock lock(*this);
  const std::uint64_t finished = gate_->finished();
  Crash& stored = record_.crash;
  std::uint32_t count = stored.count;
  if (!has_crashed_) {
    has_crashed_ = true;
    const bool repeats = record_.conditions == conditions_ && stored.invocation.id.batch > finished;
    const bool must_stay_halted = stored.halts() && record_.vote.is_cast != 0;  // See open().
    count = repeats || must_stay_halted ? count + 1 : 1;
  } else if (stored.invocation.id < crash.invocation.id) {
    return;  // Another executor of this process has crashed in an earlier invocation.
  }
  stored = crash;
  stored.count = count;
  stored.build = build_;
  record_.conditions = conditions_;
  record_.first_unseen = unseen_after(is_serving_ ? std::max(released, finished) : 0);
  static_cast<void>(store());  // Without the record, the next process has no evidence.
}

void CrashFile::store_source(const InvocationId& invocation, const CrashSource& source) {
  const Lock lock(*this);
  if (!invocation.is_valid() || record_.crash.invocation.id != invocation) return;

  record_.crash.source = source;
  static_cast<void>(store());
}

void CrashFile::note_seen(std::uint64_t batch) {
  const Lock lock(*this);
  seen_ = std::max(seen_, batch);
}

void CrashFile::note_committed_earlier(std::uint64_t batch) {
  const Lock lock(*this);
  unseen_by_leader_ = std::min(unseen_by_leader_, batch + 1);
}

Result<void> CrashFile::distrust() {
  const Lock lock(*this);
  unseen_by_file_ = no_unseen_batch;
  if (record_.first_unseen == no_unseen_batch) return {};
  record_.first_unseen = no_unseen_batch;
  return store();
}

std::uint64_t CrashFile::first_unseen(std::uint64_t started) const {
  const Lock lock(*this);
  return unseen_after(started);
}

/// Returns the first unseen batch, if this process has released the batches up to `released`.
std::uint64_t CrashFile::unseen_after(std::uint64_t released) const {
  return std::max({std::min(unseen_by_file_, unseen_by_leader_), seen_ + 1, released + 1});
}

Crash CrashFile::crash() const {
  const Lock lock(*this);
  return record_.crash;
}

bool CrashFile::is_crash_outdated() const {
  const Lock lock(*this);
  return record_.crash.halts() && record_.conditions != conditions_;
}

SkipVote CrashFile::vote() const {
  const Lock lock(*this);
  return record_.vote;
}

Result<void> CrashFile::store_vote(const SkipVote& vote) {
  const Lock lock(*this);
  record_.vote = vote;
  return store();
}

Result<void> CrashFile::store() {
  record_.checksum = checksum_of(record_);
  std::memcpy(block_, &record_, sizeof record_);
  LOCKSTEP_TRY(disk_.write(file_.id(), 0, block_));
  return disk_.sync(file_.id());
}

}  // namespace lockstep
