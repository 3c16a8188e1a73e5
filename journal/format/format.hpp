// SPDX-License-Identifier: Apache-2.0
#pragma once

/// On-disk journal format, version 2. docs/internals/journal-format.md describes the whole data directory.
///
/// A segment is a preallocated, zero-filled file that holds a header, data blocks and a final summary block (SEAL). A
/// block is a whole number of 4096-byte sectors. A sector that holds acknowledged data is never rewritten.
/// Segment layout, with byte offsets:
///     0           4096
///     +-----------+--------+-------+-------+-----+-------+------+---------------+
///     | segment   | SCHEMA | BATCH | BATCH | ... | MARK  | SEAL | zeros         |
///     | header    | block  |       |       |     |       |      | (not written) |
///     +-----------+--------+-------+-------+-----+-------+------+---------------+
///
/// A block has a 256-byte header. A payload of up to 3840 bytes is stored INLINE, in the same sector:
///
///     0        256                    256 + payload             4096
///     +--------+----------------------+-------------------------+
///     | header | payload              | 0xA5 ...                |
///     +--------+----------------------+-------------------------+
///
/// A larger payload starts on a sector boundary, after a table with one hash per payload sector:
///
///     0        256                        header_bytes                      total_bytes
///     +--------+---------------------+----+--------------------+------------+
///     | header | sector hashes, 4 B  |0xA5| payload            | 0xA5 ...   |
///     +--------+---------------------+----+--------------------+------------+
///
/// A GROUP block holds several small batches, so that they share a write and its sectors. Its payload is:
///
///     | GroupItem | records of a batch | GroupItem | records of the next batch | ...
///
/// Padding is 0xA5, so a written block has no all-zero 512-byte piece outside its payload. In an invalid block, 512
/// zero bytes therefore indicate a torn write, and any other defect indicates corruption. A block is valid if its
/// header checksum, payload digest and padding are correct and it continues from the previous block and batch. Sector
/// hashes serve only to locate and classify errors.
///
/// Integers are little-endian and naturally aligned, without implicit padding. Readers reject nonzero reserved bytes,
/// higher versions, unknown flags, and unknown block types without the ignorable bit.

#include <bit>
#include <cstddef>
#include <cstdint>

#include "base/aligned_buffer.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

static_assert(std::endian::native == std::endian::little, "the journal format requires a little-endian host");

/// A random id, generated with the cluster's first journal. Zero means unset.
using ClusterId = Digest;

inline constexpr std::uint16_t journal_version = 2;
inline constexpr std::uint32_t endian_marker = 0x01020304;
inline constexpr std::uint8_t hash_xxh3 = 1;
inline constexpr std::byte journal_padding{0xA5};

/// Packs eight characters into an integer in memory order.
[[nodiscard]] constexpr std::uint64_t magic(const char (&text)[9]) {
  std::uint64_t value = 0;
  for (unsigned i = 0; i < 8; ++i) value |= std::uint64_t{static_cast<unsigned char>(text[i])} << (8 * i);
  return value;
}

inline constexpr std::uint64_t segment_magic = magic("LKSTSEG1");
inline constexpr std::uint64_t block_magic = magic("LKSTBLK1");

/// Format limits. A stored length outside these limits is rejected as corrupt before use.
inline constexpr std::uint64_t min_segment_bytes = 64 << 10;
inline constexpr std::uint64_t max_segment_bytes = 1 << 30;
inline constexpr std::uint32_t max_inflight_limit = 64;
inline constexpr std::uint32_t batch_bytes_limit = 33 << 20;

