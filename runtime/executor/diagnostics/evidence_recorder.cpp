// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/evidence_recorder.hpp"

#include <algorithm>
#include <cstring>
#include <set>
#include <utility>

#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {
namespace {

using PartKind = EvidencePart::Kind;
using RecordedKind = EvidenceRecord::Kind;

/// The record of one handler call has three sections: replies and messages, writes to containers, and writes to the
/// actor struct. Each section may use this many bytes, plus any that the earlier sections left unused.
constexpr std::size_t record_share_bytes = 64U << 10U;
constexpr std::size_t max_evidence_record_bytes = 3 * record_share_bytes + sizeof(StringKey) + 128;

/// A handler's record has its whole undo log if the log, the effects and the actor struct are at most this large.
constexpr std::size_t max_copied_bytes = UndoLog::max_borrowed_bytes;
constexpr std::size_t max_copied_struct_bytes = 512;

EvidencePart part_header(PartKind kind, std::uint64_t offset, std::size_t bytes) {
  return {static_cast<std::uint32_t>(offset / 16), static_cast<std::uint32_t>(bytes << 8U | std::to_underlying(kind))};
}

const ActorHeader& actor_header_in(std::span<const std::byte> image) {
  return *reinterpret_cast<const ActorHeader*>(image.data() + sizeof(ArenaHeader));
}

InvocationInfo actor_in_batch(const ShortAddress& actor, std::uint64_t batch) {
  return {.id = {.batch = batch}, .key = actor.key, .actor_type = actor.type};
}

/// Appends a handler's writes and effects to its EvidenceRecord. Data that does not fit is stored only as a hash.
class PartWriter {
 public:
  explicit PartWriter(std::byte* start) : top_(start), end_(start + record_share_bytes) {}

  void add_effects(std::span<const std::byte> effects) {
    for (const EffectHeader& effect : Effects{effects}) {
      const auto* const bytes = reinterpret_cast<const std::byte*>(&effect);
      const bool is_whole = fits(effect.size());
      if (!is_whole) omit(bytes, effect.size());
      if (fits(sizeof effect)) add(PartKind::effect, 0, {bytes, is_whole ? effect.size() : sizeof effect});
    }
    if (omitted_ != 0) add_hash(PartKind::omitted_effects, 0, std::exchange(omitted_, 0));
  }

  /// `message` must be followed by its padding.
  void add_message(std::span<const std::byte> message) {
    const std::span padded(message.data(), padded_bytes(message.size()));
    if (!fits(padded.size())) [[unlikely]]
      return add_hash(PartKind::omitted_effects, 0, xxh3_64(message, 0));
    add(PartKind::message, 16 * message.size(), padded);
  }
  void add_key(const StringKey& key) {
    if (!key.empty()) add(PartKind::string_key, 0, key.stored());
  }

  /// Calls on_omitted(offset, bytes) for each range that does not fit. Hashes such a range only if it is in the actor
  /// struct, because the commit hashes the others.
  void add_writes(const Arena& arena, const auto& on_omitted) {
    const auto add_write = [&](std::uint64_t offset, const std::byte* old, const std::byte* now, std::size_t bytes) {
      if (!fits(2 * bytes)) return on_omitted(offset, bytes);
      put(part_header(PartKind::write, offset, 2 * bytes));
      top_ = std::copy_n(now, bytes, std::copy_n(old, bytes, top_));
    };
    // Copy new blocks in parts of a fixed size, so that all nodes produce the same record. The blocks may not be
    // contiguous in memory, and their layout differs between processes.
    const auto add_former_zeros = [&](std::uint64_t offset, std::uint64_t end) {
      while (offset < end) {
        const std::uint64_t bytes = std::min<std::uint64_t>(1024, end - offset);
        if (!fits(2 * bytes)) return on_omitted(offset, end - offset);
        put(part_header(PartKind::fill, offset, bytes));
        for (std::uint64_t at = 0; at < bytes; at += 16) std::memcpy(top_ + at, arena.at_offset(offset + at), 16);
        top_ += bytes;
        offset += bytes;
      }
    };
    end_ += record_share_bytes;
    if (const std::uint64_t end = arena.header().high_water_bytes; arena.has_grown()) {
      add_former_zeros(end - 16, end);  // This comes first, so that even a full record shows the arena's new size.
      arena.for_each_fresh(add_former_zeros);
    }
    arena.undo_log().for_each([&](const UndoLog::Entry& entry) {
      if (entry.is_zeros()) return add_former_zeros(entry.offset(), entry.offset() + entry.bytes());
      add_write(entry.offset(), entry.old(), arena.at_offset(entry.offset()), entry.bytes());
    });
    end_ += record_share_bytes;
    const std::span<const std::byte> old = arena.undo_log().root();
    const std::byte* const now = arena.first_block_data();
    for (std::size_t at = sizeof(ActorHeader); at < old.size(); at += 16) {
      if (std::memcmp(&old[at], now + at, 16) == 0) continue;
      if (!fits(32)) omit(now + at, 16);
      add_write(sizeof(ArenaHeader) + at, &old[at], now + at, 16);
    }
  }
  /// Adds data to the hash of what did not fit.
  void omit(const std::byte* data, std::size_t bytes) { omitted_ = xxh3_64({data, bytes}, omitted_); }

