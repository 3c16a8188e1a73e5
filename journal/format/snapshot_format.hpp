// SPDX-License-Identifier: Apache-2.0
#pragma once

/// On-disk snapshot format, version 6. A snapshot holds the whole state after one batch: an image of each arena (an
/// actor's memory), grouped by shard (a partition of the actors). Replicas produce identical files. The file is named
/// `snap-<batch, 16 hex digits>.snp`, with a `.tmp` suffix until it has been synced and verified.
/// Layout, with byte offsets:
///     0          4096                                      table_offset
///     +----------+-----------------------------------------+---------------------------+----------+
///     | header   | images: shard 0's arenas in order,      | table of contents,        | footer   |
///     | 4096     | shard 1's, …; no gaps, padded to 4096   | padded to 4096            | 4096     |
///     +----------+-----------------------------------------+---------------------------+----------+
///
/// The program's manifest (lockstep/manifest.hpp) is stored between the table and the footer, padded to 4096.
///
/// The pages of an image that hold only zeros are left out, and the table lists them as holes. A *position* is the file
/// offset that a byte of an image would have without holes.
///
/// The table also repeats the actors' string keys and tells when their timers are due, so a reader needs only the
/// images that it uses. Version 5 has neither, and version 4 has no holes either.
///
/// Each image has its digest in the table, and the state hash in the header (base/state_digest.hpp) covers the actors'.
/// The footer holds the checksums of the header and table, and the footer's own checksum identifies the snapshot.
/// Integers are little-endian and naturally aligned. Readers reject nonzero padding or reserved bytes, other versions
/// and unknown flags.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "journal/format/format.hpp"
#include "journal/format/history_break.hpp"

