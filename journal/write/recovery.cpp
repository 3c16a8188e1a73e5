// SPDX-License-Identifier: Apache-2.0
#include "journal/write/recovery.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <random>
#include <utility>

#include "base/log.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/format.hpp"
#include "journal/read/preallocated.hpp"
#include "journal/read/segment_scan.hpp"

namespace lockstep {
namespace {

/// Recovers one directory in two phases: verify() scans it, then apply() modifies it.
class Recovery {
 public:
  Recovery(Disk& disk, const RecoveryOptions& options, HardStateFile hard_state)
      : disk_(disk), options_(options), hard_state_(std::move(hard_state)), segment_(disk) {}

  Result<void> verify();
  Result<void> apply();

  [[nodiscard]] const std::vector<Finding>& findings() const { return findings_; }
  [[nodiscard]] bool is_corrupt() const { return corrupt_; }
  [[nodiscard]] Recovered take(DirectoryLock lock);

 private:
  [[nodiscard]] std::string path_of(std::uint64_t segment) const {
    return options_.directory + "/" + segment_name(segment);
  }
  [[nodiscard]] std::uint64_t last_used_id() const {
    return used_ == 0 ? hard_state_.value().oldest_segment_id - 1 : files_.segments[used_ - 1];
  }
  Result<void> check_identity() const;
  Result<void> load_durable_positions();
  Result<void> list_segments();
  Result<void> sync_segments();
  Result<std::size_t> count_started();
  Result<void> find_last_used();
  Result<void> check_headers();
  void check_ids();
  void check_preallocated_segments();
  void check_anchors();
  Result<void> keep_bad_copies() const;
  Result<std::size_t> skip_old_segments();
  Result<void> scan_all();
  Result<void> find_defects();
  Result<bool> is_partial_scan_enough();
  [[nodiscard]] bool is_last_unsealed() const {
    return used_ > 0 && !last_.sealed && (last_.tail == TailClass::clean || last_.tail == TailClass::torn);
  }
  [[nodiscard]] std::string hash_log_advice(const Finding& corrupt) const;
  Result<void> evaluate_findings();
  Result<void> record_gaps();
  [[nodiscard]] bool may_have_lost_unsynced() const;
  [[nodiscard]] HardState next_incarnation() const;
  Result<void> store_incarnation(HardState next);
  [[nodiscard]] std::uint64_t last_index_in(std::uint64_t blocks, std::uint64_t after_index) const;
  Result<void> begin_recovering();
  Result<void> drop_preallocated();
  Result<void> seal_last();

