// SPDX-License-Identifier: Apache-2.0
#include "journal/read/gaps.hpp"

#include <algorithm>
#include <deque>

#include "journal/format/directory.hpp"
#include "journal/read/corrupt_header.hpp"
#include "journal/read/preallocated.hpp"
#include "journal/read/segment_scan.hpp"

namespace lockstep {
namespace {

class GapSearch {
 public:
  GapSearch(Disk& disk, const std::string& directory, const DurabilityEvidence& known)
      : disk_(disk), directory_(directory), hard_state_(known.state), anchors_(known.anchors), segment_(disk) {}

  Result<std::vector<Gap>> run();

 private:
  [[nodiscard]] std::string path_of(std::uint64_t id) const { return directory_ + "/" + segment_name(id); }
  Result<void> check_origin(const std::vector<std::uint64_t>& ids);
  Result<void> search(std::uint64_t id, bool last);
  Result<void> walk(std::uint64_t id, bool last, std::size_t gaps_before);
  /// Advances past a valid block, and ends the current range of missing batches if there is one. Returns false if the
  /// block is out of sequence.
  bool take(std::uint64_t id, const BlockExamination& block);
  [[nodiscard]] TailClass tail_from_here(const BlockExamination& bad);
  void note_committed(std::uint64_t id, const BlockHeader& header);
  void open_gap(std::uint64_t id, std::string_view cause);
  void close_gap(const JournalPosition& start);
  void check_uncommitted_suffix();