namespace lockstep {

inline constexpr std::uint64_t snapshot_magic = magic("LKSTSNAP");
inline constexpr std::uint64_t snapshot_end_magic = magic("LKSTSNPE");
inline constexpr std::uint16_t snapshot_version = 6;
inline constexpr std::uint16_t first_snapshot_version_with_wakeups = 6;  ///< It is also the first with keys.
inline constexpr std::uint16_t oldest_snapshot_version = 4;              ///< The oldest that can be read.
inline constexpr std::size_t snapshot_genesis_bytes = 2048;
inline constexpr std::uint32_t snapshot_shards_limit = 4096;

/// The first 4096 bytes of a snapshot file. The numbers are byte offsets.
///
///      0         16      24       26    28      32          48     56    64   72    80      96    112
///     +---------+-------+--------+-----+-------+-----------+------+-----+----+-----+-------+-----+---------+
///     | checksum| magic | version| flags| endian| cluster id| index| term| seq| time| chain | root| effects |
///     +---------+-------+--------+-----+-------+-----------+------+-----+----+-----+-------+-----+---------+
///     | image bytes | table bytes | total bytes | arenas | shards | genesis bytes | genesis 2048 | manifest |
///     +-------------+-------------+-------------+--------+--------+---------------+--------------+----------+
///      128           136           144           152      160      164             168            2216
///     +-------+------------+---------+-----------+------+
///     | holes | last break | wakeups | key bytes | zero |
///     +-------+------------+---------+-----------+------+
///      2232    2240         2264      2272        2280   4096
struct SnapshotHeader {
  Digest checksum;  ///< XXH3-128 of bytes [16, 4096).
  std::uint64_t magic = snapshot_magic;
  std::uint16_t version = snapshot_version;
  std::uint16_t flags = 0;  ///< Reserved; must be 0.
  std::uint32_t endian = endian_marker;
  ClusterId cluster_id;
  std::uint64_t index = 0;        ///< Index of the last batch that the snapshot includes.
  std::uint64_t term = 0;         ///< Raft term, or 0 if it is not recorded.
  std::uint64_t seq = 0;          ///< Sequence number of the last record that the snapshot includes.
  std::int64_t time_ns = 0;       ///< Last timestamp of batch `index`.
  Digest chain;                   ///< Chain hash of batch `index`.
  Digest root;                    ///< Root hash of the whole actor state.
  Digest effects;                 ///< Hash of all actor outputs up to `index`.
  std::uint64_t image_bytes = 0;  ///< Total size of the images without holes, rounded up to a multiple of 4096.
  std::uint64_t table_bytes = 0;  ///< Size of the table of contents, without padding.
  std::uint64_t total_bytes = 0;  ///< File size.
  std::uint64_t arena_count = 0;
  std::uint32_t shard_count = 0;
  std::uint32_t genesis_bytes = 0;
  std::uint8_t genesis[snapshot_genesis_bytes] = {};  ///< Payload of record 1, the initial configuration.
  /// Size of the manifest, which describes the program's actor and message types. Excludes padding.
  std::uint64_t manifest_bytes = 0;
  std::uint64_t manifest_digest = 0;  ///< XXH3-64 of the manifest, or 0 if it is empty.
  std::uint64_t hole_count = 0;
  HistoryBreak last_break;  ///< The last break up to batch `index`, or zeros.
  std::uint64_t wakeup_count = 0;
  std::uint64_t key_bytes = 0;  ///< Size of the keys in the table of contents.
  std::uint8_t zero[disk_block_bytes - 2280] = {};
};
static_assert(sizeof(SnapshotHeader) == 4096 && alignof(SnapshotHeader) == 8);
static_assert(offsetof(SnapshotHeader, magic) == 16 && offsetof(SnapshotHeader, version) == 24);
static_assert(offsetof(SnapshotHeader, flags) == 26 && offsetof(SnapshotHeader, endian) == 28);
static_assert(offsetof(SnapshotHeader, cluster_id) == 32 && offsetof(SnapshotHeader, index) == 48);
static_assert(offsetof(SnapshotHeader, term) == 56 && offsetof(SnapshotHeader, seq) == 64);
static_assert(offsetof(SnapshotHeader, time_ns) == 72 && offsetof(SnapshotHeader, chain) == 80);
static_assert(offsetof(SnapshotHeader, root) == 96 && offsetof(SnapshotHeader, effects) == 112);
static_assert(offsetof(SnapshotHeader, image_bytes) == 128 && offsetof(SnapshotHeader, table_bytes) == 136);
static_assert(offsetof(SnapshotHeader, total_bytes) == 144 && offsetof(SnapshotHeader, arena_count) == 152);
static_assert(offsetof(SnapshotHeader, shard_count) == 160 && offsetof(SnapshotHeader, genesis_bytes) == 164);
static_assert(offsetof(SnapshotHeader, genesis) == 168 && offsetof(SnapshotHeader, manifest_bytes) == 2216);
static_assert(offsetof(SnapshotHeader, manifest_digest) == 2224 && offsetof(SnapshotHeader, hole_count) == 2232);
static_assert(offsetof(SnapshotHeader, last_break) == 2240 && offsetof(SnapshotHeader, wakeup_count) == 2264);
static_assert(offsetof(SnapshotHeader, key_bytes) == 2272 && offsetof(SnapshotHeader, zero) == 2280);

/// A snapshot's table of contents has one SnapshotShard per shard, then one SnapshotArena per arena, one SnapshotHole
/// per hole and the SnapshotWakeups, each in file order. It ends with the keys: for each arena up to the last that has
/// a string key, one byte with the key's length, and then its text. The keys count as one entry, which is their
/// XXH3-128.
struct SnapshotShard {
  Digest effects;            ///< Running hash of the outputs of the shard's actors.
  std::uint64_t arenas = 0;  ///< Number of images. The first holds the shard's tables.
  std::uint64_t tables_digest =
      0;  ///< The tables' part of the state hash (runtime/executor/snapshots/shard_tables.hpp).
};
static_assert(sizeof(SnapshotShard) == 32 && offsetof(SnapshotShard, arenas) == 16);

struct SnapshotArena {
  std::uint32_t actor_type = 0;  ///< The actor's type, or 0 if the image holds the shard's tables.
  std::uint32_t zero = 0;
  std::uint64_t actor_key = 0;
  std::uint64_t image_bytes = 0;  ///< Size of the saved memory; never 0.
  std::uint64_t offset = 0;       ///< Position of the saved memory.
  Digest digest;                  ///< Hash of the arena's memory pages.
};
static_assert(sizeof(SnapshotArena) == 48 && offsetof(SnapshotArena, actor_key) == 8);
static_assert(offsetof(SnapshotArena, image_bytes) == 16 && offsetof(SnapshotArena, digest) == 32);

/// Whole pages of one image that hold only zeros and are not stored. A hole follows a stored page of its image.
struct SnapshotHole {
  /// With this limit, a file cannot make a reader allocate more than 256 times its size.
  static constexpr std::uint64_t max_bytes = 255 * 4096;