  Disk& disk_;
  const RecoveryOptions& options_;
  HardStateFile hard_state_;
  Witness witness_;
  DurabilityEvidence known_;
  BlockStream segment_;
  JournalFiles files_;
  std::vector<std::uint64_t> pruned_;  ///< Pruned segments that a crash left on disk.
  std::size_t used_ = 0;               ///< Number of segments, excluding empty ones at the end.
  SegmentHeader last_header_;          ///< Header of the last used segment.
  JournalPosition position_;
  std::vector<SegmentStart> starts_;
  std::vector<SegmentUsage> unpacked_;
  std::vector<std::uint64_t> schema_ids_;
  SegmentScan last_;  ///< Scan result of the last used segment.
  std::vector<Finding> findings_;
  std::vector<PreallocationDefect> defects_;  ///< Defects in preallocated segments.
  bool corrupt_ = false;                      ///< Acknowledged data is corrupt.
  bool has_skips_ = false;
  bool is_partial_ = false;  ///< See RecoveryOptions::first_needed.
  std::uint64_t scanned_from_index_ = 0;
  std::vector<Gap> gaps_;
};

Result<void> Recovery::check_identity() const {
  const HardState& state = hard_state_.value();
  if (options_.cluster_id && *options_.cluster_id != state.cluster_id)
    return fail(ErrorCode::incompatible,
                fmt::format("{} belongs to cluster {}, not {}; check the data directory path", options_.directory,
                            state.cluster_id.hex(), options_.cluster_id->hex()));
  if (options_.replica_id && *options_.replica_id != state.replica_id && *options_.replica_id != state.node_id())
    return fail(ErrorCode::incompatible, fmt::format("{} belongs to replica {}, not {}; check the data directory path",
                                                     options_.directory, state.node_id(), *options_.replica_id));
  return {};
}

/// Loads the positions that the hard state and hash log record as durable. The journal must contain them.
Result<void> Recovery::load_durable_positions() {
  known_ = LOCKSTEP_TRY(load_durability_evidence(disk_, options_.directory, hard_state_.value()));
  return {};
}

Result<void> Recovery::list_segments() {
  files_ = LOCKSTEP_TRY(list_journal(disk_, options_.directory));
  const auto oldest = std::ranges::lower_bound(files_.segments, hard_state_.value().oldest_segment_id);
  pruned_.assign(files_.segments.begin(), oldest);
  files_.segments.erase(files_.segments.begin(), oldest);
  return {};
}

/// Reports missing segments. A missing used segment is corruption; a missing preallocated one may be harmless.
void Recovery::check_ids() {
  const HardState& state = hard_state_.value();
  const std::uint64_t last_used = last_used_id();
  for (std::uint64_t id = state.oldest_segment_id; id <= std::max(last_used, state.newest_segment_id); ++id) {
    if (std::ranges::binary_search(files_.segments, id)) continue;
    const PreallocationDefect missing = missing_preallocated(options_.directory, id, state);
    if (id > last_used)
      defects_.push_back(missing);
    else
      findings_.push_back({missing.file, 0, 0, 0, TailClass::corrupt, missing.cause});
  }
}

Result<void> Recovery::sync_segments() {
  for (const std::uint64_t id : files_.segments) {
    const auto file = LOCKSTEP_TRY(OwnedFile::open(disk_, path_of(id), OpenMode::read));
    LOCKSTEP_TRY(lock_with_retry(
        disk_, file.id(),
        fmt::format("{} still has an in-flight write from a previous process; retry when the disk responds",
                    path_of(id))));
    const Result<void> synced = disk_.sync(file.id());
    const HardState& state = hard_state_.value();
    // After a failed writeback, the page cache may hold blocks that the disk lacks.
    if ((state.flags & hard_state_has_groups) != 0) disk_.drop_cache(file.id());
    // The kernel reports a failed writeback only once, so the next startup would not know of it.
    if (!synced) Witness::remove(disk_, state.witness_id);
    LOCKSTEP_TRY(synced);
  }
  return disk_.sync_directory(options_.directory);
}

/// Counts the used segments. It is faster than count_used(), because it checks only a segment's first block. Corruption
/// can make the count too low. The last counted segment is then sealed, or ends before a batch that is recorded as
/// durable.
Result<std::size_t> Recovery::count_started() {
  std::size_t count = files_.segments.size();
  for (; count > 0; --count) {
    LOCKSTEP_TRY(segment_.open(path_of(files_.segments[count - 1])));
    if (!segment_.header_known() || segment_.examine().verdict == BlockVerdict::valid) break;
  }
  return count;
}

Result<void> Recovery::find_last_used() {
  used_ = LOCKSTEP_TRY(is_partial_ ? count_started()
                                   : count_used(disk_, options_.directory, files_.segments, known_.state));
  if (used_ == 0) return {};
  LOCKSTEP_TRY(segment_.open(path_of(files_.segments[used_ - 1])));
  last_header_ = segment_.header();
  return {};
}

Result<void> Recovery::check_headers() {
  const HardState& state = hard_state_.value();
  std::optional<SegmentHeader> previous;
  for (std::size_t i = 0; i < (options_.is_handover ? used_ : files_.segments.size()); ++i) {
    const std::uint64_t id = files_.segments[i];
    LOCKSTEP_TRY(segment_.open(path_of(id)));
    const SegmentHeader& header = segment_.header();
    const auto& defect = segment_.header_defect();
    if (auto error = segment_incompatibility(segment_, state)) return std::unexpected(std::move(*error));
    std::string evidence;
    if (defect) evidence = defect->cause;
    if (!defect && header.segment_id != id)
      evidence = fmt::format("header has the wrong segment id {}", header.segment_id);
    if (!defect && previous && previous->segment_id + 1 == id && header.prev_nonce != previous->nonce)
      evidence = "the previous segment's nonce (random id) differs from the copy in this header";
    previous = segment_.header_known() ? std::optional(header) : std::nullopt;
    if (i < used_) {
      if (!evidence.empty()) findings_.push_back({path_of(id), 0, 0, 0, TailClass::corrupt, evidence});
    } else if (is_partial_ && evidence.empty() && !segment_.is_short_file() &&
               segment_.examine().verdict == BlockVerdict::old_content) {
      continue;
    } else if (const auto unused_defect = preallocation_defect(segment_, id, state)) {
      defects_.push_back(*unused_defect);
    } else if (!evidence.empty()) {
      defects_.push_back({id, path_of(id), evidence, TailClass::corrupt});
    }
  }
  return {};
}

/// Records where the segments start that the caller does not need, and returns their number.
Result<std::size_t> Recovery::skip_old_segments() {
  if (!is_partial_ || !options_.first_needed) return 0;
  const std::uint64_t needed = options_.first_needed(hard_state_.value());
  std::size_t skipped = 0;
  std::uint64_t earlier_bytes = 0;
  for (std::size_t i = 0; i < used_; ++i) {
    LOCKSTEP_TRY(segment_.open(path_of(files_.segments[i])));
    const BlockHeader* const first = segment_.peek_block_header();
    if (first == nullptr) break;
    starts_.push_back({files_.segments[i], position_before(*first).index + 1});
    if (starts_.back().first_index < needed && earlier_bytes > options_.old_segment_scan_bytes) skipped = i;
    earlier_bytes += segment_.image().stored_bytes();
  }
  // In a journal with truncations, a reader starts one batch early.
  if (skipped != 0) scanned_from_index_ = starts_[skipped].first_index + 1;
  starts_.resize(skipped);
  return skipped;
}

Result<void> Recovery::scan_all() {
  const HardState& state = hard_state_.value();
  ScanContext context;
  context.durable_index = known_durable(known_.state);
  context.durable_source = known_.durable_source;
  context.anchors = known_.anchors;
  UncommittedPositions uncommitted;
  uncommitted.start({});
  if ((state.flags & hard_state_has_truncates) != 0) context.uncommitted = &uncommitted;
  const bool pruned = state.oldest_segment_id > 1;
  const std::size_t skipped = LOCKSTEP_TRY(skip_old_segments());
  if (!pruned && skipped == 0) context.before = JournalPosition{};
  for (std::size_t i = skipped; i < used_; ++i) {
    context.begins_journal = pruned && i == 0;
    LOCKSTEP_TRY(segment_.open(path_of(files_.segments[i])));
    if (options_.is_handover && i + 2 < used_ && segment_.examine().verdict == BlockVerdict::valid) {
      starts_.push_back({files_.segments[i], position_before(*segment_.examine().header).index + 1});
      context.before.reset();
      continue;
    }
    context.later_segment_has_blocks = i + 1 < used_;
    auto scan = LOCKSTEP_TRY(scan_segment(segment_, context));
    if (scan.finding) findings_.push_back(*scan.finding);
    schema_ids_.append_range(scan.schema_ids);
    has_skips_ = has_skips_ || scan.has_skips;
    starts_.push_back({files_.segments[i], scan.before.index + 1});
    const std::uint64_t sealed_bytes = scan.end_offset + (scan.sealed ? 0 : seal_block_bytes);
    if (!segment_.image().is_packed())
      unpacked_.push_back({files_.segments[i], segment_.header().segment_bytes, sealed_bytes, scan.payload_bytes,
                           scan.records, scan.position.index});
    context.before = scan.position;
    // After corruption, the next segment's starting position is unknown.
    if (scan.tail == TailClass::corrupt) context.before.reset();
    last_ = std::move(scan);
  }
  if (used_ > 0) position_ = last_.position;
  return {};
}

void Recovery::check_preallocated_segments() {
  std::ranges::move(lockstep::check_preallocated_segments(std::move(defects_), known_.state,
                                                          {last_used_id(), position_, is_last_unsealed()}),
                    std::back_inserter(findings_));
}

/// Checks that the journal contains the batches that other files refer to: the snapshot's batch, and those recorded as
/// durable. Does nothing if corruption was already found.
void Recovery::check_anchors() {
  if (std::ranges::contains(findings_, TailClass::corrupt, &Finding::tail)) return;
  const std::uint64_t first = starts_.empty() ? 1 : starts_.front().first_index;
  std::ranges::copy(anchor_conflicts(known_.anchors, hard_state_.value(), first, position_, options_.directory),
                    std::back_inserter(findings_));
}

/// If the hash log proves that batches were lost, returns instructions for starting without them. Because starting
/// without them discards acknowledged data, the operator must both move the hash log away and pass --accept-tail.
std::string Recovery::hash_log_advice(const Finding& corrupt) const {
  if (corrupt.evidence.find("the hash log") == std::string::npos) return {};
  return fmt::format(
      "; {}/{} records batch {} as durable, but the journal does not contain it; if no other copy exists and you "
      "accept losing batch {} and all later batches, move that file away and run 'lockstep recover journal {} "
      "--accept-tail' (this fails if other files also record them as durable)",
      options_.directory, hash_log_name, known_.anchors.back().index, corrupt.index, options_.directory);
}

Result<void> Recovery::evaluate_findings() {
  const auto is = [&](TailClass wanted) {
    return std::ranges::find(findings_, wanted, [](const Finding& finding) { return finding.tail; });
  };
  const auto corrupt = is(TailClass::corrupt);
  corrupt_ = corrupt != findings_.end();
  if (corrupt_ && !options_.cluster) {
    // If accept_tail is set, the operator is already running `recover journal`, so do not suggest that command.
    const std::string repair =
        options_.accept_tail
            ? std::string()
            : fmt::format("run 'lockstep recover journal {}'; if it reports missing batches, ", options_.directory);
    return fail(ErrorCode::corrupt, fmt::format("{}; nothing was changed; {}{}{}", describe(*corrupt), repair,
                                                restore_advice, hash_log_advice(*corrupt)));
  }
  const auto found = is(TailClass::ambiguous);
  if (found == findings_.end() || options_.accept_tail || options_.cluster) return {};
  return fail(ErrorCode::ambiguous,
              fmt::format("{}; cannot determine whether batch {} was acknowledged; nothing was changed; {}; as a last "
                          "resort, run 'lockstep recover journal {} --accept-tail' to truncate the corrupt tail",
                          describe(*found), found->index, restore_advice, options_.directory));
}

Result<void> Recovery::verify() {
  LOCKSTEP_TRY(check_identity());
  LOCKSTEP_TRY(load_durable_positions());
  LOCKSTEP_TRY(list_segments());
  if (!options_.is_handover) LOCKSTEP_TRY(sync_segments());
  is_partial_ = options_.is_handover || options_.first_needed;
  LOCKSTEP_TRY(find_defects());
  if (is_partial_ && !options_.is_handover && !LOCKSTEP_TRY(is_partial_scan_enough())) {
    is_partial_ = false;
    LOCKSTEP_TRY(load_durable_positions());
    LOCKSTEP_TRY(find_defects());
  }
  return evaluate_findings();
}

Result<void> Recovery::find_defects() {
  findings_.clear();
  defects_.clear();
  starts_.clear();
  unpacked_.clear();
  position_ = {};
  last_ = {};
  scanned_from_index_ = 0;
  LOCKSTEP_TRY(find_last_used());
  LOCKSTEP_TRY(check_headers());
  check_ids();
  // Skip the block scan if a used segment is missing or has a bad header.
  if (!findings_.empty()) return {};
  LOCKSTEP_TRY(scan_all());
  check_preallocated_segments();
  check_anchors();
  return {};
}

/// Returns true if a segment reads as zeros after its header. Like is_blank(), but skips a hole at its end.
Result<bool> has_only_header(Disk& disk, const std::string& path) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  const std::uint64_t end = LOCKSTEP_TRY(disk.data_end(file.id()));
  std::vector<std::byte> chunk(64U << 10U);
  for (std::uint64_t at = sizeof(SegmentHeader); at < end; at += chunk.size()) {
    const auto got = disk.read(file.id(), at, chunk);
    if (!got || !all_zero(std::span(chunk).first(*got))) return false;
  }
  return true;
}

/// Returns true if the only defect is a torn tail, and the preallocated segments are known to be unused.
Result<bool> Recovery::is_partial_scan_enough() {
  if (findings_.size() != (last_.tail == TailClass::torn ? 1U : 0U)) return false;
  for (std::size_t i = used_; i < files_.segments.size(); ++i)
    if (!LOCKSTEP_TRY(has_only_header(disk_, path_of(files_.segments[i])))) return false;
  return true;
}

/// Saves a *.bad copy of each segment from which possibly acknowledged data is about to be discarded.
Result<void> Recovery::keep_bad_copies() const {
  for (const Finding& finding : findings_) {
    if (finding.tail != TailClass::ambiguous) continue;
    const auto id = segment_id_of(std::string_view(finding.file).substr(options_.directory.size() + 1));
    if (!id) continue;
    LOCKSTEP_TRY(keep_bad_copy(disk_, options_.directory, *id));
  }
  return {};
}

bool Recovery::may_have_lost_unsynced() const {
  const std::uint64_t id = hard_state_.value().witness_id;
  return id != 0 && position_.index < Witness::open(disk_, id, options_.boot_id).value_or(Witness()).index();
}

/// Returns the hard state for the process that starts now.
HardState Recovery::next_incarnation() const {
  HardState next = hard_state_.value();
  ++next.incarnation;
  if (!options_.durability) return next;
  if (options_.durability != Durability::fsync) next.flags |= hard_state_has_groups;
  if (!may_have_lost_unsynced()) return next;
  if (options_.cluster) {
    if (next.recovery_state != RecoveryState::recovering) next.recovery_state = RecoveryState::lost_unsynced;
    next.recovery_target_index = unknown_recovery_target;
  } else {
    next.resumed_after_index = position_.index;
  }
  return next;
}

/// Stores the result of next_incarnation(), and replaces the witness. Durability::none gets an ID without a witness,
/// because any crash can lose its batches.
Result<void> Recovery::store_incarnation(HardState next) {
  if (!options_.durability) return hard_state_.store(next);
  const std::uint64_t previous_id = next.witness_id;
  std::random_device device;
  std::uniform_int_distribution<std::uint64_t> any_id(1);
  next.witness_id = options_.durability == Durability::fsync ? 0 : any_id(device);
  if (options_.durability == Durability::write) {
    const auto witness = Witness::open(disk_, next.witness_id, options_.boot_id);
    if (!witness)
      log(LogLevel::warning, "journal",
          "{}; a crash of this process will count as a power loss; make /dev/shm writable", witness.error().message);
    witness_ = witness.value_or(Witness());
    witness_.set_index(position_.index);
  }
  LOCKSTEP_TRY(hard_state_.store(next));
  Witness::remove(disk_, previous_id);
  return {};
}

/// Returns the highest batch that `blocks` unreadable blocks after batch `after_index` may hold.
std::uint64_t Recovery::last_index_in(std::uint64_t blocks, std::uint64_t after_index) const {
  return (hard_state_.value().flags & hard_state_has_groups) != 0 ? unknown_recovery_target : after_index + blocks;
}

/// Removes the segments that the previous process preallocated but never used. Updates the hard state first, and then
/// removes the files from the highest id down, so that a crash leaves no gap in the ids. Must run before seal_last().
/// Once the last used segment is finished, a later recovery can no longer tell that a corrupt segment after it never
/// held batches.
Result<void> Recovery::drop_preallocated() {
  HardState next = next_incarnation();
  next.newest_segment_id = last_used_id();
  // The repair is complete once the journal again holds every batch that this member may have acknowledged.
  if (next.recovery_state == RecoveryState::repairing && position_.index >= next.recovery_target_index) {
    next.recovery_state = RecoveryState::normal;
    next.recovery_target_index = 0;
  }
  // Set the flag if the scan found a skip record. A hard state restored from a backup may lack the flag, and replay
  // would then execute messages that an operator had skipped.
  if (has_skips_) next.flags |= hard_state_has_skips;
  LOCKSTEP_TRY(store_incarnation(next));
  for (std::size_t i = files_.segments.size(); i > used_; --i) {
    LOCKSTEP_TRY(disk_.remove(path_of(files_.segments[i - 1])));
    LOCKSTEP_TRY(disk_.sync_directory(options_.directory));
  }
  return {};
}

Result<void> Recovery::seal_last() {
  if (used_ == 0 || last_.sealed) return {};
  const std::uint64_t id = files_.segments[used_ - 1];
  // A packed segment gets here if corruption destroyed its final (SEAL) block. Unpack the file, so that the block can
  // be written again.
  LOCKSTEP_TRY(unpack_segment(disk_, options_.directory, id));
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk_, path_of(id), OpenMode::write_direct));
  BlockHeader header = control_header(BlockType::seal, last_header_, position_);
  const auto payload = last_.seal.payload();
  header.file_offset = last_.end_offset;
  header.block_no = last_.next_block_no;
  header.durable_block = last_.next_block_no - 1;
  header.prev_block = last_.last_checksum;
  AlignedBuffer block(seal_block_bytes);
  build_block(header, payload, block.span());
  if (last_.tail != TailClass::clean) {
    // Zero the space for the segment's closing block first. If that block were torn over leftover data, the next
    // recovery would see corruption instead of a torn write.
    const AlignedBuffer zeros(seal_block_bytes);
    LOCKSTEP_TRY(disk_.write(file.id(), last_.end_offset, zeros.span()));
    LOCKSTEP_TRY(disk_.sync(file.id()));
  }
  // Make the closing SEAL block durable before truncating the file. The truncated range is never written again.
  LOCKSTEP_TRY(disk_.write(file.id(), last_.end_offset, block.span()));
  LOCKSTEP_TRY(disk_.sync(file.id()));
  LOCKSTEP_TRY(disk_.truncate(file.id(), last_.end_offset + seal_block_bytes));
  return disk_.sync(file.id());
}

