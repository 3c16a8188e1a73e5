// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_record.hpp"

#include <algorithm>
#include <cstring>
#include <thread>
#include <utility>

#include "base/log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

std::uint64_t checksum_of(const CrashRecord& record) {
  return xxh3_64(object_bytes(record).subspan(sizeof record.checksum));
}

Result<bool> has_crash_file(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  return std::ranges::count(names, CrashFile::file_name) != 0;
}

/// Reads a record of lockstep 0.6. Its Crash lacks the last fields, and is followed by a vote on a skip.
std::optional<CrashRecord> decode_version_1(std::span<const std::byte> stored) {
  constexpr std::size_t crash_end = offsetof(CrashRecord, crash) + offsetof(Crash, delivery);
  constexpr std::size_t last_index_offset = crash_end + 24;
  constexpr std::size_t is_cast_offset = crash_end + 136;
  stored = stored.first(is_cast_offset + 8);

  CrashRecord record;
  std::memcpy(static_cast<void*>(&record), stored.data(), crash_end);
  if (record.version != 1 || record.checksum != xxh3_64(stored.subspan(sizeof record.checksum))) return std::nullopt;

  record.version = CrashRecord{}.version;
  record.wait.is_waiting = stored[is_cast_offset] != std::byte{0};  // A cast vote was the same promise.
  std::memcpy(&record.wait.handled_batch, &stored[last_index_offset], sizeof record.wait.handled_batch);
  return record;
}

}  // namespace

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

Result<CrashRecord> CrashFile::read_current(Disk& disk, const std::string& directory,
                                            std::optional<std::uint64_t> conditions) {
  CrashRecord record = LOCKSTEP_TRY(read(disk, directory));
  const std::uint64_t skip_files = LOCKSTEP_TRY(hash_skip_files(disk, directory));
  if (record.conditions != conditions.value_or(record.conditions) || record.skip_files != skip_files) record.crash = {};
  if (record.wait.is_waiting == 0) record.wait.ordered_skip = {};
  return record;
}

Result<void> CrashFile::change(Disk& disk, const std::string& directory,
                               const std::function<void(CrashRecord&)>& apply) {
  const CrashRecord stored = LOCKSTEP_TRY(read(disk, directory));
  const auto file = LOCKSTEP_TRY(open(disk, directory, {stored.conditions}));
  apply(file->record_);
  return file->store();
}

Result<void> CrashFile::forget_crash(Disk& disk, const std::string& directory) {
  return change(disk, directory, [](CrashRecord& record) { record.crash = {}; });
}

Result<void> CrashFile::order_skip(Disk& disk, const std::string& directory, const Skip& skip) {
  const std::uint64_t last_batch = LOCKSTEP_TRY(find_last_batch(disk, directory, skip.invocation.batch));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, last_batch));
  LOCKSTEP_TRY(reader.next());

  return change(disk, directory, [&](CrashRecord& record) {
    VerdictWait& wait = record.wait;
    // No verdict that the journal already has can be about this order.
    if (wait.is_waiting == 0) wait.handled_batch = std::max(wait.handled_batch, last_batch);
    wait.is_waiting = 1;
    wait.ordered_skip = skip.invocation;
    wait.ordered_chain = skip.chain;
    wait.ordered_end = last_batch;
    wait.ordered_term = reader.term();
  });
}

Result<std::unique_ptr<CrashFile>> CrashFile::open(Disk& disk, const std::string& directory, const Start& start) {
  CrashRecord record = LOCKSTEP_TRY(read_current(disk, directory, start.conditions));
  if (start.is_standalone) record.wait = {};
  if (start.is_standalone && record.crash.invocation.id.batch > start.journal_end) record.crash = {};
  if (record.crash.count == 0) record.conditions = start.conditions;
  const std::uint64_t skip_files = LOCKSTEP_TRY(hash_skip_files(disk, directory));

  const OpenMode mode =
      LOCKSTEP_TRY(has_crash_file(disk, directory)) ? OpenMode::write_direct : OpenMode::create_direct;
  auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + file_name, mode));
  LOCKSTEP_TRY(disk.sync_directory(directory));
  std::unique_ptr<CrashFile> opened(new CrashFile(disk, std::move(file), record, start, skip_files));
  return opened;
}

