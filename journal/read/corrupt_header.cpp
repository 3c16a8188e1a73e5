// SPDX-License-Identifier: Apache-2.0
#include "journal/read/corrupt_header.hpp"

#include <algorithm>
#include <iterator>

#include "journal/format/directory.hpp"
#include "journal/format/flipped_bit.hpp"

namespace lockstep {
namespace {

Digest checksum_of(SegmentHeader header) {
  finish_segment_header(header);
  return header.checksum;
}

/// Returns the header of segment `id`. Returns nullopt if the header cannot be read or reconstructed, or if it belongs
/// to another segment or cluster.
std::optional<SegmentHeader> known_header(Disk& disk, const std::string& directory, std::uint64_t id,
                                          const HardState& state) {
  BlockStream segment(disk);
  if (id == 0 || !segment.open(directory + "/" + segment_name(id)) || !segment.header_known()) return std::nullopt;
  const SegmentHeader& header = segment.header();
  const bool ours = header.segment_id == id && header.cluster_id == state.cluster_id;
  return ours ? std::optional(header) : std::nullopt;
}

std::optional<std::uint64_t> nonce_of_blocks(Disk& disk, const std::string& directory, std::uint64_t id,
                                             const HardState& state) {
  BlockStream segment(disk);
  if (id == 0 || !segment.open(directory + "/" + segment_name(id))) return std::nullopt;
  return segment.nonce_of_blocks(id, state.cluster_id);
}

}  // namespace

std::optional<SegmentHeader> restored_segment_header(const SegmentHeader& corrupt, const Digest& stated) {
  SegmentHeader header = corrupt;
  const SegmentHeader made;
  header.magic = made.magic;
  header.version = made.version;
  header.flags = made.flags;
  header.endian = made.endian;
  header.block_bytes = made.block_bytes;
  std::ranges::copy(made.zero, header.zero);
  const auto finished = [](SegmentHeader found) -> std::optional<SegmentHeader> {
    finish_segment_header(found);
    return segment_header_defect(found) ? std::nullopt : std::optional(found);
  };
  const Digest computed = checksum_of(header);
  if (computed == stated || is_corrupt_checksum(corrupt.checksum, computed)) return finished(header);
  const auto corrected =
      without_flipped_bit(header, sizeof(Digest), offsetof(SegmentHeader, zero), [&](const SegmentHeader& tried) {
        const Digest checksum = checksum_of(tried);
        return checksum == corrupt.checksum || checksum == stated;
      });
  return corrected ? finished(*corrected) : std::nullopt;
}

std::optional<SegmentHeader> derived_segment_header(Disk& disk, const std::string& directory, std::uint64_t id,
                                                    const HardState& state, bool generate_nonce) {
  const auto previous = known_header(disk, directory, id - 1, state);
  const auto next = known_header(disk, directory, id + 1, state);
  auto nonce = nonce_of_blocks(disk, directory, id, state);
  if (nonce && next && next->prev_nonce != *nonce) return std::nullopt;
  if (!nonce && next) nonce = next->prev_nonce;
  if (!nonce && !(generate_nonce && previous)) return std::nullopt;

  SegmentHeader header = previous ? *previous : next.value_or(SegmentHeader{});
  header.cluster_id = state.cluster_id;
  header.replica_id = state.replica_id;
  header.segment_id = id;
  header.prev_nonce = previous ? previous->nonce : nonce_of_blocks(disk, directory, id - 1, state).value_or(0);
  header.nonce = nonce ? *nonce : xxh3_64(object_bytes(header));
  std::uint64_t file_bytes = min_segment_bytes;
  if (BlockStream segment(disk); segment.open(directory + "/" + segment_name(id)))
    file_bytes = std::max(file_bytes, std::uint64_t{round_up_to_block(segment.file_bytes())});
  header.segment_bytes = std::clamp(std::max(header.segment_bytes, file_bytes), min_segment_bytes, max_segment_bytes);
  // If max_inflight is unknown, use 1. The lower it is, the fewer invalid blocks can be mistaken for torn writes.
  if (!previous && !next) header.max_inflight = 1;
  header.max_batch_bytes = batch_bytes_limit;
  if (header.max_record_bytes == 0) header.max_record_bytes = batch_bytes_limit;
  finish_segment_header(header);
  return header;
}

Result<void> open_past_header(BlockStream& segment, Disk& disk, const std::string& directory, std::uint64_t id,
                              const HardState& state) {
  LOCKSTEP_TRY(segment.open(directory + "/" + segment_name(id)));
  const auto& defect = segment.header_defect();
  if (!defect || defect->incompatible || segment.header_known()) return {};
  if (const auto header = derived_segment_header(disk, directory, id, state)) segment.assume(*header);
  return {};
}

}  // namespace lockstep
