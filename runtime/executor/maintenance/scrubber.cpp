// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/maintenance/scrubber.hpp"

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {

void Scrubber::start(CorruptionAlarm& alarm) {
  alarm_ = &alarm;
  sessions_.report_corruption_to(alarm);
  host_.actors().compactor().report_corruption_to(alarm);
  collapser_.emplace(host_.actors());
  next_step_ns_ = 0;
}

void Scrubber::step(std::int64_t now_ns) {
  constexpr std::int64_t step_interval_ns = 10'000'000;
  constexpr std::int64_t rest_ns = 1'000'000'000;
  constexpr std::uint64_t step_bytes = 256U << 10U;
  // Each step checks about step_bytes of memory. A smaller page is charged as this many bytes, because checking even a
  // tiny arena costs a few cache misses.
  constexpr std::uint64_t min_cost_bytes = 1024;
  const bool is_first = next_step_ns_ == 0;
  next_step_ns_ = now_ns + step_interval_ns;
  host_.hosted().release_memory(now_ns);
  const bool is_ranking = sessions_.publish_usage(now_ns);
  if (collapser_ && collapser_->step()) {
    if (is_first) next_step_ns_ = now_ns + rest_ns;  // The requests that have waited for the upgrade come first.
    return;
  }
  for (std::uint64_t bytes = 0; bytes < step_bytes; ++next_.page) {
    if (!find_next_page()) {
      next_ = {};
      corrupt_pages_.set(std::exchange(found_in_pass_, 0));
      if (!is_ranking) next_step_ns_ = now_ns + rest_ns;
      return;
    }
    check_next_page();
    bytes += std::clamp(shard_at(next_).memory.image(next_.arena).size(), min_cost_bytes, page_bytes);
  }
}

void Scrubber::scan_all() {
  if (alarm_ == nullptr) return;

  found_in_pass_ = 0;
  for (next_ = {}; find_next_page(); ++next_.page) check_next_page();
}

void Scrubber::check_next_page() {
  ShardMemory& memory = shard_at(next_).memory;
  memory.digest();
  if (!memory.is_intact(next_.arena, next_.page)) report();
}

bool Scrubber::exists(const Place& place) const {
  const ShardMemory& memory = shard_at(place).memory;
  return place.arena < memory.arena_count() && place.page < page_count(memory.image(place.arena).size());
}

/// Advances next_ to the next page that exists. Returns false once all shards have been scanned.
bool Scrubber::find_next_page() {
  while (next_.shard < host_.actors().owned().size()) {
    if (exists(next_)) return true;
    const bool is_last = next_.arena + 1 >= shard_at(next_).memory.arena_count();
    next_ = is_last ? Place{next_.shard + 1} : Place{next_.shard, next_.arena + 1};
  }
  return false;
}

void Scrubber::report() {
  constexpr std::uint64_t max_logged_pages = 10;
  const Address actor = shard_at(next_).memory.owner_of(next_.arena);
  const bool is_new = !alarm_->is_raised();
  const bool stops_node = alarm_->raise(actor.type);
  if (stops_node) finding_ = next_;

  ++found_in_pass_;
  const bool is_most_so_far = found_in_pass_ > corrupt_pages_.value();
  if (is_most_so_far) corrupt_pages_.set(found_in_pass_);
  if (!(stops_node && is_new) && (!is_most_so_far || found_in_pass_ > max_logged_pages)) return;

  log(LogLevel::error, "executor",
      "the memory of {}/{} changed through an untracked write, in the page at offset {}; {}",
      application_.actor(actor.type)->name, detail::PrintedKey(actor).view(), next_.page * page_bytes,
      stops_node ? "this node answers nothing more from that state" : "run `verify --checked` to find the handler");
}

void Scrubber::before_checkpoint() {
  if (alarm_ == nullptr || !alarm_->is_exposed()) return;
  sessions_.expose_corruption();
  if (!finding_) scan_all();

  // `place` identifies the corrupt page by its arena's number, which can change when an actor is deleted.
  const std::optional<Place> place = std::exchange(finding_, std::nullopt);
  if (!place || !exists(*place)) return;

  ShardMemory& memory = shard_at(*place).memory;
  memory.digest();
  if (!memory.is_intact(place->arena, place->page)) rehash_page(*place);
}

bool Scrubber::has_corrupt_actor(std::uint32_t type) {
  return !find_corrupt_pages(type).empty();
}

void Scrubber::rehash(std::uint32_t type) {
  for (const Place& place : find_corrupt_pages(type)) rehash_page(place);
}

std::vector<Scrubber::Place> Scrubber::find_corrupt_pages(std::uint32_t type) {
  std::vector<Place> found;
  for (std::size_t shard = 0; shard < host_.actors().owned().size(); ++shard) {
    ShardMemory& memory = shard_at({shard}).memory;
    memory.digest();

    for (std::uint32_t arena = 0; arena < memory.arena_count(); ++arena) {
      if (memory.is_stored(arena) || memory.short_owner_of(arena).type != type) continue;
      // The size in the header may be corrupt too.
      const std::size_t bytes = std::min(memory.image(arena).size(), memory.buffer_of(arena).bytes().size());
      for (std::uint64_t page = 0; page < page_count(bytes); ++page)
        if (!memory.is_intact(arena, page)) found.push_back({shard, arena, page});
    }
  }
  return found;
}

void Scrubber::rehash_page(const Place& place) {
  ShardMemory& memory = shard_at(place).memory;
  if (memory.image(place.arena).size() > memory.buffer_of(place.arena).bytes().size()) return;

  if (host_.recorder() != nullptr) host_.recorder()->record_corrupt_page(memory.owner_of(place.arena), place.page);
  memory.rehash(place.arena, place.page);
}

}  // namespace lockstep
