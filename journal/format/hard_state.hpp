// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The hard state is a node's durable metadata outside the log. The fixed-size file holds two copies of one sector, at
/// offsets 0 and 65536. An update writes and syncs each copy in turn. The node acts on a new value (sends a vote, uses
/// a preallocated segment) only after both copies hold it. Losing one copy therefore cannot roll back a value that the
/// node has acted on.
/// Layout of one copy, with byte offsets:
///      0         16      24       26    28     32          48       56        64      80    88         96
///     +---------+-------+--------+-----+------+-----------+--------+---------+-------+-----+----------+------------+
///     | checksum| magic | version| copy| flags| cluster id| replica| sequence| parent| term| voted for| incarnation|
///     +---------+-------+--------+-----+------+-----------+--------+---------+-------+-----+----------+------------+
///     | oldest segment | newest segment | snapshot: index term chain digest | previous snapshot | durable index, chain
///     +----------------+----------------+-----------------------------------+-------------------+--------------------
///      104              112              120   128  136   152                168                 176            184
///     +---------------+------+------------+-------------+-----------+------+------------+------------+------------+
///     | recovery state| zero | target idx | config index| config len| zero | config 2048| last build | activation |
///     +---------------+------+------------+-------------+-----------+------+------------+------------+------------+
///      200             201    208          216           224         228    232          2280         2312      2320
///
/// The boot clock, the backup index, the witness ID, the index of a resumption and the confirmed break follow, up to
/// offset 2384. The last 512 bytes hold the highest batch index that each cluster member is known to have stored.
///
/// A running node locks this file as well as the data directory. Not thread-safe.

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"
#include "journal/format/history_break.hpp"
#include "journal/format/invocation_id.hpp"

