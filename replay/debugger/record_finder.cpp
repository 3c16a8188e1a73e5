// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/record_finder.hpp"

#include <fmt/format.h>

#include <algorithm>

namespace lockstep {

Result<RecordView> RecordFinder::find(std::uint64_t seq, const std::optional<BatchView>& nearby) {
  constexpr std::size_t kept_batches = 32;
  const auto kept = std::ranges::find_if(
      batches_, [seq](const Batch& batch) { return seq - batch.first_seq < batch.records.size(); });
  if (kept != batches_.end()) {
    batches_.splice(batches_.begin(), batches_, kept);
  } else {
    const bool is_nearby = nearby && seq - nearby->header->first_seq < nearby->header->record_count;
    const BatchView view = LOCKSTEP_TRY(is_nearby ? Result<BatchView>(*nearby) : read_batch(seq));
    if (batches_.size() == kept_batches) batches_.pop_back();
    batches_.push_front({view.header->first_seq, {view.payload.begin(), view.payload.end()}, {}});
    for (RecordCursor cursor(batches_.front().payload); const auto record = cursor.next();)
      batches_.front().records.push_back(*record);
  }
  return batches_.front().records[seq - batches_.front().first_seq];
}

Result<BatchView> RecordFinder::read_batch(std::uint64_t seq) {
  if (!reader_ || reader_->position().seq >= seq) {
    const Position position = LOCKSTEP_TRY(directory_.at_seq(seq));
    reader_.emplace(LOCKSTEP_TRY(JournalReader::open(directory_.disk(), directory_.path(), position.batch)));
  }
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader_->next());
    if (!batch || batch->header->first_seq > seq)
      return fail(ErrorCode::incomplete,
                  fmt::format("{}: the journal has no record with seq {}", directory_.path(), seq));
    if (reader_->position().seq >= seq) return *batch;
  }
}

}  // namespace lockstep