/// Finds the ranges of missing batches and records in the hard state that they need repair. Changes no segment.
Result<void> Recovery::record_gaps() {
  auto gaps = LOCKSTEP_TRY(find_gaps(disk_, options_.directory));
  // Peers can only supply missing batches, so any other corruption is an error.
  if (gaps.empty()) return fail(ErrorCode::corrupt, describe(findings_.front()));
  gaps_ = std::move(gaps);
  position_ = gaps_.front().before;
  HardState next = next_incarnation();
  if (next.recovery_state == RecoveryState::normal) next.recovery_state = RecoveryState::repairing;
  for (const Gap& gap : gaps_) {
    const std::uint64_t target =
        gap.is_uncertain ? last_index_in(last_header_.max_inflight, gap.last_index) : gap.last_index;
    next.recovery_target_index = std::max(next.recovery_target_index, target);
    // This gap has no known end, so acknowledged batches may still be missing after it is filled.
    if (!gap.chain) next.recovery_state = RecoveryState::recovering;
  }
  return store_incarnation(next);
}

/// Records in the hard state that this member may have lost acknowledged batches. Must run before the corrupt tail is
/// truncated, because afterwards the journal shows no sign of the loss.
Result<void> Recovery::begin_recovering() {
  const auto is_ambiguous = [](const Finding& finding) { return finding.tail == TailClass::ambiguous; };
  const auto ambiguous = static_cast<std::uint64_t>(std::ranges::count_if(findings_, is_ambiguous));
  if (!options_.cluster || ambiguous == 0) return {};
  HardState next = hard_state_.value();
  // A power cut can leave any bytes in place of unsynced writes.
  const bool is_unsynced_tail = next_incarnation().recovery_state == RecoveryState::lost_unsynced;
  next.recovery_state = is_unsynced_tail ? RecoveryState::lost_unsynced : RecoveryState::recovering;
  // Compute an upper bound on the number of lost blocks. If only the tail is corrupt, at most max_inflight were lost.
  // Otherwise assume a full segment of blocks for each defect.
  const bool tail_only = ambiguous == 1 && last_.tail == TailClass::ambiguous;
  const std::uint64_t max_lost =
      tail_only ? last_header_.max_inflight : ambiguous * (max_segment_bytes / disk_block_bytes);
  next.recovery_target_index = std::max(next.recovery_target_index, last_index_in(max_lost, position_.index));
  return hard_state_.store(next);
}

