// SPDX-License-Identifier: Apache-2.0
#include "journal/read/uncommitted_positions.hpp"

namespace lockstep {

void UncommittedPositions::start(const JournalPosition& before) {
  positions_.assign(1, before);
  begins_open_ = before.index != 0;
}

void UncommittedPositions::pass(const JournalPosition& position, std::uint64_t commit_index) {
  positions_.push_back(position);
  begins_open_ = begins_open_ && positions_.front().index > commit_index;
  while (positions_.size() > 1 && positions_[1].index <= commit_index) positions_.pop_front();
}

std::optional<std::string_view> UncommittedPositions::defect_of(const JournalPosition& target) const {
  if (begins_open_ && target.index < positions_.front().index) return std::nullopt;
  if (positions_.empty() || target.index < positions_.front().index)
    return "the TRUNCATE block discards committed batches";
  if (target.index > positions_.back().index) return "the TRUNCATE block's target is past the end of the journal";
  const JournalPosition& passed = positions_[target.index - positions_.front().index];
  if (passed.index != target.index || passed.chain != target.chain || passed.seq != target.seq)
    return "the TRUNCATE block's target does not match the batch at that index";
  return std::nullopt;
}

void UncommittedPositions::rewind_to(const JournalPosition& target) {
  if (target.index < positions_.front().index) return positions_.assign(1, target);
  while (positions_.size() > 1 && positions_.back().index > target.index) positions_.pop_back();
}

}  // namespace lockstep
