// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The file `crashrecord` holds a node's latest crash, the evidence that lets the node skip it, and a member's wait for
/// a verdict (cluster/recovery/verdicts.hpp). One invariant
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

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>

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

/// Bit N stands for node N.
using NodeSet = std::uint64_t;
inline constexpr std::size_t node_set_size = 64;

[[nodiscard]] constexpr NodeSet node_set_of(std::uint64_t node) {
  return node < node_set_size ? NodeSet{1} << node : 0;
}
[[nodiscard]] constexpr bool has_node(NodeSet nodes, std::uint64_t node) {
  return (nodes & node_set_of(node)) != 0;
}

/// The peers with which a member has had no contact since it had `since_batch`.
struct Absences {
  NodeSet nodes = 0;
  std::uint64_t since_batch = 0;

  [[nodiscard]] bool includes(std::uint64_t node, std::uint64_t batch) const {
    return has_node(nodes, node) && since_batch <= batch;
  }
  friend bool operator==(const Absences&, const Absences&) = default;
};

struct VerdictWait {
  std::uint64_t handled_batch = 0;  ///< No verdict up to this batch ends the wait.
  Absences absences = {};
  NodeSet excused = 0;  ///< The peers that a report since that batch may have called absent. They must wait too.
  InvocationId ordered_skip = {};  ///< An operator has confirmed this skip on the stopped member.
  Digest ordered_chain = {};       ///< Of its batch.
  std::uint8_t is_waiting = 0;
  std::uint8_t zero[7] = {};
  std::uint64_t ordered_end = 0;   ///< The end of the journal whose requests that operator has seen.
  std::uint64_t ordered_term = 0;  ///< The term of that batch.
};
static_assert(sizeof(VerdictWait) == 88 && offsetof(VerdictWait, ordered_skip) == 32 &&
              offsetof(VerdictWait, is_waiting) == 64);

struct CrashRecord {
  std::uint64_t checksum = 0;  ///< XXH3-64 of the other fields.
  std::uint64_t magic = lockstep::magic("LKSTCRSH");
  std::uint64_t version = 2;
  std::uint64_t first_unseen = no_unseen_batch;
  std::uint64_t conditions = 0;  ///< See CrashFile::Start.
  Crash crash = {};
  std::uint64_t skip_files = 0;  ///< The result of hash_skip_files() at the crash.
  VerdictWait wait = {};
};
static_assert(sizeof(CrashRecord) == 360 && offsetof(CrashRecord, crash) == 40 && offsetof(CrashRecord, wait) == 272);

/// Thread-safe. The functions that return a Result block until the record is durable.
class CrashFile {
 public:
  static constexpr const char* file_name = "crashrecord";

  [[nodiscard]] static Result<CrashRecord> read(Disk& disk, const std::string& directory);
  /// Like read(), but omits a crash that a new skip or other `conditions` may have ended.
  [[nodiscard]] static Result<CrashRecord> read_current(Disk& disk, const std::string& directory,
                                                        std::optional<std::uint64_t> conditions);
  /// Deletes the file of a stopped node, if it exists.
  [[nodiscard]] static Result<void> remove(Disk& disk, const std::string& directory);
  /// Erases the crash from the file of a stopped node, so that its batch runs again. A member asks for a retry.
  [[nodiscard]] static Result<void> forget_crash(Disk& disk, const std::string& directory);
  /// Makes a stopped member wait, and propose a skip that an operator has confirmed.
  [[nodiscard]] static Result<void> order_skip(Disk& disk, const std::string& directory, const Skip& skip);

  struct Start {
    /// A hash of whatever can end a crash: the build and the limits. A crash under other conditions is
    /// forgotten, so that its batch runs again.
    std::uint64_t conditions = 0;
    std::uint64_t journal_end = UINT64_MAX;
    /// A standalone node waits for no verdict, and never sees a batch again that its journal has lost.
    bool is_standalone = false;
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
  [[nodiscard]] bool awaits_journal(std::uint64_t batch) const {
    return start_.awaits_journal && gate_->durable() < batch;
  }

  /// Reports that results of `batch` exist, such as a hash or a snapshot.
  void note_seen(std::uint64_t batch);
  /// Reports a leader's bound on the batches that were committed before this process started.
  void note_committed_earlier(std::uint64_t batch);
  /// Discards the evidence that was read from the file, because the directory may be an old copy.
  [[nodiscard]] Result<void> distrust();
  /// Returns the first unseen batch, given the last batch that the executors may have started.
  [[nodiscard]] std::uint64_t first_unseen(std::uint64_t started) const;

  [[nodiscard]] Crash crash() const;

  [[nodiscard]] VerdictWait wait() const;
  /// Begins a wait for the crash of another member.
  [[nodiscard]] Result<void> join_wait(std::uint64_t handled_batch, std::uint64_t crashed_batch, NodeSet excused);
  /// Records that the member has handled the verdict in `batch`.
  [[nodiscard]] Result<void> note_verdict(std::uint64_t batch, bool ends_wait, bool is_skip);
  /// Call before the peer can get a batch.
  [[nodiscard]] Result<void> note_connected(std::uint64_t peer);
  /// `last_index` is the end of this member's log.
  void note_disconnected(std::uint64_t peer, std::uint64_t last_index);

 private:
  class Lock;

  CrashFile(Disk& disk, OwnedFile file, const CrashRecord& record, const Start& start, std::uint64_t skip_files);
  [[nodiscard]] static Result<void> change(Disk& disk, const std::string& directory,
                                           const std::function<void(CrashRecord&)>& apply);
  void begin_wait(std::uint64_t handled_batch, std::uint64_t crashed_batch);
  [[nodiscard]] Absences absences_at(std::uint64_t batch) const;
  [[nodiscard]] std::uint64_t unseen_after(std::uint64_t released) const;
  [[nodiscard]] Result<void> store();

  alignas(disk_block_bytes) std::byte block_[disk_block_bytes] = {};
  Disk& disk_;
  OwnedFile file_;
  const Start start_;
  const std::uint64_t skip_files_;
  ReleaseGate* gate_ = nullptr;
  std::function<bool()> are_files_gone_;

  mutable std::atomic_flag is_locked_;  // Guards the members below. A mutex is not safe in a signal handler.
  CrashRecord record_;
  std::uint64_t unseen_by_file_;
  std::uint64_t unseen_by_leader_ = no_unseen_batch;
  std::uint64_t seen_ = 0;
  // For each peer, the end of the log when this process lost contact. 0 before the first connection.
  std::array<std::uint64_t, node_set_size> contact_ends_ = {};
  bool is_serving_ = false;
  bool has_crashed_ = false;
};

}  // namespace lockstep