  void add(PartKind kind, std::uint64_t offset, std::span<const std::byte> data) {
    put(part_header(kind, offset, data.size()));
    std::memcpy(top_, data.data(), data.size());
    top_ += data.size();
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
  [[nodiscard]] bool fits(std::size_t bytes) const {
    return sizeof(EvidencePart) + bytes <= static_cast<std::size_t>(end_ - top_);
  }
  void put(const auto& value) { std::memcpy(std::exchange(top_, top_ + sizeof value), &value, sizeof value); }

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
    std::set<ShortAddress> actors;
    for (const auto chunk : evidence_.chunks) {
      for (const EvidenceRecord& record : PackedItems<EvidenceRecord>{chunk}) {
        if (record.batch() <= batch || record.kind == RecordedKind::corrupt_reply) continue;
        actors.insert(record.actor());
        for (const EvidencePart& part : record.parts())
          if (part.is_page_hash()) copy(record.actor(), part.offset() / page_bytes);
      }
    }
    for (const ShortAddress& actor : actors) copy_unhashed(actor);
  }

 private:
  [[nodiscard]] const Actor* find(const ShortAddress& address) {
    const ShardMemory& memory = host_.actors().shard_of(address).memory;
    const std::uint32_t index = memory.find_if(address, [](std::uint32_t) { return true; });
    return index == ShardMemory::none ? nullptr : host_.actors().find(memory.owner_of(index));
  }

  /// Copies the actor's pages that differ from their stored hashes. A handler may have read a corrupt page without
  /// writing to it, in which case no record mentions that page.
  void copy_unhashed(const ShortAddress& address) {
    const Actor* const actor = find(address);
    if (actor == nullptr) return;
    const std::uint64_t pages = std::min(page_count(actor->arena->image().size()), pages_to_hash_);
    pages_to_hash_ -= pages;
    const ShardMemory& memory = host_.actors().shard_of(address).memory;
    const std::uint32_t index = memory.find(actor->address());
    for (std::uint64_t page = 0; page < pages; ++page)
      if (!memory.is_intact(index, page)) copy(address, page);
  }

  void copy(const ShortAddress& address, std::uint64_t page) {
    std::vector<std::byte>& out = evidence_.pages;
    const Actor* const actor = find(address);
    if (actor == nullptr || page >= page_count(actor->arena->image().size())) return;
    if (out.size() >= limit_bytes_ || !copied_.emplace(address, page).second) return;
    const std::span<const std::byte> contents = image_page(actor->arena->image(), page);
    const EvidencePart part = part_header(PartKind::page, page * page_bytes, contents.size());
    const EvidenceRecord record{.bytes = static_cast<std::uint32_t>(sizeof(EvidenceRecord) + part.size()),
                                .info = actor_in_batch(address, UINT64_MAX)};
    const auto append = [&](std::span<const std::byte> bytes) { out.append_range(bytes); };
    append(object_bytes(record));
    append(object_bytes(part));
    append(contents);
  }

  ActorHost& host_;
  RecordedEvidence& evidence_;
  std::size_t limit_bytes_;
  std::uint64_t pages_to_hash_ = (4ULL << 30U) / page_bytes;
  std::set<std::pair<ShortAddress, std::uint64_t>> copied_;
};

}  // namespace

EvidenceRecorder::EvidenceRecorder(ActorHost& host, std::size_t ring_bytes, std::uint64_t last_batch)
    : host_(host), batch_(last_batch), newest_batch_(std::max<std::size_t>(ring_bytes / chunk_bytes, 2)) {
  start_ring(last_batch);
  attach(this);
}

