// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The file `crashrecord` holds a node's latest crash, and the evidence that lets the node skip it. One invariant
/// governs skips:
///
///     If anyone outside the cluster could have seen a result of a batch, no node skips a part of it by itself.
///
/// A node's evidence is one number, the *first unseen batch*: no process on this directory has released a result of
/// that batch or of a later one (runtime/core/release_gate.hpp). A process knows what it has released itself. It has
/// two sources for what earlier processes released:
///
/// * The file. A process stores the number when it crashes in a handler or stops cleanly. The next process erases it,
///   durably, before it can release more. A kill or a power cut therefore leaves no evidence.
/// * A leader. Earlier processes executed only batches that were committed before this process started. The end of the
///   local journal is no such bound, because a member may execute a batch before its own disk has it.
///
/// Without either source, the node assumes that it has released every batch.
///
/// The record is the first sector of one 4096-byte block, which is overwritten in place. An update is therefore atomic,
/// and needs neither free space nor memory. A record with a wrong checksum or an unknown version counts as empty.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"
#include "journal/format/skip.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/release_gate.hpp"
#include "runtime/crash/crash_marker.hpp"

namespace lockstep {

/// The first unseen batch of a node that has no evidence.
inline constexpr std::uint64_t no_unseen_batch = UINT64_MAX;

using BuildDigest = decltype(Skip::build);

struct Crash {
  InvocationInfo invocation = {};
  Digest chain = {};               ///< Of the invocation's batch.
  StringKey string_key = {};       ///< Of the invocation's actor.
  std::uint8_t delivery_kind = 0;  ///< See Skip, as for `delivery` and `build`.
  std::uint8_t is_in_rebuild = 0;  ///< 1 if the rebuild of a hosted object may have caused the crash.
  std::uint8_t is_of_owner = 0;    ///< See Skip.
  std::uint8_t zero = 0;
  /// The number of processes in a row that crashed before they had finished the batch of the previous crash.
  std::uint32_t count = 0;
  std::uint64_t delivery = 0;  ///< 0 if it is unknown, as in a record of lockstep 0.6.
  BuildDigest build = {};
  CrashSource source = {};

  /// Returns true if the node must not run the batch again. The first crash may have had a passing cause.
  [[nodiscard]] bool halts() const { return count >= 2; }
};
static_assert(sizeof(Crash) == 224 && offsetof(Crash, chain) == 48 && offsetof(Crash, delivery) == 136);

/// A member's answer to the question of what to skip (runtime/cluster/skip_agreement.hpp). It is also a peer frame.
struct SkipVote {
  std::uint64_t round = 0;  ///< The number of votes that have ended.
  std::uint64_t first_unseen = no_unseen_batch;
  std::uint64_t executed = 0;          ///< The last batch that the running process has finished.
  std::uint64_t last_index = 0;        ///< The end of the member's log.
  std::uint64_t membership_index = 0;  ///< The newest membership in that log.
  Skip proposal = {};                  ///< Valid if the member asks for a skip.
  /// 1 if the vote is final: the member executes nothing from `first_unseen` on until the round has ended.
  std::uint8_t is_cast = 0;
  std::uint8_t is_automatic = 0;  ///< 1 if the member has `on_crash = "skip"`.
  std::uint8_t is_log_only = 0;
  std::uint8_t is_halted = 0;
  std::uint8_t zero[4] = {};
};
static_assert(sizeof(SkipVote) == 224 && offsetof(SkipVote, proposal) == 40 && offsetof(SkipVote, is_cast) == 216);

/// Returns the skips that follow from the votes of all members. The order of the votes does not matter.
[[nodiscard]] std::vector<Skip> decide_skips(std::span<const SkipVote> votes);

struct CrashRecord {
  std::uint64_t checksum = 0;  ///< XXH3-64 of the other fields.
  std::uint64_t magic = lockstep::magic("LKSTCRSH");
  std::uint64_t version = 2;
  std::uint64_t first_unseen = no_unseen_batch;
  std::uint64_t conditions = 0;  ///< See CrashFile::Start.
  Crash crash = {};
  SkipVote vote = {};  ///< Unless it is cast, only its round is used.
};
static_assert(sizeof(CrashRecord) == 488 && offsetof(CrashRecord, crash) == 40 && offsetof(CrashRecord, vote) == 264);

/// Thread-safe. The functions that return a Result block until the record is durable.
class CrashFile {
 public:
  static constexpr const char* file_name = "crashrecord";

