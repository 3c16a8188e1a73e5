// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/evidence_recorder.hpp"

#include <algorithm>
#include <cstring>
#include <set>
#include <utility>

#include "base/prefetch.hpp"
#include "runtime/executor/actor_host.hpp"

namespace lockstep {
namespace {

using PartKind = EvidencePart::Kind;

/// The record of one handler call has three sections: replies and messages, writes to containers, and writes to the
/// actor struct. Each section may use this many bytes, plus any that the earlier sections left unused.
constexpr std::size_t record_share_bytes = 64U << 10U;
constexpr std::size_t max_evidence_record_bytes = 3 * record_share_bytes + 128;

EvidencePart part_header(PartKind kind, std::uint64_t offset, std::size_t bytes) {
  return {static_cast<std::uint32_t>(offset / 16), static_cast<std::uint32_t>(bytes << 8U | std::to_underlying(kind))};
}

InvocationInfo actor_in_batch(const Address& actor, std::uint64_t batch) {
  return {.id = {.batch = batch}, .key = actor.key, .actor_type = actor.type};
}

/// Appends a handler's writes and effects to its EvidenceRecord. Data that does not fit is stored only as a hash.
class PartWriter {
 public:
  explicit PartWriter(std::byte* start) : top_(start), end_(start + record_share_bytes) {}

  void add_effects(std::span<const std::byte> effects) {
    while (!effects.empty()) {
      const auto& effect = *reinterpret_cast<const EffectHeader*>(effects.data());
      const EvidenceEffect head{effect.length,       effect.kind,        effect.detail,    effect.trap,
                                effect.message_type, effect.target_type, effect.target_key};
      std::size_t bytes = effect_bytes(effect.length) - sizeof effect;
      if (!fits(sizeof head + bytes)) omit(effects.data(), sizeof effect + std::exchange(bytes, 0));
      if (fits(sizeof head)) {
        put(part_header(PartKind::effect, 0, sizeof head + bytes));
        put(head);
        put_units(effects.data() + sizeof effect, bytes);
      }
      effects = effects.subspan(effect_bytes(effect.length));
    }
    if (omitted_ != 0) add_hash(PartKind::omitted_effects, 0, std::exchange(omitted_, 0));
  }

  void add_writes(const Arena& arena, const WriteBarrier& barrier) {
    end_ += record_share_bytes;
    if (barrier.old_image_bytes() != arena.header().high_water_bytes) add_growth(arena, barrier.old_image_bytes());
    barrier.for_each_saved([&](std::uint64_t offset, std::size_t bytes, const std::byte* old) {
      if (offset == sizeof(ArenaHeader) && old == barrier.oldest_saved())
        return add_struct(old, arena.first_block_data(), bytes);
      add_write(offset, old, arena.at_offset(offset), bytes);
    });
  }

  void add_hash(PartKind kind, std::uint64_t offset, std::uint64_t hash) {
    put(part_header(kind, offset, sizeof hash));
    put(hash);
  }

  /// Completes the header of the record, and returns the end of the record.
  std::byte* finish(EvidenceRecord& record) {
    if (omitted_ != 0) {
      add_hash(PartKind::omitted_writes, 0, omitted_);
      record.flags |= EvidenceRecord::has_unrecorded_writes;
    }
    record.bytes = static_cast<std::uint32_t>(top_ - reinterpret_cast<std::byte*>(&record));
    return top_;
  }

 private:
  /// Records the handler's changes to the actor struct, which is the arena's first block. Finds them by comparing the
  /// old and new contents, 16 bytes at a time.
  void add_struct(const std::byte* old, const std::byte* now, std::size_t bytes) {
    end_ += record_share_bytes;
    for (std::size_t at = unrecorded_prefix_bytes - sizeof(ArenaHeader); at < bytes; at += 16)
      if (std::memcmp(old + at, now + at, 16) != 0) add_write(sizeof(ArenaHeader) + at, old + at, now + at, 16);
  }

  /// Records the bytes by which the arena grew, starting at `offset`. The last 16 bytes are recorded first, so that the
  /// record shows the arena's new size even if it runs out of room.
  void add_growth(const Arena& arena, std::uint64_t offset) {
    constexpr std::uint64_t part_bytes = 1024;
    const std::uint64_t end = arena.header().high_water_bytes - 16;
    add_write(end, nullptr, arena.at_offset(end), 16);
    // Copy the data into fixed-size parts, so that all nodes produce the same record. The new blocks may not be
    // contiguous in memory, and their layout differs between processes.
    std::byte joined[part_bytes];
    while (offset < end) {
      const std::uint64_t bytes = std::min(part_bytes, end - offset);
      for (std::uint64_t at = 0; at < bytes; at += 16) std::memcpy(joined + at, arena.at_offset(offset + at), 16);
      add_write(std::exchange(offset, offset + bytes), nullptr, joined, bytes);
    }
  }