void EvidenceRecorder::attach(EvidenceRecorder* recorder) {
  host_.undo_log().give_back();
  host_.record_to(recorder);
  for (const std::uint32_t shard : host_.actors().owned()) host_.actors().shard(shard).memory.observe_hashes(recorder);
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

[[gnu::noinline]] void EvidenceRecorder::open_chunk(std::size_t number) {
  chunk_ = number % ring_.chunks.size();
  ring_.first_batch = std::max(ring_.first_batch, newest_batch_[chunk_] + 1);
  top_ = &ring_.memory[chunk_ * chunk_bytes];
  last_start_ = top_ + chunk_bytes - max_evidence_record_bytes;
}

[[gnu::noinline]] void EvidenceRecorder::close_chunk() {
  ring_.chunks[chunk_] = {&ring_.memory[chunk_ * chunk_bytes], top_};
  newest_batch_[chunk_] = batch_;
}

inline void EvidenceRecorder::make_room() {
  if (top_ <= last_start_) [[likely]]
    return;
  close_chunk();
  open_chunk(chunk_ + 1);
}

inline EvidenceRecord& EvidenceRecorder::open_record(const InvocationInfo& info, RecordedKind kind,
                                                     std::uint32_t depth) {
  host_.undo_log().give_back();
  make_room();
  return *new (std::exchange(top_, top_ + sizeof(EvidenceRecord)))
      EvidenceRecord{.depth = static_cast<std::uint8_t>(depth), .kind = kind, .info = info};
}

inline bool EvidenceRecorder::fits_step(const Arena& arena, std::span<const std::byte> effects) {
  return effects.size() <= max_copied_bytes &&
         arena.undo_log().root().size() - sizeof(ActorHeader) <= max_copied_struct_bytes && arena.is_logged_in_full();
}

/// Turns the undo log at top_ into a record, whose headers replace the log's copy of the ActorHeader.
template <class GetEffects>
[[gnu::always_inline]] inline EvidenceRecord& EvidenceRecorder::commit_as_step(const InvocationInfo& info, Arena& arena,
                                                                               const GetEffects& get_effects) {
  static_assert(sizeof(EvidenceRecord) + sizeof(EvidencePart) + unused_step_bytes == sizeof(ActorHeader));
  const UndoLog& log = arena.undo_log();
  const std::byte* const root = arena.first_block_data();
  const std::size_t struct_bytes = log.root().size() - sizeof(ActorHeader);
  const auto step = [this] { return reinterpret_cast<EvidencePart*>(top_ + sizeof(EvidenceRecord)); };
  new (top_) EvidenceRecord{.info = info};
  step()->at = static_cast<std::uint32_t>(struct_bytes / 16);
  std::byte* end = top_ + log.contents().size();
  end = static_cast<std::byte*>(std::memcpy(end, root + sizeof(ActorHeader), struct_bytes)) + struct_bytes;
  end = arena.commit_and_copy(end);
  step()->bytes_and_kind =
      part_header(PartKind::step, 0, static_cast<std::size_t>(end - step()->data().data())).bytes_and_kind;
  const std::span<const std::byte> effects = get_effects();
  new (end) EvidencePart(part_header(PartKind::effect, 0, effects.size()));
  end += sizeof(EvidencePart);
  auto& record = *reinterpret_cast<EvidenceRecord*>(top_);
  record.bytes = static_cast<std::uint32_t>(end + effects.size() - top_);
  top_ = end + effects.size();
  if (!effects.empty()) std::memcpy(end, effects.data(), effects.size());
  return record;
}

/// Extends the newest record by the hash of its actor, and by the key that names the actor.
[[gnu::always_inline]] inline void EvidenceRecorder::add_actor_hash(EvidenceRecord& record,
                                                                    std::span<const std::byte> image,
                                                                    const Digest& hash) {
  const ActorHeader& header = actor_header_in(image);
  PartWriter parts(top_);
  if (header.key_offset != 0) [[unlikely]]
    parts.add_key(address_in(image).string_key);
  if (header.stopped == 0) parts.add_hash(PartKind::actor_hash, 0, reduce(hash));
  top_ = parts.finish(record);
}

/// The undo log is usually in place already, because each call lends it the space of the next record.
void EvidenceRecorder::commit(const InvocationInfo& info, Arena& arena, const EffectStage& stage, bool is_hashed) {
  UndoLog& log = arena.undo_log();
  const bool is_step = fits_step(arena, stage.staged()) && !stage.has_stopped();
  const bool is_in_place = is_step && (log.contents().data() == top_ || copy_log(log));
  EvidenceRecord& record = is_in_place ? commit_as_step(info, arena, [&] { return stage.staged(); })
                                       : commit_in_parts(info, arena, stage.staged());
  if (is_hashed) add_actor_hash(record, arena.image(), to_digest(arena.sum()));
  // The next handler is probably a transaction too. Its first invoke() would have to move the log out of the ring.
  if (stage.has_invoked()) return log.give_back();
  make_room();
  log.borrow(top_);
}

[[gnu::flatten]] void EvidenceRecorder::commit(Participant& participant, bool is_hashed) {
  Arena& arena = participant.arena;
  const std::span<const std::byte> sends = participant.sends;
  const auto get_sends = [&] { return sends; };
  const bool is_step = fits_step(arena, sends) && actor_header_in(arena.image()).stopped == 0;
  EvidenceRecord& record = is_step && copy_log(arena.undo_log()) ? commit_as_step(participant.info, arena, get_sends)
                                                                 : commit_in_parts(participant.info, arena, sends);
  if (is_hashed) add_actor_hash(record, arena.image(), to_digest(arena.sum()));
}

/// Copies a log that is in its own memory to the place of the next record. Returns false if it is too large.
inline bool EvidenceRecorder::copy_log(const UndoLog& log) {
  if (log.contents().size() > max_copied_bytes) return false;
  make_room();
  std::memcpy(top_, log.contents().data(), log.contents().size());
  return true;
}

[[gnu::noinline]] void EvidenceRecorder::record_failure(const InvocationInfo& info, const StringKey& key, TrapKind trap,
                                                        std::span<const std::byte> effects) {
  UndoLog& log = host_.undo_log();
  LOCKSTEP_ASSERT(log.contents().empty(), "a step must be undone before its trap is recorded");
  make_room();
  EvidenceRecord& record = *new (top_) EvidenceRecord{.trap = trap, .info = info};
  PartWriter parts(top_ + sizeof record);
  parts.add_key(key);
  parts.add_effects(effects);
  top_ = parts.finish(record);
  make_room();
  log.borrow(top_);
}

void EvidenceRecorder::record_invoke(const InvocationInfo& info, std::uint32_t depth, const Delivery& delivery) {
  EvidenceRecord& record = open_record(info, RecordedKind::invoke, depth);
  PartWriter parts(top_);
  parts.add_key(delivery.target.string_key);
  parts.add_message(delivery.payload);
  top_ = parts.finish(record);
}

[[gnu::noinline]] void EvidenceRecorder::record_output(const InvocationInfo& info, std::uint32_t depth,
                                                       const Delivery& delivery, const EffectStage::Mark& start) {
  EvidenceRecord& record = open_record(info, RecordedKind::output, depth);
  record.trap = detail::pending_trap();
  if (delivery.answer.type == 0) record.flags = EvidenceRecord::discards_replies;
  EffectStage& stage = host_.stage();
  PartWriter parts(top_);
  if (record.trap == TrapKind::none) parts.add_effects(stage.staged_since(start));
  if (record.trap == TrapKind::refused && !stage.staged().empty())
    parts.add_effects(stage.staged().first(stage.first().size()));
  top_ = parts.finish(record);
}

[[gnu::noinline]] void EvidenceRecorder::record_read(const InvocationId& next, std::uint32_t depth,
                                                     const Address& actor) {
  EvidenceRecord& record =
      open_record({.id = next, .key = actor.key, .actor_type = actor.type}, RecordedKind::read, depth);
  PartWriter parts(top_);
  parts.add_key(actor.string_key);
  top_ = parts.finish(record);
}

[[gnu::noinline]] void EvidenceRecorder::record_timers(const ActorHeader& header) {
  EvidenceRecord& record = open_record(actor_in_batch({header.type, 0, header.key}, batch_), RecordedKind::timers);
  PartWriter parts(top_);
  parts.add(PartKind::actor_header, 0, object_bytes(header));
  top_ = parts.finish(record);
  make_room();
  host_.undo_log().borrow(top_);
}

[[gnu::noinline]] void EvidenceRecorder::record_corrupt_reply(std::uint64_t seq, const EffectHeader& reply) {
  EvidenceRecord& record = open_record({.id = {.batch = batch_}, .cause_seq = seq}, RecordedKind::corrupt_reply);
  PartWriter parts(top_);
  parts.add_effects({reinterpret_cast<const std::byte*>(&reply), reply.size()});
  top_ = parts.finish(record);
}

[[gnu::noinline]] EvidenceRecord& EvidenceRecorder::commit_in_parts(const InvocationInfo& info, Arena& arena,
                                                                    std::span<const std::byte> effects,
                                                                    RecordedKind kind) {
  EvidenceRecord& record = open_record(info, kind);
  PartWriter parts(top_);
  parts.add_effects(effects);
  PageSet* unexplained = nullptr;
  parts.add_writes(arena, [&](std::uint64_t offset, std::size_t bytes) {
    if (unexplained == nullptr) unexplained = &unexplained_pages_[record.actor()];
    for (std::uint64_t page = offset / page_bytes; page * page_bytes < offset + bytes; ++page) unexplained->add(page);
  });
  if (arena.has_disposals()) record.flags |= EvidenceRecord::has_unrecorded_writes;
  const ActorHeader& header = actor_header_in(arena.image());
  if ((header.stopped | header.stopping) != 0)
    record.flags |= header.stopped != 0 ? EvidenceRecord::stopped_actor : EvidenceRecord::postponed_stop;
  const HashSum old_sum = arena.sum();
  arena.commit();
  if (unexplained != nullptr) {
    const Digest change = to_digest(arena.sum() - old_sum);
    parts.omit(object_bytes(change).data(), sizeof change);
  }
  top_ = parts.finish(record);
  return record;
}

void EvidenceRecorder::end_save(const ShortAddress& actor, Arena& arena, TrapKind trap, bool ends_delivery) {
  InvocationInfo info = actor_in_batch(actor, batch_);
  if (!ends_delivery) info.kind = InvocationKind::save;
  if (trap == TrapKind::none) {
    commit_in_parts(info, arena, {}, RecordedKind::save);
    return;
  }
  arena.undo();
  EvidenceRecord& record = open_record(info, RecordedKind::save);
  record.trap = trap;
  record.flags = EvidenceRecord::has_unrecorded_writes;  // The ChangeLog counts the failure.
  top_ = PartWriter(top_).finish(record);
}

void EvidenceRecorder::record_compaction(const ShortAddress& actor, std::uint64_t image_bytes) {
  EvidenceRecord& record = open_record(actor_in_batch(actor, batch_));
  record.info.id.shard = UINT32_MAX;  // The compaction follows all invocations of its batch.
  record.flags = EvidenceRecord::compacted_actor;
  top_ = PartWriter(top_).finish(record);
  PageSet& unexplained = unexplained_pages_[actor];
  for (std::uint64_t page = 0; page < page_count(std::min(image_bytes, Compactor::max_live_bytes)); ++page)
    unexplained.add(page);
}

void EvidenceRecorder::record_corrupt_page(const ShortAddress& actor, std::uint64_t page) {
  EvidenceRecord& record = open_record(actor_in_batch(actor, batch_));
  new (top_) EvidencePart(part_header(PartKind::corrupt_page, page * page_bytes, 0));
  top_ = PartWriter(top_ + sizeof(EvidencePart)).finish(record);
  unexplained_pages_[actor].add(page);
}

/// Records the hash of an actor, of the pages of its head, and of its unexplained pages.
void EvidenceRecorder::on_hashed(const ShardMemory& memory, std::uint32_t index, std::uint64_t head_bytes) {
  const ShortAddress actor = memory.short_owner_of(index);
  const std::span<const std::byte> image = memory.image(index);
  const ActorHeader& header = actor_header_in(image);
  EvidenceRecord* record = &open_record(actor_in_batch(actor, batch_));
  add_actor_hash(*record, image, memory.digest_of(index));
  const auto add_page = [&](std::uint64_t page) {
    if (header.stopped != 0 || page >= page_count(image.size())) return;
    if (top_ > last_start_) record = &open_record(actor_in_batch(actor, batch_));
    PartWriter parts(top_);
    parts.add_hash(PartKind::page_hash, page * page_bytes, reduce(to_digest(memory.sum_of(index, page))));
    top_ = parts.finish(*record);
  };
  if (image.size() > page_bytes) {
    for (std::uint64_t page = 0; page < page_count(head_bytes); ++page) add_page(page);
  }
  if (const auto unexplained = unexplained_pages_.extract(actor)) unexplained.mapped().for_each(add_page);
}

RecordedEvidence EvidenceRecorder::take(std::optional<std::uint64_t> pages_after) {
  // PageCopier needs current hashes. Recording them could overwrite the oldest records.
  attach(nullptr);
  for (const std::uint32_t shard : host_.actors().owned()) host_.actors().shard(shard).memory.digest();
  attach(this);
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