namespace lockstep {

inline constexpr std::uint64_t hard_state_magic = magic("LKSTHARD");
inline constexpr std::uint64_t hard_state_second_copy = 65536;
inline constexpr std::uint64_t hard_state_file_bytes = hard_state_second_copy + disk_block_bytes;

/// Set if the journal contains a skip record (journal/repair/skips.hpp).
inline constexpr std::uint32_t hard_state_has_skips = 1;
/// Set if the journal might contain TRUNCATE blocks. Readers must then check whether a later block discards each batch.
inline constexpr std::uint32_t hard_state_has_truncates = 2;
/// Set if the node has peers or may get some. Without this flag the node is standalone, so all its batches are
/// committed.
inline constexpr std::uint32_t hard_state_is_member = 4;
/// Set if the journal might contain GROUP blocks. The number of its blocks then does not bound that of its batches.
inline constexpr std::uint32_t hard_state_has_groups = 8;
inline constexpr std::uint32_t hard_state_known_flags =
    hard_state_has_skips | hard_state_has_truncates | hard_state_is_member | hard_state_has_groups;

/// Records whether this member may have lost acknowledged batches. Such a member is restricted in voting and cannot
/// lead until it has received them again. Persists across restarts.
enum class RecoveryState : std::uint8_t {
  normal = 0,
  recovering = 1,  ///< The member is new or lost its log tail, so it might lack batches up to recovery_target_index.
  repairing = 2,   ///< Acknowledged batches are missing and must be fetched from peers.
  /// Like `recovering`, but only batches that were never synced can be missing. The member therefore takes part in a
  /// unanimous election (cluster/consensus/engine.hpp).
  lost_unsynced = 3,
};

/// Means that a member does not know how far its log must reach before it may vote. A new member starts with this
/// recovery_target_index, because it cannot know which batches an earlier node with the same id acknowledged.
inline constexpr std::uint64_t unknown_recovery_target = UINT64_MAX;

/// The build of the program that last executed the journal.
struct LastBuild {
  using Id = std::array<std::uint8_t, 16>;
  Id id = {};  ///< Prefix of the GNU build ID, or zero if any build may execute the journal.
  /// 1 if the node halted before a batch that crashes the program, and has not served clients since then.
  std::uint64_t halted = 0;
  /// If this build started from a snapshot that another build wrote, that snapshot's batch index. Otherwise 0. This
  /// build did not execute the batches up to that index, so its replay of them may give different results.
  std::uint64_t start_index = 0;
};
static_assert(sizeof(LastBuild) == 32);

/// Cluster time as an offset from the host's boot clock. Until the host reboots, it lets a restarted node tell downtime
/// from a jump of the wall clock.
struct BootClock {
  std::uint64_t boot_id = 0;  ///< See Clock::boot_id(); 0 if unknown.
  std::int64_t offset_ns = 0;
};
static_assert(sizeof(BootClock) == 16);

/// The membership at a snapshot. With it, a member starts without reading the journal before that snapshot.
struct SnapshotMembers {
  std::uint64_t snapshot_index = 0;  ///< The other fields count only while this equals HardState::snapshot_index.
  std::uint64_t members_index = 0;   ///< The batch that set the membership.
  std::uint64_t members_bytes = 0;
  std::array<std::byte, 744> members = {};
};
static_assert(sizeof(SnapshotMembers) == 768 && offsetof(SnapshotMembers, members) == 24);

/// What the journal records about skips. With it, a start need not read the journal from an old skip on.
struct RecordedSkips {
  std::uint64_t last_batch = 0;  ///< The journal has the record of each skip that begins at this batch or earlier.
  std::array<InvocationId, 16> unbanned = {};  ///< The crashes whose bans an operator has ended, and then zeros.
};
static_assert(sizeof(RecordedSkips) == 264 && offsetof(RecordedSkips, unbanned) == 8);

/// Lets a start read less of the journal. Zeros are always valid. The hints are the last bytes of HardState::config,
/// unless the log base needs those. Version 0.4.0 ignores them there, whereas it rejects a reserved byte that is set.
/// Its executable must still open the directory after an upgrade, to replay its own batches.
struct StartHints {
  SnapshotMembers snapshot_members;
  RecordedSkips recorded_skips;
};
static_assert(sizeof(StartHints) == 1032 && offsetof(StartHints, recorded_skips) == 768);

/// For each node ID, the highest committed batch that the member is known to have stored, or 0.
using AcknowledgedIndexes = std::array<std::uint64_t, 64>;

struct HardState {
  Digest checksum;  ///< XXH3-128 of bytes [16, 4096), computed with copy = 0.
  std::uint64_t magic = hard_state_magic;
  std::uint16_t version = journal_version;
  std::uint16_t copy = 0;   ///< Which of the two on-disk copies this is: 0 or 1.
  std::uint32_t flags = 0;  ///< The hard_state_has_* bits.
  ClusterId cluster_id;
  std::uint64_t replica_id = 0;  ///< The ID of the member that created the directory, or 0 for a standalone node.
  std::uint64_t sequence = 0;    ///< Incremented by each update.
  Digest parent;                 ///< Checksum of the previously stored value.
  std::uint64_t term = 0;
  std::uint64_t voted_for = 0;          ///< 1 + the id of the replica voted for in `term`; 0 means no vote.
  std::uint64_t incarnation = 0;        ///< Number of startups on this directory.
  std::uint64_t oldest_segment_id = 1;  ///< Segments with lower ids have been pruned.
  std::uint64_t newest_segment_id = 0;  ///< All segments from oldest_segment_id up to this id must exist.
  std::uint64_t snapshot_index = 0;
  std::uint64_t snapshot_term = 0;
  Digest snapshot_chain;
  Digest snapshot_digest;
  std::uint64_t previous_snapshot_index = 0;
  std::uint64_t durable_index = 0;  ///< The journal is durable at least up to this batch index.
  Digest durable_chain;
  RecoveryState recovery_state = RecoveryState::normal;
  std::uint8_t zero0[7] = {};
  std::uint64_t recovery_target_index = 0;  ///< Highest batch index that this member might have acknowledged and lost.
  std::uint64_t config_index = 0;
  std::uint32_t config_bytes = 0;
  std::uint32_t founder_id = 0;  ///< If `replica_id` is 0: the ID with which the node has founded a cluster, or 0.
  std::uint8_t config[2048] = {};
  LastBuild last_build;
  /// Index of the latest batch at which this node switched to a new application release, or 0 if it never has.
  std::uint64_t activation_index = 0;
  BootClock boot_clock;
  std::uint64_t backup_index = 0;  ///< The first batch that a backup still needed, or 0 if the node has no backup.
  /// Not 0 while the node may acknowledge batches that it has not synced. See journal/write/witness.hpp.
  std::uint64_t witness_id = 0;
  /// If not 0, the cluster may have lost acknowledged batches after this one. An operator's shutdown resets it.
  std::uint64_t resumed_after_index = 0;
  /// The last break for which this node has changed its files. The node serves only once it has executed that break.
  HistoryBreak confirmed_break;
  std::uint8_t zero2[3584 - 2384] = {};
  AcknowledgedIndexes acknowledged = {};