  void add_write(std::uint64_t offset, const std::byte* old, const std::byte* now, std::size_t bytes) {
    if (!fits(2 * bytes)) return omit(now, bytes);
    put(old == nullptr ? part_header(PartKind::fill, offset, bytes) : part_header(PartKind::write, offset, 2 * bytes));
    if (old != nullptr) put_units(old, bytes);
    put_units(now, bytes);
  }

  [[nodiscard]] bool fits(std::size_t bytes) const {
    return sizeof(EvidencePart) + bytes <= static_cast<std::size_t>(end_ - top_);
  }
  void omit(const std::byte* data, std::size_t bytes) { omitted_ = xxh3_64({data, bytes}, omitted_); }
  void put(const auto& value) { std::memcpy(std::exchange(top_, top_ + sizeof value), &value, sizeof value); }
  void put_units(const std::byte* data, std::size_t bytes) {
    std::byte* const to = std::exchange(top_, top_ + bytes);
    for (std::size_t at = 0; at < bytes; at += 16) std::memcpy(to + at, data + at, 16);
  }

  std::byte* top_;
  std::byte* end_;
  std::uint64_t omitted_ = 0;
};

/// Adds copies of actor memory pages to the recording of handler writes. The copies reveal differences between replicas
/// that no recorded write explains.
class PageCopier {
 public:
  PageCopier(ActorHost& host, RecordedEvidence& evidence, std::size_t limit_bytes)
      : host_(host), evidence_(evidence), limit_bytes_(limit_bytes) {}

  void copy_changed_after(std::uint64_t batch) {
    std::set<Address> actors;
    for (const auto chunk : evidence_.chunks) {
      for (const EvidenceRecord& record : PackedItems<EvidenceRecord>{chunk}) {
        if (record.batch() <= batch || record.is_invocation()) continue;
        actors.insert(record.actor());
        for (const EvidencePart& part : record.parts())
          if (part.kind() == PartKind::page_hash) copy(record.actor(), part.offset() / page_bytes);
      }
    }
    for (const Address& actor : actors) copy_unhashed(actor);
  }

 private:
  /// Copies the actor's pages that differ from their stored hashes. A handler may have read a corrupt page without
  /// writing to it, in which case no record mentions that page.
  void copy_unhashed(const Address& address) {
    const Actor* const actor = host_.find(address);
    if (actor == nullptr) return;
    const std::uint64_t pages = std::min(page_count(actor->arena->image().size()), pages_to_hash_);
    pages_to_hash_ -= pages;
    for (std::uint64_t page = 0; page < pages; ++page)
      if (!host_.shard_of(address).matches_hash(address, page)) copy(address, page);
  }

  void copy(const Address& address, std::uint64_t page) {
    std::vector<std::byte>& out = evidence_.pages;
    const Actor* const actor = host_.find(address);
    if (actor == nullptr || page >= page_count(actor->arena->image().size())) return;
    if (out.size() >= limit_bytes_ || !copied_.emplace(address, page).second) return;
    const std::span<const std::byte> contents = image_page(actor->arena->image(), page);
    const EvidencePart part = part_header(PartKind::page, page * page_bytes, contents.size());
    const EvidenceRecord record{.bytes = static_cast<std::uint32_t>(sizeof(EvidenceRecord) + part.size()),
                                .info = actor_in_batch(address, UINT64_MAX)};
    const auto append = [&](std::span<const std::byte> bytes) { out.insert(out.end(), bytes.begin(), bytes.end()); };
    append(object_bytes(record));
    append(object_bytes(part));
    append(contents);
  }

