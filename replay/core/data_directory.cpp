// SPDX-License-Identifier: Apache-2.0
#include "replay/core/data_directory.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>

#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/journal_range.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/core/stored_manifest.hpp"

namespace lockstep {

Result<DataDirectory> DataDirectory::open(Disk& disk, const std::string& path) {
  LOCKSTEP_TRY(require_journal(disk, path));
  return open_releases(disk, path, LOCKSTEP_TRY(read_releases(disk, path)));
}

Result<DataDirectory> DataDirectory::open_started(Disk& disk, const std::string& path) {
  LOCKSTEP_TRY(require_journal(disk, path));
  auto all = LOCKSTEP_TRY(read_releases(disk, path));
  const auto newest = read_manifest(disk, path, all.back().genesis);
  if (all.size() > 1 && !newest && newest.error().code == ErrorCode::incomplete) all.pop_back();
  return open_releases(disk, path, std::move(all));
}

Result<DataDirectory> DataDirectory::open_releases(Disk& disk, const std::string& path, std::vector<Release> all) {
  Manifest stored = LOCKSTEP_TRY(read_manifest(disk, path, all.back().genesis));
  DataDirectory directory(disk, path, std::move(stored));
  directory.decoder_ = LOCKSTEP_TRY(attach_decoder(directory.manifest_));
  // Find the end of the journal last. A running node keeps writing, and the hashes and snapshots found here must not be
  // newer than that end.
  LOCKSTEP_TRY(directory.find_last_hashes());
  LOCKSTEP_TRY(directory.find_first());
  LOCKSTEP_TRY(directory.find_last());
  std::erase_if(all, [&](const Release& each) { return each.last_batch() < directory.first_.batch; });
  // A rename may have been rolled back, so the newest release need not know every name.
  for (std::size_t i = 0; i + 1 < all.size(); ++i)
    if (const auto older = read_manifest(disk, path, all[i].genesis)) directory.manifest_.accept_names_of(*older);
  directory.release_ = all.back();
  directory.releases_ = std::move(all);
  return directory;
}

Result<DataDirectory> DataDirectory::before_pending_upgrade() const {
  DataDirectory view = *this;
  LOCKSTEP_TRY(view.end_with(releases_.back()));
  return view;
}

DataDirectory DataDirectory::on_disk(Disk& other) const {
  DataDirectory copy = *this;
  copy.disk_ = &other;
  copy.whole_.reset();
  return copy;
}

const Release& DataDirectory::release_at(std::uint64_t batch) const {
  return *std::ranges::lower_bound(releases_, batch, {}, &Release::last_batch);
}

Result<DataDirectory> DataDirectory::only(const Release& one, const std::string& start_file) const {
  if (releases_.size() == 1) return *this;
  DataDirectory view = LOCKSTEP_TRY(with_names_of(one));
  view.release_ = one;
  view.start_file_ = start_file;
  std::erase_if(view.snapshots_,
                [&](const Position& at) { return at.batch < one.first_batch() || at.batch > one.last_batch(); });

  if (one.first_batch() > first_.batch) {
    if (start_file.empty() && view.snapshots_.empty())
      return fail(ErrorCode::incomplete,
                  fmt::format("{}: release {} has no snapshot to start from", path_, one.genesis.release));
    view.first_ = start_file.empty() ? view.snapshots_.front() : Position::after(one.start->position);
  }
  LOCKSTEP_TRY(view.end_with(one));
  return view;
}

Result<void> DataDirectory::end_with(const Release& one) {
  if (!one.end) return {};
  last_ = LOCKSTEP_TRY(after_batch(one.last_batch()));
  last_hashed_batch_ = std::min(last_hashed_batch_, one.last_batch());
  last_durable_batch_ = 0;
  tail_.reset();
  corruption_.reset();
  return {};
}

bool DataDirectory::has_state(const Release& one, std::uint64_t batch) const {
  const auto is_usable = [&](const Position& at) { return at.batch >= one.first_batch() && at.batch <= batch; };
  return one.first_batch() <= first_.batch || std::ranges::any_of(snapshots_, is_usable);
}

Result<DataDirectory> DataDirectory::replayable_at(const Position& position) const {
  const Release& one = release_at(position.batch);
  if (has_state(one, position.completed_batch()) || !find_first_state_) return only(one);
  return only(one, LOCKSTEP_TRY(find_first_state_(one)));
}

Result<DataDirectory> DataDirectory::with_names_of(const Release& one) const {
  Manifest names = LOCKSTEP_TRY(read_manifest(*disk_, path_, one.genesis));
  names.accept_names_of(manifest_);
  return with_manifest(std::move(names));
}

void DataDirectory::add_snapshot(const Position& position) {
  const auto next = std::ranges::lower_bound(snapshots_, position.batch, {}, &Position::batch);
  if (next == snapshots_.end() || next->batch != position.batch) snapshots_.insert(next, position);
}

HistoryBreak DataDirectory::last_break() const {
  return snapshot_breaks_.empty() ? HistoryBreak() : snapshot_breaks_.rbegin()->second;
}

Result<DataDirectory> DataDirectory::part(const Release& one, const std::string& start_file) const {
  auto view = only(one, start_file);
  if (view) view->whole_ = std::make_shared<DataDirectory>(*this);
  return view;
}

Result<DataDirectory> DataDirectory::with_manifest(Manifest manifest) const {
  DataDirectory view = *this;
  view.manifest_ = std::move(manifest);
  view.decoder_ = LOCKSTEP_TRY(attach_decoder(view.manifest_));
  return view;
}

Position DataDirectory::clamped(const Position& position) const {
  if (position.batch <= first_.batch) return first_;
  return position.batch > last_.batch ? last_ : position;
}

Result<void> DataDirectory::find_last_hashes() {
  const auto state = LOCKSTEP_TRY(load_hard_state(*disk_, path_));
  const auto hashed = LOCKSTEP_TRY(last_hash_entry(*disk_, path_, state.cluster_id, state.replica_id, 0));
  const auto durable = LOCKSTEP_TRY(last_durable_root(*disk_, path_, state.cluster_id, state.replica_id));
  last_hashed_batch_ = hashed ? hashed->index : 0;
  last_durable_batch_ = durable ? durable->index : 0;
  return {};
}

Result<void> DataDirectory::find_first() {
  const auto reader = LOCKSTEP_TRY(JournalReader::open(*disk_, path_, 0));
  first_ = Position::after(reader.position());
  oldest_batch_ = first_.batch;
  const auto indexes = LOCKSTEP_TRY(list_snapshots(*disk_, path_));
  for (const std::uint64_t index : indexes) {
    if (index < first_.batch) break;
    // Skip an unreadable snapshot silently. A Replayer reports the problem if it needs that snapshot.
    const auto snapshot = read_snapshot_summary(*disk_, path_ + "/" + snapshot_name(index));
    if (!snapshot) continue;
    const SnapshotHeader& header = snapshot->header;
    snapshot_breaks_[index] = header.last_break;
    snapshots_.insert(snapshots_.begin(), Position::after(position_of(header)));
  }
  if (reader.hard_state().oldest_segment_id != 1 && !snapshots_.empty()) first_ = snapshots_.front();
  return {};
}

Result<void> DataDirectory::find_last() {
  auto reader = LOCKSTEP_TRY(JournalReader::open(*disk_, path_, UINT64_MAX));
  if (const auto end = reader.next(); !end) {
    if (end.error().code != ErrorCode::corrupt) return std::unexpected(end.error());
    corruption_ = end.error();
  }
  last_ = reader.position().index == 0 ? first_ : Position::after(reader.position());
  tail_ = reader.tail();
  return {};
}

Result<void> DataDirectory::require_durable_batches() const {
  if (last_durable_batch_ <= last_.batch) return {};
  return fail(ErrorCode::corrupt,
              fmt::format("{}: the journal ends at batch {}, but {} records batch {} as durable: acknowledged batches "
                          "are lost; {}",
                          path_, last_.batch, hash_log_name, last_durable_batch_, restore_advice));
}

std::string DataDirectory::name_of(const Address& actor) const {
  return actor_name(manifest_, actor);
}

const StateDescriptor* DataDirectory::descriptor_of(std::uint32_t actor_type) const {
  for (const auto& [name, descriptor] : manifest_.states()) {
    if (manifest_.actor_id(name) == actor_type) return &descriptor;
  }
  return nullptr;
}

Result<Position> DataDirectory::resolve(std::string_view text) const {
  if (whole_) return clamped(LOCKSTEP_TRY(whole_->resolve(text)));
  if (text == "start") return first_;
  if (text == "end") return at_time(INT64_MAX);
  if (const auto time_ns = parse_timestamp(text)) return at_time(*time_ns);
  if (const auto id = InvocationId::parse(text)) {
    if (id->batch <= first_.batch) return unavailable("invocation " + id->text(), true);
    const Position end = LOCKSTEP_TRY(after_batch(id->batch));
    return Position{end.batch, end.seq, end.time_ns, false, id};
  }
  if (const auto range = parse_seq_range(text, last_.seq); range && !text.empty() && !text.contains(".."))
    return at_seq(range->first);
  return fail(ErrorCode::usage, fmt::format("'{}' is not a position; use a sequence number up to {}, a timestamp such "
                                            "as {}, an invocation ID, 'start' or 'end'",
                                            text, last_.seq, time_text(last_.time_ns)));
}

Result<Position> DataDirectory::resolve_before(std::string_view text) const {
  if (whole_) return clamped(LOCKSTEP_TRY(whole_->resolve_before(text)));
  if (const auto time_ns = parse_timestamp(text)) return at_time(*time_ns - 1);
  if (text == std::to_string(last_.seq + 1)) return at_seq(last_.seq);
  const Position at = LOCKSTEP_TRY(resolve(text));
  if (text == "start" || text == "end" || at.batch == 0) return at;
  if (at == first_) return unavailable(fmt::format("the record at seq {}", at.seq), true);
  return at.invocation ? after_batch(at.batch - 1) : at_seq(at.seq - 1);
}

Result<Position> DataDirectory::at_seq(std::uint64_t seq) const {
  if (seq < first_.seq || seq > last_.seq) return unavailable(fmt::format("seq {}", seq), seq < first_.seq);
  return seq == first_.seq ? first_ : scan(seq, INT64_MAX);
}

Result<Position> DataDirectory::at_time(std::int64_t time_ns) const {
  if (time_ns > last_.time_ns && corruption_) return std::unexpected(*corruption_);
  if (time_ns >= last_.time_ns) return last_;
  if (time_ns < first_.time_ns) return unavailable(time_text(time_ns), true);
  return scan(UINT64_MAX, time_ns);
}

Result<Position> DataDirectory::after_batch(std::uint64_t batch) const {
  if (batch == first_.batch) return first_;
  if (batch > first_.batch && batch <= last_.batch) {
    auto reader = LOCKSTEP_TRY(JournalReader::open(*disk_, path_, batch));
    if (const auto found = LOCKSTEP_TRY(reader.next())) return Position::after(position_after(*found->header));
  }
  return unavailable(fmt::format("batch {}", batch), batch < first_.batch);
}

/// Binary-searches for the last segment whose start satisfies `is_before`. Returns the batch just before that segment,
/// but at least first().batch.
Result<std::uint64_t> DataDirectory::search_segments(const IsBefore& is_before) const {
  const auto files = LOCKSTEP_TRY(list_journal(*disk_, path_));
  std::uint64_t batch = first_.batch;
  BlockStream segment(*disk_);
  for (std::size_t low = 0, high = files.segments.size(); high - low > 1;) {
    const std::size_t middle = low + (high - low) / 2;
    const bool is_open = segment.open(path_ + "/" + segment_name(files.segments[middle])) && segment.header_known();
    const auto block = is_open ? std::optional(segment.examine()) : std::nullopt;
    if (block && block->verdict == BlockVerdict::valid && is_before(position_before(*block->header))) {
      batch = std::max(batch, position_before(*block->header).index);
      low = middle;
    } else {
      high = middle;
    }
  }
  return std::min(batch, last_.batch);
}

/// Returns the last journal position whose sequence number is at most `seq` and whose time is at most `time_ns`.
Result<Position> DataDirectory::scan(std::uint64_t seq, std::int64_t time_ns) const {
  const auto is_before = [&](const auto& position) { return position.seq < seq && position.time_ns <= time_ns; };
  const std::uint64_t nearby = LOCKSTEP_TRY(search_segments(is_before));
  auto reader = LOCKSTEP_TRY(JournalReader::open(*disk_, path_, nearby + 1));
  // The search can overshoot on a cluster member, because a segment can start with a batch that a later leader
  // replaced. In that case, scan from the first batch.
  if (!is_before(reader.position())) reader = LOCKSTEP_TRY(JournalReader::open(*disk_, path_, first_.batch + 1));
  Position found = Position::after(reader.position());
  while (found.seq < seq && found.batch < last_.batch) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    const JournalPosition end = position_after(*batch->header);
    if (end.seq <= seq && end.time_ns <= time_ns) {
      found = Position::after(end);
      continue;
    }
    for (RecordCursor records(batch->payload); const auto record = records.next();) {
      const RecordHeader& header = *record->header;
      if (header.seq <= seq && header.timestamp_ns <= time_ns)
        found = {end.index, header.seq, header.timestamp_ns, false};
    }
    break;
  }
  return found;
}

std::unexpected<Error> DataDirectory::unavailable(const std::string& what, bool is_early) const {
  if (!is_early && corruption_) return std::unexpected(*corruption_);
  if (is_early ? release_at(first_.batch).genesis != releases_.front().genesis : release_.end.has_value())
    return fail(ErrorCode::incomplete,
                fmt::format("{}: {} is outside this replay of release {}, which runs from {} to {}; start another one "
                            "at that position",
                            path_, what, release_.genesis.release, first_.text(), last_.text()));
  return fail(is_early ? ErrorCode::incomplete : ErrorCode::usage,
              fmt::format("{}: {} {}; the available positions are from {} to {}", path_, what,
                          is_early ? "was pruned" : "is after the end of the journal", first_.text(), last_.text()));
}

}  // namespace lockstep
