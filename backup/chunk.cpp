// SPDX-License-Identifier: Apache-2.0
#include "backup/chunk.hpp"

#include <fmt/format.h>

#include <cstring>

#include "runtime/core/frames.hpp"

namespace lockstep {

ChunkWriter::ChunkWriter(std::uint64_t history, const ClusterId& cluster_id, const JournalPosition& before)
    : header_{.history = history, .cluster_id = cluster_id, .before = before, .after = before},
      bytes_(sizeof header_, '\0') {}

void ChunkWriter::add_item(ChunkItem item, std::span<const std::byte> payload) {
  item.payload_bytes = static_cast<std::uint32_t>(payload.size());
  bytes_.append(reinterpret_cast<const char*>(&item), sizeof item);
  if (!payload.empty()) bytes_.append(reinterpret_cast<const char*>(payload.data()), payload.size());
  bytes_.resize(round_up(bytes_.size(), record_alignment));
}

void ChunkWriter::add(const BatchView& batch, std::span<const std::byte> manifest) {
  const BatchHeader& header = *batch.header;
  // A quiet batch has no schema ID, but a reader that starts at it needs a manifest.
  const std::uint64_t id = header.schema_id != 0 ? header.schema_id : xxh3_64(manifest);
  if (id != schema_id_) add_item({.kind = ChunkItem::Kind::manifest}, manifest);
  schema_id_ = id;
  add_item({.first_time_ns = header.first_time_ns, .last_time_ns = header.last_time_ns, .schema_id = header.schema_id},
           batch.payload);
  header_.after = position_after(header);
}

void ChunkWriter::add_hashes(const Checkpoint& checkpoint) {
  const Digest hashes[] = {checkpoint.root, checkpoint.effects};
  add_item({.kind = ChunkItem::Kind::hashes}, std::as_bytes(std::span(hashes)));
}

std::string ChunkWriter::finish() && {
  header_.bytes = static_cast<std::uint32_t>(bytes_.size());
  std::memcpy(bytes_.data(), &header_, sizeof header_);
  return std::move(bytes_);
}

Result<Chunk> Chunk::decode(std::span<const std::byte> bytes) {
  const auto corrupt = [](const char* why) { return fail(ErrorCode::corrupt, why); };
  if (bytes.size() < sizeof(ChunkHeader) || frame_at<ChunkHeader>(bytes).magic != ChunkHeader{}.magic)
    return corrupt("the data is not a chunk of a backup");
  Chunk chunk{frame_at<ChunkHeader>(bytes), bytes};
  if (chunk.header.version != chunk_version)
    return fail(ErrorCode::incompatible, fmt::format("the backup format is {}, but this program reads format {}; use "
                                                     "the version of lockstep that the cluster ran",
                                                     chunk.header.version, chunk_version));
  if (chunk.header.bytes != bytes.size() || chunk.header.zero != 0) return corrupt("a chunk has an invalid header");

  JournalPosition at = chunk.header.before;
  std::span<const std::byte> manifest;
  for (bytes = bytes.subspan(sizeof(ChunkHeader)); !bytes.empty();) {
    if (bytes.size() < sizeof(ChunkItem)) return corrupt("a chunk is truncated");
    const auto& item = frame_at<ChunkItem>(bytes);
    const std::size_t item_bytes = sizeof item + round_up(item.payload_bytes, record_alignment);
    if (bytes.size() < item_bytes || item.payload_bytes > batch_bytes_limit) return corrupt("a chunk is truncated");
    const auto payload = bytes.subspan(sizeof item, item.payload_bytes);
    bytes = bytes.subspan(item_bytes);

    if (item.kind == ChunkItem::Kind::manifest) {
      manifest = payload;
    } else if (item.kind == ChunkItem::Kind::batch) {
      std::uint32_t records = 0;
      for (RecordCursor cursor(payload); cursor.next();) ++records;
      const BatchHeader header =
          seal_batch(at, {payload, records, item.first_time_ns, item.last_time_ns, item.schema_id});
      if (const auto defect = batch_defect({&header, payload})) return corrupt(*defect);
      chunk.batches.push_back({header, payload, manifest});
      at = position_after(header);
    } else if (item.kind == ChunkItem::Kind::hashes && payload.size() == 2 * sizeof(Digest)) {
      const Digest* const hashes = &frame_at<Digest>(payload);
      chunk.checkpoints.push_back({at.index, at.seq, at.time_ns, hashes[0], hashes[1], at.chain});
    } else if (item.kind == ChunkItem::Kind::skip && Skip::decode(payload)) {
      chunk.skips.push_back(*Skip::decode(payload));
    } else {
      return corrupt("a chunk has an invalid item");
    }
  }
  if (at != chunk.header.after) return corrupt("the batches of a chunk do not have the recorded chain hash");
  return chunk;
}

}  // namespace lockstep
