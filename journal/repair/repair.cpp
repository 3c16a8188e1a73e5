// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/repair.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <optional>
#include <ranges>

#include "journal/disk/file_contents.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/format.hpp"
#include "journal/read/corrupt_header.hpp"
#include "journal/read/reader.hpp"
#include "journal/read/segment_scan.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/segment_builder.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/write/recovery.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

std::string path_of(const std::string& directory, std::uint64_t id) {
  return directory + "/" + segment_name(id);
}

/// Returns the header for a rewritten segment: the original if usable, otherwise a reconstruction.
Result<SegmentHeader> header_for(Disk& disk, const std::string& directory, std::uint64_t id, const HardState& state) {
  BlockStream segment(disk);
  const bool own = segment.open(path_of(directory, id)) && segment.header_known() &&
                   segment.header().segment_id == id && segment.header().cluster_id == state.cluster_id;
  if (own) return segment.header();
  if (const auto header = derived_segment_header(disk, directory, id, state, true)) return *header;
  return fail(ErrorCode::corrupt,
              fmt::format("{}: cannot reconstruct the header of {}; {}", directory, segment_name(id), restore_advice));
}

/// Renames `temporary` over the segment, after saving a *.bad copy of the old file.
Result<void> replace_segment(Disk& disk, const std::string& directory, std::uint64_t id, const std::string& temporary) {
  const auto files = LOCKSTEP_TRY(list_journal(disk, directory));
  if (std::ranges::binary_search(files.segments, id)) LOCKSTEP_TRY(keep_bad_copy(disk, directory, id));
  LOCKSTEP_TRY(disk.rename(temporary, path_of(directory, id)));
  return disk.sync_directory(directory);
}

/// Replaces the segment's header and leaves its blocks unchanged.
Result<void> write_header(Disk& disk, const std::string& directory, std::uint64_t id, const SegmentHeader& header) {
  const std::string name = segment_name(id) + ".tmp";
  LOCKSTEP_TRY(copy_corrupt_file(disk, path_of(directory, id), directory, name));
  auto file = LOCKSTEP_TRY(disk.open(directory + "/" + name, OpenMode::write_direct));
  AlignedBuffer sector(sizeof header);
  std::memcpy(sector.data(), &header, sizeof header);
  auto result = disk.write(file, 0, sector.span());
  if (result) result = disk.sync(file);
  disk.close(file);
  if (result) result = replace_segment(disk, directory, id, directory + "/" + name);
  if (!result) static_cast<void>(disk.remove(directory + "/" + name));
  return result;
}

/// Returns the manifest with this schema id from any snapshot, or nothing.
Result<std::vector<std::byte>> find_schema_in_snapshots(Disk& disk, const std::string& directory,
                                                        std::uint64_t schema_id) {
  const auto indexes = LOCKSTEP_TRY(list_snapshots(disk, directory));
  for (const std::uint64_t index : indexes) {
    const auto snapshot = read_snapshot_summary(disk, directory + "/" + snapshot_name(index));
    if (snapshot && xxh3_64(snapshot->manifest) == schema_id)
      return std::vector(snapshot->manifest.begin(), snapshot->manifest.end());
  }
  return std::vector<std::byte>();
}

class GapFiller {
 public:
  GapFiller(Disk& disk, const std::string& directory, const Gap& gap, std::span<const StoredBatch> batches)
      : disk_(disk), directory_(directory), gap_(gap), batches_(batches) {}
  Result<std::size_t> run();

 private:
  /// A valid block to copy from the corrupt segment.
  struct KeptBlock {
    std::uint64_t offset = 0;
    BlockHeader header;
    JournalPosition after;
    bool is_after_gap = false;
  };
  Result<void> check_batches() const;
  Result<void> collect_valid_blocks();
  [[nodiscard]] std::size_t find_gap() const;
  Result<void> write_file(SegmentBuilder& file, const SegmentHeader& segment, std::size_t& filled);
  Result<void> add_kept(SegmentBuilder& file, const KeptBlock& kept);
  Result<void> add_schema(SegmentBuilder& file, const SegmentHeader& segment);

  Disk& disk_;
  const std::string& directory_;
  const Gap& gap_;
  std::span<const StoredBatch> batches_;
  SegmentImage source_{disk_};
  HardState state_;
  JournalPosition before_;  ///< Position before the segment's first block.
  std::vector<KeptBlock> kept_;
  std::uint64_t bytes_after_gap_ = 0;
};

