// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/maintenance/compactor.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cstdlib>
#include <utility>

#include "actors/src/state/state_copier.hpp"
#include "base/log.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/detail/timers.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/maintenance/corruption_alarm.hpp"

namespace lockstep {
namespace {

/// Estimates the size of an arena's compacted copy.
std::uint64_t live_bytes_of(const ArenaHeader& arena, std::uint64_t spare_bytes) {
  return sizeof(ArenaHeader) + arena.allocated_bytes - std::min(arena.allocated_bytes, spare_bytes);
}

bool is_worth_compacting(const ArenaHeader& arena, std::uint64_t spare_bytes) {
  const std::uint64_t live_bytes = live_bytes_of(arena, spare_bytes);
  return 3 * live_bytes <= arena.high_water_bytes && live_bytes <= Compactor::max_live_bytes &&
         arena.high_water_bytes - live_bytes >= Arena::min_reclaimed_bytes;
}

std::optional<std::uint32_t> shard_of_last_request(std::span<const std::byte> records, std::uint32_t shards) {
  std::optional<std::uint32_t> shard;
  RecordCursor cursor(records);
  while (const std::optional<RecordView> record = cursor.next()) {
    const RecordHeader& header = *record->header;
    if (header.kind == RecordKind::message) shard = shard_of({header.actor_type, 0, header.key}, shards);
  }
  return shard;
}

/// Sets a timer that passes `spare_bytes` to Compactor::resume() in the next batch. Does nothing if the actor has no
/// room for a timer. `now_ns` is the last timestamp of the batch.
void postpone(ActorStore& actors, const Address& address, std::uint64_t spare_bytes, std::int64_t now_ns) {
  Shard& shard = actors.shard_of(address);
  actors.change(shard, actors.find_arena(shard, address), [&](const Actor& actor) {
    actor.arena->reserve_capacity(16 * std::uint64_t{actor.header().reserved_units});
    try {
      ActorTimers timers(*actor.arena, actor.header());
      const TimerId id = timers.set(now_ns, 0, TimerSlot::compaction_type, object_bytes(spare_bytes));
      actor.header().timers_created -= 1;  // The serial numbers of the application's timers have no gap.
      actors.derived().timers().add({now_ns, address, id, actor.header().born});
    } catch (const TrapError&) {
      detail::clear_trap();
    }
  });
}

}  // namespace

/// Builds the compacted images.
class Compactor::Copier final : private ArenaOwner {
 public:
  /// Returns the image of `actor`, which is in `memory`. It has about `expected_bytes`, and at most `max_bytes`.
  Result<GrowingBuffer> copy(const Actor& actor, ShardMemory& memory, std::uint64_t expected_bytes,
                             std::uint64_t max_bytes) {
    const ArenaMemory empty = grow(0, expected_bytes);
    Arena::format(empty.bytes.data(), actor.type->arena_bytes);
    arena_.attach(*this, empty);
    const Result<std::vector<bool>> read_pages = fill(actor, max_bytes);
    GrowingBuffer buffer = std::exchange(buffer_, {});
    unused_pages_ = {};
    copied_bytes_ = image_at(buffer.data()).size();
    // Corruption may be the cause, unless the copy has only exceeded its limit. Only the first failure is worth a scan.
    if (!read_pages && read_pages.error().code != ErrorCode::full && !has_failed_) {
      has_failed_ = true;
      LOCKSTEP_TRY(
          verify(memory, actor.arena->index(), std::vector<bool>(page_count(actor.arena->image().size()), true)));
    }
    if (!read_pages) return std::unexpected(read_pages.error());
    // The hash of the copy would hide any corruption from the scrubber and from the next snapshot.
    LOCKSTEP_TRY(verify(memory, actor.arena->index(), *read_pages));
    const std::span<const std::byte> image = image_at(buffer.data());
    if (image.size() >= buffer.bytes().size() / 2) return buffer;
    GrowingBuffer smaller(image.size());
    std::ranges::copy(image, smaller.data());
    return smaller;
  }
  /// Returns the size that the latest copy has reached, even if it failed.
  [[nodiscard]] std::uint64_t copied_bytes() const { return copied_bytes_; }