Result<void> Recovery::apply() {
  segment_.close();
  if (corrupt_) return record_gaps();
  for (const std::string& name : files_.temporary) LOCKSTEP_TRY(disk_.remove(options_.directory + "/" + name));
  LOCKSTEP_TRY(begin_recovering());
  LOCKSTEP_TRY(keep_bad_copies());
  LOCKSTEP_TRY(drop_preallocated());
  LOCKSTEP_TRY(seal_last());
  for (const std::uint64_t id : pruned_) LOCKSTEP_TRY(disk_.remove(path_of(id)));
  return disk_.sync_directory(options_.directory);
}

Recovered Recovery::take(DirectoryLock lock) {
  Recovered result{std::move(lock), std::move(hard_state_), options_.directory, false, position_, 0, 0, {}, {}, {}, 0};
  result.last_segment_id = result.hard_state.value().newest_segment_id;
  result.last_nonce = used_ == 0 ? 0 : last_header_.nonce;
  std::ranges::sort(schema_ids_);
  const auto repeated = std::ranges::unique(schema_ids_);
  schema_ids_.erase(repeated.begin(), repeated.end());
  result.schema_ids = schema_ids_;
  result.segments = std::move(starts_);
  result.unpacked = std::move(unpacked_);
  result.gaps = std::move(gaps_);
  result.scanned_from_index = scanned_from_index_;
  result.witness = std::move(witness_);
  return result;
}