Result<void> GapFiller::check_batches() const {
  JournalPosition position = gap_.before;
  for (const auto& [batch, term, is_committed] : batches_) {
    const BatchHeader& header = *batch.header;
    const auto reject = [&](std::string_view why) {
      return fail(ErrorCode::diverged,
                  fmt::format("batch {} does not fit the gap after batch {} in {}/{}: {}", header.index, position.index,
                              directory_, segment_name(gap_.segment_id), why));
    };
    if (header.index != position.index + 1) return reject("index is not contiguous");
    if (header.first_seq != position.seq + 1) return reject("sequence numbers are not contiguous");
    if (header.prev_chain != position.chain) return reject("chain hash does not match the previous batch");
    if (const auto defect = batch_defect(batch)) return reject(*defect);
    position = position_after(header);
    if (gap_.chain && header.index > gap_.last_index) return reject("index is beyond the end of the gap");
    if (gap_.chain && header.index == gap_.last_index && header.chain != *gap_.chain)
      return reject("chain hash does not match the block after the gap");
    if (gap_.term_after != 0 && term > gap_.term_after)
      return reject("term is higher than that of the batch after the gap");
  }
  return {};
}

Result<void> GapFiller::collect_valid_blocks() {
  before_ = gap_.before;
  BlockStream segment(disk_);
  if (!open_past_header(segment, disk_, directory_, gap_.segment_id, state_) || !segment.header_known()) return {};
  do {
    for (;;) {
      const BlockExamination block = segment.examine();
      if (auto error = block_incompatibility(segment, block, true)) return std::unexpected(std::move(*error));
      if (block.verdict != BlockVerdict::valid) break;
      const JournalPosition before =
          is_ignorable(block.header->type) && !kept_.empty() ? kept_.back().after : position_before(*block.header);
      kept_.push_back({segment.offset(), *block.header, position_following(before, block)});
      segment.accept(block);
    }
  } while (segment.resume_after());
  const auto after_gap = kept_.begin() + static_cast<std::ptrdiff_t>(find_gap());
  if (after_gap != kept_.begin()) before_ = position_before(kept_.front().header);
  // If the chain hash at the end of the gap is unknown, later blocks cannot be verified, so drop them.
  if (!gap_.chain)
    kept_.erase(after_gap, kept_.end());
  else
    for (KeptBlock& kept : std::ranges::subrange(after_gap, kept_.end())) kept.is_after_gap = true;
  std::erase_if(kept_, [](const KeptBlock& kept) {
    return kept.header.type == BlockType::mark || kept.header.type == BlockType::seal;
  });
  for (const KeptBlock& kept : kept_) bytes_after_gap_ += kept.is_after_gap ? kept.header.total_bytes : 0;
  return {};
}

/// Returns the index in kept_ at which the missing batches belong. They follow a block that ends at journal position
/// gap_.before. After a log truncation, several blocks can end there, so choose the first whose next block does not
/// continue from that position. If the end of the gap is unknown, choose the first of them.
std::size_t GapFiller::find_gap() const {
  if (gap_.header != Gap::Header::valid || (gap_.chain && !gap_.lacks_batches())) return kept_.size();
  for (std::size_t i = 1; i < kept_.size(); ++i)
    if (kept_[i - 1].after == gap_.before &&
        (!gap_.chain ||
         (!is_ignorable(kept_[i].header.type) && continuity_defect(gap_.before, kept_[i].header).has_value())))
      return i;
  return !kept_.empty() && kept_.back().after == gap_.before ? kept_.size() : 0;
}

/// If the segment being repaired has lost its SCHEMA block, copies it from another segment or from a snapshot.
Result<void> GapFiller::add_schema(SegmentBuilder& file, const SegmentHeader& segment) {
  std::uint64_t wanted = 0;
  for (const KeptBlock& kept : kept_)
    if (wanted == 0) wanted = kept.header.schema_id;
  for (const auto& fetched : batches_)
    if (wanted == 0) wanted = fetched.batch.header->schema_id;
  const bool has_one =
      std::ranges::any_of(kept_, [](const KeptBlock& k) { return k.header.type == BlockType::schema; });
  if (wanted == 0 || has_one) return {};
  std::vector<std::byte> schema = find_schema(disk_, directory_, wanted);
  if (schema.empty()) schema = LOCKSTEP_TRY(find_schema_in_snapshots(disk_, directory_, wanted));
  if (schema.empty() || block_total_bytes(schema.size()) + bytes_after_gap_ > file.remaining_bytes()) return {};
  BlockHeader header = control_header(BlockType::schema, segment, before_);
  header.schema_id = wanted;
  return file.add(header, schema);
}

