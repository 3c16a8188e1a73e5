// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The hash log records hashes of the actors' state and outputs (effects). It is the append-only file `hashlog` in the
/// data directory: a header followed by fixed-size entries in batch order.
/// Layout, with byte offsets:
///      0         16      24       26    28      32          48        56           128
///     +---------+-------+--------+-----+-------+-----------+---------+------------+
///     | checksum| magic | version| flags| endian| cluster id| replica | zero       |   header
///     +---------+-------+--------+-----+-------+-----------+---------+------------+
///     | checksum| kind |flags | index | last seq | time | state root | effects | chain | zero |   entry
///     +---------+------+------+-------+----------+------+------------+---------+-------+------+
///      0         16     20     24      32         40     48           64        80      96     128
///
/// Replay can recompute every entry, so entries are not synced individually. open() truncates a torn tail and corrects
/// a flipped header bit in memory. If a recomputed entry differs from the stored one, the mismatch is reported and the
/// stored entry is kept. Entries flagged hash_entry_durable also let recovery detect that the journal has lost batches
/// (journal/read/anchors.hpp). Blocking; not thread-safe.

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"

namespace lockstep {

inline constexpr std::uint64_t hash_log_magic = magic("LKSTHASH");
inline constexpr const char* hash_log_name = "hashlog";

enum class HashKind : std::uint32_t {
  checkpoint = 1,  ///< Written periodically, once per checkpoint interval.
  closing = 2,     ///< Written for the last batch executed before a clean shutdown.
  resumed = 3,     ///< Written for the snapshot loaded on startup. Earlier batches might have no entries.
};

/// Flags an entry whose batch was already durable in the local journal when the entry was written. Older versions and
/// nodes with durability "write" or "none" do not set this flag.
inline constexpr std::uint32_t hash_entry_durable = 1;
/// Flags an entry of a member that has answered clients, as the leader, since its previous entry.
inline constexpr std::uint32_t hash_entry_served = 2;

struct HashLogHeader {
  Digest checksum;  ///< XXH3-128 of bytes [16, 128).
  std::uint64_t magic = hash_log_magic;
  std::uint16_t version = journal_version;
  std::uint16_t flags = 0;
  std::uint32_t endian = endian_marker;
  ClusterId cluster_id;
  std::uint64_t replica_id = 0;
  std::uint8_t zero[72] = {};
};
static_assert(sizeof(HashLogHeader) == 128 && offsetof(HashLogHeader, magic) == 16);
static_assert(offsetof(HashLogHeader, version) == 24 && offsetof(HashLogHeader, endian) == 28);
static_assert(offsetof(HashLogHeader, cluster_id) == 32 && offsetof(HashLogHeader, replica_id) == 48);
static_assert(offsetof(HashLogHeader, zero) == 56);

struct HashEntry {
  Digest checksum;  ///< XXH3-128 of bytes [16, 128).
  HashKind kind = HashKind::checkpoint;
  std::uint32_t flags = 0;  ///< The hash_entry_* bits. Others are ignored.
  std::uint64_t index = 0;  ///< The entry describes the state after this batch.
  std::uint64_t last_seq = 0;
  std::int64_t time_ns = 0;  ///< Last timestamp of the batch.
  Digest state_root;
  Digest effects;  ///< Running hash of all actor outputs so far.
  Digest chain;    ///< Chain hash of the batch.
  std::uint8_t zero[32] = {};
};
static_assert(sizeof(HashEntry) == 128 && offsetof(HashEntry, kind) == 16 && offsetof(HashEntry, flags) == 20);
static_assert(offsetof(HashEntry, index) == 24);
static_assert(offsetof(HashEntry, last_seq) == 32 && offsetof(HashEntry, time_ns) == 40);
static_assert(offsetof(HashEntry, state_root) == 48 && offsetof(HashEntry, effects) == 64);
static_assert(offsetof(HashEntry, chain) == 80 && offsetof(HashEntry, zero) == 96);

/// The hash log writer of a running node.
class HashLog {
 public:
  /// Opens or creates the hash log for a recovered journal that ends at `last_index`. Truncates later entries and a
  /// torn tail, and reinitializes an empty file. Fails if the log belongs to another cluster or replica, or has a newer
  /// version or a corrupt header.
  [[nodiscard]] static Result<HashLog> open(Disk& disk, const std::string& directory, const ClusterId& cluster_id,
                                            std::uint64_t replica_id, std::uint64_t last_index);

