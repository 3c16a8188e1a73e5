// SPDX-License-Identifier: Apache-2.0
#pragma once
/// A chunk is a run of committed batches with all that a replay of them needs, except the earlier state. Members send
/// chunks to `backup`, which stores them unchanged. Layout, with byte offsets:
///
///      0       8         12      16        24           40       80      120    128
///     +-------+---------+-------+---------+------------+--------+-------+------+-----------+---------+-----------+--
///     | magic | version | bytes | history | cluster id | before | after | zero | ChunkItem | payload | ChunkItem | ...
///     +-------+---------+-------+---------+------------+--------+-------+------+-----------+---------+-----------+--
///
/// Each payload is padded with zeros to a multiple of 16 bytes. The hashes of a batch header are not stored, because
/// they do not compress. A reader computes them, and checks that they lead from `before` to `after`. Integers are
/// little-endian. Not thread-safe.

#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/format.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

inline constexpr std::uint32_t chunk_version = 1;
inline constexpr std::uint32_t max_chunk_bytes = 128U << 20U;

struct ChunkHeader {
  std::uint64_t magic = lockstep::magic("LKSTBKUP");
  std::uint32_t version = chunk_version;
  std::uint32_t bytes = 0;  ///< Size of the chunk, including this header.
  /// Identifies the journal. It differs between two clusters of the same name, and after a restore.
  std::uint64_t history = 0;
  ClusterId cluster_id = {};
  JournalPosition before = {};
  JournalPosition after = {};
  std::uint64_t zero = 0;
};
static_assert(sizeof(ChunkHeader) == 128 && offsetof(ChunkHeader, history) == 16);
static_assert(offsetof(ChunkHeader, before) == 40 && offsetof(ChunkHeader, after) == 80);

struct ChunkItem {
  enum class Kind : std::uint32_t {
    manifest = 1,  ///< Precedes the first batch of the chunk that has this manifest.
    batch = 2,     ///< Payload: the records.
    hashes = 3,    ///< Payload: the state hash and the effects hash after the preceding batch.
    skip = 4,      ///< Payload: a Skip that affects the preceding batch.
  };
  Kind kind = Kind::batch;
  std::uint32_t payload_bytes = 0;
  // As in BatchHeader. Zero for the other kinds.
  std::int64_t first_time_ns = 0;
  std::int64_t last_time_ns = 0;
  std::uint64_t schema_id = 0;
};
static_assert(sizeof(ChunkItem) == 32 && offsetof(ChunkItem, schema_id) == 24);

class ChunkWriter {
 public:
  ChunkWriter(std::uint64_t history, const ClusterId& cluster_id, const JournalPosition& before);

  /// Adds the next batch. `manifest` is the one that the batch's header names.
  void add(const BatchView& batch, std::span<const std::byte> manifest);
  void add_hashes(const Checkpoint& checkpoint);
  void add_skip(const Skip& skip) { add_item({.kind = ChunkItem::Kind::skip}, skip.bytes()); }

  [[nodiscard]] std::size_t bytes() const { return bytes_.size(); }
  [[nodiscard]] std::string finish() &&;

 private:
  void add_item(ChunkItem item, std::span<const std::byte> payload);

  ChunkHeader header_;
  std::string bytes_;
  std::uint64_t schema_id_ = 0;
};

/// A decoded chunk. It points into the encoded one.
struct Chunk {
  struct Batch {
    BatchHeader header;
    std::span<const std::byte> payload;
    std::span<const std::byte> manifest;  ///< The chunk's latest manifest up to this batch. May be empty.
    [[nodiscard]] BatchView view() const { return {&header, payload}; }
  };

  /// Validates untrusted, 16-byte aligned bytes. Fails with ErrorCode::incompatible for another version, and otherwise
  /// with ErrorCode::corrupt.
  [[nodiscard]] static Result<Chunk> decode(std::span<const std::byte> bytes);

  ChunkHeader header;
  std::span<const std::byte> encoded = {};
  std::vector<Batch> batches = {};
  std::vector<Checkpoint> checkpoints = {};
  std::vector<Skip> skips = {};
};

}  // namespace lockstep