Result<void> GapFiller::add_kept(SegmentBuilder& file, const KeptBlock& kept) {
  AlignedBuffer block(kept.header.total_bytes);
  const std::size_t got = source_.read(kept.offset, block.span());
  const bool is_inline = (kept.header.flags & block_flag_inline) != 0;
  const auto payload = block.span().subspan(is_inline ? sizeof(BlockHeader) : kept.header.header_bytes);
  if (got < block.size() || hash_payload(payload.first(kept.header.payload_bytes)) != kept.header.payload_digest)
    return fail(ErrorCode::io, fmt::format("repeated reads of {} returned different data; check the disk",
                                           path_of(directory_, gap_.segment_id)));
  return file.add(kept.header, payload.first(kept.header.payload_bytes));
}

Result<void> GapFiller::write_file(SegmentBuilder& file, const SegmentHeader& segment, std::size_t& filled) {
  if (!kept_.empty()) LOCKSTEP_TRY(source_.open(path_of(directory_, gap_.segment_id)));
  LOCKSTEP_TRY(file.start());
  LOCKSTEP_TRY(add_schema(file, segment));
  for (const KeptBlock& kept : kept_)
    if (!kept.is_after_gap) LOCKSTEP_TRY(add_kept(file, kept));
  for (; filled < batches_.size(); ++filled) {
    const auto& [batch, term, is_committed] = batches_[filled];
    if (!file.has_room_for(batch, term, bytes_after_gap_)) break;
    LOCKSTEP_TRY(file.add(batch, term, term == 0 || !is_committed ? 0 : batch.header->index));
  }
  for (const KeptBlock& kept : kept_)
    if (kept.is_after_gap) LOCKSTEP_TRY(add_kept(file, kept));
  return file.finish();
}

Result<std::size_t> GapFiller::run() {
  LOCKSTEP_TRY(check_batches());
  state_ = LOCKSTEP_TRY(load_hard_state(disk_, directory_));
  const auto header = LOCKSTEP_TRY(header_for(disk_, directory_, gap_.segment_id, state_));
  if (gap_.header == Gap::Header::restored) {
    LOCKSTEP_TRY(write_header(disk_, directory_, gap_.segment_id, header));
    return 0;
  }
  LOCKSTEP_TRY(collect_valid_blocks());

  const std::string temporary = path_of(directory_, gap_.segment_id) + ".tmp";
  std::size_t filled = 0;
  Result<void> result;
  {
    SegmentBuilder file(disk_, temporary, header, before_, (state_.flags & hard_state_has_groups) != 0);
    result = write_file(file, header, filled);
  }
  if (result) result = replace_segment(disk_, directory_, gap_.segment_id, temporary);
  if (result) return filled;
  static_cast<void>(disk_.remove(temporary));
  return std::unexpected(result.error());
}

std::string range_text(const Gap& gap) {
  // Only a valid block would tell at which batch a pruned journal begins.
  const bool is_first_known = gap.before.index != 0 || gap.segment_id == 1;
  const std::string range = is_first_known ? fmt::format("batches {} to {}", gap.before.index + 1, gap.last_index)
                                           : fmt::format("the oldest retained batches up to {}", gap.last_index);
  return gap.chain ? range : range + " (and possibly more)";
}

/// Returns a one-line description of a completed repair.
std::string describe_repair(const Gap& gap) {
  const std::string name = segment_name(gap.segment_id);
  return gap.header == Gap::Header::restored
             ? fmt::format("{}: header restored ({}); the corrupt file is kept with the suffix .bad", name, gap.cause)
             : fmt::format("{}: rebuilt from its valid blocks ({}); the corrupt file is kept with the suffix .bad",
                           name, gap.cause);
}

/// Returns true if `gap` can be repaired without another copy of the data. Rebuilding a segment discards everything
/// after its last valid block, so another gap in the same segment prevents the rebuild in two cases:
/// - Batches are missing, and the rebuilt journal would no longer show that they are missing.
/// - The discarded bytes may hold acknowledged batches, and `accept_tail` is not set.
bool is_locally_repairable(std::span<const Gap> gaps, const Gap& gap, bool accept_tail) {
  if (gap.lacks_batches()) return false;
  if (gap.header == Gap::Header::restored) return true;
  return std::ranges::none_of(gaps, [&](const Gap& other) {
    if (other.segment_id != gap.segment_id || !other.lacks_batches()) return false;
    return other.is_uncertain ? !accept_tail : !other.chain || gap.header == Gap::Header::derived;
  });
}

/// Returns the index of the first gap that can be repaired without a peer or a backup, or gaps.size() if there is none.
std::size_t find_locally_repairable(std::span<const Gap> gaps, bool accept_tail) {
  const auto found =
      std::ranges::find_if(gaps, [&](const Gap& gap) { return is_locally_repairable(gaps, gap, accept_tail); });
  return static_cast<std::size_t>(found - gaps.begin());
}