Result<void> initialise(Disk& disk, const RecoveryOptions& options, const JournalFiles& files, std::uint64_t seed) {
  if (files.is_incomplete()) return require_journal(disk, options.directory);
  for (const std::string& name : files.temporary) LOCKSTEP_TRY(disk.remove(options.directory + "/" + name));
  HardState first;
  first.cluster_id = options.cluster_id.value_or(xxh3_128(object_bytes(seed), 1));
  first.replica_id = options.replica_id.value_or(0);
  if (options.cluster || first.replica_id != 0) first.flags = hard_state_is_member;
  if (options.joins) {
    first.recovery_state = RecoveryState::recovering;
    first.recovery_target_index = unknown_recovery_target;
  }
  return HardStateFile::create(disk, options.directory, first);
}

std::uint64_t draw_seed() {
  std::random_device device;
  return (std::uint64_t{device()} << 32 | device()) | 1;
}

}  // namespace

Result<Recovered> recover(Disk& disk, const RecoveryOptions& options, std::vector<Finding>* findings) {
  const std::uint64_t seed = options.seed != 0 ? options.seed : draw_seed();
  LOCKSTEP_TRY(options.create ? make_data_directory(disk, options.directory)
                              : require_journal(disk, options.directory));
  auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, options.directory));
  auto files = LOCKSTEP_TRY(list_journal(disk, options.directory));
  const bool created = !files.has_hard_state;
  if (created) LOCKSTEP_TRY(initialise(disk, options, files, seed));

  auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk, options.directory));
  LOCKSTEP_TRY(lock_with_retry(disk, hard_state.file(), directory_busy_message(options.directory)));
  Recovery recovery(disk, options, std::move(hard_state));
  auto result = recovery.verify();
  if (findings != nullptr) *findings = recovery.findings();
  if (result && options.before_changes) {
    result = options.before_changes(recovery.is_corrupt());
    // If the callback rejects a new journal, remove the hard state file that was created above.
    if (!result && created) static_cast<void>(disk.remove(options.directory + "/" + hard_state_name));
  }
  LOCKSTEP_TRY(result);
  LOCKSTEP_TRY(recovery.apply());
  Recovered recovered = recovery.take(std::move(lock));
  recovered.created = created;
  recovered.seed = seed;
  recovered.is_handover = options.is_handover;
  return recovered;
}

}  // namespace lockstep
