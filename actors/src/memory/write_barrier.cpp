// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/write_barrier.hpp"

#include <algorithm>
#include <cstring>
#include <vector>

#include "actors/src/memory/quarantine.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/saved_errno.hpp"
#include "lockstep/detail/uninterruptible.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {
namespace {

/// Like UndoLog::save(), for an arena whose bytes may have moved.
[[gnu::cold, gnu::noinline]] bool save_quarantined(Quarantine& quarantine, UndoLog& log, std::uint64_t begin,
                                                   std::uint64_t end) {
  const detail::SavedErrno saved;
  const std::uint64_t first = begin - begin % 16;
  std::vector<std::byte> units(padded_bytes(end) - first);
  quarantine.read(first, units);

  const std::uintptr_t base = reinterpret_cast<std::uintptr_t>(units.data()) - first;
  return log.save(reinterpret_cast<const std::byte*>(base), begin, end);
}

}  // namespace

[[gnu::noinline]] void WriteBarrier::before_write(void* address, std::size_t bytes) {
  if (!try_save(address, (reinterpret_cast<std::uintptr_t>(address) % 16 + bytes + 15) / 16))
    before_other_write(address, bytes);
}

[[gnu::always_inline]] inline void WriteBarrier::before_write_at(std::uint64_t offset, void* address,
                                                                 std::size_t bytes) {
  if (offset >= fresh_begin_) return note_fresh_write(address, bytes);
  if (mode_ == Mode::query && bytes != 0) detail::trap(TrapKind::misuse, query_wrote);
  if (!save_other(address, bytes)) trap_full_log();
}

[[gnu::noinline]] void WriteBarrier::before_other_write(void* address, std::size_t bytes) {
  if (!is_observed_) [[likely]]
    return before_write_at(distance_to(address), address, bytes);

  notify_observer(WriteEvent::declare, address, bytes);
  before_write_at(offset_of(address), address, bytes);
}

void WriteBarrier::preserve(const void* address, std::size_t bytes) {
  if (mode_ == Mode::sealed) return;
  const detail::Uninterruptible section;
  notify(WriteEvent::preserve, address, bytes);
  if (!save(address, bytes)) trap_full_log();
}

[[gnu::noinline]] bool WriteBarrier::save(const void* address, std::size_t bytes) {
  return try_save(address, (reinterpret_cast<std::uintptr_t>(address) % 16 + bytes + 15) / 16) ||
         save_other(address, bytes);
}

[[gnu::always_inline]] inline bool WriteBarrier::save_at(std::uint64_t begin, const void* address, std::size_t bytes,
                                                         bool is_zeros, Quarantine* quarantine) {
  if (begin >= fresh_begin_) note_fresh_write(address, bytes);
  // Save the unit around an empty range, as the fast path does. Both paths must use the same space in the log.
  if (begin >= fresh_begin_ || begin + bytes <= body_begin_ || begin % 16 + bytes == 0) return true;

  std::uint64_t end = begin + bytes;
  if (log_.saves_chunks() && !is_zeros) {
    begin -= begin % UndoLog::chunk_bytes;
    end += -end % UndoLog::chunk_bytes;
  }
  begin = std::max(begin, body_begin_);
  end = std::min(end, fresh_begin_);

  if (owner().watches_writes && mode_ != Mode::query) {
    const detail::SavedErrno saved;
    owner().before_change(index(), begin, end);
  }
  if (quarantine != nullptr && !is_zeros) return save_quarantined(*quarantine, log_, begin, end);
  return log_.save(is_zeros ? nullptr : base(), begin, end);
}

[[gnu::noinline]] bool WriteBarrier::save_other(const void* address, std::size_t bytes, bool is_zeros) {
  if (is_observed_) [[unlikely]]
    return save_at(offset_of(address), address, bytes, is_zeros, Quarantine::of(*this));
  return save_at(distance_to(address), address, bytes, is_zeros, nullptr);
}

/// Shortens the unwritten end of a large fresh block. Ignores other addresses.
inline void WriteBarrier::note_fresh_write(const void* address, std::size_t bytes) {
  if (unwritten_.empty()) return;
  const std::uint64_t offset = offset_of(address);
  const auto gap = std::ranges::upper_bound(unwritten_, offset, {}, &Unwritten::end);
  if (gap != unwritten_.end()) gap->begin = std::clamp((offset + bytes + 15) / 16 * 16, gap->begin, gap->end);
}

void WriteBarrier::trap_full_log() const {
  detail::trap(TrapKind::write_budget, "handler_write_bytes", log_.budget_bytes());
}

void WriteBarrier::note_full_log() const {
  detail::note_trap(TrapKind::write_budget, "handler_write_bytes", log_.budget_bytes());
}

void WriteBarrier::note_padded(const void* first, std::size_t count, ClearPadding clear) noexcept {
  if (count == 0 || mode_ == Mode::query || mode_ == Mode::sealed || !contains(first)) return;
  needs_finish_ = true;
  padding_.add(offset_of(first), count, clear);
}

void WriteBarrier::forget_padded(BlockRef ref, std::uint32_t bytes) noexcept {
  if (!padding_.empty() && !ref.is_null()) padding_.forget(ref.offset(), block_bytes_for(bytes));
}

void WriteBarrier::notify_observer(WriteEvent event, const void* address, std::size_t bytes) const noexcept {
  const detail::SavedErrno saved;
  if (bytes == 0 || !contains(address)) return;

  if (Quarantine* const quarantine = Quarantine::of(*this)) quarantine->unpoison(address, bytes);
  observer_->on_write_event(static_cast<const Arena&>(*this), event, offset_of(address), bytes);
}

void WriteBarrier::absorb_fresh() {
  unwatched_bytes_ = 0;
  fresh_begin_ = header().high_water_bytes;
  log_.cover(fresh_begin_);
}

void WriteBarrier::restore_saved() {
  padding_.discard();
  std::ranges::copy(log_.root(), first_block_data());
  log_.for_each([this](const UndoLog::Entry& entry) {
    if (entry.is_zeros()) {
      std::memset(base() + entry.offset(), 0, entry.bytes());
      log_.forget_zeros(entry);
    } else {
      std::memcpy(base() + entry.offset(), entry.old(), entry.bytes());
      log_.forget(entry);
    }
  });
  log_.clear();
}

}  // namespace lockstep