  [[nodiscard]] static Result<CrashRecord> read(Disk& disk, const std::string& directory);
  /// Deletes the file of a stopped node, if it exists.
  [[nodiscard]] static Result<void> remove(Disk& disk, const std::string& directory);
  /// Erases the crash from the file of a stopped node, so that its batch runs again.
  [[nodiscard]] static Result<void> forget_crash(Disk& disk, const std::string& directory);

  struct Start {
    /// A hash of whatever can end a crash: the build, the limits and the skips. A crash under other conditions is
    /// forgotten, so that its batch runs again.
    std::uint64_t conditions = 0;
    /// Set for a standalone node, which has no votes to keep and never sees a batch again that its journal has lost.
    std::optional<std::uint64_t> journal_end = {};
    bool awaits_journal = false;  ///< Set if the node acknowledges batches that are only in its memory.
    BuildDigest build = {};
  };
  /// Opens or creates the file. `disk` must allow blocking calls on any thread, and must outlive the result.
  [[nodiscard]] static Result<std::unique_ptr<CrashFile>> open(Disk& disk, const std::string& directory,
                                                               const Start& start);

  /// Names the gate of the executors. Call before they run.
  void watch(ReleaseGate& gate) { gate_ = &gate; }
  /// Sets the function that looks for the node's files. Call before the executors' threads start.
  void watch_files(std::function<bool()> are_gone) { are_files_gone_ = std::move(are_gone); }
  /// Returns true if a restart would find no state. It may block, and allocates memory.
  [[nodiscard]] bool are_files_gone() const { return are_files_gone_ && are_files_gone_(); }
  /// Call after the startup replay, which releases nothing, and before any client can connect. If the node `executes`
  /// more batches, erases the stored evidence.
  [[nodiscard]] Result<void> begin_serving(bool executes);
  /// Stores the evidence. Call after the executors have stopped.
  [[nodiscard]] Result<void> end_serving();
  /// Stops releasing, and stores the crash with the evidence. Ignores errors. Safe in a signal handler.
  void store_crash(const Crash& crash);
  /// Adds the source line to the stored crash of `invocation`. Finding it may fail, so it is stored separately.
  void store_source(const InvocationId& invocation, const CrashSource& source);

  /// Returns true if the process would lose acknowledged batches by exiting after a crash in `batch`. Another thread is
  /// writing them meanwhile. Safe in a signal handler.
  [[nodiscard]] bool awaits_journal(std::uint64_t batch) const { return awaits_journal_ && gate_->durable() < batch; }

  /// Reports that results of `batch` exist, such as a hash or a snapshot.
  void note_seen(std::uint64_t batch);
  /// Reports a leader's bound on the batches that were committed before this process started.
  void note_committed_earlier(std::uint64_t batch);
  /// Discards the evidence that was read from the file, because the directory may be an old copy.
  [[nodiscard]] Result<void> distrust();
  /// Returns the first unseen batch, given the last batch that the executors may have started.
  [[nodiscard]] std::uint64_t first_unseen(std::uint64_t started) const;

  [[nodiscard]] Crash crash() const;
  /// Returns true if crash() is kept only for the sake of a cast vote, although the conditions have changed.
  [[nodiscard]] bool is_crash_outdated() const;
  [[nodiscard]] SkipVote vote() const;
  [[nodiscard]] Result<void> store_vote(const SkipVote& vote);

 private:
  class Lock;

  CrashFile(Disk& disk, OwnedFile file, const CrashRecord& record, const Start& start);
  [[nodiscard]] std::uint64_t unseen_after(std::uint64_t released) const;
  [[nodiscard]] Result<void> store();

  alignas(disk_block_bytes) std::byte block_[disk_block_bytes] = {};
  Disk& disk_;
  OwnedFile file_;
  const std::uint64_t conditions_;
  const bool awaits_journal_;
  const BuildDigest build_;
  ReleaseGate* gate_ = nullptr;
  std::function<bool()> are_files_gone_;

  mutable std::atomic_flag is_locked_;  // Guards the members below. A mutex is not safe in a signal handler.
  CrashRecord record_;
  std::uint64_t unseen_by_file_;
  std::uint64_t unseen_by_leader_ = no_unseen_batch;
  std::uint64_t seen_ = 0;
  bool is_serving_ = false;
  bool has_crashed_ = false;
};

}  // namespace lockstep