  /// Appends an entry and sets its checksum. If the batch already has an entry, compares the two instead and returns
  /// ErrorCode::diverged on a mismatch.
  [[nodiscard]] Result<void> append(HashEntry entry);
  [[nodiscard]] Result<std::optional<HashEntry>> find(std::uint64_t index);
  /// Returns the batch index of the last entry, or 0.
  [[nodiscard]] std::uint64_t last_index() const { return last_index_; }
  /// Returns the number of torn or corrupt bytes that open() truncated.
  [[nodiscard]] std::uint64_t torn_bytes() const { return torn_bytes_; }
  /// Returns the batch index of the newest entry that open() dropped because the journal lacks that batch; 0 if none.
  [[nodiscard]] std::uint64_t truncated_index() const { return truncated_index_; }
  /// Returns true if open() reinitialized an existing empty file.
  [[nodiscard]] bool recreated() const { return recreated_; }
  [[nodiscard]] Result<void> sync();

  static constexpr std::uint64_t prune_interval = 8192;
  /// Makes append() drop the entries before batch `first_needed()` once they fill half of the file. append() checks
  /// this after every prune_interval entries. All later I/O uses `disk`, which must allow calls from the thread that
  /// appends.
  [[nodiscard]] Result<void> enable_pruning(Disk& disk, std::function<std::uint64_t()> first_needed);

 private:
  HashLog(Disk& disk, FileId file, std::string path) : disk_(&disk), file_(disk, file), path_(std::move(path)) {}
  [[nodiscard]] Result<void> start(const HashLogHeader& header, std::uint64_t last_index);
  [[nodiscard]] Result<void> write_header(HashLogHeader header);
  [[nodiscard]] Result<void> prune();

  Disk* disk_;
  OwnedFile file_;
  std::string path_;
  std::function<std::uint64_t()> first_needed_;
  std::uint64_t entries_ = 0;
  std::uint64_t last_index_ = 0;
  std::uint64_t torn_bytes_ = 0;
  std::uint64_t truncated_index_ = 0;
  bool recreated_ = false;
};

/// A hash log read into memory. Tools may read it while the node is running.
struct HashLogContent {
  HashLogHeader header;
  std::vector<HashEntry> entries;
  std::uint64_t torn_bytes = 0;  ///< Bytes after the last valid entry.
  /// Returns the entry for a batch, or null.
  [[nodiscard]] const HashEntry* find(std::uint64_t index) const;
};
/// Skips `first` entries and then reads at most `limit` entries. Sets `torn_bytes` only if fewer than `limit` were
/// read. Fails with ErrorCode::incomplete if a crash during creation left the file empty.
[[nodiscard]] Result<HashLogContent> read_hash_log(Disk& disk, const std::string& directory, std::uint64_t first = 0,
                                                   std::uint64_t limit = UINT64_MAX);
/// Reads at most `limit` entries, starting with the first one for batch `index` or a later batch.
[[nodiscard]] Result<std::vector<HashEntry>> read_hash_entries_from(Disk& disk, const std::string& directory,
                                                                    std::uint64_t index, std::uint64_t limit);

[[nodiscard]] Result<bool> has_hash_log(Disk& disk, const std::string& directory);
/// Returns the entries of a directory's hash log, or none if it is missing or empty. Fails if the log belongs to
/// another node. Also fails, instead of returning a partial result, if the log is corrupt before `last_index`.
[[nodiscard]] Result<std::vector<HashEntry>> recorded_entries(Disk& disk, const std::string& directory,
                                                              const ClusterId& cluster_id, std::uint64_t replica_id,
                                                              std::uint64_t last_index);
/// Validates the header as HashLog::open() does, without modifying the file. Succeeds if there is no log.
[[nodiscard]] Result<void> check_hash_log(Disk& disk, const std::string& directory, const ClusterId& cluster_id,
                                          std::uint64_t replica_id);
/// Fails with ErrorCode::incompatible if the log belongs to another cluster or replica.
[[nodiscard]] Result<void> check_owner(const HashLogHeader& header, const std::string& path,
                                       const ClusterId& cluster_id, std::uint64_t replica_id);
/// Returns the last valid entry that has all of `flags`. Ignores a hash log that belongs to another node.
[[nodiscard]] Result<std::optional<HashEntry>> last_hash_entry(Disk& disk, const std::string& directory,
                                                               const ClusterId& cluster_id, std::uint64_t replica_id,
                                                               std::uint32_t flags);
/// Returns the last valid entry that marks its batch as durable.
[[nodiscard]] inline Result<std::optional<HashEntry>> last_durable_root(Disk& disk, const std::string& directory,
                                                                        const ClusterId& cluster_id,
                                                                        std::uint64_t replica_id) {
  return last_hash_entry(disk, directory, cluster_id, replica_id, hash_entry_durable);
}
/// Describes the log's corrupt tail in one line. Returns an empty string if there is none.
[[nodiscard]] std::string describe_torn(const HashLogContent& content, const std::string& directory);

}  // namespace lockstep
