// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/sealed_start.hpp"

#include "journal/format/segment_file.hpp"

namespace lockstep {

Result<void> make_sealed_start(Disk& disk, const std::string& directory, const SnapshotHeader& snapshot,
                               std::uint64_t replica_id, std::uint64_t segment_id) {
  SegmentHeader segment;
  segment.cluster_id = snapshot.cluster_id;
  segment.replica_id = replica_id;
  segment.segment_id = segment_id;
  segment.nonce = xxh3_64(object_bytes(snapshot.checksum));
  segment.segment_bytes = min_segment_bytes;
  segment.max_inflight = 1;
  segment.max_batch_bytes = batch_bytes_limit;
  segment.max_record_bytes = batch_bytes_limit;
  auto file = LOCKSTEP_TRY(make_segment(disk, directory, segment));
  SealBuilder seal;
  seal.start(segment, position_of(snapshot));
  const auto payload = seal.payload();
  BlockHeader block = control_header(BlockType::seal, segment, position_of(snapshot));
  block.file_offset = disk_block_bytes;
  block.block_no = 1;
  block.prev_block = segment.checksum;
  AlignedBuffer bytes(seal_block_bytes);
  build_block(block, payload, bytes.span());
  auto written = disk.write(file, disk_block_bytes, bytes.span());
  if (written) written = disk.sync(file);
  disk.close(file);
  return written;
}

}  // namespace lockstep