 private:
  static Result<void> verify(ShardMemory& memory, std::uint32_t index, const std::vector<bool>& pages) {
    memory.digest();
    for (std::uint64_t page = 0; page < pages.size(); ++page) {
      if (pages[page] && !memory.is_intact(index, page))
        return fail(ErrorCode::corrupt, fmt::format("its memory changed through an untracked write, in the page at "
                                                    "offset {}; run `verify --checked`",
                                                    page * page_bytes));
    }
    return {};
  }

  Result<std::vector<bool>> fill(const Actor& actor, std::uint64_t max_bytes) try {
    std::vector<detail::Conversion>& conversions = conversions_[actor.type->id];
    if (conversions.empty()) conversions = detail::identity_conversions(actor.type->table());
    const FinalStep step(arena_);
    arena_.reserve_capacity(actor.type->arena_bytes - max_bytes);
    return detail::copy_compacted(conversions.front(), actor.arena->image(), actor.type->first_block_bytes());
  } catch (const StateError& error) {
    return fail(ErrorCode::unsupported, error.what());
  } catch (const TrapError&) {
    detail::clear_trap();
    return fail(ErrorCode::full, fmt::format("the copy needs more than {} bytes; delete more data first", max_bytes));
  }

  ArenaMemory grow(std::uint32_t, std::uint64_t bytes) override {
    buffer_.reserve(bytes);
    unused_pages_.reserve(page_count(buffer_.bytes().size()));
    return {buffer_.bytes(), &unused_sum_, unused_pages_.data()};
  }

