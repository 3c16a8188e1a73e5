// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/undo_log.hpp"

#include <algorithm>
#include <bit>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/saved_errno.hpp"

namespace lockstep {

UndoLog::UndoLog(std::size_t budget_bytes, bool is_preallocated)
    : budget_bytes_(budget_bytes), borrowed_bytes_(std::min(budget_bytes / 8, max_borrowed_bytes - max_entry_bytes)) {
  LOCKSTEP_ASSERT(budget_bytes >= min_budget_bytes, "the undo log must have at least 4 KiB");
  replace_buffer(is_preallocated ? budget_bytes : min_budget_bytes);
}

bool UndoLog::save(const std::byte* base, std::uint64_t begin, std::uint64_t end) {
  const std::uint64_t end_unit = (end + 15) / 16;
  std::uint64_t zeros_end = 0;  // End of the entry of zeros that this call appended last, in units.
  for (std::uint64_t unit = begin / 16, count = 0; unit < end_unit; unit += count) {
    count = std::min({end_unit - unit, max_entry_units, page_units - unit % page_units});
    Bits& saved = bits_at(unit);
    const std::uint64_t range = low_bits[count - 1] << unit % 8;
    while (const std::uint64_t missing = range & ~saved) {
      const std::uint64_t run = missing & ~(missing + (missing & -missing));  // The lowest run of set bits.
      const auto skipped = static_cast<std::uint64_t>(std::countr_zero(run));
      const std::uint64_t first = unit / 8 * 8 + skipped;
      const auto bytes = static_cast<std::uint32_t>(16 * (static_cast<std::uint64_t>(std::bit_width(run)) - skipped));
      if (top_ >= fast_end_) reserve(contents().size());
      // Like try_save(), accept an exact entry regardless of charge().
      if (saves_chunks() && !make_room(sizeof(Entry) + (base == nullptr ? 0 : bytes))) return false;
      saved |= run;
      if (base != nullptr) {
        append(base + 16 * first, first, bytes);
      } else if (std::exchange(zeros_end, first + bytes / 16) == first) {
        reinterpret_cast<Entry*>(top_ - sizeof(Entry))->length += bytes;
      } else {
        ::new (top_) Entry{static_cast<std::uint32_t>(first), bytes | Entry::zeros_flag};
        top_ += sizeof(Entry);
        has_zeros_ = true;
      }
    }
  }
  return true;
}

bool UndoLog::charge(std::size_t bytes) {
  if (!make_room(bytes)) return false;
  charged_bytes_ += bytes;
  return true;
}

inline bool UndoLog::make_room(std::size_t bytes) {
  if (used_bytes() + bytes <= std::max(buffer_bytes_, budget_bytes_)) return true;
  if (is_unlimited_) replace_buffer(2 * buffer_bytes_);
  return is_unlimited_;
}

void UndoLog::set_unlimited(bool is_unlimited) {
  is_unlimited_ = is_unlimited;
  if (buffer_bytes_ > budget_bytes_) replace_buffer(budget_bytes_);
}

/// Moves the log to its own memory, which then has room for `bytes` and another entry, or for the whole budget.
void UndoLog::reserve(std::size_t bytes) {
  if (bytes + max_entry_bytes < buffer_bytes_ || buffer_bytes_ >= budget_bytes_) return give_back();
  const detail::SavedErrno saved;
  replace_buffer(std::min(2 * (bytes + max_entry_bytes), budget_bytes_));
}

[[gnu::noinline]] void UndoLog::move_to(std::byte* buffer) {
  entries_ = buffer + root().size();
  top_ = std::ranges::copy(contents(), buffer).out;
  begin_ = buffer;
  fast_end_ = buffer + std::min(budget_bytes_ / 8, buffer_bytes_ - max_entry_bytes);
}

[[gnu::noinline]] void UndoLog::replace_buffer(std::size_t bytes) {
  auto buffer = std::make_unique_for_overwrite<std::byte[]>(bytes);
  buffer_bytes_ = bytes;
  move_to(buffer.get());
  buffer_ = std::move(buffer);
}

void UndoLog::forget_zeros(const Entry& entry) {
  has_zeros_ = false;
  const std::uint64_t last = (entry.offset() + entry.bytes() - 1) / 16;
  for (std::uint64_t word = entry.first / 64; word <= last / 64; ++word) bitmap_[word] = 0;
}

void UndoLog::grow_bitmap(std::uint64_t bytes) {
  // The bitmap is all zeros here, so there is nothing to copy.
  bitmap_.clear();
  bitmap_.resize((bytes + bytes / 8) / 1024 + 2);
  covered_bytes_ = (bitmap_.size() - 1) * 1024;  // bits_at() reaches into the next word.
}

}  // namespace lockstep
