// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshots/snapshot_capture.hpp"

#include <algorithm>
#include <cstring>
#include <new>
#include <utility>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/executor/executor.hpp"

namespace lockstep {
namespace {

void append_losses(std::span<const Loss> losses, std::vector<std::byte>& image) {
  const LossesHeader header{.count = losses.size()};
  const std::size_t offset = image.size();
  image.resize(offset + saved_losses_bytes(losses.size()));
  std::memcpy(&image[offset], &header, sizeof header);
  std::memcpy(&image[offset + sizeof header], losses.data(), losses.size_bytes());
}

}  // namespace

std::vector<SavedTables> save_tables(Executor& executor) {
  std::vector<SavedTables> tables(executor.options().genesis.shards);
  for (const std::uint32_t number : executor.host().actors().owned()) {
    const Shard& shard = executor.host().actors().shard(number);
    const std::vector<Principal> blocked = number == 0 ? executor.blocked().list() : std::vector<Principal>();
    const std::span<const Loss> losses = executor.host().lost_messages().of_shard(number);
    TablesHeader header{.blocked = static_cast<std::uint16_t>(blocked.size()), .deferred_bytes = shard.deferred.size()};
    if (!losses.empty()) header.version = TablesHeader::version_with_losses;

    std::vector<std::byte>& image = tables[number].image;
    const std::size_t blocked_offset = sizeof header + saved_losses_bytes(losses.size());
    const std::size_t deferred_offset = blocked_offset + saved_blocked_bytes(blocked.size());
    image.reserve(deferred_offset + shard.deferred.size() + executor.sessions().saved_bytes(number));
    image.insert(image.end(), object_bytes(header).begin(), object_bytes(header).end());
    if (!losses.empty()) append_losses(losses, image);
    image.resize(deferred_offset);
    std::ranges::copy(std::as_bytes(std::span(blocked)), image.data() + blocked_offset);
    image.append_range(shard.deferred);
    tables[number].digest = digest_of_blocked(blocked) + digest_of_deferred(shard.deferred);
  }
  executor.sessions().save(tables);
  return tables;
}

SnapshotCapture::Part::Part(Shard& shard, SavedTables saved, CopyPool& pool)
    : number(shard.number),
      effects(shard.effects),
      tables(std::move(saved)),
      unsent_tables(tables.image),
      memory(shard.memory, pool) {}

SnapshotCapture::SnapshotCapture(SnapshotControl& control, const Options& options)
    : control_(control), options_(options), ring_(options.ring_bytes) {
  LOCKSTEP_ASSERT(ring_.max_frame_bytes() >= 2 * (sizeof(CaptureFrame) + pages_per_frame * page_bytes),
                  "the snapshot ring must hold at least four full frames of pages");
}

[[gnu::noinline]] void SnapshotCapture::begin(Executor& executor) {
  LOCKSTEP_ASSERT(!active(), "previous snapshot must end before the next begins");
  executor.digest_shards(control_.shards);
  std::vector<SavedTables> tables = save_tables(executor);
  ActorHost& host = executor.host();
  batch_ = executor.batch().index;
  if (host.actors().owns(0)) {
    control_.batch = executor.batch();
    control_.break_before_batch = executor.last_break();
  }
  std::uint64_t state_bytes = 0;
  for (const std::uint32_t number : host.actors().owned()) {
    Shard& shard = host.actors().shard(number);
    state_bytes += shard.memory.total_bytes() + tables[number].image.size();
    parts_.emplace_back(shard, std::move(tables[number]), pool_);
  }
  control_.total_bytes.fetch_add(state_bytes, std::memory_order_relaxed);
  quota_bytes_ = std::max(options_.quota_bytes, options_.quota_grows ? state_bytes / 4 : 0);
  polled_at_ns_.reset();
  step_ = Step::begin;
}

/// Returns how much memory the copy-on-write copies may use before execution pauses. A copy is freed only when the
/// snapshot reaches its page, which may be near the end. With a fixed limit, execution could stay paused until then.
/// The limit therefore rises with the snapshot's progress, from a quarter of the quota to all of it.
std::uint64_t SnapshotCapture::allowed_bytes() const {
  const std::uint64_t written = control_.written_bytes.load(std::memory_order_relaxed);
  const std::uint64_t total = std::max(control_.total_bytes.load(std::memory_order_relaxed), written + 1);
  const double progress = static_cast<double>(written) / static_cast<double>(total);
  return static_cast<std::uint64_t>(static_cast<double>(quota_bytes_) * (1 + 3 * progress) / 4);
}

void SnapshotCapture::stop_capture() {
  parts_.clear();
  pool_.memory.release();
  pool_.used_bytes = 0;
  owed_ns_ = 0;
  step_ = Step::end;
}

/// Returns the time since the previous call, and updates owed_ns_. The debt is a time and not an amount of data, so
/// that a stalled snapshot cannot stop the executor.
std::int64_t SnapshotCapture::measure_poll(const Executor& executor, std::int64_t now_ns) {
  constexpr std::int64_t drain_ns = 16'000'000;  // A paced SnapshotAgent empties the ring in this time.
  constexpr std::int64_t max_owed_ns = 250'000'000;
  const std::int64_t elapsed_ns = std::max<std::int64_t>(now_ns - polled_at_ns_.value_or(now_ns), 0);
  const bool has_executed = executor.progress() != polled_progress_;
  polled_at_ns_ = now_ns;
  polled_progress_ = executor.progress();
  owed_ns_ += has_executed ? std::max<std::int64_t>(elapsed_ns - drain_ns, 0) / 3 : -elapsed_ns;
  owed_ns_ = std::clamp<std::int64_t>(owed_ns_, 0, step_ == Step::end ? 0 : max_owed_ns);
  return elapsed_ns;
}

int SnapshotCapture::put_frames(const Executor& executor, std::int64_t now_ns) {
  constexpr std::int64_t short_poll_ns = 1'000'000;
  const auto polls = static_cast<std::size_t>(1 + measure_poll(executor, now_ns) / short_poll_ns);
  if (step_ != Step::end && control_.abandoned.load(std::memory_order_relaxed)) stop_capture();
  if (pool_.used_bytes > allowed_bytes() / 2) control_.hurried.store(true, std::memory_order_relaxed);
  std::size_t frames = 0;
  sent_bytes_ = 0;
  const std::size_t pages = polls * options_.pages_per_poll;
  while (sent_bytes_ < pages * page_bytes && frames < polls * options_.frames_per_poll && advance()) ++frames;
  ring_.publish();
  return static_cast<int>(frames);
}

/// Queues the next frame of the snapshot for writing. Returns false if the ring is full or the capture has ended.
bool SnapshotCapture::advance() {
  if (step_ == Step::shard && parts_.empty()) stop_capture();
  switch (step_) {
    case Step::idle:
      return false;
    case Step::begin:
      return put({.kind = CaptureFrame::Kind::begin, .key = batch_, .effects = {}}, Step::shard);
    case Step::shard:
      return put({.kind = CaptureFrame::Kind::shard,
                  .key = parts_.front().number,
                  .tables_digest = parts_.front().tables.digest,
                  .effects = parts_.front().effects},
                 Step::arena);
    case Step::arena:
    case Step::pages:
      return put_pages();
    case Step::end:
      return put({.kind = CaptureFrame::Kind::end, .effects = {}}, Step::idle);
  }
  return false;
}

bool SnapshotCapture::put(const CaptureFrame& frame, Step next) {
  const std::span<std::byte> buffer = ring_.claim(sizeof frame);
  if (buffer.empty()) return false;
  std::memcpy(buffer.data(), &frame, sizeof frame);
  step_ = next;
  return true;
}

bool SnapshotCapture::put_pages() {
  FrozenMemory& memory = parts_.front().memory;
  std::span<const std::byte>& tables = parts_.front().unsent_tables;
  const std::uint64_t left = tables.empty() ? memory.left_bytes() : tables.size();
  const std::uint64_t bytes = std::min<std::uint64_t>(left, pages_per_frame * page_bytes);
  const std::span<std::byte> buffer = ring_.claim(sizeof(CaptureFrame) + bytes);
  if (buffer.empty()) return false;
  const auto kind = step_ == Step::arena ? CaptureFrame::Kind::arena : CaptureFrame::Kind::pages;
  CaptureFrame& frame = *::new (buffer.data()) CaptureFrame{.kind = kind, .image_bytes = left, .effects = {}};
  std::byte* const pages = buffer.data() + sizeof frame;
  if (tables.empty()) {
    for (std::uint64_t done = 0; done < bytes; done += page_bytes) {
      const std::span<const std::byte> page = memory.peek();
      std::memcpy(pages + done, page.data(), page.size());
      memory.pop();
    }
    if (step_ == Step::arena) {
      const auto& owner = *reinterpret_cast<const ActorHeader*>(pages + sizeof(ArenaHeader));
      frame.actor_type = owner.type;
      frame.key = owner.key;
    }
  } else {
    std::memcpy(pages, tables.data(), bytes);
    tables = tables.subspan(bytes);
  }
  sent_bytes_ += bytes;
  step_ = Step::pages;
  if (bytes != left) return true;
  step_ = memory.done() ? Step::shard : Step::arena;
  if (memory.done()) parts_.pop_front();
  return true;
}

}  // namespace lockstep
