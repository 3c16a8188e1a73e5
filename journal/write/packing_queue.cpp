// SPDX-License-Identifier: Apache-2.0
#include "journal/write/packing_queue.hpp"

#include "base/log.hpp"
#include "journal/format/directory.hpp"

namespace lockstep {

void PackingQueue::add(const SegmentUsage& segment) {
  if (!segment.is_worth_packing()) return;
  waiting_.push_back(segment);
  was_used_ = true;
}

bool PackingQueue::begin(const HardState& stored) {
  if (current_ || waiting_.empty()) return false;
  std::erase_if(waiting_, [&](const SegmentUsage& segment) { return segment.segment_id < stored.oldest_segment_id; });
  // Pack a segment (remove its padding) only once the hard state records its batches as durable. Recovery normally
  // learns that a batch was durable from the blocks after it. Packing can put all of those in one page. If that page
  // were lost, only the hard state would show that this is corruption and not a torn write.
  for (auto segment = waiting_.end(); segment != waiting_.begin();) {
    if ((--segment)->last_index > stored.durable_index) continue;
    current_ = *segment;
    waiting_.erase(segment);
    pacer_.start();
    return true;
  }
  return false;
}

void PackingQueue::run(Disk& disk) {
  disk.pace_with(pacer_);
  const auto packed = pack_segment(disk, directory_, current_->segment_id, current_->used_bytes);
  is_interrupted_ = !packed && pacer_.mode() == Pacer::Mode::cancelled;
  if (is_interrupted_) return;
  const std::string path = directory_ + "/" + segment_name(current_->segment_id);
  // If the segment was pruned while it was being packed, renaming the packed copy may have recreated the file. Remove
  // it again.
  if (const auto state = load_hard_state(disk, directory_); state && current_->segment_id < state->oldest_segment_id)
    static_cast<void>(disk.remove(path));
  else if (!packed)
    log(LogLevel::warning, "journal", "cannot pack segment {} to save space: {}; the next startup tries again", path,
        packed.error().message);
}

void PackingQueue::finish() {
  if (is_interrupted_) waiting_.push_back(*current_);
  current_.reset();
}

}  // namespace lockstep