  std::uint64_t position = 0;
  std::uint64_t bytes = 0;
};
static_assert(sizeof(SnapshotHole) == 16 && offsetof(SnapshotHole, bytes) == 8);

/// A reason to load an actor that gets no message. An actor has one for its earliest timer, and one for each timer that
/// awaits the end of a session.
struct SnapshotWakeup {
  std::uint64_t arena = 0;  ///< The number of the actor's SnapshotArena.
  std::int64_t deadline_ns = 0;
  std::uint64_t session = 0;  ///< The session that must end first, or 0.
  friend bool operator==(const SnapshotWakeup&, const SnapshotWakeup&) = default;
};
static_assert(sizeof(SnapshotWakeup) == 24 && offsetof(SnapshotWakeup, session) == 16);

/// The last 4096 bytes of a snapshot file. The numbers are byte offsets.
///
///      0         16      24       26    28      32               48            64           72     4096
///     +---------+-------+--------+-----+-------+----------------+-------------+------------+------+
///     | checksum| magic | version| flags| endian| header checksum| table digest| total bytes| zero |
///     +---------+-------+--------+-----+-------+----------------+-------------+------------+------+
struct SnapshotFooter {
  Digest checksum;  ///< XXH3-128 of bytes [16, 4096); also the snapshot's digest.
  std::uint64_t magic = snapshot_end_magic;
  std::uint16_t version = snapshot_version;
  std::uint16_t flags = 0;
  std::uint32_t endian = endian_marker;
  Digest header_checksum;
  Digest table_digest;  ///< Hash of the table of contents; see chain_table_entry().
  std::uint64_t total_bytes = 0;
  std::uint8_t zero[disk_block_bytes - 72] = {};
};
static_assert(sizeof(SnapshotFooter) == 4096 && offsetof(SnapshotFooter, magic) == 16);
static_assert(offsetof(SnapshotFooter, header_checksum) == 32 && offsetof(SnapshotFooter, table_digest) == 48);
static_assert(offsetof(SnapshotFooter, total_bytes) == 64 && offsetof(SnapshotFooter, zero) == 72);

/// Computes the checksum of a header or footer.
template <class Page>
[[nodiscard]] Digest page_checksum(const Page& page) {
  return xxh3_128(object_bytes(page).subspan(sizeof(Digest)));
}

/// Extends the digest of a table of contents by one entry, so that the table can be written and read as a stream.
template <class Entry>
[[nodiscard]] Digest chain_table_entry(const Digest& previous, const Entry& entry) {
  struct Input {
    Digest previous;
    Entry entry;
  };
  return xxh3_128(object_bytes(Input{previous, entry}));
}

/// Returns the size of a table of contents that has the header's counts.
[[nodiscard]] inline std::uint64_t table_bytes_of(const SnapshotHeader& header) {
  return header.shard_count * sizeof(SnapshotShard) + header.arena_count * sizeof(SnapshotArena) +
         header.hole_count * sizeof(SnapshotHole) + header.wakeup_count * sizeof(SnapshotWakeup) + header.key_bytes;
}

/// `header.genesis_bytes` must have been validated.
[[nodiscard]] inline std::span<const std::byte> encoded_genesis_of(const SnapshotHeader& header) {
  return std::as_bytes(std::span(header.genesis)).first(header.genesis_bytes);
}

[[nodiscard]] inline JournalPosition position_of(const SnapshotHeader& header) {
  return {header.index, header.seq, header.time_ns, header.chain};
}

/// Returns a name such as "snap-000000000000002a.snp".
[[nodiscard]] std::string snapshot_name(std::uint64_t index);
/// Parses the batch index from a snapshot file name. Returns nullopt for other names.
[[nodiscard]] std::optional<std::uint64_t> snapshot_index_of(std::string_view name);
/// Returns true for `snap-*.snp.tmp`.
[[nodiscard]] bool is_temporary_snapshot(std::string_view name);

}  // namespace lockstep
