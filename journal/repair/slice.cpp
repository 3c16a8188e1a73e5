// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/slice.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "journal/disk/file_contents.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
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
  Result<void> start_at(SnapshotReader snapshot);
  Result<void> write_batches();
  Result<void> copy_roots();
  Result<void> copy_skips();

  Disk& disk_;
  const SliceRequest& request_;
  std::optional<JournalReader> reader_;
  std::optional<SnapshotReader> snapshot_;
  std::optional<JournalBuilder> journal_;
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
    const auto summary = read_snapshot_summary(disk_, path);
    if (!summary || (summary->header.seq >= request_.first_seq && !request_.from_newest_snapshot)) continue;
    auto opened = SnapshotReader::open(disk_, path);
    if (!opened) continue;
    auto snapshot = SnapshotVerifier(std::move(*opened)).finish();
    if (snapshot && start_at(std::move(*snapshot))) return {};
  }
  return {};
}

Result<void> SliceWriter::start_at(SnapshotReader snapshot) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk_, request_.from, snapshot.header().index + 1));
  if (reader.position().chain != snapshot.header().chain)
    return fail(ErrorCode::incompatible,
                fmt::format("the journal in {} does not continue from {}", request_.from, snapshot.path()));
  slice_.snapshot = snapshot.header().index;
  snapshot_.emplace(std::move(snapshot));
  reader_.emplace(std::move(reader));
  return {};
}

Result<void> SliceWriter::choose_start() {
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(disk_, request_.from, 0)));
  if (request_.write_snapshot) {
    const std::uint64_t index = LOCKSTEP_TRY(request_.write_snapshot());
    return start_at(LOCKSTEP_TRY(SnapshotReader::open(disk_, request_.to + "/" + snapshot_name(index))));
  }
  LOCKSTEP_TRY(select_snapshot());
  if (snapshot_ || reader_->hard_state().oldest_segment_id == 1) return {};
  return fail(ErrorCode::incomplete,
              fmt::format("{} has no valid snapshot before seq {}, and the journal was pruned up to seq {}; start the "
                          "range after a snapshot that `lockstep info` shows",
                          request_.from, request_.first_seq, reader_->position().seq));
}

Result<void> SliceWriter::write_batches() {
  slice_.before = reader_->position();
  journal_.emplace(disk_, request_.to, reader_->hard_state(), slice_.before);
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader_->next());
    if (!batch || batch->header->first_seq > request_.last_seq) break;
    LOCKSTEP_TRY(journal_->add(*batch, reader_->schema(batch->header->schema_id)));
  }
  slice_.last = journal_->position();
  if (slice_.last.seq >= request_.first_seq) return {};
  return fail(ErrorCode::usage, fmt::format("{} has no batch at or after seq {}; the last seq is {}", request_.from,
                                            request_.first_seq, reader_->position().seq));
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

/// Creates a `skip-*` file for each skip that affects the copied batches, because its record may come after them.
Result<void> SliceWriter::copy_skips() {
  const Skips skips = LOCKSTEP_TRY(read_skips(disk_, request_.from, journal_->has_skips()));
  for (const Skip& skip : skips.all)
    if (skip.overlaps(slice_.before.index + 1, slice_.last.index)) LOCKSTEP_TRY(store_skip(disk_, request_.to, skip));
  return {};
}

Result<void> SliceWriter::fill_directory() {
  LOCKSTEP_TRY(choose_start());
  LOCKSTEP_TRY(write_batches());
  if (snapshot_ && !request_.write_snapshot) {
    const std::string name = snapshot_name(*slice_.snapshot);
    LOCKSTEP_TRY(copy_file(disk_, request_.from + "/" + name, request_.to, name));
  }
  LOCKSTEP_TRY(copy_roots());
  LOCKSTEP_TRY(copy_skips());
  if (request_.add_files) LOCKSTEP_TRY(request_.add_files(slice_.before, slice_.last));
  LOCKSTEP_TRY(journal_->finish(snapshot_ ? &*snapshot_ : nullptr));
  slice_.segments = journal_->segments();
  return {};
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
  journal_.reset();
  clear_data_directory(disk_, request_.to);
  return std::unexpected(filled.error());
}

}  // namespace

