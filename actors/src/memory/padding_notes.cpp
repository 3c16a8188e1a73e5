// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/padding_notes.hpp"

#include <algorithm>
#include <bit>
#include <utility>

#include "lockstep/detail/saved_errno.hpp"

namespace lockstep {

/// Removes duplicates before the list grows, so that its size depends on the number of objects and not of writes.
void PaddingNotes::append(const Note& note) {
  if (notes_.size() == notes_.capacity()) [[unlikely]] {
    const detail::SavedErrno saved;
    drop_forgotten();

    // Of two notes with the same start and type, keep the one with more objects.
    const auto place = [](const Note& each) {
      return std::pair(each.offset, std::bit_cast<std::uintptr_t>(each.clear));
    };
    std::ranges::sort(notes_, {}, [&](const Note& each) { return std::pair(place(each), ~each.count); });
    notes_.erase(std::ranges::unique(notes_, {}, place).begin(), notes_.end());
    notes_.reserve(std::max<std::size_t>(std::bit_ceil(2 * notes_.size()), 256));
  }
  notes_.push_back(note);
}

/// Applies and removes the calls of forget(). Two blocks are either the same or disjoint.
void PaddingNotes::drop_forgotten() {
  for (std::size_t i = 0; i != notes_.size(); ++i) notes_[i].order = i;
  const auto freed = std::ranges::partition(notes_, [](const Note& each) { return each.clear != nullptr; });
  if (freed.empty()) return;

  std::ranges::sort(freed, {}, [](const Note& each) { return std::pair(each.offset, each.order); });
  const auto was_freed = [&](const Note& written) {
    const auto next = std::ranges::upper_bound(freed, written.offset, {}, &Note::offset);
    return next != freed.begin() && written.offset - next[-1].offset < next[-1].count && next[-1].order > written.order;
  };
  notes_.erase(std::remove_if(notes_.begin(), freed.begin(), was_freed), notes_.end());
}

void PaddingNotes::apply(const ArenaView& arena) {
  drop_forgotten();
  for (const Note& note : notes_) note.clear(arena.at_offset(note.offset), note.count);
  notes_.clear();
}

}  // namespace lockstep