/// Returns nullopt if the segment has no readable first block.
std::optional<std::uint64_t> batch_before_segment(Disk& disk, const std::string& directory, std::uint64_t id) {
  BlockStream segment(disk);
  const BlockHeader* const first = segment.open(path_of(directory, id)) ? segment.peek_block_header() : nullptr;
  if (first == nullptr) return std::nullopt;
  return position_before(*first).index;
}

/// Returns the batch of the newest snapshot that is intact, or 0.
Result<std::uint64_t> newest_valid_snapshot(Disk& disk, const std::string& directory) {
  for (const std::uint64_t index : LOCKSTEP_TRY(list_snapshots(disk, directory)))
    if (verify_snapshot(disk, directory + "/" + snapshot_name(index))) return index;
  return 0;
}

/// Renames a member's segments up to its last gap to *.bad, if its listed snapshot does not need them. After a crash in
/// between, the oldest segments are missing, which is a gap too.
Result<void> set_aside_damaged_segments(Disk& disk, const std::string& directory, const HardState& state) {
  const std::vector<Gap> gaps = LOCKSTEP_TRY(find_gaps(disk, directory));
  if (!std::ranges::any_of(gaps, &Gap::lacks_batches) || !are_covered(gaps, state.snapshot_index)) return {};

  const std::vector<std::uint64_t> segments = LOCKSTEP_TRY(list_journal(disk, directory)).segments;
  const auto follows_gaps = [&](std::uint64_t id) {
    const std::optional<std::uint64_t> before = batch_before_segment(disk, directory, id);
    return id > gaps.back().segment_id && before >= gaps.back().last_index && before < state.snapshot_index;
  };
  const auto first_kept = std::ranges::find_if(segments, follows_gaps);
  if (first_kept == segments.end() || !snapshot_base_of(state)) return {};
  if (!verify_snapshot(disk, directory + "/" + snapshot_name(state.snapshot_index))) return {};

  for (const std::uint64_t id : std::ranges::subrange(segments.begin(), first_kept))
    LOCKSTEP_TRY(disk.rename(path_of(directory, id), path_of(directory, id) + ".bad"));
  return disk.sync_directory(directory);
}

}  // namespace

bool are_covered(std::span<const Gap> gaps, std::uint64_t snapshot_index) {
  return std::ranges::all_of(gaps, [&](const Gap& gap) { return gap.chain && gap.last_index <= snapshot_index; });
}

Result<std::string> find_covering_snapshot(Disk& disk, const std::string& directory,
                                           std::span<const Finding> findings) {
  if (std::ranges::contains(findings, TailClass::ambiguous, &Finding::tail)) return "";
  if (LOCKSTEP_TRY(load_hard_state(disk, directory)).is_member()) return "";
  const std::vector<Gap> gaps = LOCKSTEP_TRY(find_gaps(disk, directory));
  if (gaps.empty()) return "";

  const std::uint64_t index = LOCKSTEP_TRY(newest_valid_snapshot(disk, directory));
  return index != 0 && are_covered(gaps, index) ? directory + "/" + snapshot_name(index) : "";
}

std::string describe(const Gap& gap) {
  return fmt::format("{}: {}: {}", segment_name(gap.segment_id),
                     gap.lacks_batches() ? range_text(gap) + " are missing" : "no batch is missing", gap.cause);
}

Result<std::size_t> fill_gap(Disk& disk, const std::string& directory, const Gap& gap,
                             std::span<const StoredBatch> batches) {
  return GapFiller(disk, directory, gap, batches).run();
}

Result<std::uint64_t> segment_bytes_of(Disk& disk, const std::string& directory, const Gap& gap) {
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const auto header = header_for(disk, directory, gap.segment_id, state);
  return header ? Result<std::uint64_t>(header->segment_bytes) : std::unexpected(header.error());
}

/// Truncates the journal at `gap`: updates the hard state, then removes the later segments, newest first. A crash at
/// any step leaves either the gap or a journal that ends before it.
Result<void> end_before_gap(Disk& disk, const std::string& directory, HardStateFile& state, const Gap& gap) {
  HardState next = state.value();
  LOCKSTEP_ASSERT(
      gap.before.index >= next.snapshot_index && next.recovery_state == RecoveryState::recovering,
      "the journal may be truncated at a gap only on a recovering member, and only after the newest snapshot");
  next.newest_segment_id = gap.segment_id;
  LOCKSTEP_TRY(state.store(next));
  const auto files = LOCKSTEP_TRY(list_journal(disk, directory));
  for (const std::uint64_t id : std::ranges::reverse_view(files.segments)) {
    if (id <= gap.segment_id) break;
    LOCKSTEP_TRY(keep_bad_copy(disk, directory, id));
    LOCKSTEP_TRY(disk.remove(path_of(directory, id)));
    LOCKSTEP_TRY(disk.sync_directory(directory));
  }
  Gap end = gap;
  end.chain.reset();
  end.header = Gap::Header::valid;
  const auto written = fill_gap(disk, directory, end, {});
  return written ? Result<void>{} : std::unexpected(written.error());
}