/// The first 4096 bytes of a segment file. The numbers are byte offsets.
///
///      0         16      24       26     28       32          48        56          64     72          80
///     +---------+-------+--------+------+--------+-----------+---------+-----------+------+-----------+
///     | checksum| magic | version| flags| endian | cluster id| replica | segment id| nonce| prev nonce|
///     +---------+-------+--------+------+--------+-----------+---------+-----------+------+-----------+
///     | segment bytes| block bytes| max inflight| max batch| max record| incarnation| created| build id| zero |
///     +--------------+------------+-------------+----------+-----------+------------+--------+---------+------+
///      80             88           92            96         100         104          112      120       152
struct SegmentHeader {
  Digest checksum;  ///< XXH3-128 of bytes [16, 4096).
  std::uint64_t magic = segment_magic;
  std::uint16_t version = journal_version;
  std::uint16_t flags = 0;  ///< Reserved; must be 0.
  std::uint32_t endian = endian_marker;
  ClusterId cluster_id;
  std::uint64_t replica_id = 0;
  std::uint64_t segment_id = 0;     ///< Segments are numbered consecutively from 1.
  std::uint64_t nonce = 0;          ///< Random value that every block repeats, which ties the blocks to this file.
  std::uint64_t prev_nonce = 0;     ///< Nonce of the previous segment; 0 for the first.
  std::uint64_t segment_bytes = 0;  ///< File size at creation.
  std::uint32_t block_bytes = disk_block_bytes;
  /// Block n waits until block n - max_inflight is durable. 0 if there is no such limit.
  std::uint32_t max_inflight = 0;
  std::uint32_t max_batch_bytes = 0;
  std::uint32_t max_record_bytes = 0;
  std::uint64_t incarnation = 0;  ///< The node's startup count when it created the segment.
  std::int64_t created_ns = 0;    ///< Creation time; informational only.
  std::uint8_t build_id[32] = {};
  std::uint8_t zero[disk_block_bytes - 152] = {};
};
static_assert(sizeof(SegmentHeader) == 4096 && alignof(SegmentHeader) == 8);
static_assert(offsetof(SegmentHeader, magic) == 16 && offsetof(SegmentHeader, version) == 24);
static_assert(offsetof(SegmentHeader, flags) == 26 && offsetof(SegmentHeader, endian) == 28);
static_assert(offsetof(SegmentHeader, cluster_id) == 32 && offsetof(SegmentHeader, replica_id) == 48);
static_assert(offsetof(SegmentHeader, segment_id) == 56 && offsetof(SegmentHeader, nonce) == 64);
static_assert(offsetof(SegmentHeader, prev_nonce) == 72 && offsetof(SegmentHeader, segment_bytes) == 80);
static_assert(offsetof(SegmentHeader, block_bytes) == 88 && offsetof(SegmentHeader, max_inflight) == 92);
static_assert(offsetof(SegmentHeader, max_batch_bytes) == 96 && offsetof(SegmentHeader, max_record_bytes) == 100);
static_assert(offsetof(SegmentHeader, incarnation) == 104 && offsetof(SegmentHeader, created_ns) == 112);
static_assert(offsetof(SegmentHeader, build_id) == 120 && offsetof(SegmentHeader, zero) == 152);

enum class BlockType : std::uint8_t {
  batch = 1,     ///< Payload: the batch's records.
  mark = 2,      ///< No payload. Written when idle to record that all earlier blocks are durable.
  truncate = 3,  ///< Payload: TruncateTarget. Written by a cluster member to discard uncommitted batches.
  seal = 4,      ///< Payload: SealSummary and its entries. Ends a segment.
  schema = 5,    ///< Payload: the program's manifest, which describes its actor and message types.
  group = 6,     ///< Payload: consecutive batches of one term, each after a GroupItem.
};
[[nodiscard]] constexpr bool holds_batches(BlockType type) {
  return type == BlockType::batch || type == BlockType::group;
}
/// Readers skip a block of unknown type, instead of failing, if the type has this bit set.
inline constexpr std::uint8_t ignorable_block_bit = 0x80;

inline constexpr std::uint32_t block_flag_inline = 1;

