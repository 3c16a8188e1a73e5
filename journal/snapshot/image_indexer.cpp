// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/image_indexer.hpp"

#include <algorithm>
#include <cstring>

namespace lockstep {
namespace {

/// Copies the part of an object at offset `at` that lies in a page. Returns true if the object ends in that page.
template <class T>
bool gather_from_page(T& object, std::uint64_t at, std::uint64_t page_at, std::span<const std::byte> page) {
  const std::uint64_t begin = std::max(at, page_at);
  const std::uint64_t end = std::min(at + sizeof object, page_at + page.size());
  if (begin >= end) return false;
  std::memcpy(reinterpret_cast<std::byte*>(&object) + (begin - at), &page[begin - page_at], end - begin);
  return end == at + sizeof object;
}

}  // namespace

void ImageIndexer::add_page(const SnapshotArena& arena, std::uint64_t offset, std::span<const std::byte> page) {
  if (offset == 0 && arena.actor_type != 0) begin_actor(arena.image_bytes, page);
  if (key_at_ != 0 && gather_from_page(key_, key_at_, offset, page)) add_key();
  while (timers_left_ != 0 && gather_from_page(timer_, timer_at_, offset, page)) add_timer();
  if (offset + page.size() != arena.image_bytes) return;
  if (earliest_ns_) wakeups_.push_back({arena_, *earliest_ns_});
  earliest_ns_.reset();
  ++arena_;
}

void ImageIndexer::begin_actor(std::uint64_t image_bytes, std::span<const std::byte> first_page) {
  if (first_page.size() <= awaits_upgrade_at) return;
  if (first_page[awaits_upgrade_at] != std::byte{0}) earliest_ns_ = INT64_MIN;  // Any batch may run upgraded().
  const auto field_at = [&](std::size_t at) {
    std::uint32_t value = 0;
    std::memcpy(&value, &first_page[at], sizeof value);
    return std::uint64_t{value};
  };
  const std::uint64_t key_at = actor_header_at + field_at(key_offset_at);
  if (key_at != actor_header_at && key_at + stored_key_bytes <= image_bytes) key_at_ = key_at;
  timer_at_ = field_at(timer_slots_at) * 16;
  const std::uint64_t timers = field_at(timer_capacity_at);
  if (timer_at_ + timers * sizeof(Timer) <= image_bytes) timers_left_ = timers;
}

void ImageIndexer::add_key() {
  const std::size_t length = ::strnlen(key_, sizeof key_);
  keys_.append(arena_ - key_count_, '\0');
  keys_.push_back(static_cast<char>(length));
  keys_.append(key_, length);
  key_count_ = arena_ + 1;
  key_at_ = 0;
}

void ImageIndexer::add_timer() {
  timer_at_ += sizeof timer_;
  --timers_left_;
  if (timer_.id == 0) return;
  if (timer_.period_ns < 0) {
    wakeups_.push_back({arena_, timer_.deadline_ns, -static_cast<std::uint64_t>(timer_.period_ns)});
  } else {
    earliest_ns_ = std::min(earliest_ns_.value_or(INT64_MAX), timer_.deadline_ns);
  }
}

}  // namespace lockstep