  std::map<std::uint32_t, std::vector<detail::Conversion>> conversions_;  // By actor type.
  bool has_failed_ = false;
  std::uint64_t copied_bytes_ = 0;
  GrowingBuffer buffer_;
  HashSum unused_sum_ = 0;
  GrowingArray<PageHash> unused_pages_;
  Arena arena_{UndoLog::min_budget_bytes};
};

Compactor::Compactor(ActorHost& host, std::uint32_t shards) : host_(host), shards_(shards) {}
Compactor::~Compactor() = default;

[[gnu::noinline]] void Compactor::note_freed(Arena& arena) {
  const std::int64_t spare_bytes = arena.take_spare_bytes();
  if (spare_bytes == Arena::compaction_request ||
      is_worth_compacting(arena.header(), static_cast<std::uint64_t>(spare_bytes)))
    add_candidate(arena, spare_bytes);
}

[[gnu::noinline]] void Compactor::add_candidate(const Arena& arena, std::int64_t spare_bytes) {
  if (spare_bytes == Arena::compaction_request) {
    request(address_in(arena.image()));
  } else {
    resume(address_in(arena.image()), static_cast<std::uint64_t>(spare_bytes));
  }
}

[[gnu::noinline]] void Compactor::resume(const Address& actor, std::uint64_t spare_bytes) {
  Candidate& candidate = candidates_[actor];
  candidate.spare_bytes = std::max(candidate.spare_bytes, spare_bytes);
}

void Compactor::request(const Address& actor, std::uint64_t attempt) {
  Candidate& candidate = candidates_[actor];
  candidate.is_requested = true;
  candidate.attempts.push_back(attempt);
}

[[gnu::noinline]] void Compactor::end_batch(const BatchHeader& batch, std::span<const std::byte> records,
                                            DeliveryObserver* observer) {
  std::map<std::uint32_t, std::uint64_t> budgets;  // By shard, because the number of executors differs between nodes.
  budgets[static_cast<std::uint32_t>(batch.index % shards_)] = max_live_bytes;
  if (const auto shard = shard_of_last_request(records, shards_)) budgets[*shard] = max_live_bytes;
  for (const auto& [address, candidate] : candidates_) {
    // An operator expects deleted data to be gone afterwards, so the changes and the old saved forms must go too.
    const Result<void> saved = candidate.attempts.empty() ? Result<void>() : host_.save_objects(address, batch.index);
    const Actor* const actor = host_.actors().find(address);
    if (actor == nullptr) {
      keep_receipts({.failure = "the actor does not exist"}, candidate);
      continue;
    }
    if (candidate.is_requested) {
      Result<CompactionReceipt> result = compact(*actor, candidate, UINT64_MAX, observer);
      if (!saved) result = std::unexpected(saved.error());
      keep_receipts(result ? *result : CompactionReceipt{.failure = result.error().message}, candidate);
      continue;
    }
    if (!is_worth_compacting(actor->arena->header(), candidate.spare_bytes)) continue;
    const auto budget = budgets.try_emplace(shard_of(address, shards_), shared_budget_bytes / shards_).first;
    if (!try_within(budget->second, *actor, candidate, observer))
      postpone(host_.actors(), address, candidate.spare_bytes, batch.last_time_ns);
  }
  candidates_.clear();
}

/// Deducts the copy from `budget_bytes`. Returns false if the actor must wait for a larger budget.
bool Compactor::try_within(std::uint64_t& budget_bytes, const Actor& actor, const Candidate& candidate,
                           DeliveryObserver* observer) {
  if (live_bytes_of(actor.arena->header(), candidate.spare_bytes) > budget_bytes) return false;
  const bool has_largest_budget = budget_bytes == max_live_bytes;
  const Result<CompactionReceipt> result = compact(actor, candidate, budget_bytes, observer);
  budget_bytes -= std::min(budget_bytes, copier_->copied_bytes());
  // The estimate is too low if a container has grown again since its report.
  return result.has_value() || result.error().code != ErrorCode::full || has_largest_budget;
}

Result<CompactionReceipt> Compactor::compact(const Actor& actor, const Candidate& candidate, std::uint64_t max_bytes,
                                             DeliveryObserver* observer) {
  if (InvocationObserver* const checker = host_.invocation_observer()) checker->before_compaction(actor);
  if (copier_ == nullptr) copier_ = std::make_unique<Copier>();
  const Address address = actor.address();
  ShardMemory& memory = host_.actors().shard_of(address).memory;
  const ArenaHeader before = actor.arena->header();
  max_bytes = std::min(max_bytes, actor.type->arena_bytes - 16 * std::uint64_t{actor.header().reserved_units});
  Result<GrowingBuffer> copy = copier_->copy(actor, memory, live_bytes_of(before, candidate.spare_bytes), max_bytes);
  if (!copy) {
    if (candidate.is_requested || copy.error().code != ErrorCode::full) report_failure(actor, copy.error());
    return std::unexpected(copy.error());
  }

  const std::uint64_t bytes_after = image_at(copy->data()).size();
  if (host_.recorder() != nullptr) host_.recorder()->record_compaction(address, bytes_after);
  host_.actors().metrics().remove(actor);
  memory.replace(actor.arena->index(), std::move(*copy));
  memory.attach(*actor.arena, actor.arena->index());
  host_.actors().metrics().add(actor);
  host_.actors().metrics().of(*actor.type).compactions_total.add();
  if (observer != nullptr) observer->compacted(actor);
  return CompactionReceipt{.bytes_before = before.high_water_bytes, .bytes_after = bytes_after};
}

bool Compactor::must_hold_batch() const {
  return has_raised_alarm_ && !alarm_->is_exposed();
}

/// Logs ever fewer failures, because an actor can fail in every batch.
void Compactor::report_failure(const Actor& actor, const Error& error) {
  if (error.code == ErrorCode::corrupt && alarm_ != nullptr && alarm_->raise(actor.type->id)) has_raised_alarm_ = true;

  failures_ += 1;
  if (!std::has_single_bit(failures_) && !has_raised_alarm_) return;
  log(LogLevel::error, "executor", "cannot compact {}/{}: {}", actor.type->name,
      detail::PrintedKey(actor.address()).view(), error.message);
}

void Compactor::keep_receipts(CompactionReceipt receipt, const Candidate& candidate) {
  constexpr std::size_t max_receipts = 256;
  for (const std::uint64_t attempt : candidate.attempts) {
    const std::lock_guard lock(receipts_mutex_);
    if (receipts_.size() == max_receipts) receipts_.erase(receipts_.begin());
    receipt.attempt = attempt;
    receipts_.push_back(receipt);
  }
}

std::optional<CompactionReceipt> Compactor::find_receipt(std::uint64_t attempt) const {
  const std::lock_guard lock(receipts_mutex_);
  const auto found = std::ranges::find(receipts_, attempt, &CompactionReceipt::attempt);
  return found == receipts_.end() ? std::nullopt : std::optional(*found);
}

}  // namespace lockstep