/// The header of a journal block. The numbers are byte offsets.
///
///      0         16      24       26    27        28            32          48          56     64           72
///     +---------+-------+--------+-----+---------+-------------+-----------+-----------+------+------------+
///     | checksum| magic | version| type| hash alg| header bytes| cluster id| segment id| nonce| file offset|
///     +---------+-------+--------+-----+---------+-------------+-----------+-----------+------+------------+
///     | block no| flags | total bytes | payload bytes | index | term | first seq | records | group| first time | last
///     +---------+-------+-------------+---------------+-------+------+-----------+---------+------+------------+-----
///      72        76      80            84              88      96     104         112       116    120          128
///     +-----------+---------------+--------------+----------------+------------+-------+-----------+------+
///     | schema id | durable block | commit index | payload digest | prev chain | chain | prev block| zero |
///     +-----------+---------------+--------------+----------------+------------+-------+-----------+------+
///      136         144             152            160              176          192     208         224    256
///
/// Fields shared with BatchHeader are identical on all replicas. The others describe how this node stored the block. In
/// a GROUP block, the shared fields describe all its batches as one, with the index of the last. In the other blocks,
/// they hold the current position: last index, next seq, timestamp and chain hash.
struct BlockHeader {
  Digest checksum;  ///< XXH3-128 of bytes [16, header_bytes), including any payload and padding stored there.
  std::uint64_t magic = block_magic;
  std::uint16_t version = journal_version;
  BlockType type = BlockType::batch;
  std::uint8_t hash_algorithm = hash_xxh3;
  std::uint32_t header_bytes = 0;  ///< Header size, including sector hashes and padding; a multiple of 4096.
  ClusterId cluster_id;
  std::uint64_t segment_id = 0;
  std::uint64_t nonce = 0;
  std::uint64_t file_offset = 0;  ///< The block's own offset; detects misdirected writes.
  std::uint32_t block_no = 0;     ///< A segment's blocks are numbered consecutively from 1.
  std::uint32_t flags = 0;        ///< block_flag_inline if the payload is in the header's sector, otherwise 0.
  std::uint32_t total_bytes = 0;  ///< Size of the whole block; a multiple of 4096.
  std::uint32_t payload_bytes = 0;
  std::uint64_t index = 0;
  std::uint64_t term = 0;  ///< Raft term.
  std::uint64_t first_seq = 0;
  std::uint32_t record_count = 0;
  std::uint32_t group_size = 0;  ///< The number of batches in a GROUP block; otherwise 0.
  std::int64_t first_time_ns = 0;
  std::int64_t last_time_ns = 0;
  std::uint64_t schema_id = 0;
  std::uint64_t durable_block = 0;  ///< All blocks up to this number were durable before this one was written.
  std::uint64_t commit_index = 0;   ///< Commit index when the block was written.
  Digest payload_digest;
  Digest prev_chain;
  Digest chain;
  Digest prev_block;  ///< Checksum of the previous block (for block 1, of the segment header).
  std::uint8_t zero[32] = {};
};
static_assert(sizeof(BlockHeader) == 256 && alignof(BlockHeader) == 8);
static_assert(offsetof(BlockHeader, magic) == 16 && offsetof(BlockHeader, version) == 24);
static_assert(offsetof(BlockHeader, type) == 26 && offsetof(BlockHeader, hash_algorithm) == 27);
static_assert(offsetof(BlockHeader, header_bytes) == 28 && offsetof(BlockHeader, cluster_id) == 32);
static_assert(offsetof(BlockHeader, segment_id) == 48 && offsetof(BlockHeader, nonce) == 56);
static_assert(offsetof(BlockHeader, file_offset) == 64 && offsetof(BlockHeader, block_no) == 72);
static_assert(offsetof(BlockHeader, flags) == 76 && offsetof(BlockHeader, total_bytes) == 80);
static_assert(offsetof(BlockHeader, payload_bytes) == 84 && offsetof(BlockHeader, index) == 88);
static_assert(offsetof(BlockHeader, term) == 96 && offsetof(BlockHeader, first_seq) == 104);
static_assert(offsetof(BlockHeader, record_count) == 112 && offsetof(BlockHeader, group_size) == 116);
static_assert(offsetof(BlockHeader, first_time_ns) == 120 && offsetof(BlockHeader, last_time_ns) == 128);
static_assert(offsetof(BlockHeader, schema_id) == 136 && offsetof(BlockHeader, durable_block) == 144);
static_assert(offsetof(BlockHeader, commit_index) == 152 && offsetof(BlockHeader, payload_digest) == 160);
static_assert(offsetof(BlockHeader, prev_chain) == 176 && offsetof(BlockHeader, chain) == 192);
static_assert(offsetof(BlockHeader, prev_block) == 208 && offsetof(BlockHeader, zero) == 224);

/// Returns the number of batches in a block.
[[nodiscard]] constexpr std::uint32_t batch_count(const BlockHeader& block) {
  return block.type == BlockType::batch ? 1 : block.group_size;
}

/// The fields of a BatchHeader that a reader cannot compute from the records and the previous batch.
struct GroupItem {
  std::uint32_t payload_bytes = 0;  ///< A multiple of 16.
  std::uint32_t record_count = 0;
  std::int64_t first_time_ns = 0;
  std::int64_t last_time_ns = 0;
  std::uint64_t schema_id = 0;
};
static_assert(sizeof(GroupItem) == 32 && offsetof(GroupItem, first_time_ns) == 8);
static_assert(offsetof(GroupItem, schema_id) == 24);

inline constexpr std::size_t inline_payload_bytes = disk_block_bytes - sizeof(BlockHeader);

/// Summarizes a segment in its final (SEAL) block. A sparse index of `entry_count` ascending entries follows, at most
/// one per 1/128 of the segment, so that a reader can seek close to any batch.
struct SealSummary {
  std::uint64_t batches = 0;
  std::uint64_t first_index = 0;  ///< Index of the segment's first batch, or last_index + 1 if there is none.
  std::uint64_t last_index = 0;
  std::uint64_t last_seq = 0;
  std::int64_t last_time_ns = 0;
  Digest last_chain;
  std::uint32_t entry_count = 0;
  std::uint32_t zero = 0;
};
struct SealEntry {
  std::uint64_t index = 0;   ///< Index of the batch at `sector`.
  std::uint32_t sector = 0;  ///< File offset of the batch's block, in 4096-byte sectors.
  std::uint32_t count = 0;   ///< Number of batches from this entry up to the next entry.
};
static_assert(sizeof(SealSummary) == 64 && offsetof(SealSummary, last_chain) == 40);
static_assert(offsetof(SealSummary, entry_count) == 56);
static_assert(sizeof(SealEntry) == 16 && offsetof(SealEntry, sector) == 8);
inline constexpr std::size_t max_seal_entries = 128;
static_assert(sizeof(SealSummary) + max_seal_entries * sizeof(SealEntry) <= inline_payload_bytes,
              "a segment's final (SEAL) block must fit in the one sector that the writer reserves for it");
