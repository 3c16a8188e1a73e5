// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/slice.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>

#include "journal/disk/file_contents.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/segment_builder.hpp"
#include "journal/repair/skips.hpp"
#include "journal/snapshot/snapshots.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t slice_segment_bytes = 64 << 20;
/// The copied journal has one Raft term and no vote, so it must not carry a cluster member's id.
constexpr std::uint64_t standalone_replica_id = 0;

class SliceWriter {
 public:
  SliceWriter(Disk& disk, const SliceRequest& request) : disk_(disk), request_(request) {}
  Result<Slice> run();

 private:
  Result<void> make_directory();
  Result<void> fill_directory();
  Result<void> choose_start();
  Result<void> select_snapshot();
  Result<void> start_at(const SnapshotReader& snapshot);
  Result<void> write_batches();
  Result<void> begin_segment(std::uint64_t schema_id);
  Result<void> end_segment();
  Result<void> copy_roots();
  Result<void> copy_skips();
  Result<void> write_hard_state();

  Disk& disk_;
  const SliceRequest& request_;
  std::optional<JournalReader> reader_;
  std::optional<SnapshotHeader> snapshot_;
  Digest snapshot_digest_;
  std::uint64_t oldest_segment_id_ = 1;
  SegmentHeader header_;         ///< Header of the current segment.
  std::uint64_t schema_id_ = 0;  ///< Schema of the current segment.
  std::unique_ptr<SegmentBuilder> segment_;
  JournalPosition position_;
  bool has_skips_ = false;  ///< The source's hard state or a copied batch shows that a message was skipped.
  std::uint64_t activation_index_ = 0;
  Slice slice_;
};

Result<void> SliceWriter::make_directory() {
  LOCKSTEP_TRY(make_data_directory(disk_, request_.to));
  const auto names = LOCKSTEP_TRY(disk_.list(request_.to));
  if (!names.empty())
    return fail(ErrorCode::usage, fmt::format("{} is not empty; specify a new directory", request_.to));
  return {};
}

/// Selects the newest valid snapshot taken before request_.first_seq. With from_newest_snapshot, later snapshots
/// qualify too.
Result<void> SliceWriter::select_snapshot() {
  const auto found = LOCKSTEP_TRY(list_snapshots(disk_, request_.from));
  for (const std::uint64_t index : found) {
    const std::string path = request_.from + "/" + snapshot_name(index);
    auto snapshot = SnapshotReader::open(disk_, path);
    if (!snapshot || (snapshot->header().seq >= request_.first_seq && !request_.from_newest_snapshot)) continue;
    if (verify_snapshot(disk_, path) && start_at(*snapshot)) return {};
  }
  return {};
}

Result<void> SliceWriter::start_at(const SnapshotReader& snapshot) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk_, request_.from, snapshot.header().index + 1));
  if (reader.position().chain != snapshot.header().chain)
    return fail(ErrorCode::incompatible,
                fmt::format("the journal in {} does not continue from {}", request_.from, snapshot.path()));
  snapshot_ = snapshot.header();
  snapshot_digest_ = snapshot.digest();
  reader_.emplace(std::move(reader));
  return {};
}

Result<void> SliceWriter::choose_start() {
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(disk_, request_.from, 0)));
  if (request_.write_snapshot) {
    const std::uint64_t index = LOCKSTEP_TRY(request_.write_snapshot());
    const auto written = LOCKSTEP_TRY(SnapshotReader::open(disk_, request_.to + "/" + snapshot_name(index)));
    return start_at(written);
  }
  LOCKSTEP_TRY(select_snapshot());
  if (snapshot_ || reader_->hard_state().oldest_segment_id == 1) return {};
  return fail(ErrorCode::incomplete,
              fmt::format("{} has no valid snapshot before seq {}, and the journal was pruned up to seq {}; start the "
                          "range after a snapshot that `lockstep journal info` shows",
                          request_.from, request_.first_seq, reader_->position().seq));
}

Result<void> SliceWriter::begin_segment(std::uint64_t schema_id) {
  const auto schema = reader_->schema(schema_id);
  schema_id_ = schema.empty() ? schema_id : xxh3_64(schema);
  const HardState& state = reader_->hard_state();
  header_.cluster_id = state.cluster_id;
  header_.replica_id = standalone_replica_id;
  header_.segment_id = oldest_segment_id_ + slice_.segments++;
  header_.prev_nonce = header_.nonce;
  header_.nonce = xxh3_64(object_bytes(position_.chain), header_.segment_id);
  header_.segment_bytes = slice_segment_bytes;
  header_.max_inflight = 1;
  header_.max_batch_bytes = batch_bytes_limit;
  header_.max_record_bytes = batch_bytes_limit;
  header_.incarnation = state.incarnation;
  header_.created_ns = position_.time_ns;
  finish_segment_header(header_);
  segment_ =
      std::make_unique<SegmentBuilder>(disk_, request_.to + "/" + segment_name(header_.segment_id), header_, position_);
  LOCKSTEP_TRY(segment_->start());
  if (schema.empty()) return {};
  BlockHeader block = control_header(BlockType::schema, header_, position_);
  block.schema_id = schema_id_;
  return segment_->add(block, schema);
}