  Disk& disk_;
  const std::string& directory_;
  HardState hard_state_;  ///< A copy, with durable_index raised if the hash log records a later durable batch.
  std::array<Anchor, 3> anchors_;
  BlockStream segment_;
  std::optional<JournalPosition> position_;  ///< Scan position. In a pruned journal, unset until a block is read.
  bool sealed_ = true;                       ///< The last scanned segment has its final (SEAL) block; initially true.
  bool is_end_ambiguous_ = false;            ///< The journal ends in invalid data that may have been acknowledged.
  struct Place {
    std::uint64_t segment_id = 0;
    JournalPosition position;
  };
  std::deque<Place> uncommitted_;  ///< End positions of uncommitted batches, ascending.
  Place committed_;                ///< End position of the last committed batch.
  std::uint64_t commit_index_ = 0;
  std::optional<Gap> open_;
  std::vector<Gap> gaps_;
};

void GapSearch::open_gap(std::uint64_t id, std::string_view cause) {
  if (open_) return;
  open_ = Gap{.segment_id = id,
              .before = position_.value_or(JournalPosition{}),
              .chain = std::nullopt,
              .committed = committed_.position,
              .committed_segment_id = committed_.segment_id,
              .cause = std::string(cause)};
}

void GapSearch::close_gap(const JournalPosition& start) {
  open_->last_index = start.index;
  open_->chain = start.chain;
  gaps_.push_back(*std::exchange(open_, std::nullopt));
  // Forget the uncommitted batches before the gap, so that they are never treated as committed. The gap might have
  // contained a TRUNCATE block that discarded them.
  uncommitted_.clear();
}

/// Advances committed_ to the commit index recorded in the block. Committed batches are never truncated. Only the
/// end of a block counts, because a repair keeps or drops whole blocks.
void GapSearch::note_committed(std::uint64_t id, const BlockHeader& header) {
  const std::uint64_t kept = position_->index - batch_count(header);
  while (!uncommitted_.empty() && uncommitted_.back().position.index > kept) uncommitted_.pop_back();
  if (holds_batches(header.type)) uncommitted_.push_back({id, *position_});
  commit_index_ = std::max(commit_index_, header.commit_index);
  for (; !uncommitted_.empty() && uncommitted_.front().position.index <= commit_index_; uncommitted_.pop_front())
    committed_ = uncommitted_.front();
}

bool GapSearch::take(std::uint64_t id, const BlockExamination& block) {
  const BlockHeader& header = *block.header;
  if (is_ignorable(header.type)) return true;
  const JournalPosition start = position_before(header);
  if (!position_ && !open_) position_ = start;
  if (position_) {
    const bool follows = !open_ && !continuity_defect(*position_, header);
    const bool after_gap =
        start.index > position_->index || (start.index == position_->index && start.chain == position_->chain && open_);
    if (!follows && !after_gap) return false;
    if (!follows) open_gap(id, "batches are missing before this block");
  }
  if (open_) close_gap(start);
  position_ = position_following(start, block);
  observe_position(anchors_, *position_);
  for (BatchCursor batches(header, block.payload); const auto batch = batches.next();)
    observe_position(anchors_, position_after(*batch->header));
  if (holds_batches(header.type) && !gaps_.empty() && gaps_.back().term_after == 0)
    gaps_.back().term_after = header.term;
  note_committed(id, header);
  return true;
}

/// Reports the uncommitted batches as missing if their chain hash contradicts the snapshot, hard state or hash log.
/// This happens when a new leader replaced those batches and the TRUNCATE block was lost.
void GapSearch::check_uncommitted_suffix() {
  const auto conflicts_with_suffix = [&](const Anchor& anchor) {
    return anchor.is_contradicted() && anchor.index > committed_.position.index;
  };
  if (committed_.position.index == 0 || std::ranges::none_of(anchors_, conflicts_with_suffix)) return;
  position_ = committed_.position;
  open_gap(committed_.segment_id, "the uncommitted batches contradict the snapshot, hard state or hash log");
}

TailClass GapSearch::tail_from_here(const BlockExamination& bad) {
  ScanContext context;
  context.durable_index = known_durable(hard_state_);
  context.begins_journal = !position_;
  return classify_end(segment_, bad, position_.value_or(JournalPosition{}), context).tail;
}

Result<void> GapSearch::walk(std::uint64_t id, bool last, std::size_t gaps_before) {
  sealed_ = false;
  for (;;) {
    BlockExamination block = segment_.examine();
    if (auto error = block_incompatibility(segment_, block, (hard_state_.flags & hard_state_has_truncates) != 0))
      return std::unexpected(std::move(*error));
    if (block.verdict == BlockVerdict::valid) {
      if (take(id, block)) {
        const bool sealed = block.header->type == BlockType::seal;
        segment_.accept(block);
        sealed_ = sealed;
        if (sealed) return {};
        continue;
      }
      block.cause = "the block is out of sequence";
    }
    const TailClass tail = last && !open_ ? tail_from_here(block) : TailClass::corrupt;
    const bool is_uncertain = tail == TailClass::ambiguous && gaps_.size() > gaps_before;
    is_end_ambiguous_ = tail == TailClass::ambiguous;
    if (tail != TailClass::corrupt && !is_uncertain) return {};
    open_gap(id, block.cause);
    open_->is_uncertain = is_uncertain;
    if (is_uncertain) return {};
    if (!segment_.resume_after()) return {};
  }
}

Result<void> GapSearch::search(std::uint64_t id, bool last) {
  const std::size_t gaps_before = gaps_.size();
  if (!open_past_header(segment_, disk_, directory_, id, hard_state_)) {
    open_gap(id, "the segment is missing");
    return {};
  }
  const SegmentHeader& header = segment_.header();
  if (const auto& defect = segment_.header_defect()) {
    if (!segment_.header_known()) {
      open_gap(id, defect->cause);
      return {};
    }
    const JournalPosition at = position_.value_or(JournalPosition{});
    gaps_.push_back({.segment_id = id,
                     .before = at,
                     .last_index = at.index,
                     .chain = at.chain,
                     .committed = committed_.position,
                     .committed_segment_id = committed_.segment_id,
                     .cause = std::string(defect->cause),
                     .header = segment_.header_restored() ? Gap::Header::restored : Gap::Header::derived});
  }
  if (header.segment_id != id) {
    open_gap(id, "the header belongs to another segment");
    return {};
  }
  return walk(id, last, gaps_before);
}

Result<void> GapSearch::check_origin(const std::vector<std::uint64_t>& ids) {
  for (const std::uint64_t id : ids) {
    LOCKSTEP_TRY(segment_.open(path_of(id)));
    if (auto error = segment_incompatibility(segment_, hard_state_)) return std::unexpected(std::move(*error));
  }
  return {};
}

Result<std::vector<Gap>> GapSearch::run() {
  auto files = LOCKSTEP_TRY(list_journal(disk_, directory_));
  std::vector<std::uint64_t>& ids = files.segments;
  std::erase_if(ids, [&](std::uint64_t id) { return id < hard_state_.oldest_segment_id; });
  if (hard_state_.oldest_segment_id == 1) position_ = JournalPosition{};
  LOCKSTEP_TRY(check_origin(ids));
  const auto used = LOCKSTEP_TRY(count_used(disk_, directory_, ids, hard_state_));
  const std::uint64_t last_used = used == 0 ? hard_state_.oldest_segment_id - 1 : ids[used - 1];
  for (std::uint64_t id = hard_state_.oldest_segment_id; id <= last_used; ++id)
    LOCKSTEP_TRY(search(id, id == last_used));
  // If the last used segment was closed, the writer may have continued in the next one. Report a gap if that next file
  // is missing.
  const std::uint64_t next = last_used + 1;
  const bool is_next_missing = next <= hard_state_.newest_segment_id && !std::ranges::binary_search(ids, next);
  if (is_next_missing && sealed_) {
    open_gap(next, "the segment is missing");
  } else if (is_next_missing && is_end_ambiguous_ && !open_) {
    open_gap(last_used, "the end of this segment is lost, and the next segment is missing");
    open_->is_uncertain = true;
  }
  if (sealed_ && known_durable(hard_state_) > position_.value_or(JournalPosition{}).index)
    open_gap(next, "all blocks of the segment are lost");
  if (gaps_.empty() && !open_) check_uncommitted_suffix();
  if (open_) {
    const std::uint64_t after_gap = ids.empty() ? 0 : segment_.scan_after().highest_index;
    open_->last_index = std::max({known_durable(hard_state_), after_gap, open_->before.index + 1});
    gaps_.push_back(*open_);
  }
  return std::move(gaps_);
}

}  // namespace

Result<std::vector<Gap>> find_gaps(Disk& disk, const std::string& directory) {
  const auto hard_state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const auto known = LOCKSTEP_TRY(load_durability_evidence(disk, directory, hard_state));
  return GapSearch(disk, directory, known).run();
}

}  // namespace lockstep