inline constexpr std::uint64_t seal_block_bytes = disk_block_bytes;

/// Payload of a TRUNCATE block: the position after truncation. The block header holds the position before it.
struct TruncateTarget {
  std::uint64_t last_index = 0;
  std::uint64_t last_seq = 0;
  std::int64_t last_time_ns = 0;
  std::uint64_t zero = 0;
  Digest last_chain;
};
static_assert(sizeof(TruncateTarget) == 48 && offsetof(TruncateTarget, last_chain) == 32);

/// Returns the size of a block's header, padded to whole sectors. A large block's header includes a hash of each
/// payload sector.
[[nodiscard]] constexpr std::uint32_t block_header_bytes(std::size_t payload_bytes) {
  if (payload_bytes <= inline_payload_bytes) return disk_block_bytes;
  const std::size_t sectors = round_up_to_block(payload_bytes) / disk_block_bytes;
  return static_cast<std::uint32_t>(round_up_to_block(sizeof(BlockHeader) + sectors * sizeof(std::uint32_t)));
}

/// Returns the on-disk size of a block, including its header.
[[nodiscard]] constexpr std::uint32_t block_total_bytes(std::size_t payload_bytes) {
  if (payload_bytes <= inline_payload_bytes) return disk_block_bytes;
  return block_header_bytes(payload_bytes) + static_cast<std::uint32_t>(round_up_to_block(payload_bytes));
}
static_assert(block_total_bytes(3840) == 4096 && block_total_bytes(3841) == 8192);
static_assert(block_header_bytes(batch_bytes_limit) == 36864);

/// Advice that is appended to errors about data loss. A cluster member must not be restored from a backup, because it
/// would forget its later votes and acknowledgements.
inline constexpr const char* restore_advice = "restore a standalone node from a backup, or replace a cluster member";

/// Packing saves disk space by rewriting a finished segment without its padding bytes. The file holds the unchanged
/// segment header and then pages of 4096 bytes. Each page can be decoded alone, so corruption affects only the blocks
/// in that page.
///
///     | PackedPageHeader | PackedRun ... | the data of each run ... | zeros |
inline constexpr std::uint64_t packed_page_magic = magic("LKSTPACK");
inline constexpr std::uint16_t packed_page_version = 1;

struct PackedPageHeader {
  /// XXH3-64 from byte 8 to the end of the last PackedRun. It excludes the page's data, which the checksums of the
  /// journal blocks already cover.
  std::uint64_t checksum = 0;
  std::uint64_t magic = packed_page_magic;
  std::uint16_t version = packed_page_version;
  std::uint16_t run_count = 0;
  std::uint32_t file_offset = 0;   ///< The page's own offset; detects misdirected writes.
  std::uint64_t nonce = 0;         ///< The random id from the segment header.
  std::uint32_t image_offset = 0;  ///< Offset in the unpacked segment of the first byte that this page stores.
  std::uint32_t image_bytes = 0;   ///< Size of the unpacked segment, up to the end of its final (SEAL) block.
};
static_assert(sizeof(PackedPageHeader) == 40 && offsetof(PackedPageHeader, version) == 16);
static_assert(offsetof(PackedPageHeader, nonce) == 24 && offsetof(PackedPageHeader, image_offset) == 32);

/// A range of the unpacked segment: data that the page stores, followed by padding that it omits.
struct PackedRun {
  std::uint16_t data_bytes = 0;
  std::uint16_t padding_bytes = 0;
};
static_assert(sizeof(PackedRun) == 4);

/// Returns the offset in a page at which the data starts, after the header and `run_count` PackedRun entries.
[[nodiscard]] constexpr std::size_t packed_data_offset(std::size_t run_count) {
  return sizeof(PackedPageHeader) + run_count * sizeof(PackedRun);
}

[[nodiscard]] inline std::uint64_t packed_page_checksum(std::span<const std::byte> page, std::size_t run_count) {
  return xxh3_64(page.first(packed_data_offset(run_count)).subspan(sizeof(std::uint64_t)));
}

}  // namespace lockstep