  ActorHost& host_;
  RecordedEvidence& evidence_;
  std::size_t limit_bytes_;
  std::uint64_t pages_to_hash_ = (4ULL << 30U) / page_bytes;
  std::set<std::pair<Address, std::uint64_t>> copied_;
};

}  // namespace

EvidenceRecorder::EvidenceRecorder(ActorHost& host, std::size_t ring_bytes, std::uint64_t last_batch)
    : host_(host), batch_(last_batch), newest_batch_(std::max<std::size_t>(ring_bytes / chunk_bytes, 2)) {
  start_ring(last_batch);
  attach(this);
}

void EvidenceRecorder::attach(EvidenceRecorder* recorder) {
  host_.record_to(recorder);
  for (const std::uint32_t shard : host_.owned()) host_.shard(shard).memory().observe_hashes(recorder);
}

/// Switches recording to a new, empty ring buffer, and returns the old buffer with its records. If the allocation
/// throws, the old buffer stays in use.
RecordedEvidence EvidenceRecorder::start_ring(std::uint64_t last_batch) {
  RecordedEvidence other{.first_batch = batch_ + 1, .last_batch = last_batch};
  other.memory = std::make_unique_for_overwrite<std::byte[]>(newest_batch_.size() * chunk_bytes);
  other.chunks.resize(newest_batch_.size());
  std::swap(ring_, other);
  open_chunk(0);
  return other;
}

void EvidenceRecorder::open_chunk(std::size_t number) {
  chunk_ = number % ring_.chunks.size();
  ring_.first_batch = std::max(ring_.first_batch, newest_batch_[chunk_] + 1);
  top_ = &ring_.memory[chunk_ * chunk_bytes];
  last_start_ = top_ + chunk_bytes - max_evidence_record_bytes;
}

void EvidenceRecorder::close_chunk() {
  ring_.chunks[chunk_] = {&ring_.memory[chunk_ * chunk_bytes], top_};
  newest_batch_[chunk_] = batch_;
}

inline EvidenceRecord& EvidenceRecorder::open_record(const InvocationInfo& info) {
  if (top_ > last_start_) [[unlikely]] {
    close_chunk();
    open_chunk(chunk_ + 1);
  }
  return *new (std::exchange(top_, top_ + sizeof(EvidenceRecord))) EvidenceRecord{.info = info};
}

[[gnu::flatten]] void EvidenceRecorder::record(const InvocationInfo& info, const Actor& actor,
                                               const WriteBarrier& barrier, TrapKind trap,
                                               std::span<const std::byte> effects) {
  EvidenceRecord& header = open_record(info);
  header.trap = trap;
  PartWriter parts(top_);
  if (trap == TrapKind::none) {
    parts.add_effects(effects);
    parts.add_writes(*actor.arena, barrier);
    if (barrier.has_disposals()) header.flags |= EvidenceRecord::has_unrecorded_writes;
    if (actor.header().stopped != 0) header.flags |= EvidenceRecord::stopped_actor;
  }
  top_ = parts.finish(header);
  // Prefetch the space of later records. The ring is larger than the CPU caches, so each write would otherwise miss.
  for (std::size_t ahead = 1024; ahead < 1024 + 384; ahead += 64) prefetch_for_write(top_ + ahead);
}

void EvidenceRecorder::record_corrupt_page(const Address& actor, std::uint64_t page) {
  EvidenceRecord& header = open_record(actor_in_batch(actor, batch_));
  new (top_) EvidencePart(part_header(PartKind::corrupt_page, page * page_bytes, 0));
  top_ = PartWriter(top_ + sizeof(EvidencePart)).finish(header);
}

void EvidenceRecorder::on_page_hashed(std::span<const std::byte> image, std::uint64_t page, std::uint64_t hash) {
  add_hash(image, PartKind::page_hash, page, hash);
}

void EvidenceRecorder::on_image_hashed(std::span<const std::byte> image, const Digest& hash) {
  add_hash(image, PartKind::actor_hash, 0, hash.low);
  hashes_ = nullptr;
}

void EvidenceRecorder::add_hash(std::span<const std::byte> image, PartKind kind, std::uint64_t page,
                                std::uint64_t hash) {
  if (hashes_ == nullptr || top_ > last_start_)
    hashes_ =
        &open_record(actor_in_batch(reinterpret_cast<const ActorHeader*>(&image[sizeof(ArenaHeader)])->self, batch_));
  PartWriter parts(top_);
  parts.add_hash(kind, page * page_bytes, hash);
  top_ = parts.finish(*hashes_);
}

RecordedEvidence EvidenceRecorder::take(std::optional<std::uint64_t> pages_after) {
  close_chunk();
  const auto oldest = static_cast<std::ptrdiff_t>(chunk_ + 1);
  RecordedEvidence taken = start_ring(ring_.last_batch);
  std::ranges::rotate(taken.chunks, taken.chunks.begin() + oldest);
  if (pages_after) PageCopier(host_, taken, 2 * taken.chunks.size() * chunk_bytes).copy_changed_after(*pages_after);
  return taken;
}

std::future<RecordedEvidence> EvidenceRecorder::request(std::optional<std::uint64_t> pages_after) {
  pages_after_ = pages_after;
  result_ = {};
  std::future<RecordedEvidence> result = result_.get_future();
  requested_.store(true, std::memory_order_release);
  return result;
}

void EvidenceRecorder::serve_request() {
  // Relaxed is enough: the next request() comes only after the promise below is fulfilled.
  requested_.store(false, std::memory_order_relaxed);
  std::promise<RecordedEvidence> result = std::move(result_);
  try {
    result.set_value(take(pages_after_));
  } catch (const std::bad_alloc&) {
    result.set_exception(std::current_exception());
  }
}

}  // namespace lockstep