Result<std::string> give_up_lost_history(Disk& disk, const std::string& directory, HardStateFile& state) {
  HardState next = state.value();
  if (next.is_member()) LOCKSTEP_TRY(set_aside_damaged_segments(disk, directory, next));

  const auto files = LOCKSTEP_TRY(list_journal(disk, directory));
  const auto oldest = std::ranges::lower_bound(files.segments, next.oldest_segment_id);
  if (oldest == files.segments.end() || *oldest == next.oldest_segment_id || *oldest > next.newest_segment_id)
    return "";

  const std::optional<std::uint64_t> before_oldest = batch_before_segment(disk, directory, *oldest);
  if (!before_oldest) return "";
  const std::uint64_t last_lost = *before_oldest;

  // Without a snapshot, a copy of the deleted files is the only way back to the state. A member needs the listed one.
  const std::uint64_t snapshot_index =
      next.is_member() ? next.snapshot_index : LOCKSTEP_TRY(newest_valid_snapshot(disk, directory));
  const std::string snapshot = directory + "/" + snapshot_name(snapshot_index);
  if (snapshot_index < last_lost + (next.is_member() ? 1 : 0) || !verify_snapshot(disk, snapshot)) return "";

  // The hard state does not list the snapshot of a clean stop yet.
  if (next.snapshot_index < last_lost) {
    const auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, snapshot));
    next.snapshot_index = snapshot_index;
    next.snapshot_term = reader.header().term;
    next.snapshot_chain = reader.header().chain;
    next.snapshot_digest = reader.digest();
  }

  // A member's Raft log then begins at the snapshot.
  const std::optional<LogBase> base = snapshot_base_of(next);
  if (next.is_member() && !base) return "";
  if (next.is_member()) put_log_base(*base, next);

  next.oldest_segment_id = *oldest;
  next.previous_snapshot_index = 0;
  LOCKSTEP_TRY(state.store(next));
  return fmt::format(
      "a segment before {} is missing or corrupt, so the history up to batch {} is lost; the snapshot of batch {} has "
      "its state",
      segment_name(*oldest), last_lost, snapshot_index);
}

Result<RepairReport> repair_journal(Disk& disk, const std::string& directory, bool accept_tail) {
  LOCKSTEP_TRY(require_journal(disk, directory));
  RepairReport report;
  {
    const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
    for (std::optional<Gap> last;;) {
      auto gaps = LOCKSTEP_TRY(find_gaps(disk, directory));
      const std::size_t repairable = find_locally_repairable(gaps, accept_tail);
      const Gap* next = repairable < gaps.size() ? &gaps[repairable] : nullptr;
      const bool no_progress = next != nullptr && last && last->segment_id == next->segment_id &&
                               last->before == next->before && last->header == next->header;
      if (next == nullptr || no_progress) {
        report.left = std::move(gaps);
        break;
      }
      LOCKSTEP_TRY(fill_gap(disk, directory, *next, {}));
      last = *next;
      report.done.push_back(describe_repair(*next));
    }
  }
  if (!report.left.empty() || !accept_tail) return report;
  const auto info = LOCKSTEP_TRY(inspect_journal(disk, directory, InspectDepth::blocks));
  // The node does not discard a corrupt tail that may hold acknowledged batches. The operator has consented to that
  // loss (`accept_tail`), so truncate such a tail here. The node discards any other invalid tail by itself at its next
  // startup.
  if (!std::ranges::contains(info.findings, TailClass::ambiguous, &Finding::tail)) return report;
  std::vector<Finding> findings;
  const auto recovered =
      LOCKSTEP_TRY(recover(disk, {.directory = directory, .create = false, .accept_tail = true}, &findings));
  for (const Finding& finding : findings)
    report.done.push_back(
        finding.tail == TailClass::ambiguous
            ? fmt::format("{}; truncated: the journal ends at batch {}; the original file is kept with the suffix .bad",
                          describe(finding), recovered.position.index)
            : fmt::format("{}; the incomplete data was discarded, as on a normal startup", describe(finding)));
  return report;
}

}  // namespace lockstep