JournalBuilder::JournalBuilder(Disk& disk, std::string directory, const HardState& source,
                               const JournalPosition& before)
    : disk_(disk), directory_(std::move(directory)), position_(before) {
  state_.cluster_id = header_.cluster_id = source.cluster_id;
  state_.replica_id = header_.replica_id = standalone_replica_id;
  state_.incarnation = header_.incarnation = source.incarnation;
  state_.flags = (source.flags & ~hard_state_is_member) | hard_state_has_groups;
  state_.last_build = source.last_build;
  // Readers assume that segment 1 starts at batch 1, so a journal that starts later must begin with segment 2.
  state_.oldest_segment_id = before.index == 0 ? 1 : 2;
  header_.segment_id = state_.oldest_segment_id - 1;
  header_.segment_bytes = slice_segment_bytes;
  header_.max_inflight = 1;
  header_.max_batch_bytes = header_.max_record_bytes = batch_bytes_limit;
}

Result<void> JournalBuilder::begin_segment(std::span<const std::byte> manifest) {
  if (segment_) LOCKSTEP_TRY(segment_->finish());
  schema_id_ = manifest.empty() ? 0 : xxh3_64(manifest);
  header_.segment_id += 1;
  header_.prev_nonce = header_.nonce;
  header_.nonce = xxh3_64(object_bytes(position_.chain), header_.segment_id);
  header_.created_ns = position_.time_ns;
  finish_segment_header(header_);
  segment_.emplace(disk_, directory_ + "/" + segment_name(header_.segment_id), header_, position_, /*groups=*/true);
  LOCKSTEP_TRY(segment_->start());
  if (manifest.empty()) return {};
  BlockHeader block = control_header(BlockType::schema, header_, position_);
  block.schema_id = schema_id_;
  return segment_->add(block, manifest);
}

Result<void> JournalBuilder::add(const BatchView& batch, std::span<const std::byte> manifest) {
  constexpr std::uint64_t term = 1;
  const BatchHeader& header = *batch.header;
  // The first batches of a new release are quiet, and may be the only ones that come with its manifest.
  const bool may_change_manifest = !manifest.empty() && (!is_quiet(batch) || state_.activation_index != 0);
  const bool has_other_manifest =
      may_change_manifest && schema_id_ != (is_quiet(batch) ? xxh3_64(manifest) : header.schema_id);
  if (!segment_ || has_other_manifest || !segment_->has_room_for(batch, term)) LOCKSTEP_TRY(begin_segment(manifest));
  if (is_skip(batch)) state_.flags |= hard_state_has_skips;
  if (is_only(batch, RecordKind::activate)) state_.activation_index = header.index;
  position_ = position_after(header);
  return segment_->add(batch, term, /*commit_index=*/0);
}

Result<void> JournalBuilder::finish(const SnapshotReader* snapshot) {
  if (!segment_) LOCKSTEP_TRY(begin_segment(snapshot != nullptr ? snapshot->manifest() : std::span<const std::byte>()));
  LOCKSTEP_TRY(segment_->finish());
  state_.newest_segment_id = header_.segment_id;
  state_.durable_index = position_.index;
  state_.durable_chain = position_.chain;
  if (snapshot != nullptr) {
    state_.snapshot_index = snapshot->header().index;
    state_.snapshot_term = snapshot->header().term;
    state_.snapshot_chain = snapshot->header().chain;
    state_.snapshot_digest = snapshot->digest();
  }
  LOCKSTEP_TRY(disk_.sync_directory(directory_));
  return HardStateFile::create(disk_, directory_, state_);
}

Result<Slice> cut_slice(Disk& disk, const SliceRequest& request) {
  return SliceWriter(disk, request).run();
}

}  // namespace lockstep