Result<void> SliceWriter::end_segment() {
  if (segment_ == nullptr) return {};
  auto finished = segment_->finish();
  segment_.reset();
  return finished;
}

Result<void> SliceWriter::write_batches() {
  position_ = reader_->position();
  slice_.before = position_;
  has_skips_ = (reader_->hard_state().flags & hard_state_has_skips) != 0;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader_->next());
    if (!batch) break;
    const BatchHeader& header = *batch->header;
    if (header.first_seq > request_.last_seq) break;
    const bool full = segment_ != nullptr && segment_->remaining_bytes() < block_total_bytes(header.payload_bytes);
    if (full || (header.schema_id != schema_id_ && !is_quiet(*batch))) LOCKSTEP_TRY(end_segment());
    if (segment_ == nullptr) LOCKSTEP_TRY(begin_segment(header.schema_id));
    BlockHeader block = batch_block(header);
    block.term = 1;
    LOCKSTEP_TRY(segment_->add(block, batch->payload));
    if (is_skip(*batch)) has_skips_ = true;
    if (is_only(*batch, RecordKind::activate)) activation_index_ = header.index;
    position_ = position_after(header);
  }
  if (position_.seq < request_.first_seq)
    return fail(ErrorCode::usage, fmt::format("{} has no batch at or after seq {}; the last seq is {}", request_.from,
                                              request_.first_seq, reader_->position().seq));
  slice_.last = position_;
  if (segment_ == nullptr) LOCKSTEP_TRY(begin_segment(0));  // No batch follows the snapshot.
  return end_segment();
}

/// Copies the recorded state hashes so that a replay of the copied batches can be verified.
Result<void> SliceWriter::copy_roots() {
  const HardState& state = reader_->hard_state();
  const auto recorded =
      LOCKSTEP_TRY(recorded_entries(disk_, request_.from, state.cluster_id, state.replica_id, slice_.last.index));
  if (recorded.empty()) return {};
  auto log =
      LOCKSTEP_TRY(HashLog::open(disk_, request_.to, state.cluster_id, standalone_replica_id, slice_.last.index));
  for (const HashEntry& entry : recorded)
    if (entry.index >= slice_.before.index && entry.index <= slice_.last.index) LOCKSTEP_TRY(log.append(entry));
  return log.sync();
}

/// For each message in the copied batches that an operator chose to skip, creates a `skip-*` file in the copy. The
/// files are needed because the journal record that orders a skip may come after the copied range.
Result<void> SliceWriter::copy_skips() {
  const Skips skips = LOCKSTEP_TRY(read_skips(disk_, request_.from, has_skips_));
  for (const InvocationId& id : skips.all)
    if (id.batch > slice_.before.index && id.batch <= slice_.last.index)
      LOCKSTEP_TRY(store_skip(disk_, request_.to, id));
  return {};
}

Result<void> SliceWriter::write_hard_state() {
  const HardState& source = reader_->hard_state();
  HardState state;
  state.cluster_id = source.cluster_id;
  state.replica_id = standalone_replica_id;
  state.flags = source.flags & ~hard_state_is_member;
  if (has_skips_) state.flags |= hard_state_has_skips;
  state.last_build = source.last_build;
  state.activation_index = activation_index_;
  state.incarnation = source.incarnation;
  state.oldest_segment_id = oldest_segment_id_;
  state.newest_segment_id = header_.segment_id;
  state.durable_index = slice_.last.index;
  state.durable_chain = slice_.last.chain;
  if (snapshot_) {
    state.snapshot_index = snapshot_->index;
    state.snapshot_term = snapshot_->term;
    state.snapshot_chain = snapshot_->chain;
    state.snapshot_digest = snapshot_digest_;
    slice_.snapshot = snapshot_->index;
  }
  return HardStateFile::create(disk_, request_.to, state);
}

Result<void> SliceWriter::fill_directory() {
  LOCKSTEP_TRY(choose_start());
  // Readers assume that segment 1 starts at batch 1, so a copy that starts later must begin with segment 2.
  oldest_segment_id_ = reader_->position().index == 0 ? 1 : 2;
  LOCKSTEP_TRY(write_batches());
  if (snapshot_ && !request_.write_snapshot) {
    const std::string name = snapshot_name(snapshot_->index);
    LOCKSTEP_TRY(copy_file(disk_, request_.from + "/" + name, request_.to, name));
  }
  LOCKSTEP_TRY(copy_roots());
  LOCKSTEP_TRY(copy_skips());
  // Write the hard state last, once all other files are durable: it marks the directory as a complete journal.
  LOCKSTEP_TRY(disk_.sync_directory(request_.to));
  return write_hard_state();
}

Result<Slice> SliceWriter::run() {
  LOCKSTEP_TRY(load_hard_state(disk_, request_.from));  // Reject an invalid source before creating anything.
  NewDirectoryGuard directories(disk_, request_.to);
  LOCKSTEP_TRY(make_directory());
  auto filled = fill_directory();
  if (filled) {
    directories.keep();
    return slice_;
  }
  segment_.reset();
  clear_data_directory(disk_, request_.to);
  return std::unexpected(filled.error());
}

}  // namespace

Result<Slice> cut_slice(Disk& disk, const SliceRequest& request) {
  return SliceWriter(disk, request).run();
}

}  // namespace lockstep