CrashFile::CrashFile(Disk& disk, OwnedFile file, const CrashRecord& record, const Start& start,
                     std::uint64_t skip_files)
    : disk_(disk),
      file_(std::move(file)),
      start_(start),
      skip_files_(skip_files),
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
    count = stored.invocation.id.batch > finished ? count + 1 : 1;
  } else if (stored.invocation.id < crash.invocation.id) {
    return;  // Another executor of this process has crashed in an earlier invocation.
  }
  stored = crash;
  stored.count = count;
  stored.build = start_.build;
  record_.conditions = start_.conditions;
  record_.skip_files = skip_files_;

  if (!start_.is_standalone) begin_wait(crash.invocation.id.batch, crash.invocation.id.batch);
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
  if (record_.first_unseen == no_unseen_batch && record_.wait.absences.nodes == 0) return {};

  record_.first_unseen = no_unseen_batch;
  record_.wait.absences = {};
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

// The wait of a member.

VerdictWait CrashFile::wait() const {
  const Lock lock(*this);
  return record_.wait;
}

void CrashFile::begin_wait(std::uint64_t handled_batch, std::uint64_t crashed_batch) {
  VerdictWait& wait = record_.wait;
  if (wait.is_waiting == 0) wait.ordered_skip = {};
  wait.handled_batch = std::max(wait.handled_batch, handled_batch);
  wait.is_waiting = 1;
  wait.absences = absences_at(crashed_batch);
  wait.excused |= wait.absences.nodes;
}

/// An earlier process can have told a peer only of commits from before this start.
Absences CrashFile::absences_at(std::uint64_t batch) const {
  const std::uint64_t earlier_end = std::max(start_.journal_end, unseen_by_leader_ - 1);

  Absences absences{.since_batch = batch};
  for (std::uint64_t peer = 1; peer != node_set_size; ++peer) {
    const std::uint64_t end = contact_ends_[peer];
    const bool is_absent = end != 0 ? end < batch : earlier_end < batch || record_.wait.absences.includes(peer, batch);
    if (is_absent) absences.nodes |= node_set_of(peer);
  }
  return absences;
}

Result<void> CrashFile::join_wait(std::uint64_t handled_batch, std::uint64_t crashed_batch, NodeSet excused) {
  const Lock lock(*this);
  begin_wait(handled_batch, crashed_batch);
  record_.wait.excused |= excused;
  return store();
}

Result<void> CrashFile::note_verdict(std::uint64_t batch, bool ends_wait, bool is_skip) {
  const Lock lock(*this);
  VerdictWait& wait = record_.wait;
  LOCKSTEP_ASSERT(wait.is_waiting != 0 && batch > wait.handled_batch, "only a later verdict may end a wait");

  wait.handled_batch = batch;
  wait.is_waiting = ends_wait ? 0 : 1;
  wait.excused = ends_wait ? 0 : wait.absences.nodes;
  // The next start still needs the crash, but must not count it. A peer may have sent the skip before the crash.
  if (is_skip) record_.skip_files = UINT64_MAX;
  return store();
}

Result<void> CrashFile::note_connected(std::uint64_t peer) {
  const Lock lock(*this);
  if (peer < node_set_size) contact_ends_[peer] = UINT64_MAX;
  if (!has_node(record_.wait.absences.nodes, peer)) return {};

  record_.wait.absences.nodes &= ~node_set_of(peer);
  return store();
}

void CrashFile::note_disconnected(std::uint64_t peer, std::uint64_t last_index) {
  const Lock lock(*this);
  if (peer < node_set_size) contact_ends_[peer] = std::max<std::uint64_t>(last_index, 1);
}

Result<void> CrashFile::store() {
  record_.checksum = checksum_of(record_);
  std::memcpy(block_, &record_, sizeof record_);
  LOCKSTEP_TRY(disk_.write(file_.id(), 0, block_));
  return disk_.sync(file_.id());
}

}  // namespace lockstep
