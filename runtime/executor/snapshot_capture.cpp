// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshot_capture.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/executor/actor_host.hpp"

namespace lockstep {
namespace {

std::uint64_t pages_of(std::uint64_t bytes) {
  return (bytes + page_bytes - 1) / page_bytes;
}

}  // namespace

SnapshotCapture::SnapshotCapture(SnapshotControl& control, const Options& options)
    : control_(control),
      pages_per_poll_(options.pages_per_poll),
      quota_(options.quota_bytes),
      ring_(options.ring_bytes) {
  LOCKSTEP_ASSERT(ring_.max_frame_bytes() >= 2 * (sizeof(CaptureFrame) + pages_per_frame * page_bytes),
                  "snapshot ring is too small for page frames");
}

void SnapshotCapture::begin(std::uint64_t batch, ActorHost& host) {
  LOCKSTEP_ASSERT(!active(), "previous snapshot must end before the next begins");
  host_ = &host;
  batch_ = batch;
  parts_.clear();
  for (const std::uint32_t number : host.owned()) {
    Shard& shard = host.shard(number);
    ShardMemory& memory = shard.memory();
    const std::byte* const first = memory.arena(0).at(Link{});
    parts_.push_back({&shard, memory.arena_count(), shard.effects, first, first + memory.declared_bytes(), first});
  }
  parts_by_address_.clear();
  for (const Part& part : parts_) parts_by_address_.push_back(&part);
  std::ranges::sort(parts_by_address_, {}, &Part::begin);
  step_ = Step::begin;
  part_ = 0;
  arena_ = 0;
  image_ = nullptr;
  host.observe(this);
}

const SnapshotCapture::Part* SnapshotCapture::part_of(const std::byte* page) const {
  const auto next = std::ranges::upper_bound(parts_by_address_, page, {}, &Part::begin);
  if (next == parts_by_address_.begin()) return nullptr;
  const Part* const part = *(next - 1);
  return page < part->end ? part : nullptr;
}

const std::byte* SnapshotCapture::page_at_checkpoint(const std::byte* page) const {
  const std::byte* const copy = quota_.find(page);
  return copy != nullptr ? copy : page;
}

/// Returns the used size of the arena at `image` as of the start of the snapshot.
std::uint64_t SnapshotCapture::image_bytes_at_checkpoint(const std::byte* image) const {
  // Use the cached size for the arena being captured, because its saved header page may already have been freed.
  if (image == image_) return image_bytes_;
  return reinterpret_cast<const ArenaHeader*>(page_at_checkpoint(image))->high_water_bytes;
}

void SnapshotCapture::before_change(const std::byte* image, const std::byte* page) {
  const Part* const part = part_of(page);
  if (part == nullptr || page < part->captured_end) return;
  if (static_cast<std::uint64_t>(page - image) >= image_bytes_at_checkpoint(image)) return;
  if (quota_.find(page) != nullptr) return;
  if (quota_.keep(page)) return;
  control_.abandoned.store(true, std::memory_order_relaxed);
  stop_capture();
}

void SnapshotCapture::stop_capture() {
  host_->observe(nullptr);
  if (quota_.held() > 0) quota_.clear();
  step_ = Step::end;
}

int SnapshotCapture::capture() {
  if (!active()) return 0;
  if (step_ != Step::end && control_.abandoned.load(std::memory_order_relaxed)) stop_capture();
  std::size_t pages = 0;
  std::size_t steps = 0;
  while (active() && pages < pages_per_poll_ && steps < pages_per_poll_ && advance(pages)) ++steps;
  ring_.publish();
  return static_cast<int>(std::max(pages, std::min<std::size_t>(steps, 1)));
}

/// Emits one frame. Returns false if the ring is full.
bool SnapshotCapture::advance(std::size_t& pages) {
  switch (step_) {
    case Step::begin:
      if (!put({.kind = CaptureFrame::Kind::begin, .key = batch_, .effects = {}})) return false;
      step_ = Step::shard;
      return true;
    case Step::shard: {
      if (part_ == parts_.size()) {
        stop_capture();
        return true;
      }
      const Part& part = parts_[part_];
      if (!put({.kind = CaptureFrame::Kind::shard, .key = part.shard->number(), .effects = part.effects})) return false;
      arena_ = 0;
      step_ = Step::arena;
      return true;
    }
    case Step::arena:
      return begin_arena();
    case Step::pages:
      return put_pages(pages);
    case Step::end:
      if (!put({.kind = CaptureFrame::Kind::end, .effects = {}})) return false;
      host_ = nullptr;
      return true;
  }
  return false;
}

bool SnapshotCapture::put(const CaptureFrame& frame) {
  const std::span<std::byte> buffer = ring_.claim(sizeof frame);
  if (buffer.empty()) return false;
  std::memcpy(buffer.data(), &frame, sizeof frame);
  return true;
}

bool SnapshotCapture::begin_arena() {
  Part& part = parts_[part_];
  if (arena_ == part.arenas) {
    part.captured_end = part.end;
    ++part_;
    step_ = Step::shard;
    return true;
  }
  const std::byte* const image = part.shard->memory().arena(arena_).at(Link{});
  const std::byte* const first = page_at_checkpoint(image);
  CaptureFrame frame{.kind = CaptureFrame::Kind::arena, .key = arena_, .effects = {}};
  frame.image_bytes = reinterpret_cast<const ArenaHeader*>(first)->high_water_bytes;
  if (arena_ >= Shard::own_arenas) {
    const auto& header = *reinterpret_cast<const ActorHeader*>(first + sizeof(ArenaHeader));
    frame.actor_type = header.self.type;
    frame.key = header.self.key;
  }
  if (!put(frame)) return false;
  image_ = image;
  image_bytes_ = frame.image_bytes;
  part.captured_end = image;
  step_ = Step::pages;
  return true;
}

bool SnapshotCapture::put_pages(std::size_t& pages) {
  Part& part = parts_[part_];
  const std::uint64_t done = static_cast<std::uint64_t>(part.captured_end - image_) / page_bytes;
  const std::uint64_t count = std::min<std::uint64_t>(pages_of(image_bytes_) - done, pages_per_frame);
  const std::span<std::byte> buffer = ring_.claim(sizeof(CaptureFrame) + count * page_bytes);
  if (buffer.empty()) return false;
  const CaptureFrame frame{.kind = CaptureFrame::Kind::pages, .effects = {}};
  std::memcpy(buffer.data(), &frame, sizeof frame);
  std::byte* to = buffer.data() + sizeof frame;
  for (std::uint64_t i = 0; i < count; ++i, to += page_bytes, part.captured_end += page_bytes) {
    std::memcpy(to, page_at_checkpoint(part.captured_end), page_bytes);
    quota_.release(part.captured_end);
  }
  pages += count;
  if (done + count < pages_of(image_bytes_)) return true;
  part.captured_end = image_ + part.shard->memory().arena(arena_).capacity_bytes();
  image_ = nullptr;
  ++arena_;
  step_ = Step::arena;
  return true;
}

}  // namespace lockstep