  [[nodiscard]] bool is_member() const { return (flags & hard_state_is_member) != 0; }
  /// Returns the node's Raft ID. A standalone node is node 1.
  [[nodiscard]] std::uint64_t node_id() const { return replica_id != 0 ? replica_id : std::max(founder_id, 1U); }
};
static_assert(sizeof(HardState) == 4096 && alignof(HardState) == 8);
static_assert(offsetof(HardState, acknowledged) == 3584);
static_assert(offsetof(HardState, magic) == 16 && offsetof(HardState, version) == 24);
static_assert(offsetof(HardState, copy) == 26 && offsetof(HardState, flags) == 28);
static_assert(offsetof(HardState, cluster_id) == 32 && offsetof(HardState, replica_id) == 48);
static_assert(offsetof(HardState, sequence) == 56 && offsetof(HardState, parent) == 64);
static_assert(offsetof(HardState, term) == 80 && offsetof(HardState, voted_for) == 88);
static_assert(offsetof(HardState, incarnation) == 96 && offsetof(HardState, oldest_segment_id) == 104);
static_assert(offsetof(HardState, newest_segment_id) == 112 && offsetof(HardState, snapshot_index) == 120);
static_assert(offsetof(HardState, snapshot_term) == 128 && offsetof(HardState, snapshot_chain) == 136);
static_assert(offsetof(HardState, snapshot_digest) == 152 && offsetof(HardState, previous_snapshot_index) == 168);
static_assert(offsetof(HardState, durable_index) == 176 && offsetof(HardState, durable_chain) == 184);
static_assert(offsetof(HardState, recovery_state) == 200 && offsetof(HardState, recovery_target_index) == 208);
static_assert(offsetof(HardState, config_index) == 216 && offsetof(HardState, config_bytes) == 224);
static_assert(offsetof(HardState, config) == 232 && offsetof(HardState, last_build) == 2280);
static_assert(offsetof(HardState, activation_index) == 2312 && offsetof(HardState, boot_clock) == 2320);
static_assert(offsetof(HardState, backup_index) == 2336 && offsetof(HardState, witness_id) == 2344);
static_assert(offsetof(HardState, resumed_after_index) == 2352 && offsetof(HardState, confirmed_break) == 2360);

/// An open hard state file. The destructor closes the file, which releases any lock on it.
class HardStateFile {
 public:
  /// Creates the file atomically and durably, with the initial value `first`.
  [[nodiscard]] static Result<void> create(Disk& disk, const std::string& directory, HardState first);
  /// Opens the file for writing. Fails in the same cases as read_hard_state().
  [[nodiscard]] static Result<HardStateFile> open(Disk& disk, const std::string& directory);

  [[nodiscard]] const HardState& value() const { return value_; }
  /// Durably stores `next` in both copies, setting its sequence, parent and checksum. Repairs a stale or corrupt copy
  /// first. After an error, the caller must neither act on the new values nor store again.
  [[nodiscard]] Result<void> store(HardState next);
  [[nodiscard]] FileId file() const { return file_.id(); }

 private:
  HardStateFile(Disk& disk, FileId file) : disk_(&disk), file_(disk, file), sector_(disk_block_bytes) {}

  Disk* disk_;
  OwnedFile file_;
  AlignedBuffer sector_;
  HardState value_;
  std::optional<std::uint16_t> lagging_copy_;  ///< Which on-disk copy, if any, open() found stale or corrupt.
};

inline constexpr const char* hard_state_name = "hardstate";

/// Reads a directory's hard state without locking. Safe while a node is running.
[[nodiscard]] Result<HardState> load_hard_state(Disk& disk, const std::string& directory);

/// Reads and validates the two copies of the hard state in the file. Fails with `corrupt` if the file size is wrong,
/// both copies are invalid, or the copies are more than one update apart or conflict. Fails with `incompatible` for a
/// newer format version.
[[nodiscard]] Result<HardState> read_hard_state(Disk& disk, FileId file, const std::string& path);

/// The log base is the Raft log's compaction point: the index, term and membership as of the last discarded batch. It
/// is stored in HardState::config, so it changes atomically with the snapshot and oldest-segment fields. The journal
/// treats the membership as opaque bytes. `config_index` is the index of the batch that set the membership.
/// Layout, with byte offsets:
///     config:   0        8       16                 config_bytes
///              +--------+-------+----------------------+
///              | index  | term  | members ...          |
///              +--------+-------+----------------------+
struct LogBaseHead {
  std::uint64_t index = 0;
  std::uint64_t term = 0;
};
static_assert(sizeof(LogBaseHead) == 16 && offsetof(LogBaseHead, term) == 8);

struct LogBase {
  std::uint64_t index = 0;  ///< Last batch discarded by log compaction; 0 if none.
  std::uint64_t term = 0;   ///< Term of batch `index`.
  std::uint64_t members_index = 0;
  std::vector<std::byte> members;  ///< Membership in effect at `index`, set by batch `members_index`.

  friend bool operator==(const LogBase&, const LogBase&) = default;
};

/// Maximum size of the encoded membership.
inline constexpr std::size_t log_base_members_bytes = sizeof(HardState::config) - sizeof(LogBaseHead);

/// Encodes `base` into `state`. `base.members` must not exceed log_base_members_bytes.
void put_log_base(const LogBase& base, HardState& state);
/// Decodes the Raft log's compaction point. Returns nullopt if there is none, and ErrorCode::corrupt if it is invalid.
[[nodiscard]] Result<std::optional<LogBase>> log_base_of(const HardState& state);

/// Returns zeros if the log base leaves no room for the hints.
[[nodiscard]] StartHints start_hints_of(const HardState& state);
/// Does nothing if the log base leaves no room for the hints.
void put_start_hints(const StartHints& hints, HardState& state);
void put_recorded_skips(const RecordedSkips& skips, HardState& state);
/// Stores the membership at the snapshot of batch `newest.index`. Stores none if it does not fit.
void put_snapshot_members(const LogBase& newest, HardState& state);
/// Returns the Raft metadata at the newest snapshot, or nullopt if `state` lacks its membership.
[[nodiscard]] std::optional<LogBase> snapshot_base_of(const HardState& state);

}  // namespace lockstep
